//! The background jobs on a nearly full cluster, and the check that no space has leaked.
//!
//! No fault is in progress meanwhile, so every call must succeed.

use super::audit;
use super::run::{ADMIN, CLIENTS, DATANODES, PARTITIONS, Run, TOP_DIRS, at};
use super::testbed::{BLOCK_SIZE, Node};
use anyhow::{Context, Result, ensure};
use boomfs_client::{ErasureCode, Ino, Op, SetAttr};
use futures_util::future::{try_join, try_join_all};
use std::cell::Cell;
use std::time::Duration;

/// The archive takes 13 MiB when it is coded, and 11 MiB more as three replicas.
const ARCHIVE_FILES: usize = 16;
const FILE_SIZE: usize = 4 * BLOCK_SIZE as usize;
/// The free space of each DataNode, which together is too little for those replicas.
const FREE: u64 = 2 << 20;
const SECOND_NS: u64 = 1_000_000_000;
/// Long enough for two renewals of every session, and the expiry runs between them.
const WATCH: Duration = Duration::from_secs(8);

/// The most that the blocks and parts of a partition may take. Each has a header of 4 KiB.
const HELD: &str = "stored(Block, Want * ((Length + 4KB - 1) / 4KB + 1) * 4KB) :-
        stored_block(Block, _, _, Length, Want), notin stripe(Block);
    ? r(Bytes) :- Bytes := sum<Each> { stored(_, Each) };";

/// Waits until the DataNodes store no more than the files and snapshots hold.
pub(crate) async fn check_no_leak(run: &Run<'_>) -> Result<()> {
    let check = async || {
        let mut held = 0;
        for partition in PARTITIONS {
            held += number(run, partition, HELD).await?;
        }
        let used = number(
            run,
            0,
            "? r(Bytes) :- Bytes := sum<Used> { datanode_usage(_, Used) };",
        )
        .await?;
        ensure!(used <= held, "the DataNodes store {used} bytes for {held}");
        Ok(())
    };
    run.retry("free all unused space", check).await
}

async fn number(run: &Run<'_>, partition: u32, query: &str) -> Result<u64> {
    let rows: Vec<(u64,)> = run.query(partition, query).await?;
    Ok(rows.first().context("the query has no result")?.0)
}

async fn await_none(run: &Run<'_>, what: &str, query: &str) -> Result<()> {
    let check = async || {
        let rows: Vec<serde_json::Value> = run.query(0, query).await?;
        ensure!(
            rows.is_empty(),
            "{} are left, such as {:?}",
            rows.len(),
            rows.first()
        );
        Ok(())
    };
    run.retry(what, check).await
}

/// Restarts each DataNode with so much free space, or without a limit.
async fn limit_datanodes(run: &Run<'_>, free: Option<u64>) -> Result<()> {
    for node in (0..DATANODES).map(Node::DataNode) {
        let id = run.datanode_id(node).await?;
        let used = number(run, 0, &format!("? r(Used) :- datanode_usage({id}, Used);")).await?;
        run.crash(node).await?;
        run.testbed
            .limit_capacity(node, free.map(|free| used + free));
        run.start(node).await?;
        run.wait_healthy().await?;
    }
    Ok(())
}

struct Archive<'a> {
    run: &'a Run<'a>,
    /// It also has the files that may expire.
    dir: String,
    ino: Ino,
}

/// No chunk of it is a hole.
fn contents(number: usize, length: usize) -> Vec<u8> {
    Vec::from_iter((0..length).map(|at| 1 + ((at + number) % 251) as u8))
}

impl<'a> Archive<'a> {
    async fn create(run: &'a Run<'a>) -> Result<Archive<'a>> {
        let [plain, ..] = TOP_DIRS;
        let dir = format!("{plain}/archive-{}", run.model.borrow_mut().stamp());
        let (admin, session) = (run.admin(), run.session(0).context("no client")?);
        let ino = admin.mkdir(&ADMIN, &at(&dir), 0o777).await?.ino;
        let archive = Archive { run, dir, ino };
        let files =
            (0..ARCHIVE_FILES).map(|number| (archive.path(number), contents(number, FILE_SIZE)));
        for (path, data) in files.chain([(format!("{}/idle.log", archive.dir), vec![1])]) {
            let file = session.mount.open(path, true).await?;
            file.write(0, data).await?;
            file.sync().await?;
            let ino = Ino(file.ino());
            file.close().await?;
            admin.set_replication(&ADMIN, ino, 3).await?;
        }
        archive.encode().await?;
        Ok(archive)
    }

    fn path(&self, number: usize) -> String {
        format!("{}/{number}.dat", self.dir)
    }

    /// A query for the blocks of the archive that meet a condition.
    fn blocks(&self, condition: &str) -> String {
        format!(
            "? r(Block) :- dentry({}, Name, Ino), ends_with(Name, \".dat\"), fileblock(Ino, _, Block), {condition};",
            self.ino
        )
    }

    async fn set_code(&self, code: ErasureCode) -> Result<()> {
        let (ino, code) = (self.ino, Some(code));
        let set = async || {
            Ok(self
                .run
                .admin()
                .command(&ADMIN, Op::SetErasureCode { ino, code })
                .await?)
        };
        self.run.retry("set the code", set).await.map(drop)
    }

    async fn encode(&self) -> Result<()> {
        self.set_code(ErasureCode { data: 2, parity: 1 }).await?;
        let is_left =
            "Left := count<*> { pending_conversion(Block) }, Coded := count<*> { stripe(Block) },
            Replicas := count<*> { replica(Block) }, Left + Coded * Replicas > 0";
        await_none(self.run, "code the archive", &self.blocks(is_left)).await
    }

    /// Asks for more replicas than fit, frees space by truncation, and codes what is left.
    async fn convert(&self) -> Result<()> {
        let (run, admin) = (self.run, self.run.admin());
        self.set_code(ErasureCode::NONE).await?;
        let is_running = "? r(N) :- N := count<*> { conversion_shortage(_) }, N == 0;";
        await_none(run, "stop at the reserve", is_running).await?;
        run.io.sleep(WATCH).await;
        let coded: Vec<(u64,)> = run.query(0, &self.blocks("stripe(Block)")).await?;
        ensure!(!coded.is_empty(), "the whole archive fitted as replicas");
        for number in (0..ARCHIVE_FILES).step_by(2) {
            let shorter = SetAttr {
                size: Some(100),
                ..SetAttr::default()
            };
            admin
                .setattr(&ADMIN, &at(&self.path(number)), shorter)
                .await?;
        }
        self.encode().await?;
        let is_short = "stripe(Block), inode(Ino, Size: 100)";
        await_none(run, "free the truncated blocks", &self.blocks(is_short)).await
    }

    /// Rewrites a file that it keeps open, until it is told to stop. An expiry policy selects that file all the time.
    async fn write_log(&self, client: usize, is_over: &Cell<bool>) -> Result<()> {
        let (run, path) = (self.run, format!("{}/{client}.log", self.dir));
        let session = run.session(client).context("the client is not mounted")?;
        let file = session.mount.open(path.clone(), true).await?;
        for round in (0..).take_while(|_| !is_over.get()) {
            let data = contents(round, BLOCK_SIZE as usize + 1_000);
            let rewrite = async {
                file.truncate(0).await?;
                file.write(0, data.clone()).await?;
                file.sync().await?;
                // A change of its attributes by another client recalls the lease.
                run.admin()
                    .set_replication(&ADMIN, Ino(file.ino()), 2)
                    .await?;
                run.delay(5_000).await;
                anyhow::Ok(session.mount.read(path.clone(), 2 * FILE_SIZE).await?)
            };
            let read = rewrite
                .await
                .with_context(|| format!("cannot use {path}"))?;
            ensure!(read == data, "{path} has other data than was written");
            let expired: Vec<(u64,)> = run
                .query(0, &format!("? r(Id) :- expired_file({}, Id);", file.ino()))
                .await?;
            ensure!(expired.is_empty(), "{path} has expired while it was open");
        }
        session.mount.unlink(path).await?;
        Ok(file.close().await?)
    }

    async fn verify_and_remove(&self) -> Result<()> {
        let session = self.run.session(1).context("no client")?;
        for number in 0..ARCHIVE_FILES {
            let length = if number % 2 == 0 { 100 } else { FILE_SIZE };
            let read = session.mount.read(self.path(number), 2 * FILE_SIZE).await?;
            ensure!(
                read == contents(number, length),
                "{} has changed",
                self.path(number)
            );
            session.mount.unlink(self.path(number)).await?;
        }
        let left = format!("? r(Name) :- dentry({}, Name);", self.ino);
        await_none(self.run, "expire the idle file", &left).await?;
        Ok(self.run.admin().rmdir(&ADMIN, &at(&self.dir)).await?)
    }
}

pub(crate) async fn nearly_full(run: &Run<'_>) -> Result<()> {
    audit::resume_datanodes(run).await?;
    // The model does not expect the trash to give way to writers.
    audit::empty_trash(run).await?;
    let archive = Archive::create(run).await?;
    check_no_leak(run).await?;
    limit_datanodes(run, Some(FREE)).await?;
    let (name, root) = ("logs".to_owned(), run.admin().select(0).await?);
    let policy = Op::SetExpiryPolicy {
        name: name.clone(),
        text: format!(
            "expire(Path) :- entry(Path, Parent: \"{}\"), ends_with(Path, \".log\");",
            archive.dir
        ),
        max_files: 100,
        interval_ns: SECOND_NS,
    };
    root.command(&ADMIN, policy).await?;
    let is_over = Cell::new(false);
    let writers = try_join_all((0..CLIENTS).map(|client| archive.write_log(client, &is_over)));
    let jobs = async {
        archive.convert().await?;
        is_over.set(true);
        Ok(())
    };
    try_join(writers, jobs).await?;
    archive.verify_and_remove().await?;
    root.command(&ADMIN, Op::RemovePolicy { name }).await?;
    audit::empty_trash(run).await?;
    limit_datanodes(run, None).await?;
    check_no_leak(run).await
}
