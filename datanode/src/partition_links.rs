//! Keeps a link to each NameNode of the other partitions, and stores the list of partitions.

use crate::context::Context;
use crate::error::Error;
use crate::link::{Link, Registration};
use crate::partitions::List;
use boomfs_io::watch;
use boomfs_wire::PartitionAddresses;
use boomfs_wire::frame::{decode_record, encode_record};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

const NAME: &str = "partitions";
const KIND: u16 = 0x204;
const VERSION: u16 = 1;
/// Pause after a failed write.
const RETRY: Duration = Duration::from_secs(5);

/// Keeps one link to each NameNode of the stored partitions.
pub(crate) struct PartitionLinks {
    context: Arc<Context>,
    about: Arc<Registration>,
    path: PathBuf,
    stored: List,
    /// The stop signal of each link, by partition and address.
    running: BTreeMap<(u32, String), watch::Sender<bool>>,
    tasks: JoinSet<()>,
}

impl PartitionLinks {
    /// Reads the stored partitions.
    pub(crate) async fn load(
        context: Arc<Context>,
        data: &Path,
        about: Arc<Registration>,
    ) -> Result<PartitionLinks, Error> {
        let path = data.join(NAME);
        let mut partitions: Vec<PartitionAddresses> = Vec::new();
        if context.io.exists(&path).await {
            let bytes = context.io.read_file(&path).await;
            let bytes = bytes.map_err(Error::io("cannot read the list of partitions", &path))?;
            partitions = decode_record(KIND, VERSION, &bytes).map_err(|why| Error::Corrupt {
                path: path.clone(),
                offset: 0,
                reason: format!("{why}; replace it with the same file of another DataNode"),
            })?;
        }
        context.partitions.learn(0, &partitions);
        Ok(PartitionLinks {
            stored: context.partitions.0.get().1,
            context,
            about,
            path,
            running: BTreeMap::new(),
            tasks: JoinSet::new(),
        })
    }

    /// Follows the list of partitions until told to stop.
    pub(crate) async fn keep(mut self, mut stop: watch::Receiver<bool>) {
        let mut known = self.context.partitions.0.subscribe();
        loop {
            self.connect();
            let list = tokio::select! {
                biased;
                _ = stop.wait_for(|s| *s) => break,
                Ok((_, list)) = known.wait_for(|(_, list)| *list != self.stored) => list,
            };
            match self.write(&list).await {
                Ok(()) => self.stored = list,
                Err(why) => {
                    tracing::warn!("cannot write {}: {why}; retrying", self.path.display());
                    let _ = self.context.io.timeout(RETRY, stop.wait_for(|s| *s)).await;
                }
            }
        }
        self.running.values().for_each(|link| link.set(true));
        while self.tasks.join_next().await.is_some() {}
    }

    async fn write(&self, list: &List) -> io::Result<()> {
        let bytes = encode_record(KIND, VERSION, &Vec::from_iter(list.values()))?;
        self.context.io.write_atomic(&self.path, &bytes).await
    }

    /// Starts and stops links to match the stored list.
    fn connect(&mut self) {
        let mut old = std::mem::take(&mut self.running);
        for partition in self.stored.values() {
            for addr in &partition.namenodes {
                let key = (partition.number, addr.clone());
                let kept = old.remove(&key);
                self.running.entry(key).or_insert_with(|| {
                    kept.unwrap_or_else(|| {
                        let stop = watch::Sender::new(false);
                        let link = Link::new(
                            self.context.clone(),
                            addr.clone(),
                            Some(partition),
                            self.about.clone(),
                        );
                        self.tasks
                            .spawn(boomfs_io::boxed(link.run(stop.subscribe())));
                        stop
                    })
                });
            }
        }
        old.values().for_each(|link| link.set(true));
        while self.tasks.try_join_next().is_some() {}
    }
}
