//! A client crashes while it works in delegated directories under faults. The surviving tree must match a prefix of its
//! operations (S32), and other clients must see all completed operations before the crash (S31).

use crate::faults::{DRIFT, Fault, TimedFault, plan};
use crate::group::Group;
use crate::paths::{child, chmod, in_root, inode};
use crate::seeds::{first, number, scaled};
use anyhow::{Context, Result, bail, ensure};
use boomfs_client::{Attr, Caller, Client, Config, CreateFile, Error, Ino, Kind, errno};
use boomfs_io::Io;
use boomfs_io::sim::{Unsynced, World};
use bytes::Bytes;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

const NAMENODES: usize = 3;
const DATANODES: usize = 3;
/// The client dies within this time, ms.
const LIFE_MS: u64 = 4_000;
/// Bytes of a file that is written.
const LENGTH: usize = 300;
const NAMES: [&str; 4] = ["a", "b", "c", "d"];

#[derive(Clone, Debug)]
enum Step {
    MakeDirectory(String),
    Create(String),
    Write(String),
    Remove(String),
    RemoveDirectory(String),
    Rename(String, String),
    Mode(String, u32),
    Sync,
}

/// The attributes that the model tracks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Node {
    ino: Ino,
    directory: bool,
    mode: u32,
}

/// The contents of the working directory, by path.
type Tree = BTreeMap<String, Node>;

/// The work of a client until it died.
struct Work {
    /// The initial tree, followed by the tree after each step.
    trees: Vec<Tree>,
    /// The tree if the step in progress succeeds.
    pending: Option<Tree>,
    /// The length of the prefix of `trees` that is known to be durable.
    certain: usize,
    over: bool,
}

fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

impl Step {
    fn draw(io: &Io, tree: &Tree) -> Step {
        let below = |n: usize| usize::try_from(io.random_u64() % n.max(1) as u64).unwrap_or(0);
        let directories = tree.iter().filter(|(path, node)| {
            // Deep enough for a rename that would create a cycle.
            node.directory && path.matches('/').count() < 3
        });
        let mut places = vec![String::new()];
        places.extend(directories.map(|(path, _)| format!("{path}/")));
        let path = || {
            let place = places.get(below(places.len())).cloned().unwrap_or_default();
            place + NAMES.get(below(NAMES.len())).copied().unwrap_or("a")
        };
        match below(30) {
            0..6 => Step::MakeDirectory(path()),
            6..9 => Step::Create(path()),
            9..14 => Step::Write(path()),
            14..18 => Step::Remove(path()),
            18..20 => Step::RemoveDirectory(path()),
            20..26 => Step::Rename(path(), path()),
            26..29 => Step::Mode(path(), if below(2) == 0 { 0o700 } else { 0o640 }),
            _ => Step::Sync,
        }
    }

    /// The tree after this step succeeds.
    fn of(&self, tree: &Tree, made: Ino) -> Tree {
        let mut tree = tree.clone();
        let node = |directory, mode| Node {
            ino: made,
            directory,
            mode,
        };
        match self {
            Step::MakeDirectory(path) => {
                tree.insert(path.clone(), node(true, 0o755));
            }
            Step::Create(path) | Step::Write(path) => {
                tree.insert(path.clone(), node(false, 0o644));
            }
            Step::Remove(path) | Step::RemoveDirectory(path) => {
                tree.remove(path);
            }
            Step::Rename(from, to) if from != to => {
                let below = format!("{from}/");
                let moves = |path: &str| path == from || path.starts_with(&below);
                let (moved, mut rest): (Tree, Tree) =
                    tree.into_iter().partition(|(path, _)| moves(path));
                for (path, node) in moved {
                    rest.insert(path.replacen(from, to, 1), node);
                }
                tree = rest;
            }
            Step::Mode(path, mode) => {
                if let Some(node) = tree.get_mut(path) {
                    node.mode = *mode;
                }
            }
            Step::Rename(..) | Step::Sync => {}
        }
        tree
    }

    /// Executes the step. Returns the new inode, if it creates one.
    async fn take(&self, client: &Client, root: Ino, tree: &Tree) -> Result<Ino, Error> {
        let caller = Caller::default();
        let at = |path: &str| {
            let (directory, name) = split(path);
            child(tree.get(directory).map_or(root, |node| node.ino), name)
        };
        let file = CreateFile {
            exclusive: true,
            ..CreateFile::file(0o644)
        };
        let made = match self {
            Step::MakeDirectory(path) => client.mkdir(&caller, &at(path), 0o755).await?.ino,
            Step::Create(path) => client.create(&caller, &at(path), file).await?.ino,
            Step::Write(path) => {
                let made = client.create(&caller, &at(path), file).await?.ino;
                let writer = client.open_write(&caller, made).await?;
                writer.write_at(0, Bytes::from(vec![7; LENGTH])).await?;
                writer.close().await?;
                made
            }
            Step::Remove(path) => client.unlink(&caller, &at(path)).await.map(|_| Ino::ROOT)?,
            Step::RemoveDirectory(path) => {
                client.rmdir(&caller, &at(path)).await?;
                Ino::ROOT
            }
            Step::Rename(from, to) => {
                let (from, to) = (at(from), at(to));
                client.rename(&caller, &from, &to, false, false).await?.ino
            }
            Step::Mode(path, mode) => {
                let found = client.lookup(&caller, &at(path), false).await?;
                let set = chmod(*mode);
                client.setattr(&caller, &inode(found.ino), set).await?.ino
            }
            Step::Sync => {
                client.settle().await?;
                Ino::ROOT
            }
        };
        Ok(made)
    }
}

/// Executes random steps until the client crashes.
async fn steps(io: Io, client: Client, root: Ino, work: Rc<RefCell<Work>>) -> Result<()> {
    const REASONS: [i32; 6] = [
        errno::ENOENT,
        errno::EEXIST,
        errno::ENOTEMPTY,
        errno::ENOTDIR,
        errno::EISDIR,
        errno::EINVAL,
    ];
    while !work.borrow().over {
        let tree = work.borrow().trees.last().cloned().unwrap_or_default();
        let step = Step::draw(&io, &tree);
        work.borrow_mut().pending = Some(step.of(&tree, Ino::ROOT));
        let outcome = step.take(&client, root, &tree).await;
        {
            let mut work = work.borrow_mut();
            if work.over {
                break;
            }
            match outcome {
                Ok(made) => {
                    let after = step.of(&tree, made);
                    work.trees.push(after);
                    if matches!(step, Step::Sync) {
                        work.certain = work.trees.len();
                    }
                }
                Err(e) if REASONS.contains(&e.errno()) => {}
                Err(e) => bail!("{step:?}: {e}"),
            }
            work.pending = None;
        }
        if io.random_u64().is_multiple_of(4) {
            io.sleep(Duration::from_millis(io.random_u64() % 20)).await;
        }
    }
    Ok(())
}

/// Everything below a directory.
async fn left(client: &Client, root: Ino) -> Result<BTreeMap<String, Attr>> {
    let caller = Caller::default();
    let (mut all, mut todo) = (BTreeMap::new(), vec![(String::new(), root)]);
    while let Some((above, directory)) = todo.pop() {
        let (_, entries, _) = client.readdir(&caller, directory, 0, 1_024).await?;
        for entry in entries {
            let path = above.clone() + &String::from_utf8_lossy(&entry.name);
            if entry.attr.kind == Kind::Dir {
                todo.push((format!("{path}/"), entry.attr.ino));
            }
            all.insert(path, entry.attr);
        }
    }
    Ok(all)
}

fn is(left: &BTreeMap<String, Attr>, was: &Tree) -> bool {
    left.len() == was.len()
        && left.iter().zip(was).all(|((path, attr), (name, node))| {
            path == name
                && (attr.kind == Kind::Dir) == node.directory
                && attr.mode & 0o7777 == node.mode
                && (node.directory || attr.size <= LENGTH as u64)
        })
}

/// The top-level names.
fn names(tree: &Tree) -> Vec<&str> {
    let paths = tree.keys().map(String::as_str);
    paths.filter(|path| !path.contains('/')).collect()
}

/// Lists the directory from another client. The result must match a state that existed during the call.
async fn look(client: &Client, root: Ino, work: &RefCell<Work>) -> Result<()> {
    let from = work.borrow().trees.len() - 1;
    let listed = client.readdir(&Caller::default(), root, 0, 1_024).await?;
    let found = listed
        .1
        .iter()
        .map(|entry| String::from_utf8_lossy(&entry.name));
    let mut found: Vec<_> = found.collect();
    found.sort();
    let mut work = work.borrow_mut();
    let was = work.trees.iter().skip(from).chain(&work.pending);
    ensure!(
        was.clone().any(|tree| names(tree) == found),
        "found {found:?}, after what was {:?}",
        was.map(names).collect::<Vec<_>>()
    );
    work.certain = work.certain.max(from + 1);
    Ok(())
}

async fn death(world: &World, seed: u64) -> Result<()> {
    let fate = world.node("fate");
    let trouble = plan(&fate, NAMENODES, DATANODES, LIFE_MS, DRIFT);
    let dies_ms = 300 + fate.random_u64() % (LIFE_MS - 300);
    let group = Group::start(world, NAMENODES, DATANODES).await?;
    let other = Client::connect(group.user("look")?, Config::new(group.addrs(), "look")).await?;
    let io = group.user("user")?;
    let client = Client::connect(io.clone(), Config::new(group.addrs(), "user")).await?;
    // With odd seeds, the client works in a directory that the other one created.
    let creator = if seed % 2 == 1 && client.delegate_all() {
        &other
    } else {
        &client
    };
    client.delegate_new();
    let place = in_root("work");
    let root = creator.mkdir(&Caller::default(), &place, 0o755).await?.ino;
    client.settle().await?;
    let work = Rc::new(RefCell::new(Work {
        trees: vec![Tree::new()],
        pending: None,
        certain: 1,
        over: false,
    }));
    let program = tokio::task::spawn_local(steps(io, client, root, work.clone()));
    let began = fate.mono_ns();
    // A third of the seeds have a concurrent reader instead of faults. A third of those also crash all NameNodes.
    let calm = seed.is_multiple_of(3);
    let trouble = trouble
        .into_iter()
        .filter(|planned| !calm && planned.at_ms < dies_ms);
    for TimedFault { at_ms, fault } in trouble {
        let passed = Duration::from_nanos(fate.mono_ns() - began);
        fate.sleep(Duration::from_millis(at_ms).saturating_sub(passed))
            .await;
        world.note(&format!("{fault:?}"));
        group.inject(fault);
    }
    while Duration::from_nanos(fate.mono_ns() - began) < Duration::from_millis(dies_ms) {
        if calm {
            look(&other, root, &work).await?;
        }
        fate.sleep(Duration::from_millis(1 + fate.random_u64() % 500))
            .await;
    }
    if !calm {
        // The client's last operations never reach a NameNode.
        for at in 0..NAMENODES {
            world.partition(&group.host(at), "user", true);
        }
        fate.sleep(Duration::from_millis(fate.random_u64() % 1_500))
            .await;
    }
    ensure!(!program.is_finished(), "{:?}", program.await?);
    work.borrow_mut().over = true;
    world.crash("user");
    if seed.is_multiple_of(9) {
        for at in 0..NAMENODES {
            group.inject(Fault::Crash(at, Unsynced::Random, 100));
        }
    }
    group.calm().await?;
    // Its session ends after 10 s of silence.
    fate.sleep(Duration::from_secs(12)).await;
    let left = left(&other, root).await?;
    program.abort();
    let work = work.borrow();
    let from = work.certain - 1;
    let mut was = work.trees.iter().chain(&work.pending).skip(from);
    let found = was.position(|tree| is(&left, tree));
    let after = found.with_context(|| {
        let left: Vec<_> = left.iter().map(|(path, attr)| (path, attr.mode)).collect();
        let near: Vec<_> = work.trees.iter().skip(from).take(20).collect();
        format!("{left:?} was never there; from step {from} on there was {near:?}")
    })?;
    let steps = work.trees.len() - 1;
    println!(
        "{seed}: {steps} steps, {from} certain, {} left",
        from + after
    );
    Ok(())
}

/// S31, S32, S43.
#[test]
fn client_crash_leaves_a_prefix_of_its_operations() -> Result<()> {
    let from = number("BOOMFS_SIM_SEED", 1)?;
    let count = number("BOOMFS_SIM_SEEDS", scaled(60)?)?;
    let fails = |seed| {
        let world = World::new(seed);
        let done = world.run(death(&world, seed));
        done.err()
            .map(|why| why.context(format!("with seed {seed}")))
    };
    match first(from..=from + count - 1, fails) {
        Some(why) => Err(why),
        None => Ok(()),
    }
}
