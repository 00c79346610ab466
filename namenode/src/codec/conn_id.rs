//! Connection IDs, which are addresses in the rules.

use std::fmt;

/// A connection ID. The rules see it as `c` followed by the number in hexadecimal. It is logged with commands, so it
/// must be unique across NameNodes and restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnId(pub u64);

impl ConnId {
    /// The ID for the server's own requests.
    pub const SHELL: ConnId = ConnId(0);

    /// The connection that an address names.
    pub fn parse(addr: &[u8]) -> Option<ConnId> {
        let (b'c', digits) = addr.split_first()? else {
            return None;
        };
        let text = std::str::from_utf8(digits).ok()?;
        u64::from_str_radix(text, 16).ok().map(ConnId)
    }
}

impl fmt::Display for ConnId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "c{:x}", self.0)
    }
}
