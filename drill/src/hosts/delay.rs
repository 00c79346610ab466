//! Delays the packets of a network namespace. It uses a netfilter queue, because many kernels lack netem.

use anyhow::{Context, Result, anyhow};
use nfq::{Queue, Verdict};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread;
use std::time::{Duration, Instant};

/// How often the queue is polled. A packet is late by up to twice this.
const POLL: Duration = Duration::from_micros(250);
const MAX_QUEUED_PACKETS: u32 = 1 << 16;

/// Holds back what the namespace's firewall sends to queue 0, until this is dropped.
#[derive(Debug)]
pub(crate) struct Delay {
    _alive: Sender<()>,
}

impl Delay {
    pub(crate) fn start(namespace: &Path, delay: Duration) -> Result<Delay> {
        // A socket stays in the namespace of the thread that opened it.
        let opened = thread::scope(|scope| scope.spawn(|| open(namespace)).join());
        let queue = opened
            .map_err(|_| anyhow!("the thread panicked"))?
            .context("cannot delay packets: the kernel must support netfilter queues")?;
        let (_alive, alive) = mpsc::channel();
        thread::spawn(move || forward(queue, delay, &alive));
        Ok(Delay { _alive })
    }
}

fn open(namespace: &Path) -> io::Result<Queue> {
    let namespace = File::open(namespace)?;
    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
    let mut queue = Queue::open()?;
    queue.bind(0)?;
    queue.set_copy_range(0, 0)?;
    queue.set_recv_gso(0, true)?;
    queue.set_queue_max_len(0, MAX_QUEUED_PACKETS)?;
    queue.set_nonblocking(true);
    Ok(queue)
}

fn forward(mut queue: Queue, delay: Duration, alive: &Receiver<()>) {
    let mut held = VecDeque::new();
    while alive.recv_timeout(POLL) == Err(RecvTimeoutError::Timeout) {
        let now = Instant::now();
        while let Ok(packet) = queue.recv() {
            held.push_back((now + delay, packet));
        }
        let due = held.partition_point(|(due, _)| *due <= now);
        for (_, mut packet) in held.drain(..due) {
            packet.set_verdict(Verdict::Accept);
            // The kernel drops the packets of an interface that goes down.
            let _ = queue.verdict(packet);
        }
    }
}
