//! Removing partitions, attaching them again, and restoring them or the root partition from older backups.

use super::{ROOT, SECOND, at, check_contents, errno_of, put};
use crate::cluster::bootstrap_once;
use anyhow::{Context, Result, bail, ensure};
use boomfs_client::{BackupStream, Client, Config, CreateFile, Ino, Partition, errno};
use boomfs_datanode::DataNode;
use boomfs_io::Io;
use boomfs_io::sim::World;
use boomfs_namenode::Server;
use boomfs_namenode::server::partition;
use boomfs_namenode::server::recovery::Metadata;
use boomfs_namenode::store::DataDir;
use boomfs_namenode::store::backup::Backup;
use std::collections::BTreeMap;
use std::path::Path;

const DATA: &str = "/data";
const DAY: std::time::Duration = std::time::Duration::from_secs(86_400);

fn addr(host: &str) -> String {
    format!("{host}:9000")
}

/// Groups of one NameNode, by host, and one DataNode. The host `root` serves the root partition.
struct Setup {
    world: World,
    io: Io,
    namenodes: BTreeMap<&'static str, Server>,
    datanode: Option<DataNode>,
}

impl Setup {
    async fn start(&mut self, host: &'static str) -> Result<()> {
        let (io, data, root) = (self.world.node(host), Path::new(DATA), [addr("root")]);
        match (host, DataDir::is_made(&io, data).await) {
            ("root", _) => bootstrap_once(&io, data, 64 << 10).await?,
            (_, true) => partition::set_root_addresses(&io, data, &root).await?,
            (_, false) => drop(partition::bootstrap(&io, data, &root).await?),
        }
        let config = boomfs_namenode::Config::new(DATA, addr(host));
        let server = Server::start_local(io, config).await?;
        self.namenodes.insert(host, server);
        Ok(())
    }

    async fn start_datanode(&mut self) -> Result<()> {
        let config = boomfs_datanode::Config::new(DATA, addr("dn"), vec![addr("root")]);
        self.datanode = Some(DataNode::start(self.world.node("dn"), config).await?);
        self.io.sleep(3 * SECOND).await;
        Ok(())
    }

    fn stop(&mut self, host: &str) {
        self.world.crash(host);
        self.namenodes.remove(host);
        self.datanode.take_if(|_| host == "dn");
    }

    async fn client(&self) -> Result<Client> {
        let config = Config::new(vec![addr("root")], "user");
        Ok(Client::connect(self.io.clone(), config).await?)
    }

    /// Creates a directory and its ancestors.
    async fn directory(&self, path: &str) -> Result<(Client, Ino)> {
        let (client, mut prefix) = (self.client().await?, at(""));
        for name in at(path).path {
            prefix.path.push(name);
            let made = errno_of(client.mkdir(&ROOT, &prefix, 0o751).await);
            ensure!([0, errno::EEXIST].contains(&made), "errno {made}");
        }
        let dir = client.lookup(&ROOT, &prefix, false).await?.ino;
        Ok((client, dir))
    }

    async fn add(&mut self, path: &str, host: &'static str) -> Result<Partition> {
        self.start(host).await?;
        let group = self.namenodes.get(host).context("no NameNode")?.cluster();
        let (client, dir) = self.directory(path).await?;
        client.add_partition(&ROOT, dir, group, &addr(host)).await?;
        self.io.sleep(5 * SECOND).await;
        let mut all = client.partitions().await?.into_iter();
        client.close().await?;
        all.find(|one| one.cluster == group).context("not listed")
    }

    /// Returns the errno.
    async fn reattach(&self, path: &str, partition: &Partition, host: &str) -> Result<i32> {
        let (client, dir) = self.directory(path).await?;
        let addr = addr(host);
        let outcome = client
            .reattach_partition(&ROOT, dir, partition, &addr)
            .await;
        self.io.sleep(5 * SECOND).await;
        client.close().await?;
        Ok(errno_of(outcome))
    }

    async fn remove(&self, partition: &Partition, discard: bool) -> Result<()> {
        let client = self.client().await?;
        client
            .remove_partition(&ROOT, partition.number, partition.cluster, discard)
            .await?;
        Ok(client.close().await?)
    }

    async fn backup(&self, host: &str) -> Result<Backup> {
        let config = Config::new(vec![addr(host)], "backup");
        let mut stream = BackupStream::open(&self.io, &config, false).await?;
        let mut bytes = Vec::new();
        while let Some(part) = stream.next().await? {
            bytes.extend(part);
        }
        let path = Path::new("/backups").join(host);
        self.io.create_dir_all(Path::new("/backups")).await?;
        self.io.write_atomic(&path, &bytes).await?;
        Ok(Backup::open(&self.io, &path).await?)
    }

    /// Replaces the NameNode on `lost` by one on `host`.
    async fn restore(&mut self, backup: &Backup, lost: &str, host: &'static str) -> Result<()> {
        self.world.crash_and_lose_disk(lost);
        self.namenodes.remove(lost);
        self.io.sleep(SECOND).await;
        let mut metadata = Metadata::of_backup(&self.io, backup).await?;
        metadata.addr = addr(host);
        let io = self.world.node(host);
        metadata.write(&io, Path::new(DATA), 0).await?;
        self.start(host).await?;
        self.io.sleep(5 * SECOND).await;
        Ok(())
    }

    async fn finish_restore(&self, number: u32) -> Result<()> {
        let client = self.client().await?;
        let selected = client.select(number).await?;
        selected.finish_restore(&ROOT, true).await?;
        Ok(client.close().await?)
    }

    /// The number of replicas of a partition.
    fn replicas(&self, number: u32) -> usize {
        let all = self.datanode.iter().flat_map(DataNode::replicas);
        all.filter(|one| one.block.partition() == number).count()
    }

    async fn detached(&self) -> Result<Vec<String>> {
        let text = "? r(N, Path, State, Nodes) :- detached_partition(N, _, Path, State, Nodes, _);";
        Ok(self.client().await?.query(text, 10).await?.rows)
    }

    /// Checks the paths of all regular files, their contents, and that fsck finds no error.
    async fn check(&self, paths: &[&str]) -> Result<()> {
        let (client, mut found) = (self.client().await?, Vec::new());
        for (partition, one) in client.scope().await? {
            let files = "? r(Path) :- fqpath(Path, Ino), inode(Ino, file);";
            found.extend(one.query(files, 100).await?.rows);
            for check in boomfs_namenode::fsck::checks() {
                let rows = one.query(&check.query(b"/"), 100).await?.rows;
                if rows.iter().any(|row| row.contains("\"error\"")) {
                    bail!("partition {}: {rows:?}", partition.number);
                }
            }
        }
        found.sort();
        let expected = Vec::from_iter(paths.iter().map(|path| format!("[\"{path}\"]")));
        ensure!(found == expected, "the files are {found:?}");
        for path in paths {
            let file = client.lookup(&ROOT, &at(path), false).await?;
            check_contents(&client, file.ino).await?;
        }
        Ok(client.close().await?)
    }

    async fn put(&self, path: &str) -> Result<()> {
        let client = self.client().await?;
        put(&client, &ROOT, &at(path), 1).await?;
        Ok(client.close().await?)
    }
}

fn with_setup(test: impl AsyncFnOnce(&mut Setup) -> Result<()>) -> Result<()> {
    let world = World::new(1);
    world.run(async {
        let mut setup = Setup {
            world: world.clone(),
            io: world.node("user"),
            namenodes: BTreeMap::new(),
            datanode: None,
        };
        setup.start("root").await?;
        setup.start_datanode().await?;
        test(&mut setup).await
    })
}

#[test]
fn partition_number_is_not_reused_while_its_nodes_are_down() -> Result<()> {
    with_setup(async |setup| {
        let backup = setup.backup("root").await?;
        let old = setup.add("/old", "a").await?;
        setup.put("/old/f").await?;
        setup.stop("a");
        setup.stop("dn");
        setup.restore(&backup, "root", "root").await?;
        let new = setup.add("/new", "b").await?;
        assert_ne!(new.number, old.number);
        setup.start_datanode().await?;
        setup.put("/new/f").await?;
        assert_eq!(setup.detached().await?, [r#"[1,"","unknown",1]"#]);

        setup.start("a").await?;
        assert_eq!(setup.reattach("/old", &old, "a").await?, 0);
        setup.check(&["/new/f", "/old/f"]).await
    })
}

#[test]
fn an_older_copy_of_the_root_partition_skips_the_numbers_that_datanodes_report() -> Result<()> {
    with_setup(async |setup| {
        setup.stop("root");
        let files = setup.world.seen("root");
        setup.start("root").await?;
        let old = setup.add("/old", "a").await?;
        setup.stop("a");
        setup.stop("root");
        setup.world.crash_and_lose_disk("root");
        let io = setup.world.node("root");
        for empty in ["checkpoints", "local"] {
            io.create_dir_all(&Path::new(DATA).join(empty)).await?;
        }
        for (path, bytes) in files {
            io.create_dir_all(path.parent().context("no parent")?)
                .await?;
            io.write_atomic(&path, &bytes).await?;
        }
        setup.start("root").await?;
        setup.io.sleep(5 * SECOND).await;
        assert_eq!((old.number, setup.add("/new", "b").await?.number), (1, 2));
        Ok(())
    })
}

#[test]
fn a_partition_that_the_restored_root_does_not_know_keeps_its_blocks_and_returns() -> Result<()> {
    with_setup(async |setup| {
        let backup = setup.backup("root").await?;
        let partition = setup.add("/up/p", "a").await?;
        setup.put("/up/p/f").await?;
        setup.restore(&backup, "root", "root").await?;
        setup.finish_restore(0).await?;
        setup.io.sleep(10 * SECOND).await;
        assert_eq!(setup.replicas(1), 1);

        let (client, dir) = setup.directory("/up/p").await?;
        let as_new = client
            .add_partition(&ROOT, dir, partition.cluster, "a:9000")
            .await;
        assert_eq!(errno_of(as_new), errno::EEXIST);
        let node = client.status().await?.nodes.pop().context("no DataNode")?;
        let refusal = client.remove_datanode(&ROOT, node.node, false).await;
        assert_eq!(errno_of(refusal), errno::ENOTEMPTY);

        assert_eq!(setup.reattach("/up/p", &partition, "a").await?, 0);
        setup.put("/up/p/../g").await?;
        setup.put("/up/p/h").await?;
        assert_eq!(setup.detached().await?, [""; 0]);
        setup.check(&["/up/g", "/up/p/f", "/up/p/h"]).await
    })
}

#[test]
fn a_restored_partition_returns_at_another_address_and_path() -> Result<()> {
    with_setup(async |setup| {
        setup.directory("/p").await?;
        setup.put("/p/early").await?;
        let of_root = setup.backup("root").await?;
        setup.client().await?.unlink(&ROOT, &at("/p/early")).await?;
        let partition = setup.add("/p", "a").await?;
        setup.put("/p/f").await?;
        let of_partition = setup.backup("a").await?;
        setup.restore(&of_root, "root", "root").await?;
        setup.restore(&of_partition, "a", "b").await?;

        // The restored root partition has the top directory as an ordinary one.
        assert_eq!(
            setup.reattach("/p", &partition, "b").await?,
            errno::ENOTEMPTY
        );
        assert_eq!(
            setup.reattach("/x/y", &partition, "b").await?,
            errno::EEXIST
        );
        let client = setup.client().await?;
        client.unlink(&ROOT, &at("/p/early")).await?;
        client.rmdir(&ROOT, &at("/p")).await?;
        assert_eq!(setup.reattach("/x/y", &partition, "b").await?, 0);
        setup.finish_restore(1).await?;
        setup.check(&["/x/y/f"]).await
    })
}

#[test]
fn a_running_client_follows_a_removal_and_an_attachment_elsewhere() -> Result<()> {
    with_setup(async |setup| {
        let partition = setup.add("/up/p", "a").await?;
        setup.add("/up/q", "b").await?;
        let client = setup.client().await?;
        put(&client, &ROOT, &at("/up/p/f"), 1).await?;
        let open = client
            .create(&ROOT, &at("/up/p/open"), CreateFile::file(0o644))
            .await?;
        let open = client.open_write(&ROOT, open.ino).await?;
        client.unlink(&ROOT, &at("/up/p/open")).await?;

        setup.remove(&partition, false).await?;
        setup.io.sleep(2 * SECOND).await;
        let written = async {
            open.write_at(0, super::pattern(1, 10)).await?;
            open.fsync().await
        };
        assert!(written.await.is_err());
        let dir = client.lookup(&ROOT, &at("/up/p"), false).await?;
        assert_eq!((dir.mode, dir.size), (0o751, 0));
        put(&client, &ROOT, &at("/up/p/g"), 1).await?;
        let rename =
            async |from, to| errno_of(client.rename(&ROOT, &at(from), &at(to), false, false).await);
        assert_eq!(rename("/up", "/down").await, errno::EBUSY);
        assert_eq!(rename("/up/p", "/up/r").await, 0);
        setup.io.sleep(15 * SECOND).await;
        assert_eq!(setup.detached().await?, [r#"[1,"/up/p","removed",1]"#]);

        assert_eq!(setup.reattach("/moved", &partition, "a").await?, 0);
        let file = client.lookup(&ROOT, &at("/moved/f"), false).await?;
        check_contents(&client, file.ino).await?;
        client.close().await?;
        setup.check(&["/moved/f", "/up/r/g"]).await
    })
}

#[test]
fn a_lost_partition_stops_blocking_once_it_is_removed() -> Result<()> {
    with_setup(async |setup| {
        let partition = setup.add("/up/p", "a").await?;
        let client = setup.client().await?;
        put(&client, &ROOT, &at("/up/p/f"), 1).await?;
        put(&client, &ROOT, &at("/f"), 1).await?;
        setup.stop("a");
        let lookup = async { client.lookup(&ROOT, &at("/up/p/f"), false).await };
        let (waiting, removed) = tokio::join!(lookup, async {
            setup.io.sleep(SECOND).await;
            setup.remove(&partition, false).await
        });
        removed?;
        assert_eq!(errno_of(waiting), errno::ENOENT);
        client.rmdir(&ROOT, &at("/up/p")).await?;
        client.rmdir(&ROOT, &at("/up")).await?;
        setup.remove(&partition, false).await?;
        assert_eq!(setup.add("/new", "b").await?.number, 2);
        assert_eq!(setup.replicas(1), 1);

        // A DataNode that is down discards the replicas when it returns.
        setup.io.sleep(5 * SECOND).await;
        setup.stop("dn");
        let node = client.status().await?.nodes.remove(0).node;
        let refusal = client.remove_datanode(&ROOT, node, false).await.err();
        assert!(refusal.is_some_and(|why| why.to_string().contains("removed partition 1")));
        setup.remove(&partition, true).await?;
        setup.start_datanode().await?;
        setup.io.sleep(3 * SECOND).await;
        assert_eq!(setup.replicas(1), 0);
        assert_eq!(setup.detached().await?, [r#"[1,"/up/p","discarded",0]"#]);
        assert_eq!(setup.reattach("/p", &partition, "a").await?, errno::ENODATA);
        setup.check(&["/f"]).await
    })
}

#[test]
fn a_client_closes_although_its_partition_has_just_been_removed() -> Result<()> {
    with_setup(async |setup| {
        let partition = setup.add("/p", "a").await?;
        let client = setup.client().await?;
        put(&client, &ROOT, &at("/p/f"), 1).await?;
        setup.stop("a");
        setup.remove(&partition, false).await?;
        Ok(client.close().await?)
    })
}

#[test]
fn only_an_empty_partition_is_sealed_and_the_seal_expires() -> Result<()> {
    with_setup(async |setup| {
        let client = setup.client().await?;
        client.set_trash(&ROOT, true, DAY, 1).await?;
        setup.add("/p", "a").await?;
        let own = client.select(1).await?;
        let mkdir = async || errno_of(client.mkdir(&ROOT, &at("/p/d"), 0o755).await);
        assert_eq!(errno_of(client.seal_partition(&ROOT).await), errno::EINVAL);
        assert_eq!(mkdir().await, 0);
        assert_eq!(errno_of(own.seal_partition(&ROOT).await), errno::ENOTEMPTY);
        client.rmdir(&ROOT, &at("/p/d")).await?;
        assert_eq!(errno_of(own.seal_partition(&ROOT).await), errno::ENOTEMPTY);
        own.empty_trash(&ROOT).await?;
        own.seal_partition(&ROOT).await?;
        assert_eq!(mkdir().await, errno::EBUSY);
        setup.io.sleep(21 * SECOND).await;
        assert_eq!(mkdir().await, 0);
        Ok(())
    })
}

#[test]
fn the_trash_policy_of_an_older_backup_does_not_reach_a_partition() -> Result<()> {
    with_setup(async |setup| {
        let client = setup.client().await?;
        client.set_trash(&ROOT, true, SECOND, 1).await?;
        setup.add("/p", "a").await?;
        let backup = setup.backup("root").await?;
        client.set_trash(&ROOT, true, DAY, 1).await?;
        setup.io.sleep(3 * SECOND).await;
        put(&client, &ROOT, &at("/p/f"), 1).await?;
        client.unlink(&ROOT, &at("/p/f")).await?;
        setup.restore(&backup, "root", "root").await?;
        setup.finish_restore(0).await?;

        let client = setup.client().await?;
        let entries = async || {
            setup.io.sleep(5 * SECOND).await;
            let own = client.select(1).await?;
            anyhow::Ok(own.query("? r(Ino) :- trashed(Ino);", 9).await?.rows.len())
        };
        assert_eq!(entries().await?, 1);
        client.set_trash(&ROOT, true, SECOND, 1).await?;
        assert_eq!(entries().await?, 0);
        Ok(())
    })
}

#[test]
fn a_restored_partition_is_not_finished_before_it_has_reached_the_root_partition() -> Result<()> {
    with_setup(async |setup| {
        setup.add("/p", "a").await?;
        let backup = setup.backup("a").await?;
        setup.stop("root");
        setup.restore(&backup, "a", "a").await?;
        let config = Config {
            deadline: 5 * SECOND,
            ..Config::new(vec![addr("a")], "direct")
        };
        let direct = Client::connect(setup.io.clone(), config).await?;
        let refusal = direct.finish_restore(&ROOT, false).await.err();
        let refusal = refusal.context("the restore was finished")?.to_string();
        ensure!(refusal.contains("has not reached the root"), "{refusal}");
        setup.start("root").await?;
        setup.io.sleep(3 * SECOND).await;
        Ok(direct.finish_restore(&ROOT, false).await?)
    })
}
