//! Connection IDs, which are addresses in the rules.

use std::fmt;
use std::io::Write;

/// A connection ID. The rules see it as `c` followed by the number in hexadecimal. It is logged with commands, so it
/// must be unique across NameNodes and restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnId(pub u64);

impl ConnId {
    /// The ID for the server's own requests.
    pub(crate) const SHELL: ConnId = ConnId(0);

    /// The connection's address, written to `buffer`.
    pub(super) fn addr(self, buffer: &mut [u8; 17]) -> &[u8] {
        let mut free = buffer.as_mut_slice();
        // The buffer holds the longest address.
        let _ = write!(free, "{self}");
        let unused = free.len();
        buffer.split_at(buffer.len() - unused).0
    }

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

#[cfg(test)]
mod tests {
    use super::ConnId;

    #[test]
    fn the_shortest_and_the_longest_address_are_complete() {
        assert_eq!(ConnId::SHELL.addr(&mut [0; 17]), b"c0");
        assert_eq!(ConnId(u64::MAX).addr(&mut [0; 17]), b"cffffffffffffffff");
    }
}
