//! Selects the cached paths that a request depends on, and looks them up.

use crate::cached_names::dentries::MAX_DEPTH;
use crate::state::{State, failed};
use boomfs_client::{At, Attr, Caller, Client, Ino, errno};
use fuser::Errno;
use std::cell::RefCell;

/// The paths that must still lead to their inodes for a call to reach `ino`. They depend on which directories are
/// delegated, and the call itself may obtain a delegation, so each request selects them only once.
pub(crate) struct CachedPaths {
    pub ino: Ino,
    /// The paths of `ino` itself come first, the newest last.
    pub expected: Vec<(At, Ino)>,
}

pub(crate) enum Verdict {
    /// The names lead to the inode, which has these attributes.
    Current(Attr),
    Outdated,
    /// No name is outdated, and the check has read no attributes.
    Accepted,
    /// The caller may not search one of the directories.
    Denied,
}

/// Gives the same answer for a directory each time, although a delegation can begin or end at any moment.
struct Delegated<'a> {
    client: &'a Client,
    known: RefCell<Vec<(Ino, bool)>>,
}

impl Delegated<'_> {
    fn new(client: &Client) -> Delegated<'_> {
        let known = RefCell::default();
        Delegated { client, known }
    }

    fn has(&self, dir: Ino) -> bool {
        let mut known = self.known.borrow_mut();
        if let Some((_, answer)) = known.iter().find(|(ino, _)| *ino == dir) {
            return *answer;
        }
        let answer = self.client.is_delegated(dir);
        known.push((dir, answer));
        answer
    }
}

impl State {
    pub(crate) fn cached_paths(&self, ino: Ino) -> CachedPaths {
        if let Some(dir) = self.dentries.contended_in(ino) {
            let expected = self.cached_paths(dir).expected;
            return CachedPaths { ino, expected };
        }
        let delegated = Delegated::new(&self.client);
        let paths = self.undelegated_paths(&delegated, ino);
        let own = delegated.has(ino).then_some(ino);
        let tops = paths.iter().map(|at| at.base).chain(own);
        let above: Vec<_> = tops
            .flat_map(|dir| self.delegated_names_above(&delegated, dir))
            .collect();
        let own = paths.into_iter().map(|at| (at, ino));
        let expected = own.chain(above).collect();
        CachedPaths { ino, expected }
    }

    /// The cached path of a directory, if it has only one and the NameNode can check it.
    pub(super) fn remote_path(&self, dir: Ino) -> Option<At> {
        let delegated = Delegated::new(&self.client);
        let [only] = self.undelegated_paths(&delegated, dir).try_into().ok()?;
        Some(only).filter(|at: &At| !delegated.has(at.base))
    }

    /// None of these leads above a delegated directory, where operations must stay local, or out of a partition. The
    /// inode numbers of a restricted certificate do not show their partition.
    fn undelegated_paths(&self, delegated: &Delegated<'_>, ino: Ino) -> Vec<At> {
        if delegated.has(ino) {
            return Vec::new();
        }
        let extends = !self.client.is_restricted();
        self.dentries.paths(ino, |dir, parent| {
            // An inode is numbered by the partition that holds its name.
            extends
                && dir.partition() == ino.partition()
                && !delegated.has(dir)
                && !delegated.has(parent)
        })
    }

    /// The names above a directory that are in or of delegated directories, each with the inode that it should lead to.
    /// The kernel may have cached them before the delegation began, so another client may have changed them since.
    fn delegated_names_above(&self, delegated: &Delegated<'_>, mut dir: Ino) -> Vec<(At, Ino)> {
        let (mut names, partition) = (Vec::new(), dir.partition());
        while self.delegates_all
            && names.len() < MAX_DEPTH
            && dir.partition() == partition
            && let Some(at) = self.dentries.paths(dir, |_, _| false).pop()
        {
            let parent = at.base;
            if !delegated.has(parent) {
                // The topmost delegated directory may have been renamed too. The delegation usually tells.
                if delegated.has(dir) && !self.client.is_delegated_at(dir, &at) {
                    names.push((at, dir));
                }
                break;
            }
            names.push((at, std::mem::replace(&mut dir, parent)));
        }
        names
    }

    /// Whether checking the names of an inode takes a request to the NameNode.
    pub(crate) fn check_is_remote(&self, ino: Ino) -> bool {
        let is_delegated = |dir| self.client.is_delegated(dir);
        let mut names = self.dentries.paths(ino, |_, _| false).into_iter();
        !is_delegated(ino) && names.any(|at| !is_delegated(at.base))
    }

    pub(super) async fn verify(&self, paths: &CachedPaths) -> Result<Verdict, Errno> {
        self.verify_as(None, paths).await
    }

    /// Also checks that `searcher` may search the directories that are not delegated.
    pub(super) async fn verify_as(
        &self,
        searcher: Option<&Caller>,
        paths: &CachedPaths,
    ) -> Result<Verdict, Errno> {
        let mut verdict = Verdict::Accepted;
        for (at, expected) in &paths.expected {
            if self.client.cached_entry(at) == Some(Some(*expected)) {
                continue;
            }
            let searcher = searcher.filter(|_| !self.client.is_delegated(at.base));
            let anyone = Caller::CHECKED;
            match self
                .client
                .lookup(searcher.unwrap_or(&anyone), at, false)
                .await
            {
                Ok(attr) if attr.ino != *expected => return Ok(Verdict::Outdated),
                Ok(attr) if attr.ino == paths.ino => verdict = Verdict::Current(attr),
                Ok(_) => {}
                Err(error) => match error.errno() {
                    errno::ENOENT | errno::ENOTDIR | errno::ELOOP => return Ok(Verdict::Outdated),
                    errno::EACCES if searcher.is_some() => return Ok(Verdict::Denied),
                    // A restricted certificate may have lost access to the directory.
                    errno::EACCES | errno::EPERM => {}
                    _ => return Err(failed("lookup", &error)),
                },
            }
        }
        Ok(verdict)
    }
}
