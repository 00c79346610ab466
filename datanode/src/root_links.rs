//! Keeps a link to each known NameNode of the root partition, and stores their addresses for the next start.

use crate::context::Context;
use crate::link::{Link, Registration};
use crate::namenodes::{Known, Members};
use boomfs_io::watch;
use boomfs_wire::frame::{decode_record, encode_record};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

const NAME: &str = "namenodes";
const KIND: u16 = 0x207;
const VERSION: u16 = 1;
/// Pause after a failed write.
const RETRY: Duration = Duration::from_secs(5);

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Stored {
    configured: Vec<String>,
    members: Members,
}

impl Stored {
    /// An unreadable file counts as empty, because the NameNodes send the list again.
    async fn read(context: &Context, path: &Path) -> Stored {
        if !context.io.exists(path).await {
            return Stored::default();
        }
        let read = async {
            io::Result::Ok(decode_record(
                KIND,
                VERSION,
                &context.io.read_file(path).await?,
            )?)
        };
        read.await.unwrap_or_else(|why| {
            tracing::warn!("ignoring {}: {why}", path.display());
            Stored::default()
        })
    }

    fn names(&self, addr: &String) -> bool {
        self.configured.contains(addr) || self.members.iter().any(|(_, known)| known == addr)
    }
}

/// The links, and the file in a data directory.
pub(crate) struct RootLinks {
    context: Arc<Context>,
    about: Arc<Registration>,
    path: PathBuf,
    stored: Stored,
    /// The stop signal of each link, by address.
    running: BTreeMap<String, watch::Sender<bool>>,
    tasks: JoinSet<()>,
}

impl RootLinks {
    /// Reads the stored addresses. They are not used if all configured ones are new: the directory may be part of a
    /// copy of the cluster, which must stay away from the original.
    pub(crate) async fn load(
        context: Arc<Context>,
        data: &Path,
        configured: Vec<String>,
        about: Arc<Registration>,
    ) -> RootLinks {
        let path = data.join(NAME);
        let stored = Stored::read(&context, &path).await;
        let is_registered = context.store.identity().await.cluster.0 != 0;
        let members = match is_registered && configured.iter().any(|addr| stored.names(addr)) {
            true => stored.members.clone(),
            false => Members::new(),
        };
        context.namenodes.start(configured, members);
        RootLinks {
            context,
            about,
            path,
            stored,
            running: BTreeMap::new(),
            tasks: JoinSet::new(),
        }
    }

    /// Follows the known NameNodes until told to stop.
    pub(crate) async fn keep(mut self, mut stop: watch::Receiver<bool>) {
        let mut changes = self.context.namenodes.known.subscribe();
        let mut is_failing = false;
        loop {
            let known = changes.get();
            self.connect(&known);
            let written = self.store(&known).await;
            if let (Err(why), false) = (&written, is_failing) {
                tracing::warn!("cannot write {}: {why}; retrying", self.path.display());
            }
            is_failing = written.is_err();
            tokio::select! {
                biased;
                _ = stop.wait_for(|s| *s) => break,
                _ = changes.wait_for(|now| *now != known) => {}
                () = self.context.io.sleep(RETRY), if is_failing => {}
            }
        }
        self.running.values().for_each(|link| link.set(true));
        while self.tasks.join_next().await.is_some() {}
    }

    async fn store(&mut self, known: &Known) -> io::Result<()> {
        let new = Stored {
            configured: known.configured.clone(),
            members: known.members(),
        };
        if !new.members.is_empty() && new != self.stored {
            let bytes = encode_record(KIND, VERSION, &new)?;
            self.context.io.write_atomic(&self.path, &bytes).await?;
            self.stored = new;
        }
        Ok(())
    }

    /// Starts and stops links to match the known addresses.
    fn connect(&mut self, known: &Known) {
        let mut old = std::mem::take(&mut self.running);
        for addr in known.addresses() {
            let stop = old.remove(&addr).unwrap_or_else(|| {
                let stop = watch::Sender::new(false);
                let link = Link::new(self.context.clone(), addr.clone(), None, self.about.clone());
                self.tasks
                    .spawn(boomfs_io::boxed(link.run(stop.subscribe())));
                stop
            });
            self.running.insert(addr, stop);
        }
        old.values().for_each(|link| link.set(true));
        while self.tasks.try_join_next().is_some() {}
    }
}
