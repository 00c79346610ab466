//! Two groups of NameNodes on shared DataNodes.

#[path = "partitions/equivalence.rs"]
mod equivalence;
#[path = "partitions/lifecycle.rs"]
mod lifecycle;

use crate::cluster::until;
use crate::failover::check_histories;
use crate::faults::{self, Fault};
use crate::group::Group;
use crate::paths::{ROOT, below, child, chmod};
use crate::seeds::{first, number, scaled};
use anyhow::{Context, Result, bail, ensure};
use boomfs_client::{
    At, Caller, Client, Config, CreateFile, Error, FileLock, Ino, LockOwner, Op, QueryMode,
    QueryRequest, errno, request_certificate,
};
use boomfs_drill::workload::{OpMix, Shared, pattern, work};
use boomfs_io::Io;
use boomfs_io::sim::{Unsynced, World};
use boomfs_io::trust::{Keys, Principal};
use boomfs_wire::{AllowedUsers, Limits, role};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const USER: Caller = Caller {
    uid: 7,
    gid: 7,
    groups: Vec::new(),
};
const SECOND: Duration = Duration::from_secs(1);

fn at(path: &str) -> At {
    below(Ino::ROOT, path)
}

fn errno_of<T>(result: Result<T, Error>) -> i32 {
    result.err().map_or(0, |error| error.errno())
}

/// A cluster with a partition at `/up/p`.
struct TwoGroups {
    io: Io,
    root: Group,
    other: Group,
    top: Ino,
    admin: Client,
}

impl TwoGroups {
    async fn start(world: &World, namenodes: usize, datanodes: usize) -> Result<TwoGroups> {
        let root = Group::start(world, namenodes, datanodes).await?;
        let io = root.user("user")?;
        let admin = Client::connect(io.clone(), Config::new(root.addrs(), "admin")).await?;
        admin.mkdir(&ROOT, &at("/up"), 0o777).await?;
        let top = admin.mkdir(&ROOT, &at("/up/p"), 0o777).await?.ino;
        let other = root.start_beside(namenodes).await?;
        other.attach(top).await?;
        Ok(TwoGroups {
            io,
            root,
            other,
            top,
            admin,
        })
    }

    async fn client(&self) -> Result<Client> {
        Ok(Client::connect(self.io.clone(), Config::new(self.root.addrs(), "user")).await?)
    }

    /// A client with a new restricted certificate, and the certificate's ID. It asks the partition for it.
    async fn restricted(&self, role: &str, limits: Limits) -> Result<(Client, u64)> {
        let number = self.io.random_u64() >> 1;
        let (token, principal) = (
            number.to_le_bytes(),
            Principal {
                role: role.to_owned(),
                number,
            },
        );
        self.admin
            .make_token(&ROOT, &token, role, 60 * SECOND, Some(limits))
            .await?;
        let io = self.root.unenrolled_host("user")?;
        let given =
            request_certificate(&io, &self.other.addrs(), &principal, &token, 10 * SECOND).await?;
        let io = io.with_keys(Arc::new(Keys::new(&[given.credentials])?));
        Ok((
            Client::connect(io, Config::new(self.root.addrs(), role)).await?,
            number,
        ))
    }
}

fn with_two(
    datanodes: usize,
    test: impl AsyncFnOnce(&World, TwoGroups) -> Result<()>,
) -> Result<()> {
    let world = World::new(1);
    world.run(async { test(&world, TwoGroups::start(&world, 1, datanodes).await?).await })
}

async fn put(client: &Client, caller: &Caller, at: &At, replication: u32) -> Result<Ino> {
    let ino = client
        .create(
            caller,
            at,
            CreateFile {
                replication,
                ..CreateFile::file(0o644)
            },
        )
        .await?
        .ino;
    let writer = client.open_write(caller, ino).await?;
    writer.write_at(0, pattern(1, 1000)).await?;
    writer.fsync().await?;
    writer.close().await?;
    Ok(ino)
}

async fn check_contents(client: &Client, ino: Ino) -> Result<()> {
    let read = client.open_read(ino).await?.read_at(0, 2000).await?;
    ensure!(read == pattern(1, 1000), "inode {ino} has other contents");
    Ok(())
}

/// Both groups and the DataNodes suffer the faults of `failover.rs` at once, while clients work in both.
async fn inject_faults(world: &World) -> Result<()> {
    let fate = world.node("fate");
    let plan = |datanodes| faults::plan(&fate, 3, datanodes, 4_000, faults::DRIFT).into_iter();
    let mut plan: Vec<_> = plan(3)
        .map(|fault| (fault, false))
        .chain(plan(0).map(|fault| (fault, true)))
        .collect();
    plan.sort_by_key(|(planned, _)| planned.at_ms);
    let TwoGroups {
        io,
        root,
        other,
        top,
        admin,
    } = TwoGroups::start(world, 3, 3).await?;
    admin.close().await?;
    let both = [Ino::ROOT, top].map(|ground| {
        Arc::new(Shared::new(
            io.clone(),
            Duration::from_millis(40),
            true,
            ground,
        ))
    });
    let mut clients = Vec::new();
    for shared in &both {
        for (habit, number) in [OpMix::Changes, OpMix::Changes, OpMix::Reads]
            .into_iter()
            .zip(1..)
        {
            clients.push(tokio::spawn(work(
                shared.clone(),
                root.addrs(),
                number,
                habit,
            )));
        }
    }
    let started = io.mono_ns();
    for (planned, in_other) in plan {
        let passed = Duration::from_nanos(io.mono_ns() - started);
        io.sleep(Duration::from_millis(planned.at_ms).saturating_sub(passed))
            .await;
        world.note(&format!(
            "{:?}, in the other partition: {in_other}",
            planned.fault
        ));
        if in_other { &other } else { &root }.inject(planned.fault);
    }
    root.calm().await?;
    other.calm().await?;
    io.sleep(4 * SECOND).await;
    let errors = || {
        both.iter()
            .map(|shared| shared.errors.load(Ordering::Relaxed))
            .sum::<u64>()
    };
    let before = errors();
    both.iter()
        .for_each(|shared| shared.stop.store(true, Ordering::Relaxed));
    for client in clients {
        client.await??;
    }
    ensure!(
        errors() == before,
        "{} operations failed in the calm",
        errors() - before
    );
    for shared in &both {
        check_histories(world, shared, &root).await?;
    }
    root.until_repaired().await?;
    root.settle().await?;
    other.settle().await
}

#[test]
fn two_groups_on_shared_datanodes_lose_nothing() -> Result<()> {
    let (from, count) = (
        number("BOOMFS_SIM_SEED", 1)?,
        number("BOOMFS_SIM_SEEDS", scaled(20)?)?,
    );
    let fails = |seed| {
        let world = World::new(seed);
        world
            .run(inject_faults(&world))
            .err()
            .map(|why| (seed, why))
    };
    match first(from..=from + count - 1, fails) {
        Some((seed, why)) => bail!("BOOMFS_SIM_SEED={seed}: {why:#}"),
        None => Ok(()),
    }
}

#[test]
fn only_an_empty_directory_outside_quotas_and_partitions_is_attached() -> Result<()> {
    with_two(0, async |_, TwoGroups { admin, other, .. }| {
        let dir = async |path| anyhow::Ok(admin.mkdir(&ROOT, &at(path), 0o755).await?.ino);
        let add = async |dir, group| {
            errno_of(
                admin
                    .add_partition(&ROOT, dir, boomfs_client::ClusterId(group), "new:1")
                    .await,
            )
        };
        let (full, inner, limited, nested) = (
            dir("/full").await?,
            dir("/full/d").await?,
            dir("/q").await?,
            dir("/up/p/d").await?,
        );
        admin.set_quota(&ROOT, limited, 10, 0).await?;
        let taken = admin.partitions().await?[1].cluster.0;
        let refusals = [
            add(full, 5).await,
            add(limited, 5).await,
            add(nested, 5).await,
            add(Ino::ROOT, 5).await,
            add(inner, taken).await,
        ];
        assert_eq!(
            refusals,
            [
                errno::ENOTEMPTY,
                errno::EXDEV,
                errno::EINVAL,
                errno::EINVAL,
                errno::EEXIST
            ]
        );
        assert_eq!(
            errno_of(admin.set_quota(&ROOT, Ino::ROOT, 10, 0).await),
            errno::EXDEV
        );
        let paths: Vec<_> = admin
            .partitions()
            .await?
            .iter()
            .map(|p| (p.name(), p.namenodes.clone()))
            .collect();
        assert_eq!(paths[1..], [("/up/p".to_owned(), other.addrs())]);
        Ok(())
    })
}

#[test]
fn a_delegated_directory_is_recalled_before_it_is_attached() -> Result<()> {
    let world = World::new(2);
    world.run(async {
        let root = Group::start(&world, 1, 0).await?;
        let holder =
            Client::connect(root.user("user")?, Config::new(root.addrs(), "holder")).await?;
        assert!(holder.delegate_all());
        let up = holder.mkdir(&ROOT, &at("/up"), 0o755).await?.ino;
        let top = holder.mkdir(&ROOT, &child(up, "p"), 0o755).await?.ino;
        holder.settle().await?;
        assert!(holder.is_delegated(up) && holder.is_delegated(top));
        let other = root.start_beside(1).await?;
        other.attach(top).await?;
        for n in 0..20 {
            let file = CreateFile::file(0o644);
            holder
                .create(&ROOT, &child(up, format!("f{n}")), file.clone())
                .await?;
            let inside = holder
                .create(&ROOT, &child(top, format!("f{n}")), file)
                .await?;
            assert_eq!(inside.ino.partition(), 1);
        }
        assert!(!holder.is_delegated(up) && holder.is_delegated(top));
        assert_eq!(
            errno_of(
                holder
                    .rename(&ROOT, &child(up, "p"), &child(up, "q"), false, false)
                    .await
            ),
            errno::EBUSY
        );
        holder.settle().await?;
        assert_eq!(holder.broken_promises(), 0);
        Ok(())
    })
}

#[test]
fn search_permission_above_a_partition_is_cached_for_a_second() -> Result<()> {
    with_two(0, async |_, two| {
        let (client, file) = (two.client().await?, at("/up/p/f"));
        client.create(&USER, &file, CreateFile::file(0o644)).await?;
        client.lookup(&USER, &file, false).await?;
        let before = client.traffic().questions;
        for _ in 0..20 {
            client.lookup(&USER, &file, false).await?;
        }
        assert_eq!(client.traffic().questions - before, 20);
        let closed = chmod(0o700);
        two.admin.setattr(&ROOT, &at("/up"), closed).await?;
        two.io.sleep(SECOND).await;
        assert_eq!(
            errno_of(client.lookup(&USER, &file, false).await),
            errno::EACCES
        );
        assert_eq!(
            errno_of(two.client().await?.lookup(&USER, &file, false).await),
            errno::EACCES
        );
        Ok(())
    })
}

#[test]
fn restricted_certificates_work_in_a_partition_until_they_are_revoked() -> Result<()> {
    with_two(3, async |_, two| {
        let (user, number) = two
            .restricted(
                role::USER,
                Limits {
                    whom: AllowedUsers::One(USER),
                    ..Limits::default()
                },
            )
            .await?;
        let file = put(&user, &ROOT, &at("/up/p/f"), 0).await?;
        check_contents(&user, file).await?;
        let real = two.admin.lookup(&ROOT, &at("/up/p/f"), false).await?;
        assert!(real.uid == USER.uid && real.ino != file);
        assert_eq!(errno_of(user.getattr(&ROOT, real.ino).await), errno::ENOENT);
        // Conditions would test names without any permission.
        let probe = user.expecting(vec![(at("/up/missing"), file)]);
        assert_eq!(
            errno_of(probe.mkdir(&ROOT, &at("/x"), 0o755).await),
            errno::EOPNOTSUPP
        );
        assert!(
            user.partitions()
                .await?
                .iter()
                .all(|p| p.path.is_empty() && p.root == Ino(0))
        );
        assert_eq!(
            errno_of(
                user.rename(&ROOT, &at("/up/p/f"), &at("/up/f"), false, false)
                    .await
            ),
            errno::EXDEV
        );

        let dir = two
            .admin
            .mkdir(&ROOT, &at("/up/p/export"), 0o777)
            .await?
            .ino;
        for (dir, path) in [(dir, "/up/p/export/g"), (two.top, "/up/p/g")] {
            let (guest, _) = two
                .restricted(
                    role::GUEST,
                    Limits {
                        dir,
                        ..Limits::default()
                    },
                )
                .await?;
            put(&guest, &USER, &at("/g"), 0).await?;
            check_contents(
                &two.admin,
                two.admin.lookup(&ROOT, &at(path), false).await?.ino,
            )
            .await?;
            assert_eq!(
                errno_of(guest.lookup(&USER, &at("/.."), false).await),
                errno::EPERM
            );
        }

        two.admin.revoke(&ROOT, number).await?;
        assert!(!two.admin.partitions().await?[1].current);
        two.io.sleep(2 * SECOND).await;
        assert!(two.admin.partitions().await?[1].current);
        assert_eq!(errno_of(user.getattr(&ROOT, file).await), errno::EACCES);
        Ok(())
    })
}

#[test]
fn a_datanode_with_the_last_replica_of_another_partition_is_not_removed() -> Result<()> {
    with_two(2, async |_, two| {
        let file = put(&two.admin, &ROOT, &at("/up/p/f"), 1).await?;
        let partition = two.admin.select(1).await?;
        // The report of the replica may arrive after the reply to the writer.
        let reported = |rows: &[String]| !rows.is_empty();
        until(&two.io, &partition, "? r(B) :- replica(B, _);", reported).await?;
        let status = partition.status().await?;
        let holder = status
            .nodes
            .iter()
            .find(|node| node.blocks == 1)
            .context("no replica")?;
        let index = (1..3)
            .find(|index| two.root.addr(*index) == holder.addr)
            .context("no such DataNode")?;
        two.root.inject(Fault::Crash(index, Unsynced::Kept, 40_000));
        two.io.sleep(15 * SECOND).await;
        assert_eq!(
            errno_of(two.admin.remove_datanode(&ROOT, holder.node, false).await),
            errno::ENOTEMPTY
        );
        two.io.sleep(30 * SECOND).await;
        check_contents(&two.admin, file).await?;

        two.admin
            .command(&ROOT, Op::DrainDataNode { node: holder.node })
            .await?;
        two.io.sleep(10 * SECOND).await;
        two.root
            .inject(Fault::Crash(index, Unsynced::Kept, 1_000_000));
        two.other.inject(Fault::Crash(0, Unsynced::Kept, 50_000));
        two.io.sleep(15 * SECOND).await;
        assert_eq!(
            errno_of(two.admin.remove_datanode(&ROOT, holder.node, false).await),
            errno::EBUSY,
            "a partition is down"
        );
        two.io.sleep(45 * SECOND).await;
        two.admin.remove_datanode(&ROOT, holder.node, false).await?;
        two.io.sleep(3 * SECOND).await;
        assert_eq!(two.admin.select(1).await?.status().await?.nodes.len(), 1);
        check_contents(&two.admin, file).await
    })
}

#[test]
fn a_partition_works_without_the_root_partition() -> Result<()> {
    with_two(3, async |_, two| {
        let old = put(&two.admin, &ROOT, &at("/up/p/old"), 0).await?;
        two.root.inject(Fault::Crash(0, Unsynced::Kept, 1_000_000));
        for index in 1..4 {
            two.root.inject(Fault::Crash(index, Unsynced::Lost, 100));
        }
        two.other.inject(Fault::Crash(0, Unsynced::Lost, 100));
        two.io.sleep(5 * SECOND).await;
        check_contents(&two.admin, old).await?;
        put(&two.admin, &USER, &child(two.top, "new"), 0).await?;
        let direct =
            Client::connect(two.io.clone(), Config::new(two.other.addrs(), "direct")).await?;
        check_contents(
            &direct,
            direct.lookup(&ROOT, &at("/up/p/new"), false).await?.ino,
        )
        .await
    })
}

#[test]
fn an_unlock_flushes_the_files_of_other_partitions() -> Result<()> {
    with_two(3, async |_, two| {
        let (writer, reader) = (two.client().await?, two.client().await?);
        let lock = writer
            .create(&ROOT, &at("/lock"), CreateFile::file(0o644))
            .await?
            .ino;
        let data = writer
            .create(&ROOT, &at("/up/p/data"), CreateFile::file(0o644))
            .await?
            .ino;
        let (by, all) = (
            LockOwner { owner: 1, pid: 1 },
            FileLock {
                first: 0,
                last: 9,
                exclusive: true,
            },
        );
        writer.lock(lock, by, all, None).await?;
        let open = writer.open_write(&ROOT, data).await?;
        open.write_at(0, pattern(1, 1000)).await?;
        writer.unlock(lock, 1, 0, 9).await;
        reader.lock(lock, by, all, Some(&|| true)).await?;
        assert_eq!(reader.getattr(&ROOT, data).await?.size, 1000);
        Ok(())
    })
}

#[test]
fn a_query_covers_all_partitions_or_fails() -> Result<()> {
    with_two(0, async |_, TwoGroups { admin, other, .. }| {
        for path in ["/a", "/up/p/b", "/c", "/up/p/d"] {
            admin
                .create(&ROOT, &at(path), CreateFile::file(0o644))
                .await?;
        }
        let names = QueryRequest::new("? names(Name) :- dentry(_, Name, Ino), inode(Ino, file);");
        let rows = async |request| {
            let (mut stream, mut rows) = (admin.open_union(request).await?, Vec::new());
            while let Some(page) = stream.next().await? {
                assert_eq!(page.columns, ["Name", "Partition"]);
                rows.extend(page.added);
            }
            Ok::<_, Error>(rows.concat())
        };
        let last = QueryRequest {
            order: vec![("Name".to_owned(), true)],
            limit: Some(3),
            ..names.clone()
        };
        assert_eq!(rows(last).await?, r#"["d","/up/p"]["c","/"]["b","/up/p"]"#);

        let mut watch = admin
            .open_union(QueryRequest {
                mode: QueryMode::Watch,
                ..names.clone()
            })
            .await?;
        let mut shown = Vec::new();
        let mut catch_up = async || loop {
            let page = watch.next().await?.context("the subscription has ended")?;
            shown.retain(|row| !page.restarted && !page.removed.contains(row));
            shown.extend(page.added);
            if page.up_to_date {
                return anyhow::Ok(shown.len());
            }
        };
        assert_eq!(catch_up().await?, 4);
        admin.unlink(&ROOT, &at("/up/p/b")).await?;
        assert_eq!(catch_up().await?, 3);
        other.inject(Fault::Crash(0, Unsynced::Kept, 40_000));
        let failure = rows(names).await.err().context("a partial result")?;
        assert!(
            failure.to_string().starts_with("partition /up/p: "),
            "{failure}"
        );
        assert_eq!(catch_up().await?, 3);
        Ok(())
    })
}

#[test]
fn a_writer_waits_for_the_trash_of_another_partition() -> Result<()> {
    with_two(2, async |world, two| {
        let write = async |client: &Client, path: &str, bytes: usize| {
            let ino = client
                .create(&ROOT, &at(path), CreateFile::file(0o644))
                .await?
                .ino;
            let writer = client.open_write(&ROOT, ino).await?;
            let written = writer.write_at(0, pattern(1, bytes)).await;
            let synced = written.and(writer.fsync().await);
            synced.and(writer.close().await)
        };
        let fill_disk = async || {
            let mut capacity = 128 << 20;
            for _ in 0..4 {
                world.set_capacity(&two.root.host(1), capacity);
                two.io.sleep(5 * SECOND).await;
                capacity -= two.admin.statfs().await?.free;
            }
            anyhow::Ok(())
        };
        // While a DataNode is away, only a waiting writer causes an eviction.
        world.crash(&two.root.host(2));
        two.admin.set_trash(&ROOT, true, 3600 * SECOND, 5).await?;
        two.io.sleep(12 * SECOND).await;
        for (deleted, written) in [("/up/p/old", "/new"), ("/old", "/up/p/new")] {
            world.set_capacity(&two.root.host(1), 128 << 20);
            two.io.sleep(3 * SECOND).await;
            write(&two.admin, deleted, 2 << 20).await?;
            two.admin.unlink(&ROOT, &at(deleted)).await?;
            fill_disk().await?;
            ensure!(two.admin.trash_bytes().await? == 2 << 20);
            write(&two.client().await?, written, 300_000).await?;
            ensure!(two.admin.trash_bytes().await? == 0);
        }
        // Without deleted files, a writer is not kept waiting.
        fill_disk().await?;
        let began_ns = two.io.mono_ns();
        ensure!(errno_of(write(&two.admin, "/more", 300_000).await) == errno::ENOSPC);
        ensure!(Duration::from_nanos(two.io.mono_ns() - began_ns) < 5 * SECOND);
        Ok(())
    })
}
