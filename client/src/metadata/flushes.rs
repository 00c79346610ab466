//! The NameNode's numbered requests to flush delegated operations or mapped pages. No I/O.

/// One flush runs at a time; the next one covers all requests that arrived meanwhile.
#[derive(Default)]
pub(crate) struct Flushes {
    enabled: bool,
    requested: Option<u64>,
    running: Option<u64>,
    completed: Option<u64>,
}

impl Flushes {
    /// Announces on this and every later connection that the client accepts requests.
    pub(crate) fn enable(&mut self) {
        self.enabled = true;
        self.completed.get_or_insert(0);
    }

    /// Request numbers are valid only on their connection, so a running flush no longer acknowledges any.
    pub(crate) fn reconnect(&mut self) {
        self.requested = None;
        self.running = self.running.and(Some(0));
        self.completed = self.enabled.then_some(0);
    }

    pub(crate) fn request(&mut self, number: u64) {
        if self.running != Some(number) {
            self.requested = self.requested.max(Some(number));
        }
    }

    /// Whether the caller must flush now, and then call [`Flushes::finish`].
    pub(crate) fn start(&mut self) -> bool {
        let starts = self.running.is_none() && self.requested.is_some();
        if starts {
            self.running = self.requested.take();
        }
        starts
    }

    pub(crate) fn finish(&mut self) {
        self.completed = self.completed.max(self.running.take());
    }

    /// The number to acknowledge.
    pub(crate) fn take_completed(&mut self) -> Option<u64> {
        self.completed.take()
    }
}
