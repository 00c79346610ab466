//! Resolves paths for a certificate that is limited to a directory.
//!
//! A NameNode takes only single names from such a client, because `..` and symbolic links could leave the directory. The
//! client then walks the path itself, and treats that directory as the root, as chroot(2) does.

use crate::describe::Subject;
use crate::error::{Error, unexpected};
use crate::partitions::router::{Layers, Router};
use crate::partitions::targets::{self, Reach, Target, Targets};
use boomfs_io::Boxed;
use boomfs_wire::{Answer, At, Attr, Caller, Ino, Kind, Name, Op, ReadOp, errno};

/// As in Linux.
const MAX_LINKS: usize = 40;
/// How `rules/access.olg` starts its refusal. A client cannot read its limits from the certificate.
const REFUSAL: &str = "this certificate is limited to one directory";

fn is_refused(result: &Result<Answer, Error>) -> bool {
    matches!(result, Err(Error::Refused(failure)) if failure.errno == errno::EPERM && failure.message.contains(REFUSAL))
}

fn paths(targets: Targets<'_>) -> Vec<(&mut At, Reach)> {
    let both = targets
        .into_iter()
        .flat_map(|(first, second)| [Some(first), second]);
    let paths = both.filter_map(|target| match target? {
        Target::Path(at, reach) => Some((at, reach)),
        Target::Inode(_) => None,
    });
    paths.collect()
}

fn needs_walk(targets: Targets<'_>) -> bool {
    let needs =
        |(at, reach): &(&mut At, Reach)| at.path.len() + usize::from(*reach == Reach::Followed) > 1;
    paths(targets).iter().any(needs)
}

impl Router {
    /// Runs a command in the partition of its target. One without a target goes to `own`.
    pub(crate) fn command<'a>(
        &'a self,
        own: &'a Layers,
        caller: &'a Caller,
        mut op: Op,
    ) -> Boxed<'a, Result<Answer, Error>> {
        if !self.is_restricted || !needs_walk(targets::of_command(&mut op)) {
            return self.route_command(own, caller, op);
        }
        Box::pin(async move {
            let result = self.route_command(own, caller, op.clone()).await;
            if !is_refused(&result) {
                return result;
            }
            for (at, reach) in paths(targets::of_command(&mut op)) {
                *at = self.walk(caller, at, reach).await?;
            }
            self.route_command(own, caller, op).await
        })
    }

    /// Like [`Router::command`], for a read request.
    pub(crate) fn read<'a>(
        &'a self,
        own: &'a Layers,
        caller: &'a Caller,
        mut op: ReadOp,
    ) -> Boxed<'a, Result<Answer, Error>> {
        if !self.is_restricted || !needs_walk(targets::of_read(&mut op)) {
            return self.route_read(own, caller, op);
        }
        Box::pin(async move {
            let result = self.route_read(own, caller, op.clone()).await;
            if !is_refused(&result) {
                return result;
            }
            for (at, reach) in paths(targets::of_read(&mut op)) {
                *at = self.walk(caller, at, reach).await?;
            }
            if let ReadOp::Lookup { follow, .. } = &mut op {
                *follow = false;
            }
            self.route_read(own, caller, op).await
        })
    }

    /// An equivalent path with at most one name.
    async fn walk(&self, caller: &Caller, at: &At, reach: Reach) -> Result<At, Error> {
        let fail = |errno, why| {
            let (at, follow) = (at.clone(), false);
            Error::invalid(errno, Subject::of_read(&ReadOp::Lookup { at, follow }), why)
        };
        let (mut base, mut above, mut links) = (at.base, Vec::new(), 0);
        let mut left = Vec::from_iter(at.path.iter().rev().cloned());
        while let Some(name) = left.pop() {
            let is_last = left.is_empty();
            let entry = At {
                base,
                path: vec![name.clone()],
            };
            match name.as_slice() {
                _ if is_last && reach == Reach::Parent => return Ok(entry),
                b"" | b"." => {}
                b".." if base == Ino::ROOT => {}
                b".." => {
                    let unknown = || {
                        fail(
                            errno::EPERM,
                            "this certificate cannot look up the parent of a directory; start the path at the root",
                        )
                    };
                    base = above.pop().ok_or_else(unknown)?;
                }
                _ if is_last && reach == Reach::Inode => return Ok(entry),
                _ => match self.attributes(caller, &entry).await? {
                    link if link.kind == Kind::Symlink => {
                        links += 1;
                        if links > MAX_LINKS {
                            return Err(fail(errno::ELOOP, "more than 40 symbolic links"));
                        }
                        let target = self.link_text(caller, link.ino).await?;
                        if target.starts_with(b"/") {
                            (base, above) = (Ino::ROOT, Vec::new());
                        }
                        left.extend(target.rsplit(|byte| *byte == b'/').map(<[u8]>::to_vec));
                    }
                    _ if is_last => return Ok(entry),
                    dir if dir.kind == Kind::Dir => {
                        above.push(std::mem::replace(&mut base, dir.ino))
                    }
                    _ => return Err(fail(errno::ENOTDIR, "not a directory")),
                },
            }
        }
        Ok(At {
            base,
            path: Vec::new(),
        })
    }

    async fn attributes(&self, caller: &Caller, at: &At) -> Result<Attr, Error> {
        let (at, follow) = (at.clone(), false);
        let lookup = ReadOp::Lookup { at, follow };
        match self.route_read(&self.first, caller, lookup).await? {
            Answer::Attr(attr) => Ok(attr),
            other => Err(unexpected("look up", &other)),
        }
    }

    async fn link_text(&self, caller: &Caller, ino: Ino) -> Result<Name, Error> {
        let op = ReadOp::ReadLink { ino };
        match self.route_read(&self.first, caller, op).await? {
            Answer::Target(target) => Ok(target),
            other => Err(unexpected("read link", &other)),
        }
    }
}
