//! Startup: loads the checkpoints, replays the log and builds the engine.

use super::audit::Audit;
use super::block_tokens::BlockTokens;
use super::config::Config;
use super::context::{Context, Events, Role, now};
use super::engine::Engine;
use super::error::ServerError;
use super::inbox::Inbox;
use super::levels::Levels;
use super::members::Members;
use super::node::Rules;
use super::outbox::Outbox;
use super::partition;
use super::peers::{self, Closed, LocalNode, Peers};
use super::query::{FlushEvents, PolicyEvents, Queries, ReferralEvents};
use super::queue::Queue;
use super::replay::{LoggedDigests, replay};
use super::restore::{local_rows, restore, restore_rows};
use super::rule_set::RuleSet;
use super::uplink::Uplink;
use crate::changes::{ChangeStore, Recorder};
use crate::codec::output::{Cluster, Outputs};
use crate::codec::{Inputs, Observed, PeerEvents, input, timers};
use crate::metrics::Metrics;
use crate::store::record::BootstrapSettings;
use crate::store::{DataDir, FormatPurpose, Options, StoreError};
use crate::trace::Trace;
use boomfs_io::keyring::AUTHORITY;
use boomfs_io::trust::Authority;
use boomfs_io::{Io, watch};
use boomfs_wire::frame::{read_message, write_message};
use boomfs_wire::{ClusterId, FromNameNode, Peer, ToNameNode, role};
use overlog::Value;
use overlog::api::{self, Output, Time};
use overlog::node::{Node, Planned};
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// How long a new NameNode tries to reach the cluster it is joining.
const JOIN_DEADLINE: Duration = Duration::from_secs(30);
/// Timeout for each join address.
const ASK_DEADLINE: Duration = Duration::from_secs(2);
const JOIN_PAUSE: Duration = Duration::from_millis(200);

/// A NameNode that is ready to serve.
pub(crate) struct Booted {
    /// The main loop.
    pub engine: Engine,
    /// State shared by the server's tasks.
    pub context: Arc<Context>,
    /// Signaled when clients can be served, or when that depends only on other NameNodes.
    pub ready: oneshot::Receiver<()>,
}

/// Boots from the data directory. A rejected directory is left unchanged.
pub(crate) async fn boot(
    io: &Io,
    config: &Config,
    rule_set: &RuleSet,
    listens: &str,
    metrics: &Arc<Metrics>,
    background: &Handle,
) -> Result<Booted, ServerError> {
    let options = Options {
        segment_bytes: config.segment_bytes,
        rules: rule_set.hash,
    };
    if !config.join.is_empty() && !DataDir::is_made(io, &config.data).await {
        let cluster = find_cluster(io, &config.join).await?;
        DataDir::make(io, &config.data, FormatPurpose::Join(cluster), &options).await?;
    }
    let Loaded {
        data_dir,
        mut rules,
        started,
        replayed_bytes,
        changes,
    } = load(io, config, rule_set, &options, metrics).await?;
    let level = rules.levels.active(&mut rules.node)?;
    let in_partition =
        partition::first_input(io, &config.data, &rules.program, data_dir.identity.cluster).await?;
    let checkpoint = data_dir.checkpoint.unwrap_or(0);
    let applied = data_dir.applied.max(checkpoint);
    // The checkpoint came from a peer, so the local log lacks the chosen values up to its slot.
    let fetched = checkpoint > data_dir.applied;
    let (identity, durable) = (data_dir.identity.clone(), data_dir.next - 1);
    let addr = boomfs_io::address::advertised(&config.listen, config.advertise.as_deref(), listens);
    let me = LocalNode {
        cluster: identity.cluster,
        nonce: identity.nonce,
        addr: addr.clone(),
        rules: rule_set.hash,
        events: rules.peer_events.all().to_vec(),
    };
    let release = rules.levels.release(rule_set.hash);
    let timing = rule_set.timing.input(&rules.program);
    let inbox = Inbox::new();
    let hints = crate::codec::event(&rules.program, "peer_down", 1).ok();
    let hints = hints.map(|event| (inbox.clone(), event));
    let peers = Arc::new(Peers::new(io.clone(), me, metrics.clone()).with_hints(hints));
    let outbox = Arc::new(Outbox::new(
        metrics.clone(),
        peers.clone(),
        inbox.clone(),
        durable,
    ));
    let released = outbox.clone();
    let store = data_dir
        .start(
            metrics.clone(),
            Arc::new(move |entry| released.release(entry)),
        )
        .await?;
    metrics.checkpoint_slot.store(checkpoint, Ordering::Relaxed);
    let (queue, queued) = Queue::new();
    let (ready, is_ready) = oneshot::channel();
    let authority = read_authority(io, &config.data).await?;
    let inputs = rules.inputs;
    let context = Arc::new(Context {
        io: io.clone(),
        background: background.clone(),
        metrics: metrics.clone(),
        events: Events {
            expected_paths: crate::codec::event(&rules.program, "expected_paths", 2).ok(),
            inputs,
            peers: rules.peer_events.clone(),
            program: rules.program.clone(),
        },
        about: Mutex::new(Cluster {
            cluster: identity.cluster,
            ..Cluster::default()
        }),
        founder: identity.founding.is_some(),
        level: level.into(),
        role: watch::Sender::new(Role::Follows(None)),
        outbox,
        inbox,
        peers,
        member_list: Members::default(),
        uplink: Uplink::new(&rules.program),
        data_dir: store.shared(),
        changes,
        block_tokens: authority
            .as_ref()
            .map(|authority| BlockTokens::new(authority, config.grant_period)),
        authority,
        audit: config.audit.as_deref().map(|path| Audit::start(io, path)),
        queue,
        config: config.clone(),
    });
    let queries = Queries::new(io.clone(), rule_set.queries, &rules.program);
    let mut engine = Engine::new(
        rules,
        store,
        context.clone(),
        queued,
        applied,
        ready,
        queries,
    );
    engine.take_start(started, replayed_bytes);
    if fetched {
        // Discard votes that may not have been chosen before the log records their slots as committed.
        engine.first(vec![(inputs.truncate, input::truncate(checkpoint))]);
    }
    engine.note_applied();
    context.peers.call(&config.join);
    let mut first = Vec::from_iter(in_partition.into_iter().chain(timing));
    first.push((
        inputs.be,
        input::be(identity.nonce, identity.founding.is_some()),
    ));
    // Ignored if the cluster has already committed its settings.
    let BootstrapSettings {
        replication,
        block_size,
    } = identity.founding.unwrap_or_default();
    let settings = input::configure(replication, block_size, identity.nonce, &addr);
    match settings {
        Ok(row) => first.push((inputs.configure, row)),
        Err(e) => return Err(ServerError::Rules(e.message)),
    }
    first.extend(release);
    engine.first(first);
    Ok(Booted {
        engine,
        context,
        ready: is_ready,
    })
}

/// The cluster's CA, or `None` if the cluster runs without authentication.
async fn read_authority(io: &Io, data: &Path) -> Result<Option<Authority>, ServerError> {
    let path = data.join(AUTHORITY);
    if !io.exists(&path).await {
        return Ok(None);
    }
    let text = io
        .read_file(&path)
        .await
        .map_err(StoreError::io("read", &path))?;
    let authority = Authority::from_pem(&text).map_err(StoreError::io("load", &path))?;
    Ok(Some(authority))
}

/// A data directory and the rules loaded with its state.
pub(super) struct Loaded {
    pub(super) data_dir: DataDir,
    pub(super) rules: Rules,
    started: Output,
    replayed_bytes: u64,
    changes: Arc<ChangeStore>,
}

/// Loads the data directory. If a checkpoint is damaged, falls back to the previous one and the log.
pub(super) async fn load(
    io: &Io,
    config: &Config,
    rule_set: &RuleSet,
    options: &Options,
    metrics: &Arc<Metrics>,
) -> Result<Loaded, ServerError> {
    let mut damaged = Vec::new();
    let mut first = None;
    loop {
        let mut data_dir = match DataDir::open(io, &config.data, options.clone(), &damaged).await {
            Ok(data_dir) => data_dir,
            Err(e) => return Err(first.unwrap_or(e.into())),
        };
        let (cluster, slot) = (data_dir.identity.cluster, data_dir.checkpoint.unwrap_or(0));
        let changes = Arc::new(ChangeStore::open(io, &config.data, cluster, slot).await?);
        match load_from(io, rule_set, metrics, &mut data_dir, &changes).await {
            Ok((rules, started, replayed_bytes)) => {
                return Ok(Loaded {
                    data_dir,
                    rules,
                    started,
                    replayed_bytes,
                    changes,
                });
            }
            Err(e) => {
                let spoilt = match &e {
                    ServerError::Store(e) => data_dir.damaged(e),
                    _ => None,
                };
                let Some(spoilt) = spoilt else {
                    return Err(first.unwrap_or(e));
                };
                damaged.push(spoilt);
                first = first.or(Some(e));
            }
        }
    }
}

async fn load_from(
    io: &Io,
    rule_set: &RuleSet,
    metrics: &Arc<Metrics>,
    data_dir: &mut DataDir,
    changes: &Arc<ChangeStore>,
) -> Result<(Rules, Output, u64), ServerError> {
    let mut rules = Rules::new(&rule_set.planned, data_dir.identity.nonce, metrics.clone())?;
    let clock = io.clone();
    rules.node.set_clock(Rc::new(move || clock.mono_ns()));
    rules.changes = Recorder::new(&rules.program, Arc::clone(changes));
    rules.account_file = rule_set.queries.account_file;
    if let Some(entries) = rule_set.queries.trace {
        rules.trace = Some(Trace::start(&mut rules.node, entries).map_err(ServerError::Rules)?);
    }
    let digests = LoggedDigests::extract(&mut data_dir.entries, rule_set.hash);
    let local = local_rows(&rules.program, data_dir).await?;
    restore(&mut rules, data_dir).await?;
    for (rel, rows) in &local {
        restore_rows(&mut rules, *rel, rows.values().collect())?;
    }
    // Without a checkpoint, replay starts at the first slot from the program's initial facts.
    let started = rules.start(data_dir.checkpoint.is_none(), now(io))?;
    let replayed_bytes = replay(&mut rules, data_dir, &local, digests, io);
    if replayed_bytes.is_err() {
        // A level that this release lacks explains the failure.
        rules.levels.active(&mut rules.node)?;
    }
    Ok((rules, started, replayed_bytes?))
}

/// Asks the NameNodes at the join addresses for their cluster ID.
async fn find_cluster(io: &Io, hosts: &[String]) -> Result<ClusterId, ServerError> {
    let started = io.mono_ns();
    let mut trouble = BTreeMap::new();
    loop {
        for host in hosts {
            match io.timeout(ASK_DEADLINE, fetch_cluster_id(io, host)).await {
                Ok(Ok(cluster)) => return check_release(io, host, cluster).await.map(|()| cluster),
                Ok(Err(why)) => trouble.insert(host, why),
                Err(e) => trouble.insert(host, e.to_string()),
            };
        }
        if Duration::from_nanos(io.mono_ns().saturating_sub(started)) > JOIN_DEADLINE {
            let one = |(host, why): (&&String, &String)| format!("{host}: {why}");
            let all: Vec<String> = trouble.iter().map(one).collect();
            return Err(ServerError::Join(all.join("; ")));
        }
        io.sleep(JOIN_PAUSE).await;
    }
}

/// Fails if the cluster refuses this release. Other errors do not matter, because each later handshake checks again.
async fn check_release(io: &Io, host: &str, cluster: ClusterId) -> Result<(), ServerError> {
    let me = LocalNode {
        cluster,
        nonce: io.number().unwrap_or(0),
        addr: String::new(),
        rules: 0,
        events: Vec::new(),
    };
    match peers::open(io, &me, 0, host).await {
        Err(Closed::Incompatible(why)) => Err(ServerError::Incompatible(format!("{host}: {why}"))),
        _ => Ok(()),
    }
}

async fn fetch_cluster_id(io: &Io, host: &str) -> Result<ClusterId, String> {
    let mut stream = io
        .connect(host, role::NAMENODE, ASK_DEADLINE)
        .await
        .map_err(|e| e.to_string())?;
    let hello = ToNameNode::Hello {
        cluster: None,
        peer: Peer::Observer { stale: true },
    };
    write_message(&mut stream, &hello, &[])
        .await
        .map_err(|e| e.to_string())?;
    match read_message::<FromNameNode, _>(&mut stream).await {
        Ok(Some((FromNameNode::Welcome { cluster, .. }, _))) => Ok(cluster),
        Ok(Some((FromNameNode::Refused { failure }, _))) => Err(failure.message),
        Ok(_) => Err("the peer did not complete the handshake".to_owned()),
        Err(e) => Err(e.to_string()),
    }
}

impl Rules {
    /// Instantiates the rules for the NameNode with this nonce.
    ///
    /// # Errors
    /// The rules lack a required event, or a view cannot be built.
    pub(crate) fn new(
        planned: &Planned,
        nonce: u64,
        metrics: Arc<Metrics>,
    ) -> Result<Rules, ServerError> {
        let program = Arc::clone(planned.program());
        let (inputs, outputs) = (Inputs::find(&program)?, Outputs::find(&program)?);
        let observed = Observed::find(&program)?;
        let peer_events = PeerEvents::find(&program)?;
        let timers = timers(&program);
        let levels = Levels::new(&program);
        let mut observe = observed.all();
        observe.extend(levels.observed());
        observe.extend(
            FlushEvents::find(&program)
                .into_iter()
                .flat_map(FlushEvents::observed),
        );
        observe.extend(ReferralEvents::find(&program).map(|events| events.referred));
        observe.extend(Uplink::new(&program).observed());
        observe.extend(PolicyEvents::find(&program).map(|events| events.due));
        observe.extend(Recorder::observed(&program));
        let options = api::Options {
            observe,
            // Replicated changes are reproduced from the logged votes.
            replicated_changes: false,
            ..api::Options::new(Value::addr(input::peer_addr(nonce)))
        };
        let mut node = Node::of(planned, options).map_err(|e| ServerError::Rules(e.to_string()))?;
        if let [Some(paths), Some(entries), Some(branches)] =
            ["fqpath", "dentry", "dirstat"].map(|name| program.find(name))
        {
            node.set_tree(overlog::query::Tree {
                paths,
                entries,
                branches,
                root: Value::Int(1),
            });
        }
        Ok(Rules {
            node,
            vote: crate::codec::event(&program, "vote", 4)?,
            program,
            inputs,
            outputs,
            observed,
            peer_events,
            levels,
            timers,
            metrics,
            limiter: Default::default(),
            trace: None,
            changes: None,
            account_file: None,
        })
    }

    pub(super) fn start(&mut self, new: bool, time: Time) -> Result<Output, ServerError> {
        let output = self
            .node
            .start(new, time)
            .map_err(|e| ServerError::Rules(e.to_string()))?;
        self.note(&output, time);
        Ok(output)
    }
}
