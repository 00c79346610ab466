//! A malicious peer: in plaintext, without a certificate, with a user certificate, and with a DataNode certificate. It
//! sends reordered, repeated, truncated and mutated messages to every server, and opens thousands of idle connections.

use crate::group::Group;
use crate::mutated_input::{arrives, change, frames};
use crate::paths::inode;
use crate::seeds::scaled;
use anyhow::{Context, Result, ensure};
use boomfs_client::{At, Caller, Client, Config, CreateFile, Ino, request_certificate};
use boomfs_io::trust::{Keys, Principal};
use boomfs_io::{Io, Stream, sim::World};
use boomfs_wire::frame::{encode_message, read_message, write_message};
use boomfs_wire::*;
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const SOON: Duration = Duration::from_secs(2);
/// Connections per seed.
const VISITS: usize = 150;
/// Messages per connection.
const SAID: usize = 30;
/// Concurrent idle connections.
const CROWD: usize = 1_500;

/// The relations that must not change.
const TABLES: [&str; 9] = [
    "inode(I, K, M, U, G, S, A, N, R)",
    "dentry(I, K, M)",
    "symlink(I, K)",
    "xattr(I, K, M)",
    "block(I, K, M, U, G, S)",
    "datanode(I, K)",
    "namenode(I, K, M)",
    "token(I, K)",
    "certificate(I, K)",
];

async fn tables(client: &Client) -> Result<Vec<Vec<String>>> {
    let mut all = Vec::new();
    for table in TABLES {
        let columns = table.split_once('(').map_or("", |(_, columns)| columns);
        let query = format!("? all({columns} :- {table};");
        all.push(client.query(&query, 10_000).await?.rows);
    }
    Ok(all)
}

fn at(path: &str) -> At {
    let names = path.split('/').map(|name| name.as_bytes().to_vec());
    At {
        base: Ino::ROOT,
        path: names.collect(),
    }
}

async fn make(client: &Client, path: &str, mode: u32) -> Result<()> {
    let root = Caller::default();
    let file = CreateFile::file(mode);
    let ino = client.create(&root, &at(path), file).await?.ino;
    let writer = client.open_write(&root, ino).await?;
    writer.write_at(0, Bytes::from_static(b"as it was")).await?;
    Ok(writer.close().await?)
}

/// Obtains a user certificate with a join token.
async fn user(group: &Group, owner: &Client, number: u64) -> Result<Io> {
    let root = Caller::default();
    let limits = Limits {
        whom: AllowedUsers::One(Caller {
            uid: 1_000,
            gid: 1_000,
            groups: vec![1_000],
        }),
        ..Limits::default()
    };
    let minute = Duration::from_secs(60);
    let token = number.to_le_bytes();
    let made = owner.make_token(&root, &token, role::USER, minute, Some(limits));
    made.await?;
    let principal = Principal {
        role: role::USER.to_owned(),
        number,
    };
    let unenrolled_host = group.unenrolled_host("thief")?;
    let given =
        request_certificate(&unenrolled_host, &group.addrs(), &principal, &token, minute).await?;
    Ok(unenrolled_host.with_keys(Arc::new(Keys::new(&[given.credentials])?)))
}

/// Performs the client handshake. Returns the session if it is accepted.
async fn handshake(io: &Io, stream: &mut Stream) -> Option<u64> {
    let hello = ToNameNode::Hello {
        cluster: None,
        peer: Peer::Client {
            session: None,
            nonce: io.random_u64() >> 1,
            name: "thief".to_owned(),
        },
    };
    write_message(stream, &hello, &[]).await.ok()?;
    let answer = io.timeout(SOON, read_message::<FromNameNode, _>(stream));
    match answer.await.ok()?.ok()?? {
        (FromNameNode::Welcome { session, .. }, _) => Some(session.0),
        _ => None,
    }
}

/// Picks a frame and mutates it half of the time, preferring results that still decode.
async fn next_frame(io: &Io, role: &str, all: &[Vec<u8>], seq: &mut u64) -> Vec<u8> {
    let mut frame = Vec::new();
    for _ in 0..20 {
        let at = usize::try_from(io.random_u64()).unwrap_or(0) % all.len();
        frame = all.get(at).cloned().unwrap_or_default();
        if io.random_u64().is_multiple_of(2) {
            change(&mut frame, || io.random_u64());
            arrives(&mut frame);
        }
        if role == role::DATANODE {
            let read = read_message::<ToDataNode, _>(&mut frame.as_slice()).await;
            if matches!(read, Ok(Some(_))) {
                return frame;
            }
        } else if let Ok(Some((mut message, _))) =
            read_message::<ToNameNode, _>(&mut frame.as_slice()).await
        {
            // A command runs only with the next sequence number.
            if let ToNameNode::Command { seq: its, ack, .. } = &mut message {
                *seq += 1;
                (*its, *ack) = (*seq, *seq - 1);
            }
            return encode_message(&message, 0).unwrap_or(frame);
        }
    }
    frame
}

/// Sends random messages on one connection. Returns the number of responses.
async fn visit(io: &Io, addr: &str, role: &str, strange: &[Vec<u8>], fit: &[Vec<u8>]) -> usize {
    let Ok(mut stream) = io.connect(addr, role, SOON).await else {
        return 0;
    };
    let is_greeted = !io.random_u64().is_multiple_of(4) && role == role::NAMENODE;
    if is_greeted && handshake(io, &mut stream).await.is_none() {
        return 0;
    }
    let (mut seq, mut answers) = (0, 0);
    for _ in 0..SAID {
        let all = match io.random_u64() % 16 {
            0 => strange,
            _ => fit,
        };
        let frame = next_frame(io, role, all, &mut seq).await;
        let cut = match io.random_u64() % 64 {
            0 => frame.len() / 2,
            _ => frame.len(),
        };
        let said = io
            .timeout(SOON, stream.write_all(frame.get(..cut).unwrap_or_default()))
            .await;
        if !matches!(said, Ok(Ok(()))) {
            break;
        }
        let mut heard = [0; 4096];
        let wait = Duration::from_millis(io.random_u64() % 20);
        match io.timeout(wait, stream.read(&mut heard)).await {
            Ok(Ok(0) | Err(_)) => break,
            Ok(Ok(_)) => answers += 1,
            Err(_) => {}
        }
    }
    answers
}

/// Destructive commands on existing objects that claim to come from root.
fn aimed_at_names(inodes: &[u64]) -> Vec<ToNameNode> {
    let mut ops = Vec::new();
    for path in ["private/f", "public/f", "public/g", "public"] {
        let at = at(path);
        let mode = Some(0o777);
        ops.extend([
            Op::Unlink { at: at.clone() },
            Op::Rmdir { at: at.clone() },
            Op::Rename {
                from: at.clone(),
                to: self::at("taken"),
                no_replace: false,
                exchange: false,
            },
            Op::SetAttr {
                at,
                mode,
                uid: None,
                gid: None,
                size: None,
                atime: None,
                mtime: None,
            },
        ]);
    }
    for ino in inodes.iter().copied().map(Ino) {
        let (at, path) = (inode(ino), vec![b"f".to_vec()]);
        let size = Some(1);
        ops.extend([
            Op::AcquireLease { ino },
            Op::Unlink {
                at: At { base: ino, path },
            },
            Op::SetAttr {
                at,
                mode: None,
                uid: Some(1_000),
                gid: None,
                size,
                atime: None,
                mtime: None,
            },
            Op::Commit {
                ino,
                size: 1,
                blocks: Vec::new(),
                mtime: None,
                release: true,
            },
            Op::Link {
                ino,
                at: self::at("public/link"),
            },
        ]);
    }
    for node in (1..40).map(NodeId) {
        ops.push(Op::RemoveDataNode { node, force: true });
    }
    ops.push(Op::MakeToken {
        digest: "00".to_owned(),
        role: role::MOUNT.to_owned(),
        life_ns: 1 << 50,
        limits: None,
    });
    let command = |op| ToNameNode::Command {
        seq: 0,
        ack: 0,
        caller: Caller::default(),
        op,
        at_ns: None,
    };
    ops.into_iter().map(command).collect()
}

/// Writes to existing blocks with a missing or forged block access token.
fn aimed_at_blocks(cluster: ClusterId, blocks: &[u64]) -> Vec<ToDataNode> {
    let grant = |holder| BlockToken {
        holder,
        period: 0,
        generation: Generation(2),
        writes: true,
        seals: (1..40).map(|node| (NodeId(node), [0; 16])).collect(),
    };
    let mut all = Vec::new();
    for block in blocks.iter().copied().map(BlockId) {
        for grant in [None, Some(grant(70_001))] {
            for node in (1..40).map(NodeId) {
                all.push(ToDataNode::OpenPipeline {
                    cluster,
                    block,
                    generation: Generation(2),
                    existing: Some((Generation(1), 0)),
                    block_size: 64 << 10,
                    node,
                    rest: Vec::new(),
                    copy: false,
                    grant: grant.clone(),
                });
            }
        }
    }
    all
}

async fn flood(io: &Io, addr: &str) {
    let mut all = Vec::new();
    for _ in 0..CROWD {
        if let Ok(stream) = io.connect(addr, role::NAMENODE, SOON).await {
            all.push(stream);
        }
    }
    io.sleep(Duration::from_secs(1)).await;
}

async fn attack(world: &World) -> Result<()> {
    let group = Group::start(world, 1, 3).await?;
    let io = group.user("user")?;
    let owner = Client::connect(io.clone(), Config::new(group.addrs(), "owner")).await?;
    let root = Caller::default();
    owner.mkdir(&root, &at("private"), 0o700).await?;
    owner.mkdir(&root, &at("public"), 0o755).await?;
    for (path, mode) in [
        ("private/f", 0o666),
        ("public/f", 0o644),
        ("public/g", 0o600),
    ] {
        make(&owner, path, mode).await?;
    }
    let thieves = [
        world.node("thief"),
        group.unenrolled_host("thief")?,
        user(&group, &owner, 70_001).await?,
        user(&group, &owner, 72_001).await?,
        group.with_certificate("thief", role::DATANODE, 74_001)?,
    ];
    let before = tables(&owner).await?;
    let numbers = async |query: &str| -> Result<Vec<u64>> {
        let rows = owner.query(query, 1_000).await?.rows;
        let number = |row: &String| row.trim_matches(['[', ']']).parse();
        Ok(rows.iter().map(number).collect::<Result<_, _>>()?)
    };
    let inodes = numbers("? all(I) :- inode(I);").await?;
    let blocks = numbers("? all(B) :- block(B);").await?;
    let mut of_client = frames(&["read.", "command.", "bringing", "renew", "query", "cancel"]);
    let mut to_datanode = frames(&[
        "open_pipeline",
        "store",
        "packet",
        "copy",
        "close_pipeline",
        "read_block",
        "suspect",
        "sync",
        "seek",
    ]);
    for message in aimed_at_names(&inodes) {
        of_client.push(encode_message(&message, 0)?);
    }
    for message in aimed_at_blocks(owner.cluster(), &blocks) {
        to_datanode.push(encode_message(&message, 0)?);
    }
    let all = frames(&[""]);
    let chance = world.node("fate");
    let (mut served, mut heard) = (0, 0);
    for visited in 0..VISITS {
        let number = usize::try_from(chance.random_u64()).unwrap_or(0);
        let thief = thieves.get(number % thieves.len()).context("nobody")?;
        let addr = group.addr(number / 8 % 4);
        let (role, fit) = match number / 8 % 4 {
            0 => (role::NAMENODE, &of_client),
            _ => (role::DATANODE, &to_datanode),
        };
        // A legitimate client must be served throughout.
        let work = async {
            let file = format!("public/mine{visited}");
            make(&owner, &file, 0o600).await?;
            owner.unlink(&root, &at(&file)).await?;
            served += 1;
            anyhow::Ok(())
        };
        let crowded = visited % 50 == 7;
        let inject = async {
            heard += visit(thief, &addr, role, &all, fit).await;
            if crowded {
                flood(thief, &addr).await;
            }
        };
        let (worked, ()) = tokio::join!(biased; work, inject);
        worked.with_context(|| format!("beside visit {visited}"))?;
    }
    ensure!(served == VISITS, "{served}");
    ensure!(heard > VISITS, "only {heard} of its messages were answered");
    for path in ["private/f", "public/f", "public/g"] {
        let ino = owner.lookup(&root, &at(path), false).await?.ino;
        let bytes = owner.open_read(ino).await?.read_at(0, 100).await?;
        ensure!(bytes == "as it was", "{path}: {bytes:?}");
    }
    // Wait until unlinked files are reclaimed.
    io.sleep(Duration::from_secs(60)).await;
    let after = tables(&owner).await?;
    for ((table, before), after) in TABLES.iter().zip(before).zip(after) {
        ensure!(
            before == after,
            "{table} was\n{before:?}\nand is\n{after:?}"
        );
    }
    let status = owner.status().await?;
    ensure!(status.nodes.iter().filter(|node| node.live).count() == 3);
    ensure!(status.namenodes.len() == 1 && status.under_replicated == 0);
    Ok(())
}

/// T1, T3, T4, T9, T11.
#[test]
fn malicious_peer_changes_nothing_and_delays_no_client() -> Result<()> {
    for seed in 1..=scaled(4)? {
        let world = World::new(seed);
        let done = world.run(attack(&world));
        done.with_context(|| format!("with seed {seed}"))?;
    }
    Ok(())
}

/// Whether an idle connection stays open for a second.
async fn stays_open(io: Io, addr: String) -> bool {
    let Ok(mut stream) = io.connect(&addr, role::NAMENODE, SOON).await else {
        return false;
    };
    let said = stream.read_u8();
    io.timeout(Duration::from_secs(1), said).await.is_err()
}

/// T9.
#[test]
fn unauthenticated_connections_are_limited() -> Result<()> {
    let world = World::new(9);
    world.run(async {
        let group = Group::start(&world, 1, 1).await?;
        let thief = group.unenrolled_host("thief")?;
        let mut crowd = tokio::task::JoinSet::new();
        for _ in 0..1_000 {
            crowd.spawn_local(stays_open(thief.clone(), group.addr(0)));
        }
        let standing = crowd.join_all().await.into_iter().filter(|s| *s).count();
        ensure!((200..=256).contains(&standing), "{standing}");
        Ok(())
    })
}

/// T9.
#[test]
fn idle_unauthenticated_connections_yield_to_authenticated_peers() -> Result<()> {
    let world = World::new(10);
    world.run(async {
        let group = Group::start(&world, 1, 1).await?;
        let known = group.user("user")?;
        // All connections must arrive before the first one times out.
        world.set_latency_ms(0, 0);
        for (at, role) in [(0, role::NAMENODE), (1, role::DATANODE)] {
            let addr = group.addr(at);
            let mut silent = Vec::new();
            for host in ["a", "b", "c", "d"] {
                let io = world.node(host);
                for _ in 0..256 {
                    silent.push(io.connect(&addr, role, SOON).await?);
                    io.sleep(Duration::from_micros(1)).await;
                }
            }
            let met = known.connect(&addr, role, SOON).await;
            met.with_context(|| format!("beside {} silent peers", silent.len()))?;
        }
        Ok(())
    })
}

/// Connects as an observer, which may stay idle.
async fn connect_observer(io: &Io, addr: &str) -> Result<Stream> {
    let mut stream = io.connect(addr, role::NAMENODE, SOON).await?;
    let hello = ToNameNode::Hello {
        cluster: None,
        peer: Peer::Observer { stale: false },
    };
    write_message(&mut stream, &hello, &[]).await?;
    let answer = io.timeout(SOON, read_message::<FromNameNode, _>(&mut stream));
    let (said, _) = answer.await??.context("it was cut off")?;
    ensure!(matches!(said, FromNameNode::Welcome { .. }), "{said:?}");
    Ok(stream)
}

/// T9.
#[test]
fn large_messages_in_flight_are_limited_per_certificate() -> Result<()> {
    let world = World::new(11);
    world.run(async {
        let group = Group::start(&world, 1, 1).await?;
        let io = group.user("user")?;
        let query = ToNameNode::Query {
            req: 1,
            text: "x".repeat(MAX_HEADER - 100),
            limit: 1,
            watch: false,
        };
        let mut frame = encode_message(&query, 0)?;
        // The frame stays incomplete.
        frame.pop();
        let (mut all, mut taken) = (Vec::new(), 0);
        for _ in 0..6 {
            let mut stream = connect_observer(&io, &group.addr(0)).await?;
            let sent = io.timeout(5 * SOON, stream.write_all(&frame)).await;
            taken += usize::from(matches!(sent, Ok(Ok(()))));
            all.push(stream);
        }
        // Four frames fill the budget of 64 MiB.
        ensure!(taken == 4, "{taken}");
        Ok(())
    })
}

/// T10.
#[test]
fn open_queries_are_limited_per_certificate() -> Result<()> {
    let world = World::new(12);
    world.run(async {
        let group = Group::start(&world, 1, 1).await?;
        let io = group.user("user")?;
        let (mut all, mut refused) = (Vec::new(), 0);
        for _ in 0..2 {
            let mut stream = connect_observer(&io, &group.addr(0)).await?;
            for req in 1..=130 {
                let query = ToNameNode::Query {
                    req,
                    text: "? all(I) :- inode(I);".to_owned(),
                    limit: 100,
                    watch: true,
                };
                write_message(&mut stream, &query, &[]).await?;
                let answer = io.timeout(SOON, read_message::<FromNameNode, _>(&mut stream));
                let (said, _) = answer.await??.context("it was cut off")?;
                let FromNameNode::Rows { failure, .. } = said else {
                    anyhow::bail!("{said:?}")
                };
                refused += usize::from(failure.is_some());
            }
            all.push(stream);
        }
        ensure!(refused == 260 - 256, "{refused}");
        Ok(())
    })
}

/// Requests a file's block locations on an established connection.
async fn locate(io: &Io, stream: &mut Stream, ino: Ino) -> Result<Vec<LocatedBlock>> {
    let ask = ToNameNode::Read {
        req: 1,
        caller: Caller::default(),
        op: ReadOp::Locate {
            ino,
            offset: 0,
            length: 100,
        },
    };
    write_message(stream, &ask, &[]).await?;
    let answer = io.timeout(SOON, read_message::<FromNameNode, _>(stream));
    match answer.await??.context("it was cut off")?.0 {
        FromNameNode::ReadAnswered {
            result: Ok(Answer::Blocks { blocks, .. }),
            ..
        } => Ok(blocks),
        other => anyhow::bail!("{other:?}"),
    }
}

/// Reads a block with a previously issued access token. Returns the errno, if any.
async fn reads(io: &Io, cluster: ClusterId, at: &LocatedBlock) -> Result<Option<i32>> {
    let node = at.nodes.first().context("nobody has it")?;
    let mut stream = io.connect(&node.addr, role::DATANODE, SOON).await?;
    let read = ToDataNode::Read {
        cluster,
        block: at.block,
        generation: at.generation,
        offset: 0,
        length: 8,
        grant: at.grant.clone(),
    };
    write_message(&mut stream, &read, &[]).await?;
    let answer = io.timeout(SOON, read_message::<FromDataNode, _>(&mut stream));
    Ok(match answer.await??.context("it was cut off")?.0 {
        FromDataNode::Data { .. } => None,
        FromDataNode::Failed(failure) => Some(failure.errno),
        other => anyhow::bail!("{other:?}"),
    })
}

/// T5.
#[test]
fn revoked_certificate_soon_loses_read_access() -> Result<()> {
    let world = World::new(7);
    world.run(async {
        let group = Group::start(&world, 1, 3).await?;
        let config = Config::new(group.addrs(), "owner");
        let owner = Client::connect(group.user("user")?, config).await?;
        make(&owner, "file", 0o644).await?;
        let io = user(&group, &owner, 70_001).await?;
        let mut stream = io.connect(&group.addr(0), role::NAMENODE, SOON).await?;
        handshake(&io, &mut stream)
            .await
            .context("it is not let in")?;
        let path = vec![b"file".to_vec()];
        let base = Ino::ROOT;
        let find = ToNameNode::Read {
            req: 0,
            caller: Caller::default(),
            op: ReadOp::Lookup {
                at: At { base, path },
                follow: false,
            },
        };
        write_message(&mut stream, &find, &[]).await?;
        let found = read_message::<FromNameNode, _>(&mut stream).await?;
        let Some((FromNameNode::ReadAnswered { result, .. }, _)) = found else {
            anyhow::bail!("{found:?}")
        };
        let Answer::Attr(attr) = result? else {
            anyhow::bail!("no attributes")
        };
        let blocks = locate(&io, &mut stream, attr.ino).await?;
        let at = blocks.first().context("it has no block")?;
        ensure!(reads(&io, owner.cluster(), at).await?.is_none());
        owner.revoke(&Caller::default(), 70_001).await?;
        let mut next = io.connect(&group.addr(0), role::NAMENODE, SOON).await?;
        ensure!(
            handshake(&io, &mut next).await.is_none(),
            "it is let in again"
        );
        // Let the revocation reach the DataNodes.
        io.sleep(Duration::from_secs(1)).await;
        let cut = reads(&io, owner.cluster(), at).await;
        ensure!(!matches!(cut, Ok(None)), "{cut:?}");
        Ok(())
    })
}
