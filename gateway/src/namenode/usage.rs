//! Content summaries and quotas.

use super::call::Call;
use super::snapshot_usage;
use crate::exception::{Exception, Result, class, found, unexpected};
use crate::proto::namenode::{
    ContentSummary, QuotaUsage, SetQuota, SummaryReply, Text, UsageReply,
};
use boomfs_client::{Answer, Attr, Caller, Ino, Kind, Name, Op, ReadOp, Xattr};
use futures_util::stream::{FuturesUnordered, StreamExt};

/// An HDFS space quota counts replicas, and a boomfs quota does not. The limit is divided by the cluster's default
/// replication factor, and this attribute keeps the exact value.
const SPACE_QUOTA: &str = "trusted.hdfs.space_quota";
/// In requests and replies: no limit.
const UNLIMITED: i64 = -1;
/// In requests: keep the limit.
pub(crate) const UNCHANGED: i64 = i64::MAX;
/// The most pages that a summary requests at once.
const CONCURRENT: usize = 8;

/// The limits on inodes and on replicated bytes.
async fn limits(call: &Call<'_>, path: &str, dir: &Attr) -> Result<[i64; 2]> {
    let Answer::Quota { files, bytes } = call.read(path, ReadOp::Quota { ino: dir.ino }).await?
    else {
        return Err(unexpected());
    };
    let (reader, replication) = (
        &call.context.reader,
        u64::from(call.context.client.replication().max(1)),
    );
    let mut space = bytes.saturating_mul(replication);
    if bytes > 0 && dir.extended {
        let xattrs = call.about(path, reader.xattrs(&Caller::CHECKED, dir.ino).await)?;
        let exact = xattrs.iter().find_map(|(name, value)| match value {
            Xattr::Bytes(text) if name == SPACE_QUOTA.as_bytes() => {
                str::from_utf8(text).ok()?.parse::<u64>().ok()
            }
            _ => None,
        });
        // `boomfs quota` may have changed the limit since.
        space = exact
            .filter(|exact| exact.div_ceil(replication).max(1) == bytes)
            .unwrap_or(space);
    }
    let limit = |value: u64, is_set: bool| {
        if is_set {
            i64::try_from(value).unwrap_or(i64::MAX)
        } else {
            UNLIMITED
        }
    };
    Ok([limit(files, files > 0), limit(space, bytes > 0)])
}

pub(crate) async fn set_quota(call: &Call<'_>, request: &SetQuota) -> Result<()> {
    let path = &request.path;
    if request.storage_type.is_some() {
        return Err(Exception::new(
            class::UNSUPPORTED,
            "boomfs has no quotas by storage type",
        ));
    }
    if request.files == 0 || request.files.min(request.space) < UNLIMITED {
        let why = format!(
            "Illegal quota for {path}: the limit on names must be positive, and that on space must not be negative; -1 removes a limit"
        );
        return Err(Exception::new(class::ILLEGAL_PARAMETER, why));
    }
    call.require_superuser()?;
    let dir = call.resolve(path).await?;
    if dir.kind != Kind::Dir {
        return Err(Exception::new(
            class::NOT_A_DIRECTORY,
            format!("{path}: Is not a directory"),
        ));
    }
    let [old_files, old_space] = limits(call, path, &dir).await?;
    let chosen = |new, old| u64::try_from(if new == UNCHANGED { old } else { new }).ok();
    let (files, space) = (
        chosen(request.files, old_files),
        chosen(request.space, old_space),
    );
    let replication = u64::from(call.context.client.replication().max(1));
    let bytes = space.map_or(0, |space| space.div_ceil(replication).max(1));
    call.step_as(
        &Caller::CHECKED,
        0,
        path,
        Op::SetQuota {
            dir: dir.ino,
            files: files.unwrap_or(0),
            bytes,
        },
    )
    .await?;
    let value = space.map(|space| Xattr::Bytes(space.to_string().into()));
    call.step_as(
        &Caller::CHECKED,
        1,
        path,
        Op::SetXattr {
            ino: dir.ino,
            name: SPACE_QUOTA.into(),
            value,
            there: None,
        },
    )
    .await
    .map(drop)
}

/// The usage of a subtree. A file counts once for each name.
#[derive(Default)]
struct Totals {
    files: u64,
    directories: u64,
    length: u64,
    /// Without holes and before replication.
    allocated: u64,
    space: u64,
}

impl Totals {
    fn add(&mut self, attr: &Attr) {
        match attr.kind {
            Kind::Dir => self.directories += 1,
            _ => self.files += 1,
        }
        if attr.kind == Kind::File {
            self.length = self.length.saturating_add(attr.size);
            self.allocated = self.allocated.saturating_add(attr.allocated);
            let space = attr.allocated.saturating_mul(attr.replication.into());
            self.space = self.space.saturating_add(space);
        }
    }

    /// From the totals that the NameNode maintains.
    async fn query(call: &Call<'_>, caller: &Caller, dir: &Attr) -> Option<Totals> {
        const RULE: &str = "r(Entries - Subdirs, Subdirs + 1, from_halves(SizeHigh, SizeLow - Special), \
            from_halves(AllocatedHigh, AllocatedLow), from_halves(SpaceHigh, SpaceLow)) :- \
            tree_totals(Dir, Entries, Subdirs, _, Special, SizeHigh, SizeLow, AllocatedHigh, AllocatedLow, SpaceHigh, SpaceLow)";
        let rows = call.context.reader.query_totals(caller, dir, RULE).await?;
        let [files, directories, length, allocated, space] =
            serde_json::from_str(rows.first()?).ok()?;
        Some(Totals {
            files,
            directories,
            length,
            allocated,
            space,
        })
    }

    /// If the NameNode has no totals, it walks the tree as `caller`, page by page. That result is not a snapshot.
    async fn of(call: &Call<'_>, caller: &Caller, path: &str, top: &Attr) -> Result<Totals> {
        if top.kind == Kind::Dir
            && let Some(totals) = Totals::query(call, caller, top).await
        {
            return Ok(totals);
        }
        let mut totals = Totals::default();
        totals.add(top);
        let page = |(dir, after): (Ino, Name)| async move {
            let listed = call
                .context
                .reader
                .list_names(caller, dir, &after, 1024)
                .await;
            (dir, found(call.about(path, listed)))
        };
        let mut left = Vec::from_iter((top.kind == Kind::Dir).then_some((top.ino, Name::new())));
        let mut running = FuturesUnordered::new();
        loop {
            let free = CONCURRENT - running.len();
            let next = left.drain(left.len().saturating_sub(free)..);
            running.extend(next.map(|next| boomfs_io::boxed(page(next))));
            let Some((dir, listed)) = running.next().await else {
                return Ok(totals);
            };
            let Some((entries, is_last)) = listed? else {
                continue;
            };
            left.extend(
                entries
                    .last()
                    .filter(|_| !is_last)
                    .map(|last| (dir, last.name.clone())),
            );
            for entry in entries {
                totals.add(&entry.attr);
                if entry.attr.kind == Kind::Dir && entry.attr.size > 0 {
                    left.push((entry.attr.ino, Name::new()));
                }
            }
        }
    }
}

/// The inodes and bytes that an entry would add to a quota. Moving a tree does not require the right to list it.
pub(crate) async fn charge(call: &Call<'_>, path: &str) -> Result<(u64, u64)> {
    let top = call.lookup(path, false).await?;
    let totals = Totals::of(call, &Caller::default(), path, &top).await?;
    Ok((totals.files + totals.directories, totals.allocated))
}

pub(crate) async fn content_summary(
    call: &Call<'_>,
    Text { text: path }: &Text,
) -> Result<SummaryReply> {
    let top = call.resolve(path).await?;
    let live = live_summary(call, path, &top).await?;
    let [length, files, directories, space] =
        Box::pin(snapshot_usage::of(call, path, &top)).await?;
    let summary = ContentSummary {
        length: live.length.saturating_add(length),
        files: live.files + files,
        directories: live.directories + directories,
        space: live.space.saturating_add(space),
        snapshot_length: length,
        snapshot_files: files,
        snapshot_directories: directories,
        snapshot_space: space,
        ..live
    };
    match i64::try_from(summary.length) {
        Ok(_) => Ok(SummaryReply { summary }),
        Err(_) => Err(Exception::new(
            class::IO,
            format!("{path}: its files add up to 8 EiB or more, which a summary cannot hold"),
        )),
    }
}

/// Without what only snapshots have, which no quota counts.
async fn live_summary(call: &Call<'_>, path: &str, top: &Attr) -> Result<ContentSummary> {
    let [quota, space_quota] = limits(call, path, top).await?;
    let root = Caller::default();
    let caller = if call.user.is_superuser {
        &root
    } else {
        call.caller()
    };
    let Totals {
        files,
        directories,
        length,
        space,
        ..
    } = Totals::of(call, caller, path, top).await?;
    Ok(ContentSummary {
        length,
        files,
        directories,
        quota,
        space,
        space_quota,
        ..ContentSummary::default()
    })
}

pub(crate) async fn quota_usage(call: &Call<'_>, Text { text: path }: &Text) -> Result<UsageReply> {
    let ContentSummary {
        files,
        directories,
        quota,
        space,
        space_quota,
        ..
    } = live_summary(call, path, &call.resolve(path).await?).await?;
    Ok(UsageReply {
        usage: QuotaUsage {
            inodes: files + directories,
            quota,
            space,
            space_quota,
        },
    })
}
