//! The operations of a round. Each continues with the tree that the previous one has left.

use crate::datanodes::DataNodes;
use anyhow::{Context, Result, bail};
use boomfs_benches::load::{Load, Operation, at, create, ino, mkdir};
use boomfs_wire::{Answer, Ino, Op, ReadOp};
use std::ops::Range;
use std::time::{Duration, Instant};

/// The length of a file with contents.
const LENGTH: u64 = 1_000;
/// Files with contents are created, reported and committed in groups of this many times the requests in flight.
const GROUP: usize = 4;
const DELETION_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Step {
    Mkdir,
    Write,
    Locate,
    DeleteWritten,
    Create,
    Stat,
    List,
    Rename,
    Delete,
    CreateInOneDirectory,
}

impl Step {
    pub(crate) const ALL: [Step; 10] = [
        Step::Mkdir,
        Step::Write,
        Step::Locate,
        Step::DeleteWritten,
        Step::Create,
        Step::Stat,
        Step::List,
        Step::Rename,
        Step::Delete,
        Step::CreateInOneDirectory,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Step::Mkdir => "mkdir",
            Step::Write => "write one block",
            Step::Locate => "locate one block",
            Step::DeleteWritten => "delete one block",
            Step::Create => "create+close",
            Step::Stat => "stat",
            Step::List => "list 200",
            Step::Rename => "rename",
            Step::Delete => "delete",
            Step::CreateInOneDirectory => "creates in one directory",
        }
    }

    /// The number of operations in a round.
    fn operations(self, in_flight: usize) -> usize {
        match (in_flight, self) {
            (1, Step::List) => 100,
            (1, _) | (_, Step::List) => 1_000,
            _ => 10_000,
        }
    }

    /// Divides the operations of a round. A single request's latency depends on where the kernel has placed the
    /// threads, which changes between turns. Throughput needs one long turn, which includes merges and checkpoints.
    /// Turns of `stat` and `locate` are short and therefore noisy, so they are repeated.
    pub(crate) fn turns(self, in_flight: usize) -> impl Iterator<Item = Range<usize>> {
        let is_split = in_flight == 1 && self != Step::CreateInOneDirectory;
        let turns = if is_split { 5 } else { 1 };
        let size = self.operations(in_flight) / turns;
        let repeats = match self {
            Step::Stat => 20,
            Step::Locate => 3,
            _ => 1,
        };
        let once = (0..turns).map(move |turn| turn * size..(turn + 1) * size);
        std::iter::repeat_n(once, repeats).flatten()
    }
}

/// The directories of one round on one cluster.
pub(crate) struct Tree {
    in_flight: usize,
    top: Ino,
    /// The directories that hold the files.
    dirs: Vec<Ino>,
    /// The files that are open for writing.
    open: Vec<Ino>,
    /// The files with contents.
    written: Vec<Ino>,
}

impl Tree {
    pub(crate) async fn create(load: &mut Load, in_flight: usize, round: usize) -> Result<Tree> {
        Ok(Tree {
            in_flight,
            top: make_directory(load, Ino::ROOT, format!("bench-{in_flight}-{round}")).await?,
            dirs: Vec::new(),
            open: Vec::new(),
            written: Vec::new(),
        })
    }

    /// Runs one of [`Step::turns`], and returns its time.
    pub(crate) async fn run(
        &mut self,
        load: &mut Load,
        datanodes: &mut DataNodes,
        step: Step,
        turn: Range<usize>,
    ) -> Result<Duration> {
        let parent = match step {
            Step::CreateInOneDirectory => make_directory(load, self.top, "one".into()).await?,
            _ => self.top,
        };
        let requests = Vec::from_iter(turn.clone().map(|i| self.request(step, parent, i)));
        let start = Instant::now();
        if step == Step::Write {
            for group in requests.chunks(GROUP * self.in_flight) {
                self.write_files(load, datanodes, group.to_vec()).await?;
            }
            return Ok(start.elapsed());
        }
        let (answers, _) = load.run(requests, self.in_flight).await?;
        let inodes = answers.iter().map(ino);
        match step {
            Step::Mkdir => {
                for ino in inodes.take(step.operations(self.in_flight) / 10 - self.dirs.len()) {
                    self.dirs.push(ino?);
                }
            }
            // Create takes the write lease; close commits the length and gives it back.
            Step::Create => {
                self.open = inodes.collect::<Result<_>>()?;
                self.close_files(load).await?;
            }
            Step::CreateInOneDirectory => self.open = inodes.collect::<Result<_>>()?,
            _ => {}
        }
        let time = start.elapsed();
        if step == Step::DeleteWritten {
            // The deletion of the replicas counts as CPU time only.
            wait_for_deletion(load, datanodes, self.written.len() - turn.end).await?;
        }
        Ok(time)
    }

    /// Creates files with their first blocks, has the DataNodes report those, and closes the files.
    async fn write_files(
        &mut self,
        load: &mut Load,
        datanodes: &mut DataNodes,
        creates: Vec<Operation>,
    ) -> Result<()> {
        let (mut blocks, mut commits) = (Vec::new(), Vec::new());
        for answer in load.run(creates, self.in_flight).await?.0 {
            let Answer::Made(attr, block) = answer else {
                bail!("a file was created without a block: {answer:?}");
            };
            commits.push(Operation::Command(Op::Commit {
                ino: attr.ino,
                size: LENGTH,
                blocks: vec![(block.block, block.generation, LENGTH)],
                mtime: None,
                release: true,
            }));
            blocks.push(block);
            self.written.push(attr.ino);
        }
        datanodes.store(&blocks, LENGTH)?;
        load.run(commits, self.in_flight).await.map(drop)
    }

    pub(crate) async fn close_files(&mut self, load: &mut Load) -> Result<()> {
        let close = |ino| Operation::Command(Op::ReleaseLease { ino });
        let closes = self.open.drain(..).map(close).collect();
        load.run(closes, self.in_flight).await.map(drop)
    }

    fn request(&self, step: Step, parent: Ino, i: usize) -> Operation {
        let dir = self.dirs.get(i % self.dirs.len().max(1));
        let dir = dir.copied().unwrap_or(parent);
        match step {
            Step::Mkdir => Operation::Command(mkdir(parent, format!("d{i}"))),
            Step::Write => Operation::Command(with_block(create(dir, format!("w{i}")))),
            Step::Locate => Operation::Read(ReadOp::Locate {
                ino: self.written.get(i).copied().unwrap_or(parent),
                offset: 0,
                length: LENGTH,
            }),
            Step::DeleteWritten => Operation::Command(Op::Unlink {
                at: at(dir, format!("w{i}")),
            }),
            Step::Create => Operation::Command(create(dir, format!("f{i}"))),
            Step::Stat => Operation::Read(ReadOp::Lookup {
                at: at(dir, format!("f{i}")),
                follow: false,
            }),
            Step::List => Operation::Read(ReadOp::ReadDir {
                ino: parent,
                after: i as u64,
                limit: 200,
            }),
            Step::Rename => Operation::Command(Op::Rename {
                from: at(dir, format!("f{i}")),
                to: at(dir, format!("g{i}")),
                no_replace: false,
                exchange: false,
            }),
            Step::Delete => Operation::Command(Op::Unlink {
                at: at(dir, format!("g{i}")),
            }),
            Step::CreateInOneDirectory => Operation::Command(create(parent, format!("file{i}"))),
        }
    }
}

fn with_block(mut create: Op) -> Op {
    if let Op::Create { block, .. } = &mut create {
        *block = true;
    }
    create
}

async fn wait_for_deletion(load: &mut Load, datanodes: &mut DataNodes, left: usize) -> Result<()> {
    let start = Instant::now();
    while datanodes.blocks()? > left {
        if start.elapsed() > DELETION_TIMEOUT {
            bail!("the replicas of deleted files remain after {DELETION_TIMEOUT:?}");
        }
        load.keep_alive().await?;
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

async fn make_directory(load: &mut Load, parent: Ino, name: String) -> Result<Ino> {
    let request = vec![Operation::Command(mkdir(parent, name))];
    ino(load.run(request, 1).await?.0.first().context("no answer")?)
}
