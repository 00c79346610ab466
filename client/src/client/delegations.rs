//! Directory delegations and background close.

use crate::client::layer::Client;
use crate::error::Error;
use crate::files::closing::Closing;
use boomfs_wire::Ino;

impl Client {
    /// Has directories lent to this client that it makes from now on: it answers by itself what is done in them, and the
    /// NameNode decides it a moment later, in order. [`Client::settle`] waits for that. Others see it all the same, for who
    /// looks there has this client called back first.
    pub fn borrow_directories(&self) {
        self.meta.enable_delegations();
    }

    /// Waits until the NameNode has decided everything that this client has answered by itself.
    ///
    /// # Errors
    /// EIO, once, when some of it did not come to be, for the session ended; ETIMEDOUT.
    pub async fn settle(&self) -> Result<(), Error> {
        self.meta.settle().await
    }

    /// The same, once the bytes have left of all files that were closed until now.
    ///
    /// # Errors
    /// As [`Client::settle`].
    pub async fn settle_closed(&self) -> Result<(), Error> {
        self.files.closings.wait().await;
        self.settle().await
    }

    /// Waits like [`Client::settle_closed`], but leaves any failure for the next `fsync` to report.
    pub async fn wait_closed(&self) {
        self.files.closings.flush().await;
    }

    /// Makes every later `close` wait for its data, because the process is about to exit.
    pub fn stop_closing_behind(&self) {
        self.files.closings.pause_until(u64::MAX);
    }

    /// How often the NameNode has decided otherwise than this client had answered. Anything but 0 is a defect.
    pub fn broken_promises(&self) -> u64 {
        self.meta.mispredictions()
    }

    /// Whether a file that this client writes may be closed before its bytes have left: a small one that nobody else can
    /// reach. Whoever wants to look there waits until what this gives is dropped. Waits while too many are under way.
    pub async fn close_behind(&self, ino: Ino) -> Option<Closing> {
        self.files.closings.start(&self.files.table, ino).await
    }
}
