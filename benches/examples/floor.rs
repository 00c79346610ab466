//! The least time that a durable, replicated change can take on this machine: `floor DIRECTORY REPLICAS CHANGES`.
//!
//! A client sends a short record over loopback to a leader, which passes it to the followers. Every replica writes it
//! to a preallocated log and syncs. The leader replies once a majority, including itself, has done so. Nothing else
//! happens. The output is the mean time of a change in microseconds.
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "benches measure a real machine"
)]

use anyhow::{Context, Result, bail, ensure};
use rustix::event::{PollFd, PollFlags, poll};
use std::fs::File;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Instant;

/// About the size of the log entry of one command.
const RECORD: usize = 200;

struct Log {
    file: File,
    end: u64,
}

impl Log {
    fn new(directory: &Path, records: usize) -> Result<Log> {
        let mut file = tempfile::tempfile_in(directory)
            .with_context(|| format!("cannot create a log in {}", directory.display()))?;
        file.write_all(&vec![0; RECORD * records])?;
        file.sync_all()?;
        Ok(Log { file, end: 0 })
    }

    fn append(&mut self, record: &[u8]) -> Result<()> {
        self.file.write_all_at(record, self.end)?;
        self.end += record.len() as u64;
        Ok(self.file.sync_data()?)
    }
}

/// Both ends of a new connection.
fn connection() -> Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let near = TcpStream::connect(listener.local_addr()?)?;
    let far = listener.accept()?.0;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    Ok((near, far))
}

fn follow(mut leader: TcpStream, mut log: Log, changes: usize) -> Result<()> {
    let mut record = [0; RECORD];
    for _ in 0..changes {
        leader.read_exact(&mut record)?;
        log.append(&record)?;
        leader.write_all(&[1])?;
    }
    Ok(())
}

fn lead(
    mut client: &TcpStream,
    followers: &[TcpStream],
    mut log: Log,
    changes: usize,
) -> Result<()> {
    let (mut record, mut stored) = ([0; RECORD], vec![0; followers.len()]);
    for change in 1..=changes {
        client.read_exact(&mut record)?;
        for mut follower in followers {
            follower.write_all(&record)?;
        }
        log.append(&record)?;
        while stored.iter().filter(|n| **n >= change).count() < followers.len().div_ceil(2) {
            let mut polled =
                Vec::from_iter(followers.iter().map(|f| PollFd::new(f, PollFlags::IN)));
            poll(&mut polled, None)?;
            for ((mut follower, state), count) in followers.iter().zip(&polled).zip(&mut stored) {
                if !state.revents().is_empty() {
                    let votes = follower.read(&mut [0; 64])?;
                    ensure!(votes > 0 || *count == changes, "a follower has failed");
                    *count += votes;
                }
            }
        }
        client.write_all(&[1])?;
    }
    Ok(())
}

fn main() -> Result<()> {
    let [directory, replicas, changes] = &Vec::from_iter(std::env::args().skip(1))[..] else {
        bail!("usage: floor DIRECTORY REPLICAS CHANGES");
    };
    let replicas: usize = replicas.parse().context("invalid number of replicas")?;
    let changes: usize = changes.parse().context("invalid number of changes")?;
    let log = || Log::new(Path::new(directory), changes);
    let mut followers = Vec::new();
    for _ in 1..replicas {
        let ((near, far), log) = (connection()?, log()?);
        followers.push(near);
        std::thread::spawn(move || follow(far, log, changes));
    }
    let ((mut client, far), log) = (connection()?, log()?);
    let leader = std::thread::spawn(move || lead(&far, &followers, log, changes));
    let (start, mut reply) = (Instant::now(), [0]);
    let sent = (0..changes).try_for_each(|_| {
        client.write_all(&[1; RECORD])?;
        client.read_exact(&mut reply)
    });
    let time = start.elapsed();
    leader.join().ok().context("the leader has panicked")??;
    sent?;
    println!("{:.0}", time.as_secs_f64() * 1e6 / changes as f64);
    Ok(())
}
