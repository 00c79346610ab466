//! A caller's groups, capabilities and user namespace.

use super::reader::{isolated, parse_list, parse_number, path, read};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::LazyLock;

/// A thread's credentials, with ids as the mount's user namespace sees them.
pub(crate) struct Credentials {
    /// Filesystem user id.
    pub uid: u32,
    /// Filesystem group id.
    pub gid: u32,
    pub groups: Vec<u32>,
    /// Effective capabilities, in the thread's own user namespace.
    pub capabilities: u64,
    /// That namespace, if it is not the mount's.
    pub namespace: Option<UserNamespace>,
}

pub(crate) struct UserNamespace {
    uids: Vec<Range<u32>>,
    gids: Vec<Range<u32>>,
}

impl Credentials {
    /// Whether the thread has a capability in the mount's user namespace.
    pub(crate) fn has(&self, capability: u64) -> bool {
        self.capabilities & capability != 0 && self.namespace.is_none()
    }

    /// Whether the thread's capabilities extend to files with this owner and group.
    pub(crate) fn maps(&self, uid: u32, gid: Option<u32>) -> bool {
        let within = |ranges: &[Range<u32>], id| ranges.iter().any(|range| range.contains(&id));
        self.namespace.as_ref().is_none_or(|ids| {
            within(&ids.uids, uid) && gid.is_none_or(|gid| within(&ids.gids, gid))
        })
    }
}

/// `None` if the thread is not visible.
pub(crate) fn credentials(thread: u32) -> Option<Credentials> {
    let status = read(thread, "status")?;
    let namespace = match shares_user_namespace(thread)? {
        true => None,
        false => Some(UserNamespace {
            uids: id_map(thread, "uid_map")?,
            gids: id_map(thread, "gid_map")?,
        }),
    };
    Some(Credentials {
        uid: *parse_list(&status, b"Uid:").last()?,
        gid: *parse_list(&status, b"Gid:").last()?,
        groups: parse_groups(&status),
        capabilities: parse_number(&status, b"CapEff:", 16)?,
        namespace,
    })
}

/// Like [`credentials`], for a thread that may not be waiting for a reply.
pub(crate) async fn credentials_of_running(thread: u32) -> Option<Credentials> {
    isolated(move || credentials(thread)).await
}

fn shares_user_namespace(thread: u32) -> Option<bool> {
    static OURS: LazyLock<Option<PathBuf>> =
        LazyLock::new(|| std::fs::read_link("/proc/self/ns/user").ok());
    Some(match std::fs::read_link(path(thread, "ns/user")?) {
        Ok(theirs) => Some(theirs) == *OURS,
        // Reading the link needs ptrace access; the map is public.
        Err(_) => read(thread, "uid_map") == read(std::process::id(), "uid_map"),
    })
}

fn id_map(thread: u32, name: &str) -> Option<Vec<Range<u32>>> {
    let range = |line: &[u8]| match parse_list(line, b"").as_slice() {
        &[_inside, first, count] => Some(first..first.saturating_add(count)),
        _ => None,
    };
    Some(
        read(thread, name)?
            .split(|byte| *byte == b'\n')
            .filter_map(range)
            .collect(),
    )
}

fn parse_groups(status: &[u8]) -> Vec<u32> {
    parse_list(status, b"Groups:")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_are_read_from_status() {
        assert_eq!(
            parse_groups(b"Name:\tx\nGid:\t1\t1\t1\t1\nGroups:\t4 24 1000 \nNStgid:\t1\n"),
            [4, 24, 1000]
        );
        assert_eq!(parse_groups(b"Name:\tx\nGroups:\t \n"), Vec::<u32>::new());
        assert_eq!(parse_groups(b""), Vec::<u32>::new());
    }
}
