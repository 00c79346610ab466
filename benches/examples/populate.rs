//! Fills or loads a running NameNode for the benchmark scripts.
//!
//! `populate ADDR tree FILES` creates the tree that `benches/queries.py` describes, and `populate ADDR empty FILES` the
//! same names as empty files. `populate ADDR churn SECONDS` creates and deletes files as fast as it can, and prints the
//! commands per second. `populate ADDR create|chmod|rename|delete FIRST-END` changes the files of the directories
//! `/dFIRST` to before `/dEND`, and prints the same.
#![allow(clippy::disallowed_methods, reason = "benches measure a real machine")]

use anyhow::{Context, Result, bail};
use boomfs_benches::load::{Load, Operation, at, create, ino, mkdir};
use boomfs_io::trust::Keys;
use boomfs_io::{Io, keyring};
use boomfs_wire::{Ino, Op, ReadOp, SetTime};
use std::sync::Arc;
use std::time::Instant;

const PER_DIRECTORY: u64 = 1_000;
const PER_PROJECT: u64 = 100;

fn name(number: u64) -> String {
    format!("file-{:05}.dat", number % PER_DIRECTORY)
}

async fn directory(load: &mut Load, parent: Ino, name: String) -> Result<Ino> {
    let (answers, _) = load
        .run(vec![Operation::Command(mkdir(parent, name))], 1)
        .await?;
    ino(answers.first().context("mkdir was not answered")?)
}

fn creates(dir: Ino) -> impl Iterator<Item = Op> {
    (0..PER_DIRECTORY).map(move |number| closed(create(dir, name(number))))
}

fn closed(mut op: Op) -> Op {
    if let Op::Create { lease, .. } = &mut op {
        *lease = false;
    }
    op
}

async fn tree(load: &mut Load, files: u64, empty: bool) -> Result<()> {
    let mut project = Ino::ROOT;
    for number in 0..files / PER_DIRECTORY {
        if number % PER_PROJECT == 0 {
            project = directory(load, Ino::ROOT, format!("p{}", number / PER_PROJECT)).await?;
        }
        let dir = directory(load, project, format!("d{}", number % PER_PROJECT)).await?;
        let attributes =
            (number * PER_DIRECTORY..(number + 1) * PER_DIRECTORY).map(|n| Op::SetAttr {
                at: at(dir, name(n)),
                mode: None,
                uid: Some(1_000 + (n % 50) as u32),
                gid: None,
                size: Some(if n % PER_DIRECTORY == 7 {
                    2_000_000 + n
                } else {
                    n * 7_919 % 100_003
                }),
                atime: None,
                mtime: Some(SetTime::At(
                    (1_600_000_000 + n * 104_729 % 100_000_007) as i64 * 1_000_000_000,
                )),
            });
        let attributes = attributes.filter(|_| !empty);
        load.run(
            creates(dir)
                .chain(attributes)
                .map(Operation::Command)
                .collect(),
            500,
        )
        .await?;
    }
    Ok(())
}

async fn churn(load: &mut Load, seconds: u64) -> Result<()> {
    let own = format!("churn-{}", std::process::id());
    let dir = directory(load, Ino::ROOT, own.clone()).await?;
    let (start, mut commands) = (Instant::now(), 0);
    while start.elapsed().as_secs() < seconds {
        let unlinks = (0..PER_DIRECTORY).map(|n| Op::Unlink {
            at: at(dir, name(n)),
        });
        commands += load
            .run(
                creates(dir)
                    .chain(unlinks)
                    .map(Operation::Command)
                    .collect(),
                64,
            )
            .await?
            .0
            .len();
    }
    println!("{:.0}", commands as f64 / start.elapsed().as_secs_f64());
    load.run(
        vec![Operation::Command(Op::Rmdir {
            at: at(Ino::ROOT, own),
        })],
        1,
    )
    .await?;
    Ok(())
}

/// Makes one change for each file of a range of directories. `delete` must follow `rename`.
async fn change(load: &mut Load, task: &str, range: &str) -> Result<()> {
    let (first, end) = range.split_once('-').context("expected FIRST-END")?;
    let lookup = |number: u64| {
        let at = at(Ino::ROOT, format!("d{number}"));
        Operation::Read(ReadOp::Lookup { at, follow: false })
    };
    let (dirs, _) = load
        .run((first.parse()?..end.parse()?).map(lookup).collect(), 1)
        .await?;
    let dirs: Vec<Ino> = dirs.iter().map(ino).collect::<Result<_>>()?;
    let one = |number: u64, dir: Ino| {
        let renamed = at(dir, format!("renamed-{number}"));
        Operation::Command(match task {
            "create" => closed(create(dir, format!("new-{}-{number}", std::process::id()))),
            "chmod" => Op::SetAttr {
                at: at(dir, name(number)),
                mode: Some(0o600 | (std::process::id() % 64)),
                uid: None,
                gid: None,
                size: None,
                atime: None,
                mtime: None,
            },
            "rename" => Op::Rename {
                from: at(dir, name(number)),
                to: renamed,
                no_replace: false,
                exchange: false,
            },
            _ => Op::Unlink { at: renamed },
        })
    };
    let commands =
        (0..PER_DIRECTORY).flat_map(|number| dirs.iter().map(move |dir| one(number, *dir)));
    let (commands, start) = (commands.collect(), Instant::now());
    let done = load.run(commands, 64).await?.0.len();
    println!("{:.0}", done as f64 / start.elapsed().as_secs_f64());
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let args: Vec<_> = std::env::args().collect();
    let [_, addr, task, amount] = args.as_slice() else {
        bail!(
            "usage: populate ADDR tree|empty FILES | populate ADDR churn SECONDS | populate ADDR CHANGE FIRST-END"
        );
    };
    let keys = Keys::new(&keyring::read_all(&keyring::default_dir())?)?;
    let mut load = Load::connect(&Io::real().with_keys(Arc::new(keys)), addr).await?;
    match task.as_str() {
        "tree" | "empty" => tree(&mut load, amount.parse()?, task == "empty").await,
        "churn" => churn(&mut load, amount.parse()?).await,
        "create" | "chmod" | "rename" | "delete" => change(&mut load, task, amount).await,
        other => {
            bail!("unknown task {other}; use tree, empty, churn, create, chmod, rename or delete")
        }
    }
}
