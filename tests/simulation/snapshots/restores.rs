//! Restores and clones that are refused or interrupted.

use super::tree::{Tree, at, change, describe, differences, ino, write};
use super::{assert_fails, with_rule};
use crate::cluster::{Cluster, until};
use crate::paths::{ROOT, chmod};
use crate::seeds::{number, scaled};
use anyhow::{Context, Result, bail, ensure};
use boomfs_client::{Caller, Client, CreateFile, Ino, errno};
use boomfs_io::sim::World;
use boomfs_tests::Numbers;
use boomfs_trees::{Error, Remote, Restore, Scope};
use std::time::Duration;

const USER: Caller = Caller {
    uid: 7,
    gid: 7,
    groups: Vec::new(),
};
const LATENCY_MS: u64 = 5;

/// A cluster with the directories `t` and `outside`, which belong to the caller.
struct Setup {
    world: World,
    cluster: Cluster,
    admin: Client,
    remote: Remote,
    top: Ino,
}

impl Setup {
    async fn new(world: &World, caller: Caller) -> Result<Setup> {
        world.set_latency_ms(LATENCY_MS, LATENCY_MS);
        let cluster = Cluster::start(world, 1).await?;
        let (admin, client) = (
            cluster.client("admin").await?,
            cluster.client("user").await?,
        );
        admin.setattr(&ROOT, &at(""), chmod(0o777)).await?;
        admin.mkdir(&caller, &at("outside"), 0o755).await?;
        let top = admin.mkdir(&caller, &at("t"), 0o755).await?.ino;
        Ok(Setup {
            world: world.clone(),
            cluster,
            admin,
            remote: Remote { client, caller },
            top,
        })
    }

    async fn snapshot(&self, name: &str) -> Result<Tree> {
        self.admin
            .create_snapshot(&ROOT, self.top, name.as_bytes())
            .await?;
        describe(&self.admin, "t").await
    }

    async fn write(&self, path: &str, byte: u8, length: usize) -> Result<()> {
        Ok(write(
            &self.admin,
            &self.remote.caller,
            path,
            0,
            vec![byte; length],
        )
        .await?)
    }

    async fn plan(&self, path: &str, name: &str, skip_damaged: bool) -> Result<Restore, Error> {
        let scope = Scope::find(&self.remote, &at(path).path, name.as_bytes()).await?;
        Restore::plan(&self.remote, &scope, skip_damaged).await
    }

    async fn restore(&self, path: &str) -> Result<(), Error> {
        self.plan(path, "s", false).await?.apply(&self.remote).await
    }

    /// Drops the work once it has sent the commands of so many round trips. Returns whether it had finished.
    async fn interrupt(
        &self,
        trips: u64,
        work: impl Future<Output = Result<(), Error>>,
    ) -> Result<bool> {
        let (io, limit) = (
            self.world.node("user"),
            Duration::from_millis((2 * trips - 1) * LATENCY_MS),
        );
        let finished = io.timeout(limit, work).await.ok().transpose()?;
        io.sleep(Duration::from_millis(100)).await;
        Ok(finished.is_some())
    }

    /// Each attempt runs one stage further. A few run longer, because some steps have several commands.
    async fn restore_in_pieces(&self, name: &str, wanted: &Tree) -> Result<()> {
        let before = describe(&self.admin, "t").await?;
        for attempt in 1..200 {
            let (restore, trips) = (
                self.plan("t", name, false).await?,
                if attempt % 4 == 0 { attempt } else { 1 },
            );
            let is_finished = self.interrupt(trips, restore.apply(&self.remote)).await?;
            check_versions(&describe(&self.admin, "t").await?, [&before, wanted])?;
            if is_finished {
                return self.expect("t", wanted).await;
            }
        }
        bail!("the restore makes no progress")
    }

    async fn expect(&self, path: &str, wanted: &Tree) -> Result<()> {
        let found = describe(&self.admin, path).await?;
        ensure!(
            found == *wanted,
            "{path} differs:\n{}",
            differences(&found, wanted)
        );
        Ok(())
    }

    async fn expect_refusal(&self, errno: i32, path: &str) -> Result<()> {
        let query = "? r(I, C) :- inode(I, Nlink: N, Ctime: C), N > 0;";
        let before = self.admin.query(query, 1000).await?.rows;
        let error = self
            .restore("t")
            .await
            .err()
            .context("the restore succeeded")?;
        ensure!(
            (error.source.errno(), error.path.as_slice()) == (errno, path.as_bytes()),
            "{error}"
        );
        ensure!(
            self.admin.query(query, 1000).await?.rows == before,
            "a refused restore changed files"
        );
        Ok(())
    }

    /// The accounts of links, blocks and quotas must agree.
    async fn fsck(&self) -> Result<()> {
        for check in
            boomfs_namenode::fsck::checks().filter(|check| check.name != "under_replicated")
        {
            let findings = self.admin.query(&check.query(b"/"), 10).await?.rows;
            ensure!(findings.is_empty(), "{findings:?}");
        }
        Ok(())
    }
}

/// Every file has a version from one of the sides. A name in the top directory, which no rename of a directory affects,
/// keeps one of its own two.
fn check_versions(now: &Tree, sides: [&Tree; 2]) -> Result<()> {
    for (path, entry) in now.iter().filter(|(_, entry)| !entry.is_dir) {
        ensure!(
            sides
                .into_iter()
                .flatten()
                .any(|(_, known)| known.state == entry.state),
            "{path} is neither old nor new"
        );
    }
    for path in sides[0].keys().filter(|path| path.rfind('/') == Some(0)) {
        let [old, new, found] = [sides[0], sides[1], now].map(|tree| {
            tree.get(path)
                .filter(|entry| !entry.is_dir)
                .map(|entry| &entry.state)
        });
        ensure!(
            old.is_none() || new.is_none() || found == old || found == new,
            "{path} is neither old nor new"
        );
    }
    Ok(())
}

fn random_restores(seed: u64, interrupts: bool) -> Result<()> {
    let world = World::new(seed);
    let done = world.run(async {
        let setup = Setup::new(&world, if seed.is_multiple_of(2) { ROOT } else { USER }).await?;
        let (admin, mut numbers, mut trees) = (&setup.admin, Numbers(seed), Vec::new());
        admin.set_quota(&ROOT, Ino::ROOT, 1 << 20, 1 << 40).await?;
        for (name, changes) in [("first", 90), ("second", 50), ("third", 15)] {
            change(admin, &setup.remote.caller, &mut numbers, changes).await?;
            trees.push((name, setup.snapshot(name).await?));
        }
        for (name, tree) in trees.iter().cycle().skip(1).step_by(2).take(3) {
            if interrupts {
                setup.restore_in_pieces(name, tree).await.context(*name)?;
            } else {
                setup
                    .plan("t", name, false)
                    .await?
                    .apply(&setup.remote)
                    .await?;
                setup.expect("t", tree).await.context(*name)?;
            }
            ensure!(
                setup.plan("t", name, false).await?.changes().count() == 0,
                "{name}: a second restore has changes"
            );
            change(admin, &setup.remote.caller, &mut numbers, 15).await?;
        }
        for (name, tree) in &trees {
            setup.expect(&format!("t/.snapshot/{name}"), tree).await?;
        }
        setup.fsck().await
    });
    done.with_context(|| format!("seed {seed}"))
}

#[test]
fn a_restore_returns_to_its_snapshot() -> Result<()> {
    let first = number("BOOMFS_SEED", 100)?;
    (first..first + scaled(40)?).try_for_each(|seed| random_restores(seed, false))
}

#[test]
fn an_interrupted_restore_leaves_whole_files_and_can_be_repeated() -> Result<()> {
    let first = number("BOOMFS_SEED", 1)?;
    (first..first + scaled(20)?).try_for_each(|seed| random_restores(seed, true))
}

/// Without the commands of rule level 3, a restore still arrives, but is no longer atomic for each file.
#[test]
#[ignore = "runs in `.ci/long mutants`"]
fn a_restore_without_atomic_commands_is_found() -> Result<()> {
    let at_level_2 = |interrupts| {
        let run = || (1..=4).try_for_each(|seed| random_restores(seed, interrupts));
        with_rule(
            "concat_files], Op),\n    notin at_level_3();",
            "concat_files], Op);",
            run,
        )
    };
    assert_fails(at_level_2(true), "neither old nor new");
    at_level_2(false)
}

#[test]
fn a_restore_fits_a_full_quota_or_changes_nothing() -> Result<()> {
    let world = World::new(1);
    world.run(async {
        let setup = Setup::new(&world, USER).await?;
        let admin = &setup.admin;
        setup.write("t/deleted", 1, 3000).await?;
        setup.write("t/grown", 2, 1000).await?;
        let wanted = setup.snapshot("s").await?;
        admin.unlink(&USER, &at("t/deleted")).await?;
        setup.write("t/grown", 3, 2000).await?;
        setup.write("t/new", 4, 1999).await?;
        admin.set_quota(&ROOT, setup.top, 3, 3999).await?;
        setup.expect_refusal(errno::EDQUOT, "/t/deleted").await?;
        admin.set_quota(&ROOT, setup.top, 3, 4000).await?;
        let planned = setup.plan("t", "s", false).await?;
        // The NameNode checks again.
        admin.set_quota(&ROOT, setup.top, 3, 3999).await?;
        ensure!(
            planned
                .apply(&setup.remote)
                .await
                .is_err_and(|e| e.source.errno() == errno::EDQUOT)
        );
        ensure!(ino(admin, "t/deleted").await.is_err());
        admin.set_quota(&ROOT, setup.top, 3, 4000).await?;
        setup.restore_in_pieces("s", &wanted).await?;
        setup.fsck().await
    })
}

#[test]
fn a_restore_checks_owners_snapshots_and_replicas_first() -> Result<()> {
    let world = World::new(2);
    world.run(async {
        let mut setup = Setup::new(&world, USER).await?;
        let admin = setup.admin.clone();
        setup.write("t/own", 1, 10).await?;
        write(&admin, &ROOT, "t/theirs", 0, vec![1]).await?;
        let wanted = setup.snapshot("s").await?;
        setup.write("t/own", 2, 10).await?;
        write(&admin, &ROOT, "t/theirs", 0, vec![2]).await?;
        setup.expect_refusal(errno::EPERM, "/t/theirs").await?;

        setup.remote.caller = ROOT;
        let new = admin.mkdir(&ROOT, &at("t/new"), 0o755).await?.ino;
        admin.create_snapshot(&ROOT, new, b"own").await?;
        setup.expect_refusal(errno::EBUSY, "/t/new").await?;
        admin.delete_snapshot(&ROOT, new, b"own").await?;

        let planned = setup.plan("t", "s", false).await?;
        setup.cluster.crash_datanode(1);
        until(
            &world.node("admin"),
            &admin,
            "? replica(B);",
            <[_]>::is_empty,
        )
        .await?;
        ensure!(
            planned
                .apply(&setup.remote)
                .await
                .is_err_and(|e| e.source.errno() == errno::EIO)
        );
        setup.expect_refusal(errno::EIO, "/t/own").await?;
        let rest = setup.plan("t", "s", true).await?;
        ensure!((rest.skipped().count(), rest.changes().count()) == (2, 1));
        setup.cluster.start_datanode(1).await?;
        until(
            &world.node("admin"),
            &admin,
            "? missing(B);",
            <[_]>::is_empty,
        )
        .await?;
        setup.restore_in_pieces("s", &wanted).await
    })
}

#[test]
fn directories_are_renamed_back_or_created_again() -> Result<()> {
    let world = World::new(3);
    world.run(async {
        let setup = Setup::new(&world, ROOT).await?;
        let admin = &setup.admin;
        for dir in ["t/kept", "t/gone", "t/gone/sub", "t/moved", "t/limited"] {
            admin.mkdir(&ROOT, &at(dir), 0o750).await?;
            setup.write(&format!("{dir}/f"), 1, 10).await?;
        }
        let kept = ino(admin, "t/kept").await?;
        admin.create_snapshot(&ROOT, kept, b"own").await?;
        let wanted = setup.snapshot("s").await?;
        admin.remove_tree(&ROOT, &at("t/gone")).await?;
        setup.restore("t/gone/sub/f").await?;
        ensure!(Vec::from_iter(describe(admin, "t/gone").await?.keys()) == ["", "/sub", "/sub/f"]);

        admin
            .rename(&ROOT, &at("t/kept"), &at("t/gone/x"), true, false)
            .await?;
        admin.symlink(&ROOT, &at("t/kept"), b"../outside").await?;
        ensure!(
            setup
                .restore("t/kept/f")
                .await
                .is_err_and(|e| e.source.errno() == errno::ENOTDIR)
        );
        // No rename leads out of a quota.
        admin
            .rename(&ROOT, &at("t/moved"), &at("t/limited/x"), true, false)
            .await?;
        admin
            .set_quota(&ROOT, ino(admin, "t/limited").await?, 100, 0)
            .await?;
        setup.restore_in_pieces("s", &wanted).await?;
        ensure!(ino(admin, "t/kept").await? == kept);
        setup.fsck().await
    })
}

#[test]
fn a_file_that_is_too_long_for_one_command_is_replaced_whole() -> Result<()> {
    let world = World::new(4);
    world.run(async {
        let setup = Setup::new(&world, ROOT).await?;
        let (admin, end) = (&setup.admin, 4096 * boomfs_wire::MAX_CLONED_BLOCKS);
        admin
            .create(
                &ROOT,
                &at("t/f"),
                CreateFile {
                    block_size: 4096,
                    ..CreateFile::file(0o644)
                },
            )
            .await?;
        for byte in [1, 2] {
            write(admin, &ROOT, "t/f", 0, vec![byte]).await?;
            write(admin, &ROOT, "t/f", end, vec![byte]).await?;
            admin
                .create_snapshot(&ROOT, setup.top, &[b'0' + byte])
                .await?;
        }
        for trips in (1..).step_by(4) {
            let restore = setup.plan("t", "1", false).await?;
            let is_finished = setup.interrupt(trips, restore.apply(&setup.remote)).await?;
            let reader = admin.open_read(ino(admin, "t/f").await?).await?;
            let ends = [reader.read_at(0, 1).await?, reader.read_at(end, 1).await?].concat();
            ensure!(ends == [1, 1] || ends == [2, 2] && !is_finished, "{ends:?}");
            if is_finished {
                break;
            }
        }
        ensure!(admin.readdir(&ROOT, setup.top, 0, 10).await?.1.len() == 1);
        Ok(())
    })
}

#[test]
fn a_clone_appears_whole_or_not_at_all() -> Result<()> {
    let world = World::new(5);
    world.run(async {
        let mut setup = Setup::new(&world, USER).await?;
        let admin = setup.admin.clone();
        change(&admin, &USER, &mut Numbers(5), 90).await?;
        admin.mkdir(&USER, &at("t/read-only"), 0o555).await?;
        write(&admin, &ROOT, "t/read-only/f", 0, vec![1]).await?;
        let owner = boomfs_client::SetAttr {
            uid: Some(7),
            gid: Some(7),
            ..Default::default()
        };
        admin.setattr(&ROOT, &at("t/read-only/f"), owner).await?;
        let (wanted, path) = (setup.snapshot("s").await?, at("copies/t").path);
        let source = admin.lookup(&ROOT, &at("t/.snapshot/s"), false).await?;
        let dir = admin.mkdir(&USER, &at("copies"), 0o755).await?.ino;
        admin.set_quota(&ROOT, dir, 4, 0).await?;
        let refused = boomfs_trees::clone(&setup.remote, source.clone(), dir, &path).await;
        ensure!(refused.is_err_and(|e| e.source.errno() == errno::EDQUOT));
        admin.set_quota(&ROOT, dir, 10_000, 0).await?;
        let unnamed = boomfs_client::Op::CloneUnnamed {
            dir,
            source: source.ino,
        };
        let boomfs_client::Answer::Attr(unnamed) =
            setup.remote.client.command(&USER, unnamed).await?
        else {
            bail!("no attributes")
        };
        let inside = boomfs_client::At {
            base: unnamed.ino,
            ..at("x")
        };
        let moved = admin
            .rename(&USER, &at("outside"), &inside, true, false)
            .await;
        ensure!(moved.is_err_and(|e| e.errno() == errno::ENOENT));
        let mut trips = 0;
        while ino(&admin, "copies/t").await.is_err() {
            trips += 1;
            setup
                .interrupt(
                    trips,
                    boomfs_trees::clone(&setup.remote, source.clone(), dir, &path),
                )
                .await?;
            setup.remote.client.close().await?;
            setup.remote.client = setup.cluster.client("user").await?;
        }
        ensure!(trips > 5, "{trips}");
        setup.expect("copies/t", &wanted).await?;
        let inodes = 1 + wanted
            .iter()
            .filter(|(path, entry)| **path == entry.link)
            .count();
        let charged = format!("? r(N) :- quota({dir}, HasFiles: N);");
        until(&world.node("admin"), &admin, &charged, |rows| {
            rows == [format!("[{inodes}]")]
        })
        .await?;
        setup.fsck().await
    })
}
