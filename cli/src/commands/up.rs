//! `boomfs up`: runs a complete cluster in one process and mounts it.

mod group;

use crate::admin::attach::REGISTRATION_TIMEOUT;
use crate::admin::{ADMIN, partitions};
use crate::credentials::{self, Issuer};
use crate::data_dir::{self, DataDir, JOURNALS};
use crate::discovery::ClusterFile;
use crate::host::journals::JournalDir;
use crate::host::{self, Signals, mountpoint, users};
use crate::http::{self, metrics};
use crate::log::note;
use crate::options::{self, QueryFlags, RemotePath, hdfs, parse};
use crate::{connection, errors, output};
use anyhow::{Context, anyhow, bail};
use boomfs_client::{At, Caller, Client, Config, Ino, SetAttr, Status};
use boomfs_console::Cluster;
use boomfs_datanode::DataNode;
use boomfs_fuse_mount::Mount;
use boomfs_gateway::{Auth, Gateway};
use boomfs_io::Io;
use boomfs_io::keyring::CERTIFICATE;
use boomfs_namenode::store::DataDir as NameNodeDir;
use boomfs_namenode::{BootstrapSettings, Server};
use boomfs_observer::Observer;
use boomfs_wire::role;
use group::{Group, Role, Starter};
use std::path::{Path, PathBuf};
use std::task::Poll;
use std::time::Duration;

const POLL: Duration = Duration::from_millis(50);
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// Bytes that DataNodes leave free. The NameNode's log shares the disk, and even removing a file needs log space.
const RESERVE: u64 = 64 << 20;

/// Where the console listens by default.
const CONSOLE: &str = "127.0.0.1:8420";

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Mount point; created if missing, but its parent must exist
    #[arg(long, value_name = "DIR")]
    mount: PathBuf,
    /// Data directory; created on the first run and reused afterward
    #[arg(long, value_name = "DIR", default_value = "./boomfs-data")]
    data: PathBuf,
    /// Number of DataNodes [default: as many as the data directory has, or 3]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=64))]
    datanodes: Option<u32>,
    /// Number of replicas of each block, for a new cluster [default: 3, at most the number of DataNodes]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=16))]
    replication: Option<u32>,
    /// Number of NameNodes; 3 tolerate one failure, 5 tolerate two [default: as many as the data directory has, or 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=7))]
    namenodes: Option<u32>,
    /// Give this empty or missing directory its own NameNodes, as many as --namenodes says; can be repeated. Partitions
    /// are permanent, and start by themselves from then on
    #[arg(long, value_name = "PATH")]
    partition: Vec<RemotePath>,
    /// Block size for a new cluster: a multiple of 4KiB, at most 1GiB [default: 64MiB]
    #[arg(long, value_name = "BYTES", value_parser = parse::block_size)]
    block_size: Option<u64>,
    /// Run without authentication or encryption; anyone who can connect has full access
    #[arg(long)]
    insecure: bool,
    #[command(flatten)]
    queries: QueryFlags,
    /// Comma-separated mount options, such as ro,sync; see docs/operating/OPERATIONS.md
    #[arg(short, value_name = "OPTIONS")]
    options: Vec<String>,
    #[command(flatten)]
    console: http::Console,
    /// Serve neither the web console nor metrics [default: on 127.0.0.1:8420, or on a free port if that is taken]
    #[arg(long, conflicts_with = "http", help_heading = http::HEADING)]
    no_http: bool,
    /// Start no observer. Materialized views then need `boomfs observer`
    #[arg(long)]
    no_observer: bool,
    /// Serve Hadoop clients on this address, as host or host:port; see docs/using/HDFS.md
    #[arg(long, value_name = "ADDR", value_parser = hdfs::address, help_heading = hdfs::HEADING)]
    hdfs: Option<String>,
    /// Address given to Hadoop clients, host or host:port [default: that of --hdfs]
    #[arg(long, value_name = "ADDR", requires = "hdfs", help_heading = hdfs::HEADING)]
    hdfs_advertise: Option<String>,
    #[command(flatten)]
    hdfs_security: hdfs::Security,
    #[command(flatten)]
    web: hdfs::WebHdfs,
}

/// Runs the cluster until a signal arrives or it is unmounted. If a component fails to start, the others are stopped.
pub(crate) async fn run(mut args: Args) -> anyhow::Result<()> {
    let options = mountpoint::options(&args.options)?;
    hdfs_auth(&args)?;
    let mut signals = Signals::install()?;
    let io = Io::real();
    if !args.data.exists() {
        // Check the mount point first, so that a failure leaves no data directory behind.
        mountpoint::prepare(&args.mount)?;
    }
    let dir = DataDir::open(&io, &args.data).await?;
    if NameNodeDir::predates_certificates(&io, &dir.namenode(1)).await? {
        let namenodes: Vec<_> = (1..=dir.namenodes).map(|n| dir.namenode(n)).collect();
        NameNodeDir::align_checkpoints(&io, &namenodes).await?;
        if !args.insecure {
            tracing::warn!(
                "{} was created by a release without certificates: the cluster runs without authentication or encryption, as before; pass --insecure to silence this warning",
                dir.path.display()
            );
        }
        args.insecure = true;
    }
    let path = mountpoint::prepare(&args.mount)?;
    let mut running = Components::default();
    let started = tokio::select! {
        biased;
        signal = signals.next() => Err(anyhow!("stopped by {signal} before the mount was ready")),
        started = start(&io, &args, &dir, &path, options, &mut running) => started,
    };
    if let Err(error) = started {
        running.stop(&io, &mut signals).await;
        return Err(error);
    }
    let outcome = running.run(&mut signals).await;
    let file = running.cluster_file(args.insecure);
    let clean = running.stop(&io, &mut signals).await;
    // It stays if it holds a journal.
    let _ = std::fs::remove_dir(dir.path.join(JOURNALS));
    file.write(&io, &dir.path).await?;
    outcome?;
    if !clean {
        bail!(
            "shutdown was not clean (see the errors above); the next start will run crash recovery"
        );
    }
    Ok(())
}

/// The address of the gateway, if there is to be one. For WebHDFS alone, it takes a free port.
fn hdfs_address(args: &Args) -> Option<String> {
    let implied = || args.web.is_on().then(|| "127.0.0.1:0".to_owned());
    args.hdfs.clone().or_else(implied)
}

/// Checks the HDFS options. `None` if there is to be no gateway.
fn hdfs_auth(args: &Args) -> anyhow::Result<Option<Auth>> {
    let Some(listen) = &hdfs_address(args) else {
        return Ok(None);
    };
    let auth = args.hdfs_security.check(listen, args.insecure)?;
    options::check_advertised_by("--hdfs-advertise", listen, args.hdfs_advertise.as_deref())?;
    Ok(Some(auth))
}

/// Starts the gateway, if there is to be one, and returns its line of the ready message.
async fn start_gateway(
    io: Io,
    args: &Args,
    client: Config,
    running: &mut Components,
) -> anyhow::Result<String> {
    let (Some(listen), Some(auth)) = (hdfs_address(args), hdfs_auth(args)?) else {
        return Ok(String::new());
    };
    let config = boomfs_gateway::Config {
        client: Config {
            name: connection::session_name("gateway"),
            ..client
        },
        listen,
        advertise: args.hdfs_advertise.clone(),
        host: host::name(),
        auth,
        local_accounts: Some(users::local_accounts()),
    };
    let gateway = running
        .gateway
        .insert(Gateway::start(io, config).await.context("HDFS gateway")?);
    let hint = match auth {
        Auth::Token => " (clients need a token from `boomfs hdfs config DIR`)",
        Auth::Simple => "",
    };
    running.webhdfs = args.web.start(gateway, &args.data).await?;
    let web = hdfs::announcement(running.webhdfs.as_ref());
    Ok(format!("\nhdfs: hdfs://{}{hint}{web}", gateway.addr()))
}

/// Starts an observer. It holds no metadata until a view or query needs some.
async fn start_observer(issuer: &Issuer, namenodes: Vec<String>) -> anyhow::Result<Observer> {
    let config = boomfs_observer::Config {
        client: Config::new(namenodes, connection::session_name("observer")),
        listen: "127.0.0.1:0".to_owned(),
        advertise: None,
        workers: 1,
        query_budget: boomfs_observer::DEFAULT_BUDGET,
    };
    Observer::start(issuer.temporary(role::OBSERVER)?, config)
        .await
        .context("observer")
}

#[derive(Default)]
struct Components {
    namenodes: Vec<Server>,
    partitions: Vec<Group>,
    datanodes: Vec<DataNode>,
    client: Option<Client>,
    journal: Option<JournalDir>,
    mount: Option<Mount>,
    gateway: Option<Gateway>,
    webhdfs: Option<boomfs_console::FileServer>,
    observer: Option<Observer>,
    http: Option<boomfs_console::Server>,
}

async fn start(
    io: &Io,
    args: &Args,
    dir: &DataDir,
    path: &Path,
    options: boomfs_fuse_mount::Options,
    running: &mut Components,
) -> anyhow::Result<()> {
    let asked = args
        .datanodes
        .map_or(if dir.datanodes == 0 { 3 } else { dir.datanodes }, |n| {
            n as usize
        });
    if asked < dir.datanodes {
        tracing::warn!(
            "starting {asked} of the {} DataNodes in {}",
            dir.datanodes,
            dir.path.display()
        );
    }
    let max_replication = u32::try_from(asked).unwrap_or(u32::MAX);
    let is_made = NameNodeDir::is_made(io, &dir.namenode(1)).await;
    if !is_made {
        dir.check_new()?;
    }
    let issuer = Issuer::open(&dir.namenode(1), args.insecure)?;
    let usual = BootstrapSettings::default();
    let founding = BootstrapSettings {
        replication: args
            .replication
            .unwrap_or(usual.replication.min(max_replication)),
        block_size: args.block_size.unwrap_or(usual.block_size),
    };
    let starter = Starter {
        namenodes: args.namenodes,
        partitions: &args.partition,
        queries: args.queries,
        insecure: args.insecure,
        issuer: &issuer,
    };
    // With a NameNode's certificate, the console does not use up the query budget of the command line.
    let console_io = starter
        .namenodes(dir, Role::Root(founding), &mut running.namenodes)
        .await?;
    let namenodes = running.namenode_addresses();
    starter
        .stored_groups(io, dir, &namenodes, &mut running.partitions)
        .await?;
    // Concurrently, because each DataNode scans its replicas at startup.
    let starting: Vec<_> = (1..=asked)
        .map(|number| {
            let previous = dir.datanode_address(number);
            let data = dir.datanode(number);
            let mut config = boomfs_datanode::Config::new(data, "", namenodes.clone());
            config.site.host = host::name();
            config.reserve = Some(RESERVE);
            // Block data travels only over loopback.
            config.plaintext_data = true;
            let io = issuer.member(&config.data, role::DATANODE)?;
            data_dir::restrict_to_owner(&config.data, &data_dir::DATANODE_PRIVATE);
            credentials::spawn_renewal(
                &io,
                vec![config.data.join(CERTIFICATE)],
                credentials::fixed_addresses(namenodes.clone()),
            );
            let start = move |listen| {
                let config = boomfs_datanode::Config {
                    listen,
                    ..config.clone()
                };
                let starting = DataNode::start(io.clone(), config);
                // So that erasure coding can be tried on one machine.
                async { starting.await.inspect(|node| node.set_labels(None, true)) }
            };
            Ok(boomfs_io::spawn(data_dir::start_on_previous_or_any(
                previous,
                start,
                |why| matches!(why, boomfs_datanode::Error::Listen(_)),
            )))
        })
        .collect::<anyhow::Result<_>>()?;
    let mut failed = None;
    for (at, start) in starting.into_iter().enumerate() {
        let of = || format!("DataNode {}", at + 1);
        match start.await.with_context(of)?.with_context(of) {
            Ok(node) => running.datanodes.push(node),
            Err(why) => failed = failed.or(Some(why)),
        }
    }
    if let Some(why) = failed {
        return Err(why);
    }
    let name = connection::session_name(&format!("up {}", path.display()));
    let own = dir.path.join(credentials::ADMIN_FILE);
    let admin_io = issuer.client_io(&own)?;
    credentials::spawn_renewal(
        &admin_io,
        vec![own],
        credentials::fixed_addresses(namenodes.clone()),
    );
    let config = Config {
        clear_data: true,
        ..Config::new(namenodes, name)
    };
    let flags = mountpoint::flags(&args.options);
    let for_mount = Config {
        deadline: flags.deadline(config.deadline),
        ..config.clone()
    };
    let root = mountpoint::journal_root(&args.options).unwrap_or_else(|| dir.path.join(JOURNALS));
    let journal = running.journal.insert(JournalDir::create(&root, path)?);
    let client = journal.connect(&admin_io, for_mount).await?;
    running.client = Some(client.clone());
    group::add_members(io, &client, &running.namenodes).await?;
    claim_root_directory(&client).await?;
    warn_of_ignored_options(args, &client);
    let missing = tokio::select! {
        biased;
        why = first_failure(&running.datanodes) => return Err(why),
        missing = await_registration(io, &client, running) => missing?,
    };
    starter
        .partitions(
            &admin_io,
            dir,
            &client,
            &config.namenodes,
            &mut running.partitions,
        )
        .await?;
    if let Some(journal) = &running.journal {
        journal.deliver_others(&client, config.clone()).await;
    }
    if !args.no_observer {
        running.observer = Some(start_observer(&issuer, config.namenodes.clone()).await?);
    }
    let hdfs = start_gateway(admin_io, args, config, running).await?;
    running.mount = Some(Mount::with_flags(client.clone(), path, options, &flags).await?);
    mountpoint::probe(path).await?;
    let default = (!args.no_http).then_some(CONSOLE);
    let cluster = Cluster::new(console_io, running.namenode_addresses());
    let (data, metrics) = (dir.namenode(1), running.metrics(&client));
    running.http = args.console.start(default, &data, cluster, metrics).await?;
    let link =
        http::announcement(running.http.as_ref()) + &http::login_command(running.http.as_ref());
    let file = ClusterFile {
        mount: Some(path.to_owned()),
        pid: Some(std::process::id()),
        ..running.cluster_file(args.insecure)
    };
    file.write(io, &dir.path).await?;
    let missing = if missing.is_empty() {
        String::new()
    } else {
        format!("; missing: {}", missing.join("; "))
    };
    let partitions = match client.partitions().await?.as_slice() {
        [_, others @ ..] if !others.is_empty() => {
            format!(
                "\npartitions: {}",
                Vec::from_iter(others.iter().map(partitions::name)).join(" ")
            )
        }
        _ => String::new(),
    };
    output::ready(&format!(
        "ready: {} ({} DataNodes, replication {}, {} {}, data {}){missing}{link}{hdfs}{partitions}",
        path.display(),
        running.datanodes.len(),
        client.replication(),
        match running.namenodes.len() {
            1 => "NameNode".to_owned(),
            n => format!("{n} NameNodes"),
        },
        running.namenode_addresses().join(","),
        dir.path.display(),
    ));
    Ok(())
}

/// Gives a root directory that has never been modified to the user of this process, who could not write to it otherwise.
async fn claim_root_directory(client: &Client) -> anyhow::Result<()> {
    let Caller { uid, gid, .. } = host::caller()?;
    let root = At {
        base: Ino::ROOT,
        path: Vec::new(),
    };
    if uid != 0 && client.lookup(&ADMIN, &root, false).await?.ctime_ns == 0 {
        let owner = SetAttr {
            uid: Some(uid),
            gid: Some(gid),
            ..SetAttr::default()
        };
        let changed = client.setattr(&ADMIN, &root, owner).await;
        changed
            .with_context(|| format!("cannot make UID {uid} the owner of the root directory"))?;
    }
    Ok(())
}

/// Warns about options that only apply when a cluster is created.
fn warn_of_ignored_options(args: &Args, client: &Client) {
    if let Some(wanted) = args
        .replication
        .filter(|wanted| *wanted != client.replication())
    {
        tracing::warn!(
            "ignoring --replication {wanted}, which applies only to a new cluster; this cluster uses {}",
            client.replication()
        );
    }
    if let Some(wanted) = args
        .block_size
        .filter(|wanted| *wanted != client.block_size())
    {
        tracing::warn!(
            "ignoring --block-size {wanted}, which applies only to a new cluster; this cluster uses {}",
            client.block_size()
        );
    }
}

/// Waits up to [`REGISTRATION_TIMEOUT`] for the DataNodes to report, and describes those that are missing.
async fn await_registration(
    io: &Io,
    client: &Client,
    running: &Components,
) -> anyhow::Result<Vec<String>> {
    let ours = running.datanode_addresses();
    let start = io.mono_ns();
    loop {
        let status = client.status().await?;
        let missing = missing(&ours, &status);
        if missing.is_empty() && !status.starting {
            return Ok(too_few_datanodes(&status));
        }
        if Duration::from_nanos(io.mono_ns().saturating_sub(start)) >= REGISTRATION_TIMEOUT {
            return Ok(missing
                .into_iter()
                .chain(dead_datanodes(&status))
                .chain(too_few_datanodes(&status))
                .collect());
        }
        io.sleep(POLL).await;
    }
}

/// Waits for a DataNode to fail and returns its error.
async fn first_failure(nodes: &[DataNode]) -> anyhow::Error {
    let mut failures: Vec<_> = nodes.iter().map(|node| Box::pin(node.failed())).collect();
    std::future::poll_fn(|context| {
        for (at, failure) in failures.iter_mut().enumerate() {
            if let Poll::Ready(why) = failure.as_mut().poll(context) {
                return Poll::Ready(
                    anyhow::Error::new(why).context(format!("DataNode {}", at + 1)),
                );
            }
        }
        Poll::Pending
    })
    .await
}

/// Waits for a NameNode to stop and returns its error.
async fn first_ended(namenodes: impl Iterator<Item = &Server>) -> anyhow::Error {
    let mut all: Vec<_> = namenodes.map(|n| Box::pin(n.ended())).collect();
    std::future::poll_fn(|context| {
        for (at, ended) in all.iter_mut().enumerate() {
            if let Poll::Ready(ended) = ended.as_mut().poll(context) {
                let why = match ended {
                    Ok(()) => anyhow!("stopped unexpectedly"),
                    Err(why) => why.into(),
                };
                return Poll::Ready(why.context(format!("NameNode {}", at + 1)));
            }
        }
        Poll::Pending
    })
    .await
}

fn missing(ours: &[String], status: &Status) -> Vec<String> {
    let is_live = |addr: &String| {
        status
            .nodes
            .iter()
            .any(|node| node.live && node.addr == *addr)
    };
    let silent = ours.iter().enumerate().filter(|(_, addr)| !is_live(addr));
    silent
        .map(|(at, addr)| format!("DataNode {} ({addr}) has not registered", at + 1))
        .collect()
}

/// Describes the registered DataNodes that are dead.
fn dead_datanodes(status: &Status) -> Vec<String> {
    let dead = status.nodes.iter().filter(|node| !node.live);
    dead.map(|node| format!("DataNode {} (last at {}) is not live", node.node, node.addr))
        .collect()
}

fn too_few_datanodes(status: &Status) -> Vec<String> {
    let live = status.nodes.iter().filter(|node| node.live).count();
    let wanted = status.space.replication;
    if (live as u64) < u64::from(wanted) {
        return vec![format!(
            "the replication factor is {wanted}, but only {live} DataNodes are live"
        )];
    }
    Vec::new()
}

impl Components {
    fn namenode_addresses(&self) -> Vec<String> {
        group::addresses(&self.namenodes)
    }

    fn cluster_file(&self, insecure: bool) -> ClusterFile {
        ClusterFile::new(
            self.namenode_addresses(),
            self.datanode_addresses(),
            insecure,
        )
    }

    fn all_namenodes(&self) -> impl Iterator<Item = &Server> {
        self.namenodes
            .iter()
            .chain(self.partitions.iter().flat_map(|group| &group.namenodes))
    }

    fn datanode_addresses(&self) -> Vec<String> {
        self.datanodes.iter().map(DataNode::addr).collect()
    }

    fn metrics(&self, client: &Client) -> Vec<boomfs_console::metrics::Source> {
        let namenodes = self.all_namenodes().map(metrics::namenode);
        let datanodes = self.datanodes.iter().map(metrics::datanode);
        let mount = self.mount.iter().map(|m| metrics::mount(m, client));
        let observer = self.observer.iter().map(metrics::observer);
        namenodes
            .chain(datanodes)
            .chain(mount)
            .chain(observer)
            .chain(self.gateway.iter().map(metrics::gateway))
            .collect()
    }

    /// Waits for a signal, an unmount or the failure of a node.
    async fn run(&self, signals: &mut Signals) -> anyhow::Result<()> {
        let Some(mount) = &self.mount else {
            return Ok(());
        };
        tokio::select! {
            biased;
            signal = signals.next() => {
                tracing::info!(signal, "stopping");
                Ok(())
            }
            why = first_ended(self.all_namenodes()) => Err(why),
            why = first_failure(&self.datanodes) => Err(why),
            closed = mount.wait() => {
                note!("boomfs: {} was unmounted; stopping", mount.path().display());
                Ok(closed?)
            }
        }
    }

    /// Stops all components, the mount first because flushing needs the others. A second signal skips a step.
    async fn stop(&mut self, io: &Io, signals: &mut Signals) -> bool {
        (self.http, self.observer) = (None, None);
        let mut clean = true;
        self.webhdfs = None;
        if let Some(gateway) = self.gateway.take() {
            let stopping = async move { gateway.shutdown().await.map_err(Into::into) };
            clean &= stop_step(io, signals, "stopping the HDFS gateway", stopping).await;
        }
        if let Some(mount) = self.mount.take() {
            clean &= stop_step(io, signals, "unmounting", async move {
                mount.unmount().await.map_err(Into::into)
            })
            .await;
        }
        if let Some(client) = self.client.take() {
            clean &= stop_step(io, signals, "closing the session", async move {
                client.close().await.map_err(Into::into)
            })
            .await;
        }
        if let Some(journal) = self.journal.take() {
            journal.remove_if_empty();
        }
        for node in self.datanodes.drain(..) {
            let stopping = async move {
                node.shutdown().await;
                Ok(())
            };
            clean &= stop_step(io, signals, "stopping a DataNode", stopping).await;
        }
        let others = self
            .partitions
            .iter_mut()
            .flat_map(|group| group.namenodes.drain(..));
        for namenode in others.chain(self.namenodes.drain(..)) {
            clean &= stop_step(io, signals, "stopping a NameNode", async move {
                namenode.shutdown().await.map_err(Into::into)
            })
            .await;
        }
        clean
    }
}

/// Runs one shutdown step and returns whether it succeeded.
async fn stop_step(
    io: &Io,
    signals: &mut Signals,
    what: &str,
    step: impl Future<Output = anyhow::Result<()>>,
) -> bool {
    let outcome = tokio::select! {
        biased;
        signal = signals.repeated() => Err(anyhow!("interrupted by {signal}")),
        outcome = io.timeout(STOP_TIMEOUT, step) => {
            outcome.unwrap_or_else(|_| Err(anyhow!("timed out after {} s", STOP_TIMEOUT.as_secs())))
        }
    };
    if let Err(error) = outcome {
        errors::warn(&error.context(what.to_owned()));
        return false;
    }
    true
}
