//! The event trace of a simulation, used to compare runs.

use std::fmt::{Arguments, Write};
use std::time::Duration;

/// Maximum bytes of text. Later events affect only the digest.
const KEEP: usize = 64 << 20;

/// One line per event: virtual time in ns, node and event.
#[derive(Debug, Default)]
pub(crate) struct Trace {
    text: String,
    lines: u64,
    digest: u32,
    line: String,
}

impl Trace {
    pub(crate) fn add(&mut self, at: Duration, node: &str, what: Arguments<'_>) {
        self.line.clear();
        // Writing to a string does not fail.
        let _ = writeln!(self.line, "{} {node} {what}", at.as_nanos());
        self.lines += 1;
        self.digest = crc32c::crc32c_append(self.digest, self.line.as_bytes());
        if self.text.len() + self.line.len() <= KEEP {
            self.text.push_str(&self.line);
        }
    }

    /// The lines, followed by their count and digest.
    pub(crate) fn text(&self) -> String {
        format!(
            "{}lines {} digest {:08x}\n",
            self.text, self.lines, self.digest
        )
    }
}
