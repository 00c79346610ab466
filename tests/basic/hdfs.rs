//! The HDFS gateway with the third-party client hdfs-native. `gateway/tests` has the tests with Hadoop and Spark.
#![allow(clippy::disallowed_types, reason = "a client of real processes")]

use crate::{MINUTE, test_env};
use anyhow::{Context, Result, ensure};
use boomfs_tests::{Port, TestEnv, Up, eventually};
use bytes::Bytes;
use hdfs_native::acl::AclEntry;
use hdfs_native::{Client, ClientBuilder, HdfsError, WriteOptions};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::MetadataExt;

/// Runs a test against `boomfs up` with simple authentication. It gets the gateway's address.
fn with_gateway(test: impl AsyncFnOnce(&TestEnv, &Up<'_>, &str) -> Result<()>) -> Result<()> {
    with_gateway_and(&[], test)
}

fn with_gateway_and(
    flags: &[&str],
    test: impl AsyncFnOnce(&TestEnv, &Up<'_>, &str) -> Result<()>,
) -> Result<()> {
    require_fuse!();
    let (env, port) = (test_env()?, Port::take()?);
    let up = Up::start(
        &env,
        &[&["--hdfs", &port.addr(), "--hdfs-auth", "simple"], flags].concat(),
    )?;
    env.sh(&up.mount, "chmod 1777 .")?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?;
    runtime
        .block_on(boomfs_io::Io::real().timeout(2 * MINUTE, test(&env, &up, &port.addr())))??;
    up.stop()
}

fn client(addr: &str, user: &str) -> Result<Client> {
    Ok(ClientBuilder::new()
        .with_url(format!("hdfs://{addr}"))
        .with_user(user)
        .build()?)
}

async fn put(client: &Client, path: &str, data: &[u8]) -> Result<(), HdfsError> {
    let mut file = client
        .create(path, WriteOptions::default().block_size(1 << 20))
        .await?;
    file.write_bytes(Bytes::copy_from_slice(data)).await?;
    file.close().await
}

async fn cat(client: &Client, path: &str) -> Result<Bytes, HdfsError> {
    let file = client.read(path).await?;
    file.read_range(0, file.file_length()).await
}

fn fails<T>(result: Result<T, HdfsError>, expected: &str) -> Result<()> {
    let error = format!(
        "{:?}",
        result.err().with_context(|| format!("no {expected}"))?
    );
    ensure!(error.contains(expected), "expected {expected}, got {error}");
    Ok(())
}

#[test]
fn hdfs_clients_and_the_mount_share_files() -> Result<()> {
    with_gateway(async |env, up, addr| {
        let hdfs = client(addr, "root")?;
        let mut data: Vec<u8> = (0..2_500_001_u32)
            .map(|n| (n.wrapping_mul(2_654_435_761) >> 24) as u8)
            .collect();
        put(&hdfs, "/in/data", &data).await?;
        ensure!(std::fs::read(up.mount.join("in/data"))? == data);

        let mut file = hdfs.append("/in/data").await?;
        file.write_bytes(Bytes::from_static(b"synced")).await?;
        file.hsync().await?;
        data.extend(b"synced");
        ensure!(std::fs::read(up.mount.join("in/data"))? == data);
        let busy = env.sh(&up.mount, "/bin/echo x 2>&1 >> in/data || true")?;
        ensure!(busy.contains("Device or resource busy"), "{busy}");
        fails(
            hdfs.append("/in/data").await,
            "open for writing by HDFS client",
        )?;
        file.close().await?;

        env.sh(&up.mount, "printf mount >> in/data; mkdir new; truncate -s 3M new/sparse; ln -s ../in/data new/link")?;
        data.extend(b"mount");
        let file = hdfs.read("/new/link").await?;
        for (offset, length) in [
            (0, data.len()),
            (1, 1),
            (511, 2),
            ((1 << 20) - 3, 700),
            (data.len() - 9, 9),
        ] {
            ensure!(
                file.read_range(offset, length).await? == data[offset..offset + length],
                "{length} bytes at {offset}"
            );
        }
        ensure!(cat(&hdfs, "/new/sparse").await? == vec![0; 3 << 20]);
        // The gateway must not serve its cached copy after an overwrite in place.
        env.sh(
            &up.mount,
            "printf X | dd of=in/data conv=notrunc status=none",
        )?;
        data[0] = b'X';
        ensure!(cat(&hdfs, "/in/data").await? == data);

        ensure!(hdfs.set_replication("/in/data", 2).await?);
        let replicas = || {
            up.boomfs(&[
                "query",
                "--format=csv",
                "? r(Have, Want) :- replicas(_, Have, Want);",
            ])
        };
        eventually(MINUTE, "fewer replicas", || {
            ensure!(replicas()? == "Have,Want\n2,2\n");
            Ok(())
        })?;
        up.boomfs(&["fs", "setrep", "-R", "3", "/in"])?;
        ensure!(hdfs.get_file_info("/in/data").await?.replication == Some(3));
        eventually(MINUTE, "more replicas", || {
            ensure!(replicas()? == "Have,Want\n3,3\n");
            Ok(())
        })
    })
}

#[test]
fn large_directories_are_listed_summed_and_deleted() -> Result<()> {
    with_gateway(async |env, up, addr| {
        let hdfs = client(addr, "root")?;
        env.sh(
            &up.mount,
            "mkdir -p a/many b/c; printf 12345 > a/five; cd a/many; seq 2100 | xargs touch",
        )?;
        let mut names: Vec<_> = (1..=2100).map(|n| format!("/a/many/{n}")).collect();
        names.sort();
        let listed = hdfs.list_status("/a/many", false).await?;
        ensure!(listed.iter().map(|status| &status.path).eq(&names));
        let summary = hdfs.get_content_summary("/a").await?;
        ensure!(
            (
                summary.file_count,
                summary.directory_count,
                summary.length,
                summary.space_consumed
            ) == (2101, 2, 5, 15)
        );
        // Each name of a file counts, and a symbolic link has no length.
        env.sh(&up.mount, "ln a/five b/c/x; ln a/five b/y; ln -s x b/c/z")?;
        let user = client(addr, "nobody")?;
        let summary = user.get_content_summary("/b").await?;
        ensure!((summary.file_count, summary.length, summary.space_consumed) == (3, 10, 30));
        env.sh(&up.mount, "chmod 711 b/c")?;
        fails(user.get_content_summary("/b").await, "PermissionDenied")?;
        fails(
            hdfs.delete("/a", false).await,
            "PathIsNotEmptyDirectoryException",
        )?;
        ensure!(hdfs.delete("/a", true).await? && !hdfs.delete("/a", true).await?);
        up.boomfs(&["fs", "rm", "-r", "--background", "/b"])?;
        ensure!(hdfs.list_status("/", false).await?.is_empty());
        let left = || up.boomfs(&["query", "--format=csv", "? r(count<Dir>) :- dirstat(Dir);"]);
        eventually(MINUTE, "the sweep", || {
            ensure!(left()?.ends_with("\n1\n"));
            Ok(())
        })
    })
}

#[test]
fn a_listing_shows_the_owner_and_group_of_each_entry() -> Result<()> {
    with_gateway(async |env, up, addr| {
        // Neighbors differ in their owner, their group, both or neither. The long name takes another encoder.
        let script =
            "touch a b c d e f c$(printf %0200d 0); chown nobody b c* e; chgrp daemon c* d e
            stat -c '/%n %U %G' *";
        let mut expected = Vec::from_iter(env.sh(&up.mount, script)?.lines().map(str::to_owned));
        expected.sort();
        let listed = client(addr, "root")?.list_status("/", false).await?;
        let listed = listed
            .iter()
            .map(|status| format!("{} {} {}", status.path, status.owner, status.group));
        let listed = Vec::from_iter(listed);
        ensure!(listed.len() == 7 && listed == expected, "{listed:?}");
        Ok(())
    })
}

#[test]
fn permissions_and_acls_apply_to_hdfs_users() -> Result<()> {
    with_gateway(async |env, up, addr| {
        let (root, nobody) = (client(addr, "root")?, client(addr, "nobody")?);
        put(&nobody, "/home/own", b"own").await?;
        ensure!(up.mount.join("home/own").metadata()?.uid() == 65534);
        put(&root, "/home/locked/secret", b"secret").await?;
        root.set_permission("/home/locked", 0o755).await?;
        root.set_permission("/home/locked/secret", 0o600).await?;
        fails(
            cat(&nobody, "/home/locked/secret").await,
            "PermissionDenied",
        )?;
        fails(nobody.delete("/home", true).await, "PermissionDenied")?;
        ensure!(cat(&nobody, "/home/own").await? == "own");
        let entry = AclEntry::new("user", "access", "r--", Some("nobody".to_owned()));
        root.modify_acl_entries("/home/locked/secret", vec![entry.clone()])
            .await?;
        ensure!(
            root.get_acl_status("/home/locked/secret")
                .await?
                .entries
                .contains(&entry)
        );
        ensure!(cat(&nobody, "/home/locked/secret").await? == "secret");

        fails(
            client(addr, "spark")?.get_file_info("/").await,
            "unknown user spark",
        )?;
        fails(
            root.set_owner("/home/own", Some("hive"), None).await,
            "unknown user hive",
        )?;
        env.script("$BOOMFS account add etl --uid 2001 --gid 2000 --data data; $BOOMFS account add-group jobs --gid 2000 --data data")?.ok()?;
        put(&client(addr, "etl")?, "/etl", b"").await?;
        let status = root.get_file_info("/etl").await?;
        ensure!((&*status.owner, &*status.group) == ("etl", "jobs"));
        Ok(())
    })
}

#[test]
fn malformed_input_gets_an_error_and_other_clients_continue() -> Result<()> {
    with_gateway(async |_, _, addr| {
        let cases: [(&[u8], &str); 7] = [
            (b"GET / HTTP/1.1\r\n\r\n", "does not serve HTTP"),
            (b"hrpc\x08\0\0", "RPC$VersionMismatch"),
            (b"hrpc\x09\0\x05", "unknown authentication protocol 5"),
            (b"hrpc\x09\0\0\xff\xff\xff\xff", "the limit is"),
            (b"hrpc\x09\0\0\0\0\0\x02\x7f\x01", "RpcServerException"),
            (b"\0\x1c\x63", "operation 99 is not supported"),
            (b"\0\x1c\x51\0", "not issued by a boomfs gateway"),
        ];
        for (request, expected) in cases {
            let mut socket = TcpStream::connect(addr)?;
            socket.set_read_timeout(Some(MINUTE))?;
            socket.write_all(request)?;
            let mut response = Vec::new();
            socket.read_to_end(&mut response)?;
            let response = String::from_utf8_lossy(&response);
            ensure!(response.contains(expected), "{request:?}: {response:?}");
        }
        Ok(put(&client(addr, "root")?, "/f", b"still serving").await?)
    })
}

/// T13.
#[test]
fn a_gateway_is_secure_by_default() -> Result<()> {
    require_fuse!();
    let (env, port) = (test_env()?, Port::take()?);
    let up = Up::start(&env, &[])?;
    let refused = env.boomfs(&["gateway", "--data", "data", "--listen", "0.0.0.0:0"])?;
    ensure!(
        refused.code == Some(2) && refused.stderr.contains("--hdfs-plaintext"),
        "{refused}"
    );

    let namenodes = up.status()?["namenodes"][0]["addr"]
        .as_str()
        .context("no address")?
        .to_owned();
    let join = |role| -> Result<_> {
        let token = up.boomfs(&["token", role])?;
        env.start(&[
            "gateway",
            "--listen",
            &port.addr(),
            "--namenodes",
            &namenodes,
            "--token",
            token.trim(),
        ])
    };
    let mut with_mount_role = join("mount")?;
    ensure!(!with_mount_role.wait(MINUTE)?.success());
    ensure!(
        with_mount_role
            .stderr()
            .concat()
            .contains("needs a gateway certificate")
    );
    let mut gateway = join("gateway")?;
    gateway.ready(MINUTE)?;
    let runtime = tokio::runtime::Runtime::new()?;
    let claimed = runtime
        .block_on(async { anyhow::Ok(client(&port.addr(), "root")?.get_file_info("/").await) })?;
    fails(claimed, "SIMPLE authentication is not enabled")?;

    let printed = up.boomfs(&["hdfs", "config", "it's <conf>", "--user", "nobody"])?;
    ensure!(printed.contains("acts as nobody"), "{printed}");
    let shown = env.script(r#". "./it's <conf>/env.sh"; stat -c %a "$HADOOP_TOKEN_FILE_LOCATION"; cat "$HADOOP_CONF_DIR"/*.xml"#)?.ok()?;
    ensure!(
        shown.starts_with("600\n")
            && shown.contains("it's &lt;conf&gt;/boomfs.token")
            && shown.contains(&port.addr()),
        "{shown}"
    );
    let again = up
        .boomfs(&["hdfs", "config", "it's <conf>"])
        .err()
        .context("overwrote the files")?;
    ensure!(again.to_string().contains("--force"), "{again}");
    gateway.stop(MINUTE)?;
    up.stop()
}

#[test]
fn paths_lead_into_partitions() -> Result<()> {
    with_gateway_and(&["--partition", "/a"], async |env, up, addr| {
        let client = client(addr, "root")?;
        put(&client, "/a/tmp/part", b"inside").await?;
        put(&client, "/outside", b"out").await?;
        client.rename("/a/tmp/part", "/a/part", false).await?;
        let crossing = client.rename("/a/part", "/part", false).await;
        ensure!(
            format!("{crossing:?}").contains("different partitions"),
            "{crossing:?}"
        );
        assert_eq!(
            client.read("/a/part").await?.read_range(0, 6).await?,
            b"inside"[..]
        );
        assert_eq!(client.get_content_summary("/").await?.length, 9);
        assert!(client.delete("/a/tmp", true).await?);
        assert_eq!(env.sh(&up.mount, "cat a/*")?, "inside");
        Ok(())
    })
}

#[test]
fn hdfs_clients_read_a_file_during_and_after_its_erasure_coding() -> Result<()> {
    with_gateway_and(&["--block-size", "1M"], async |_, up, addr| {
        let (hdfs, data) = (
            client(addr, "root")?,
            boomfs_tests::Numbers(1).bytes(2_700_001),
        );
        put(&hdfs, "/data", &data).await?;
        let opened = hdfs.read("/data").await?;
        up.boomfs(&["fs", "setec", "2+1", "/data"])?;
        while up.status()?.pointer("/erasure/codes/2+1/blocks") != Some(&3.into()) {
            ensure!(opened.read_range(1000, 2_600_000).await? == data[1000..2_601_000]);
        }
        let mut appended = hdfs.append("/data").await?;
        appended.write_bytes(Bytes::from_static(b"end")).await?;
        appended.close().await?;
        ensure!(cat(&hdfs, "/data").await? == [&data[..], b"end"].concat());
        Ok(())
    })
}
