//! The journal of a mount, and taking over from the process that has left it.

use crate::client::connect::Client;
use crate::config::Config;
use crate::error::Error;
use crate::files::locks::manager::LockHolders;
use crate::journal::call::{CALL, KernelCall};
use crate::journal::log::Journal;
use crate::limits;
use crate::partitions::router::FIRST;
use crate::retry::Backoff;
use boomfs_io::Io;
use boomfs_wire::{Caller, Ino, errno};
use std::sync::Arc;

#[doc(hidden)]
impl Client {
    /// Like [`Client::connect`], for a client that never gives up what it has acknowledged. It resumes the sessions in the
    /// journal and stores their backlog in the background. With `keeps_locks`, it also keeps their locks.
    ///
    /// # Errors
    /// As [`Client::connect`], but only if the journal has no session.
    pub async fn with_journal(
        io: Io,
        config: Config,
        journal: Journal,
        keeps_locks: bool,
    ) -> Result<Client, Error> {
        let partitions = journal.partitions();
        let client = Client::start(io, config, false, journal).await?;
        if partitions.contains(&FIRST) {
            client.own.files.inherit(keeps_locks).await;
        }
        for number in partitions.into_iter().filter(|number| *number != FIRST) {
            loop {
                match client.router.partition(number).await {
                    Ok(layers) => layers.files.inherit(keeps_locks).await,
                    Err(error) if error.errno() == errno::ETIMEDOUT => continue,
                    Err(error) => {
                        tracing::error!("the journal keeps changes that it cannot store: {error}")
                    }
                }
                break;
            }
        }
        Ok(client)
    }

    /// Stops keeping the open files of the previous process alive, except those that this one has opened again.
    pub fn release_inherited_opens(&self) {
        for layers in self.router.all() {
            layers.meta.session.state().renewals.release_inherited();
        }
    }

    /// Finds the partition of an inode that only the previous process has seen. The numbers of a restricted certificate
    /// do not show it.
    pub async fn find_partition_of(&self, ino: Ino) {
        if self.router.is_restricted && self.router.is_partitioned() {
            let _ = self.getattr(&Caller::CHECKED, ino).await;
        }
    }

    /// The client's journal.
    pub fn journal(&self) -> &Journal {
        &self.own.meta.journal
    }

    /// Waits until the cluster has everything in the journal, or has refused this client.
    pub async fn drain_journal(&self) {
        let _urgent = self.own.meta.urgently();
        let mut pause = Backoff::new();
        while !self.journal().is_empty() && !self.own.meta.session.has_ended() {
            pause.wait(&self.own.meta.io).await;
            for layers in self.router.all() {
                layers.durability.check(true).await;
            }
        }
    }

    /// Runs the work for a request of the kernel, so that it takes effect once even if it is resent to the next process.
    pub fn run_call<F: Future>(call: KernelCall, work: F) -> impl Future<Output = F::Output> {
        CALL.scope(call, work)
    }

    /// Syncs what the previous process has written to a file, or to all files.
    pub async fn sync_inherited(&self, ino: Option<Ino>) {
        let layers = ino.map_or_else(
            || self.router.known(Ino::ROOT),
            |ino| self.router.known(ino),
        );
        layers.blocks.sync_inherited(ino).await;
    }

    /// Waits until the session with an inode's partition is known to be alive, or has been replaced.
    ///
    /// # Errors
    /// ETIMEDOUT.
    pub async fn confirm_session(&self, ino: Ino) -> Result<(), Error> {
        let meta = Arc::clone(&self.router.known(ino).meta);
        let deadline = meta.deadline();
        let confirmed = async {
            while !meta.is_session_alive() && !meta.session.has_ended() {
                meta.io.sleep(limits::BACKOFF_MIN).await;
            }
        };
        let timed_out = || meta.session.timed_out("renew the session", deadline);
        meta.session
            .within(deadline, confirmed)
            .await
            .ok_or_else(timed_out)
    }

    /// The holders of all locks.
    pub fn lock_holders(&self) -> Vec<LockHolders> {
        let all = self.router.all();
        all.flat_map(|layers| layers.files.locks.holders())
            .collect()
    }
}
