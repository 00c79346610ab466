//! Keeps sending while the NameNodes are unreachable, until a call that waits for the data times out.

use crate::files::writer::shared::Writer;
use crate::limits;
use crate::retry::Deadline;

/// A call that waits for the writer's data, until this is dropped.
pub(super) struct Waiter<'a>(&'a Writer);

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut waiters = self.0.waiters.lock();
        *waiters = waiters.and_then(|(count, deadline)| (count > 1).then(|| (count - 1, deadline)));
    }
}

impl Writer {
    pub(super) fn waiter(&self) -> Waiter<'_> {
        self.waiters.lock().get_or_insert((0, self.deadline())).0 += 1;
        Waiter(self)
    }

    /// The deadline of a packet. After a failure, a call that has been waiting gets only the rest of its time.
    pub(super) fn packet_deadline(&self) -> Deadline {
        let is_stalled = self.state().stalled.is_some();
        let waiting = self.waiters.lock().filter(|_| is_stalled);
        waiting.map_or_else(|| self.deadline(), |(_, deadline)| deadline)
    }

    /// The deadline of another attempt to send a packet, if an outage has overlapped the one that failed. `connection`
    /// is the session's connection at the start of that attempt.
    pub(super) async fn retry_after_outage(&self, connection: Option<u64>) -> Option<Deadline> {
        let session = &self.meta.session;
        let was_connected = connection.is_some() && connection == session.connection();
        if was_connected || session.has_ended() || !self.has_lease() || self.opens.is_stream() {
            return None;
        }
        let waiting = self.waiters.lock().map(|(_, deadline)| deadline);
        if waiting.is_some_and(|deadline| deadline.left(&self.io) < Some(2 * limits::BACKOFF_MAX)) {
            return None;
        }
        self.io.sleep(limits::BACKOFF_MAX).await;
        Some(waiting.unwrap_or_else(|| self.deadline()))
    }
}
