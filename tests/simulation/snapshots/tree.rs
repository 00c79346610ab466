//! Changes and describes trees.

use crate::cluster::BLOCK;
use crate::paths::{ROOT, below, chmod};
use anyhow::Result;
use boomfs_client::{At, Caller, Client, CreateFile, Error, Ino, Kind, SetAttr, Xattr};
use boomfs_tests::Numbers;
use std::collections::BTreeMap;

/// All that a restore promises about an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub is_dir: bool,
    /// The attributes and the checksum of the data.
    pub state: String,
    /// The first name of its inode.
    pub link: String,
}

pub(crate) type Tree = BTreeMap<String, Entry>;

pub(crate) fn at(path: &str) -> At {
    below(Ino::ROOT, path)
}

pub(crate) async fn ino(client: &Client, path: &str) -> Result<Ino, Error> {
    Ok(client.lookup(&ROOT, &at(path), false).await?.ino)
}

pub(crate) async fn read(client: &Client, ino: Ino) -> Result<Vec<u8>> {
    client.forget_places(ino);
    let (reader, mut all) = (client.open_read(ino).await?, Vec::new());
    loop {
        match reader.read_at(all.len() as u64, 1 << 20).await? {
            data if data.is_empty() => return Ok(all),
            data => all.extend(data),
        }
    }
}

/// Creates the file if need be. The data is not synced.
pub(crate) async fn write(
    client: &Client,
    caller: &Caller,
    path: &str,
    offset: u64,
    data: Vec<u8>,
) -> Result<(), Error> {
    let ino = match ino(client, path).await {
        Ok(ino) => ino,
        Err(_) => {
            client
                .create(caller, &at(path), CreateFile::file(0o644))
                .await?
                .ino
        }
    };
    let writer = client.open_write(caller, ino).await?;
    writer.write_at(offset, data.into()).await?;
    writer.close().await
}

pub(crate) async fn describe(client: &Client, top: &str) -> Result<Tree> {
    let mut left = BTreeMap::from([(String::new(), client.lookup(&ROOT, &at(top), false).await?)]);
    let (mut tree, mut links) = (Tree::new(), BTreeMap::new());
    while let Some((path, attr)) = left.pop_first() {
        let data = match attr.kind {
            Kind::File => read(client, attr.ino).await?,
            Kind::Symlink => client.readlink(&ROOT, attr.ino).await?,
            _ => {
                for entry in client.readdir(&ROOT, attr.ino, 0, 1000).await?.1 {
                    left.insert(format!("{path}/{}", entry.name.escape_ascii()), entry.attr);
                }
                Vec::new()
            }
        };
        let xattrs = if attr.extended {
            client.xattrs(&ROOT, attr.ino).await?
        } else {
            Vec::new()
        };
        let state = format!(
            "{:?}",
            (
                attr.kind,
                attr.mode,
                attr.uid,
                attr.gid,
                attr.mtime_ns,
                xattrs,
                data.len(),
                crc32c::crc32c(&data)
            )
        );
        let link = links.entry(attr.ino).or_insert(path.clone()).clone();
        tree.insert(
            path,
            Entry {
                is_dir: attr.kind == Kind::Dir,
                state,
                link,
            },
        );
    }
    Ok(tree)
}

/// Lists the paths at which two trees differ, for a message.
pub(crate) fn differences(left: &Tree, right: &Tree) -> String {
    let paths = left
        .keys()
        .chain(right.keys().filter(|path| !left.contains_key(*path)));
    let differing = paths.filter(|path| left.get(*path) != right.get(*path));
    Vec::from_iter(
        differing.map(|path| format!("{path}: {:?} and {:?}", left.get(path), right.get(path))),
    )
    .join("\n")
}

/// Makes random changes below `t`, and moves entries to and from `outside`. Many of them are refused.
pub(crate) async fn change(
    client: &Client,
    caller: &Caller,
    numbers: &mut Numbers,
    count: usize,
) -> Result<()> {
    for _ in 0..count {
        match change_once(client, caller, numbers).await {
            Err(Error::Refused(_)) => {}
            changed => changed?,
        }
    }
    Ok(())
}

async fn change_once(client: &Client, caller: &Caller, numbers: &mut Numbers) -> Result<(), Error> {
    let mut path = |names: &[&str]| {
        let dir = numbers
            .pick(&[
                "t", "t", "t", "t/a", "t/a", "t/b", "t/a/b", "t/b/a", "outside",
            ])
            .unwrap_or(&"t");
        format!("{dir}/{}", numbers.pick(names).unwrap_or(&"f"))
    };
    let [file, other] = [(); 2].map(|()| path(&["f", "g", "h"]));
    let [dir, other_dir] = [(); 2].map(|()| path(&["a", "b"]));
    let (size, exchange) = (numbers.below(BLOCK as u64 * 3 / 2), numbers.below(2) == 0);
    match numbers.below(22) {
        0..=3 => _ = client.mkdir(caller, &at(&dir), 0o755).await?,
        4..=8 => {
            write(
                client,
                caller,
                &file,
                size / 2 * numbers.below(3),
                numbers.bytes(100),
            )
            .await?
        }
        9 => {
            _ = client
                .setattr(caller, &at(&file), SetAttr::size(size))
                .await?
        }
        10 => _ = client.unlink(caller, &at(&file)).await?,
        11 | 12 => {
            _ = client
                .rename(caller, &at(&file), &at(&other), false, exchange)
                .await?
        }
        13..=15 => {
            _ = client
                .rename(caller, &at(&dir), &at(&other_dir), false, exchange)
                .await?
        }
        16 => {
            _ = client
                .rename(caller, &at(&dir), &at(&file), false, true)
                .await?
        }
        17 => {
            _ = client
                .link(caller, ino(client, &file).await?, &at(&other))
                .await?
        }
        18 => {
            _ = client
                .symlink(caller, &at(&file), size.to_string().as_bytes())
                .await?
        }
        19 => {
            _ = client
                .setattr(
                    caller,
                    &at(&dir),
                    chmod(if exchange { 0o555 } else { 0o750 }),
                )
                .await?
        }
        20 => {
            let value = Some(Xattr::Bytes(numbers.bytes(2)));
            client
                .set_xattr(caller, ino(client, &file).await?, b"user.a", value, None)
                .await?;
        }
        _ => client.remove_tree(&ROOT, &at(&dir)).await?,
    }
    Ok(())
}
