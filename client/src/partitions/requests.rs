//! Routes commands and read requests, and follows paths from one partition into another.

use crate::describe::{Subject, at_inode};
use crate::error::{Error, unchecked_paths};
use crate::limits;
use crate::partitions::router::{Layers, Router};
use crate::partitions::targets::{self, Reach, Target, Targets};
use crate::retry::nanos;
use boomfs_io::Boxed;
use boomfs_wire::{Answer, At, Attr, Caller, Ino, Kind, Op, ReadOp, errno};
use std::borrow::Cow;
use std::sync::Arc;

type Routed<'a> = Result<Cow<'a, Layers>, Error>;

fn is_remote<T>(result: &Result<T, Error>) -> bool {
    result
        .as_ref()
        .is_err_and(|error| error.errno() == errno::EREMOTE)
}

fn attributes(answer: &mut Answer) -> Vec<&mut Attr> {
    match answer {
        Answer::Attr(attr)
        | Answer::Made(attr, _)
        | Answer::Undelegated(attr)
        | Answer::Stream { attr, .. } => vec![attr],
        Answer::Entries { entries, .. } => {
            entries.iter_mut().map(|entry| &mut entry.attr).collect()
        }
        Answer::Names { entries, .. } => entries.iter_mut().map(|(_, _, attr)| attr).collect(),
        _ => Vec::new(),
    }
}

/// The partition whose top directory these attributes stand in for.
fn junction(attr: &Attr) -> Option<u32> {
    u32::try_from(attr.rdev)
        .ok()
        .filter(|number| attr.kind == Kind::Dir && *number != 0)
}

impl Router {
    /// [`Router::command`], for paths that a NameNode will resolve.
    pub(super) fn route_command<'a>(
        &'a self,
        own: &'a Layers,
        caller: &'a Caller,
        op: Op,
    ) -> Boxed<'a, Result<Answer, Error>> {
        Box::pin(async move {
            let (mut op, key) = match op {
                Op::Once { key, command } => match Op::from_bytes(&command) {
                    Some(inner) => (inner, Some(key)),
                    None => (Op::Once { key, command }, None),
                },
                Op::RenewStreams { .. } => return Box::pin(self.renew_streams(caller, op)).await,
                op => (op, None),
            };
            let mut is_misrouted = false;
            // Routing rewrites the paths, but the request starts over if its partition is removed meanwhile.
            let mut unrouted = self.is_partitioned().then(|| op.clone());
            loop {
                let layers = self
                    .route(own, caller, targets::of_command(&mut op), is_misrouted)
                    .await?;
                let sent = key
                    .clone()
                    .map_or_else(|| Ok(op.clone()), |key| once(&op, key))?;
                let mut result = layers.meta.command(caller, sent, None).await;
                if let Some(first) =
                    unrouted.take_if(|_| result.is_err() && layers.meta.session.is_detached())
                {
                    (op, is_misrouted) = (first, false);
                } else if !is_remote(&result) || std::mem::replace(&mut is_misrouted, true) {
                    result
                        .iter_mut()
                        .for_each(|answer| self.note_owners(&layers, answer));
                    return result;
                }
            }
        })
    }

    /// Like [`Router::command`], but only if the paths lead to their inodes. They must be in the command's partition.
    pub(crate) fn command_if<'a>(
        &'a self,
        own: &'a Layers,
        caller: &'a Caller,
        mut op: Op,
        expected: &'a [(At, Ino)],
    ) -> Boxed<'a, Result<Answer, Error>> {
        Box::pin(async move {
            let subject = Subject::of(&op);
            let targets = targets::of_command(&mut op);
            let is_local = |layers: &Cow<'_, Layers>| {
                let mut bases = expected.iter().map(|(at, _)| self.known(at.base));
                bases.all(|other| Arc::ptr_eq(&other.meta, &layers.meta))
            };
            let routed = self.route(own, caller, targets, false).await;
            let Some(layers) = routed.ok().filter(is_local) else {
                return Err(unchecked_paths(subject));
            };
            let result = layers.meta.command_if(caller, op, expected).await;
            if is_remote(&result) || result.is_err() && layers.meta.session.is_detached() {
                return Err(unchecked_paths(subject));
            }
            result
        })
    }

    /// Like [`Router::route_command`], for a read request.
    pub(super) fn route_read<'a>(
        &'a self,
        own: &'a Layers,
        caller: &'a Caller,
        mut op: ReadOp,
    ) -> Boxed<'a, Result<Answer, Error>> {
        Box::pin(async move {
            let mut is_misrouted = false;
            let mut unrouted = self.is_partitioned().then(|| op.clone());
            loop {
                let layers = self
                    .route(own, caller, targets::of_read(&mut op), is_misrouted)
                    .await?;
                let result = layers.meta.read(caller, op.clone()).await;
                if let Some(first) =
                    unrouted.take_if(|_| result.is_err() && layers.meta.session.is_detached())
                {
                    (op, is_misrouted) = (first, false);
                } else if !is_remote(&result) || std::mem::replace(&mut is_misrouted, true) {
                    let mut answer = result?;
                    self.note_owners(&layers, &mut answer);
                    if matches!(answer, Answer::Entries { .. } | Answer::Names { .. }) {
                        Box::pin(self.replace_mount_points(caller, &mut answer)).await;
                    }
                    return Ok(answer);
                }
            }
        })
    }

    /// Finds the partition of a request, and makes its paths relative to that partition. Without `ask`, it trusts what is
    /// known.
    async fn route<'a>(
        &'a self,
        own: &'a Layers,
        caller: &Caller,
        targets: Targets<'_>,
        ask: bool,
    ) -> Routed<'a> {
        let Some((mut target, other)) = targets else {
            return Ok(Cow::Borrowed(own));
        };
        let base = match &target {
            Target::Inode(ino) | Target::Path(At { base: ino, .. }, _) => *ino,
        };
        if !ask && !self.is_partitioned() && (self.is_restricted || base.partition() == 0) {
            return Ok(Cow::Borrowed(&self.first));
        }
        Box::pin(async move {
            let Some(mut other) = other else {
                return self.locate(caller, &mut target, ask).await;
            };
            // Symbolic links may lead both paths into one partition.
            for ask in [ask, true] {
                let layers = self.locate(caller, &mut target, ask).await?;
                if Arc::ptr_eq(
                    &layers.meta,
                    &self.locate(caller, &mut other, ask).await?.meta,
                ) {
                    return Ok(layers);
                }
            }
            let why = "the old and the new name are in different partitions; copy the file instead";
            Err(Error::invalid(errno::EXDEV, "rename or link", why))
        })
        .await
    }

    async fn locate(&self, caller: &Caller, target: &mut Target<'_>, ask: bool) -> Routed<'_> {
        let (at, reach) = match target {
            Target::Inode(ino) if ask => {
                return self.resolve(caller, &mut at_inode(*ino), false).await;
            }
            Target::Inode(ino) => return self.of(*ino).await,
            Target::Path(at, reach) => (&mut **at, *reach),
        };
        // `..` names no entry, so the request fails in the partition of the directory that it leads to.
        let name = at
            .path
            .pop_if(|name| reach == Reach::Parent && name != b"..");
        let located = match self.enter(caller, at).await {
            Ok(()) if ask => self.resolve(caller, at, reach != Reach::Inode).await,
            Ok(()) => self.of(at.base).await,
            Err(error) => Err(error),
        };
        at.path.extend(name);
        located
    }

    /// If an absolute path leads into a known partition, makes it start at the top directory of that partition.
    async fn enter(&self, caller: &Caller, at: &mut At) -> Result<(), Error> {
        let now_ns = self.first.meta.io.mono_ns();
        let (entrance, may_search) = {
            let map = &self.state.lock().map;
            let Some(entrance) = map.entrance(at) else {
                return Ok(());
            };
            let may_search = map.may_search(entrance.partition, caller, now_ns);
            (entrance, may_search)
        };
        let way = at.path.drain(..entrance.depth).collect();
        at.base = entrance.top;
        if !may_search {
            let at = At {
                base: Ino::ROOT,
                path: way,
            };
            let root = self.partition(0).await?;
            root.meta
                .read(caller, ReadOp::Resolve { at, follow: false })
                .await?;
            self.state
                .lock()
                .map
                .note_searched(entrance.partition, caller, now_ns);
        }
        Ok(())
    }

    /// Asks one partition after another, until the path stays in one. Makes the path relative to that partition.
    async fn resolve(&self, caller: &Caller, at: &mut At, follow: bool) -> Routed<'_> {
        let mut layers = self.of(at.base).await?;
        for _ in 0..limits::MAX_CROSSINGS {
            let op = ReadOp::Resolve {
                at: at.clone(),
                follow,
            };
            let Answer::Location {
                partition,
                at: rest,
            } = layers.meta.read(caller, op).await?
            else {
                return Ok(layers);
            };
            self.learn(partition).await?;
            *at = rest;
            at.path
                .retain(|name| !matches!(name.as_slice(), b"" | b"."));
            self.remember(at.base, partition);
            self.enter(caller, at).await?;
            layers = self.of(at.base).await?;
            if at.path.is_empty() && layers.number != 0 {
                return Ok(layers);
            }
        }
        let what = Subject::of_read(&ReadOp::Lookup {
            at: at.clone(),
            follow,
        });
        Err(Error::invalid(
            errno::ELOOP,
            what,
            "too many levels of symbolic links between partitions",
        ))
    }

    fn remember(&self, ino: Ino, partition: u32) {
        if self.is_restricted {
            let state = &mut *self.state.lock();
            let is_open = |ino, number| {
                let layers = state.opened.get(&number);
                layers.is_some_and(|layers| layers.meta.session.state().renewals.is_open(ino))
            };
            state.map.remember(ino, partition, is_open);
        }
    }

    fn note_owners(&self, layers: &Layers, answer: &mut Answer) {
        if self.is_restricted && layers.number != 0 {
            for attr in attributes(answer) {
                self.remember(attr.ino, layers.number);
            }
        }
    }

    /// Replaces the placeholders in a listing by the attributes of the partitions' top directories. That of a partition
    /// that does not respond stays, as a directory that has entries and permits nothing.
    async fn replace_mount_points(&self, caller: &Caller, answer: &mut Answer) {
        let io = &self.first.meta.io;
        let mut asked = Vec::new();
        for attr in attributes(answer) {
            let Some(number) = junction(attr) else {
                continue;
            };
            (attr.rdev, attr.mode, attr.nlink, attr.size) = (0, 0, 1, 32);
            let Ok(layers) = self.partition(number).await.map(Cow::into_owned) else {
                continue;
            };
            self.remember(attr.ino, number);
            if !layers.meta.session.is_connected()
                && self.state.lock().unresponsive.contains(&number)
            {
                continue;
            }
            let (io, caller, at) = (io.clone(), caller.clone(), at_inode(attr.ino));
            let lookup = async move {
                let lookup = layers
                    .meta
                    .read(&caller, ReadOp::Lookup { at, follow: false });
                io.timeout(limits::MOUNT_POINT_TIMEOUT, lookup).await
            };
            asked.push((attr, number, boomfs_io::spawn(lookup)));
        }
        for (attr, number, lookup) in asked {
            if let Ok(Ok(Ok(Answer::Attr(real)))) = lookup.await {
                *attr = real;
                self.state.lock().unresponsive.remove(&number);
            } else {
                self.state.lock().unresponsive.insert(number);
            }
        }
    }

    /// An HDFS client renews all its streams at once, wherever they are. A partition that is down does not fail the call,
    /// because the client would then give up its files in the others.
    async fn renew_streams(&self, caller: &Caller, op: Op) -> Result<Answer, Error> {
        let io = &self.first.meta.io;
        let _ = io
            .timeout(
                limits::RENEWAL_TIMEOUT,
                self.fetch_map(nanos(limits::MAP_TTL)),
            )
            .await;
        if !self.is_partitioned() {
            return self.first.meta.command(caller, op, None).await;
        }
        let mut renewals = Vec::new();
        for number in self.known_numbers() {
            let meta = Arc::clone(&self.partition(number).await?.meta);
            let (caller, op) = (caller.clone(), op.clone());
            renewals.push(boomfs_io::spawn(async move {
                meta.command(&caller, op, None).await
            }));
        }
        let all = async {
            for renewal in renewals {
                if let Ok(Err(error @ (Error::Refused(_) | Error::SessionLost { .. }))) =
                    renewal.await
                {
                    return Err(error);
                }
            }
            Ok(Answer::Done)
        };
        io.timeout(limits::RENEWAL_TIMEOUT, all)
            .await
            .unwrap_or(Ok(Answer::Done))
    }
}

fn once(op: &Op, key: Vec<u8>) -> Result<Op, Error> {
    op.once(key)
        .map_err(|why| Error::data(errno::EINVAL, Subject::of(op), why))
}
