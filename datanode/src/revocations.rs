//! Stores the IDs of revoked certificates. NameNodes that are restored from a backup learn from the DataNodes what was
//! revoked since.

use crate::context::Context;
use crate::error::Error;
use boomfs_io::watch;
use boomfs_wire::frame::{decode_record, encode_record};
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const NAME: &str = "revoked";
const KIND: u16 = 0x203;
const VERSION: u16 = 1;
/// Pause after a failed write.
const RETRY: Duration = Duration::from_secs(5);

/// The file in a data directory.
pub(crate) struct File {
    context: Arc<Context>,
    path: PathBuf,
    /// How many IDs it holds. Revocation is permanent, so the set only grows.
    stored: usize,
}

impl File {
    /// Applies the stored revocations. A corrupt file is ignored, because the NameNodes send them all again.
    pub(crate) async fn load(context: Arc<Context>, data: &Path) -> Result<File, Error> {
        let path = data.join(NAME);
        let mut numbers: Vec<u64> = Vec::new();
        if context.io.exists(&path).await {
            let bytes = context.io.read_file(&path).await;
            let bytes = bytes.map_err(Error::io("cannot read the revoked certificates", &path))?;
            match decode_record(KIND, VERSION, &bytes) {
                Ok(stored) => numbers = stored,
                Err(why) => tracing::warn!("ignoring {}: {why}", path.display()),
            }
        }
        context.authorizer.revoke(&numbers);
        Ok(File {
            context,
            path,
            stored: numbers.len(),
        })
    }

    /// Rewrites the file after each revocation, until told to stop.
    pub(crate) async fn keep(mut self, mut stop: watch::Receiver<bool>) {
        let mut revoked = self.context.authorizer.revoked();
        loop {
            let all = tokio::select! {
                biased;
                Ok(all) = revoked.wait_for(|all| all.len() > self.stored) => all,
                _ = stop.wait_for(|s| *s) => return,
            };
            match self.write(&all).await {
                Ok(()) => self.stored = all.len(),
                Err(why) => {
                    tracing::warn!("cannot write {}: {why}; retrying", self.path.display());
                    let stopped = self.context.io.timeout(RETRY, stop.wait_for(|s| *s));
                    if stopped.await.is_ok() {
                        return;
                    }
                }
            }
        }
    }

    async fn write(&self, all: &BTreeSet<u64>) -> io::Result<()> {
        let bytes = encode_record(KIND, VERSION, all)?;
        self.context.io.write_atomic(&self.path, &bytes).await
    }
}
