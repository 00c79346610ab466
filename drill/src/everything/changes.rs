//! A consumer of the change log that keeps a copy of the tree. It is killed at random, and then loses what it has not
//! saved.

use super::run::{ADMIN, PARTITIONS, Run};
use anyhow::{Context, Result, bail, ensure};
use boomfs_client::{ChangeFilter, ChangeReader, ChangeRecord, ChangeStart, Op, errno};
use std::cell::RefCell;
use std::collections::BTreeMap;

/// The mean number of records between two saves, and between two kills.
const RECORDS_PER_SAVE: usize = 20;
const RECORDS_PER_KILL: usize = 50;

/// The inode of each path.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Tree(BTreeMap<String, u64>);

impl Tree {
    /// Removes a path and all below it. They are returned relative to it.
    fn take(&mut self, path: &str) -> Vec<(String, u64)> {
        let is_below = |other: &str| {
            let rest = other.strip_prefix(path);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        let taken = self.0.extract_if(.., |other, _| is_below(other));
        taken
            .map(|(other, ino)| (other.replacen(path, "", 1), ino))
            .collect()
    }

    fn put(&mut self, path: &str, entries: Vec<(String, u64)>) {
        let entries = entries.into_iter();
        self.0
            .extend(entries.map(|(rest, ino)| (format!("{path}{rest}"), ino)));
    }

    /// Fails unless the record fits the tree, so that a missing or repeated one is found at once.
    fn apply(&mut self, record: &ChangeRecord) -> Result<()> {
        let [path, new_path] = [&record.path, &record.new_path].map(|p| String::from_utf8_lossy(p));
        let (action, known) = (record.action.as_str(), self.0.get(&*path).copied());
        let expected = (!matches!(action, "create" | "link")).then_some(record.ino.0);
        ensure!(
            known == expected,
            "{action} of {path} (inode {}) follows the inode {known:?}",
            record.ino
        );
        match action {
            "create" | "link" => self.put(&path, vec![(String::new(), record.ino.0)]),
            "delete" => drop(self.take(&path)),
            "rename" | "exchange" => {
                let (moved, other) = (self.take(&path), self.take(&new_path));
                ensure!(
                    other.is_empty() == (action == "rename"),
                    "{action} of {path} finds {other:?}"
                );
                self.put(&new_path, moved);
                self.put(&path, other);
            }
            "write" | "setattr" | "setxattr" => {}
            _ => bail!("unexpected {action} of {path}"),
        }
        Ok(())
    }
}

/// What the consumer has saved.
#[derive(Clone, Default)]
pub(crate) struct Saved {
    tree: Tree,
    start: ChangeStart,
}

pub(crate) type Consumer = RefCell<Saved>;

/// Starts the log, which then has the whole history of the tree.
pub(crate) async fn enable(run: &Run<'_>, consumer: &Consumer) -> Result<()> {
    let op = Op::SetChangeLog {
        enabled: true,
        keep_ns: 365 * 86_400_000_000_000,
        max_bytes: 1 << 30,
    };
    run.admin().command(&ADMIN, op).await?;
    let start = ChangeStart::After(open(run, &ChangeStart::Now).await?.cursor());
    let tree = Tree(BTreeMap::from([("/".to_owned(), 1)]));
    consumer.replace(Saved { tree, start });
    Ok(())
}

async fn open(run: &Run<'_>, start: &ChangeStart) -> Result<ChangeReader, boomfs_client::Error> {
    run.admin().changes(start, ChangeFilter::default()).await
}

/// Reads from the saved cursor to the end of the log, or until it is killed. Returns whether it reached the end.
///
/// # Errors
/// The inner one is the cluster's. The outer one is a record that does not fit.
async fn consume(run: &Run<'_>, consumer: &Consumer) -> Result<Result<bool, boomfs_client::Error>> {
    let Saved { mut tree, start } = consumer.borrow().clone();
    let mut reader = match open(run, &start).await {
        Ok(reader) => reader,
        Err(why) => return Ok(Err(why)),
    };
    loop {
        let record = match reader.next().await {
            Ok(record) => record,
            Err(why) => return Ok(Err(why)),
        };
        if let Some(record) = &record {
            tree.apply(record)
                .context("the change log contradicts itself")?;
            run.count("consumer", "read-change", None);
        }
        if record.is_none() || run.one_in(RECORDS_PER_SAVE) {
            // The text is all that a consumer keeps.
            let cursor = reader
                .cursor()
                .to_string()
                .parse()
                .map_err(anyhow::Error::msg)?;
            let (tree, start) = (tree.clone(), ChangeStart::After(cursor));
            consumer.replace(Saved { tree, start });
        }
        if record.is_none() || run.one_in(RECORDS_PER_KILL) {
            return Ok(Ok(record.is_none()));
        }
    }
}

/// Consumes changes during a fault. It ends only with an error.
pub(crate) async fn follow(run: &Run<'_>, consumer: &Consumer) -> anyhow::Error {
    loop {
        match consume(run, consumer).await {
            Ok(Ok(true)) => {}
            Ok(Ok(false)) => run.count("consumer", "kill-consumer", None),
            Ok(Err(why)) => run.testbed.log(&format!("the consumer waits: {why}")),
            Err(why) => return why,
        }
        run.delay(1_000).await;
    }
}

async fn list(run: &Run<'_>) -> Result<Tree> {
    let mut tree = Tree::default();
    for partition in PARTITIONS {
        // A partition has placeholders for the directories above it, with their inode numbers.
        tree.0.extend(
            run.query::<(String, u64)>(partition, "? fqpath(Path, Ino);")
                .await?,
        );
    }
    Ok(tree)
}

/// Checks that the consumer gets the present tree from the log. After a restore, it must be refused instead.
pub(crate) async fn verify(run: &Run<'_>, consumer: &Consumer, was_restored: bool) -> Result<()> {
    let catch_up = async || loop {
        match consume(run, consumer).await {
            Ok(Ok(false)) => {}
            Ok(Ok(true)) => return Ok(Ok(true)),
            Ok(Err(why)) if why.errno() == errno::ESTALE => return Ok(Ok(false)),
            Ok(Err(why)) => return Err(why.into()),
            Err(violation) => return Ok(Err(violation)),
        }
    };
    let has_continued = run.retry("read the change log", catch_up).await??;
    ensure!(
        has_continued != was_restored,
        "the consumer's cursor is {}",
        if was_restored {
            "valid after a restore"
        } else {
            "refused"
        }
    );
    if was_restored {
        let cursor = run.retry("take a cursor", async || {
            Ok(open(run, &ChangeStart::Now).await?.cursor())
        });
        let start = ChangeStart::After(cursor.await?);
        consumer.replace(Saved {
            tree: list(run).await?,
            start,
        });
        return Ok(());
    }
    let (Tree(actual), Tree(copy)) = (list(run).await?, consumer.borrow().tree.clone());
    let differs = |(path, _): &(&String, &u64)| actual.get(*path) != copy.get(*path);
    let differences = Vec::from_iter(actual.iter().chain(&copy).filter(differs).take(8));
    ensure!(
        differences.is_empty(),
        "the tree from the change log differs in {differences:?}"
    );
    Ok(())
}
