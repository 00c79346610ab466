//! The Linux xattr encoding of POSIX ACLs: a version followed by 8-byte entries, ordered by tag.

use boomfs_client::Acl;

const VERSION: u32 = 2;
const OWNER: u16 = 0x01;
const USER: u16 = 0x02;
const GROUP: u16 = 0x04;
const NAMED_GROUP: u16 = 0x08;
const MASK: u16 = 0x10;
const OTHERS: u16 = 0x20;
/// `ACL_UNDEFINED_ID`, for entries without a named user or group.
const NOBODY: u32 = u32::MAX;

/// The value of `system.posix_acl_access` or `system.posix_acl_default`.
pub fn encode(acl: &Acl) -> Vec<u8> {
    let mut out = VERSION.to_le_bytes().to_vec();
    let mut entry = |tag: u16, bits: u32, id: u32| {
        let bits = u16::try_from(bits & 7).unwrap_or_default();
        out.extend(tag.to_le_bytes());
        out.extend(bits.to_le_bytes());
        out.extend(id.to_le_bytes());
    };
    let most = acl.mode >> 3;
    entry(OWNER, acl.mode >> 6, NOBODY);
    for (id, bits) in &acl.users {
        entry(USER, *bits, *id);
    }
    entry(GROUP, if acl.masked { acl.group } else { most }, NOBODY);
    for (id, bits) in &acl.groups {
        entry(NAMED_GROUP, *bits, *id);
    }
    if acl.masked {
        entry(MASK, most, NOBODY);
    }
    entry(OTHERS, acl.mode, NOBODY);
    out
}

/// Returns `None` for an invalid encoding, and `Some(None)` for an empty list, which removes the ACL.
pub fn decode(bytes: &[u8]) -> Option<Option<Acl>> {
    let (version, entries) = bytes.split_first_chunk::<4>()?;
    if u32::from_le_bytes(*version) != VERSION || !entries.len().is_multiple_of(8) {
        return None;
    }
    if entries.is_empty() {
        return Some(None);
    }
    let (mut owner, mut group, mut mask, mut others) = (None, None, None, None);
    let mut acl = Acl::default();
    for entry in entries.as_chunks::<8>().0 {
        let (tag, rest) = entry.split_first_chunk::<2>()?;
        let (bits, id) = rest.split_first_chunk::<2>()?;
        let bits = u32::from(u16::from_le_bytes(*bits));
        let id = u32::from_le_bytes(id.try_into().ok()?);
        let once = match u16::from_le_bytes(*tag) {
            _ if bits > 7 => return None,
            OWNER => &mut owner,
            GROUP => &mut group,
            MASK => &mut mask,
            OTHERS => &mut others,
            USER => {
                acl.users.push((id, bits));
                continue;
            }
            NAMED_GROUP => {
                acl.groups.push((id, bits));
                continue;
            }
            _ => return None,
        };
        if once.replace(bits).is_some() {
            return None;
        }
    }
    let (owner, group, others) = (owner?, group?, others?);
    let names = acl.users.len() + acl.groups.len() > 0;
    if names && mask.is_none() {
        return None;
    }
    acl.mode = owner << 6 | mask.unwrap_or(group) << 3 | others;
    acl.group = group;
    acl.masked = mask.is_some();
    Some(Some(acl))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `u::rwx, u:1000:r--, g::r-x, m::r-x, o::---`, as `setfacl` writes it.
    const LISTED: &str = "02000000\
        01000700ffffffff\
        02000400e8030000\
        04000500ffffffff\
        10000500ffffffff\
        20000000ffffffff";

    fn bytes(hex: &str) -> Vec<u8> {
        let digits = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        (0..hex.len()).step_by(2).map(digits).collect()
    }

    #[test]
    fn acl_round_trips_in_linux_encoding() {
        let acl = Acl {
            mode: 0o750,
            group: 5,
            masked: true,
            users: vec![(1000, 4)],
            groups: vec![],
        };
        assert_eq!(decode(&bytes(LISTED)), Some(Some(acl.clone())));
        assert_eq!(encode(&acl), bytes(LISTED));
        let plain = Acl {
            mode: 0o640,
            group: 4,
            ..Acl::default()
        };
        assert_eq!(decode(&encode(&plain)), Some(Some(plain)));
        assert_eq!(decode(&VERSION.to_le_bytes()), Some(None));
    }

    #[test]
    fn malformed_acl_is_refused() {
        let good = bytes(LISTED);
        let with = |at: usize, byte: u8| {
            let mut bad = good.clone();
            bad[at] = byte;
            bad
        };
        let bad = [
            vec![],
            good[..good.len() - 1].to_vec(),
            // Wrong version, invalid permission bits, unknown tag, duplicate tag, named entries without a mask.
            with(0, 1),
            with(6, 8),
            with(4, 3),
            with(20, 1),
            with(28, 8),
            good[..good.len() - 8].to_vec(),
        ];
        for bad in bad {
            assert_eq!(decode(&bad), None, "{bad:?}");
        }
    }
}
