//! `boomfs upgrade`: shows and finishes a rolling upgrade.

use crate::admin::partitions;
use crate::admin::queries::{optional_rows, rows};
use crate::options::ClusterOptions;
use crate::{connection, host, output};
use anyhow::{Context, bail};
use boomfs_client::Client;
use boomfs_io::Io;
use serde::Serialize;
use std::time::{Duration, Instant};

const POLL: Duration = Duration::from_millis(100);

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(clap::Subcommand, Debug)]
enum Action {
    /// Show each NameNode's release, the active rule level and the next step
    Status(Options),
    /// Activate the rule level of the new release. Afterwards, there is no rollback
    Finish(Options),
}

#[derive(clap::Args, Debug)]
struct Options {
    #[command(flatten)]
    cluster: ClusterOptions,
    /// Print the status as a JSON object
    #[arg(long)]
    json: bool,
}

/// The relation `upgrade_state`, and the NameNodes.
#[derive(Debug, Serialize)]
struct Status {
    state: String,
    level: u32,
    next_level: u32,
    namenodes: Vec<NameNode>,
    older_peers: Vec<Peer>,
    next_step: String,
}

/// A row of `peer_release`.
#[derive(Debug, Serialize, serde::Deserialize)]
struct Peer {
    role: String,
    id: u64,
    name: String,
    version: String,
    level: u32,
}

const OLDER_PEERS: &str = "? r(Role, Id, Name, Version, Level) :- peer_release(Role, Id, Name, Version, Level), \
    Level < datanode_level();";

/// A NameNode. Its release is unknown while it is down.
#[derive(Debug, Serialize)]
struct NameNode {
    node: u64,
    addr: String,
    release: Option<Release>,
}

/// A row of `namenode_release`.
#[derive(Debug, Serialize, serde::Deserialize)]
struct Release {
    version: String,
    rules: String,
    supported_level: u32,
    confirmed_level: u32,
}

/// One query, so that the state and the NameNodes come from the same snapshot.
const QUERY: &str = "? status(State, Level, Next, Nodes, Reports) :- upgrade_state(State, Level, Next), \
    Nodes := list<[Node, Host]> { namenode(Node, _, Host, _) }, \
    Reports := list<[From, [V, R, S, C]]> { namenode_release(From, V, R, S, C, _) };";

type Row = (String, u32, u32, Vec<(u64, String)>, Vec<(u64, Release)>);

pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let (client, options) = match &args.action {
        Action::Status(options) => (
            connection::observe(&options.cluster, "upgrade", false).await?,
            options,
        ),
        Action::Finish(options) => (
            connection::connect(&options.cluster, "upgrade").await?,
            options,
        ),
    };
    let act = async |client: &Client| {
        let status = match args.action {
            Action::Status(_) => Status::read(client).await,
            Action::Finish(_) => finish(client, options.cluster.timeout).await,
        };
        status?.print(options.json)
    };
    let outcome = partitions::each(&client, options.json, act).await;
    connection::close(&client, outcome).await
}

/// Finishes the upgrade, and waits until the level is active.
async fn finish(client: &Client, timeout: Duration) -> anyhow::Result<Status> {
    if Status::read(client).await?.state != "finishing" {
        let started = client.finish_upgrade(&host::caller()?).await;
        started.context("cannot finish the upgrade")?;
    }
    let started = Instant::now();
    loop {
        let status = Status::read(client).await?;
        if status.state != "finishing" {
            return Ok(status);
        }
        if started.elapsed() > timeout {
            bail!(
                "rule level {} is not active after {timeout:?}; {}",
                status.next_level,
                status.next_step
            );
        }
        Io::real().sleep(POLL).await;
    }
}

impl Status {
    async fn read(client: &Client) -> anyhow::Result<Status> {
        let row = rows::<Row>(client, QUERY).await?.pop();
        let (state, level, next_level, nodes, mut reports) =
            row.context("the NameNode reported no upgrade state")?;
        let namenode = |(node, addr)| {
            let report = reports.extract_if(.., |(from, _)| *from == node).next();
            let release = report.map(|(_, release)| release);
            NameNode {
                node,
                addr,
                release,
            }
        };
        let mut status = Status {
            state,
            level,
            next_level,
            namenodes: nodes.into_iter().map(namenode).collect(),
            older_peers: optional_rows(client, OLDER_PEERS).await?,
            next_step: String::new(),
        };
        status.next_step = status.advice();
        Ok(status)
    }

    /// The numbers of the NameNodes that are down or whose release matches.
    fn down_or(&self, matches: impl Fn(&Release) -> bool) -> String {
        let all = self.namenodes.iter();
        let found = all.filter(|namenode| namenode.release.as_ref().is_none_or(&matches));
        Vec::from_iter(found.map(|namenode| namenode.node.to_string())).join(", ")
    }

    fn advice(&self) -> String {
        let next = self.next_level;
        let lacking = self.down_or(|release| release.supported_level < next);
        match self.state.as_str() {
            "current" => "nothing to finish".to_owned(),
            "waiting" => format!("start or remove NameNode {}", self.down_or(|_| false)),
            "mixed" if lacking.is_empty() => {
                "install the same release on every NameNode".to_owned()
            }
            "mixed" => format!("upgrade NameNode {lacking}, or roll the others back"),
            "ready" => format!(
                "upgrade the DataNodes, then run `boomfs upgrade finish` to activate rule level {next}; until then, \
                 you can roll back"
            ),
            "finishing" if !lacking.is_empty() => {
                format!("start NameNode {lacking} with the new release, or remove it")
            }
            "finishing" => match self.down_or(|release| release.confirmed_level < next) {
                none if none.is_empty() => "wait for the leader to activate the level".to_owned(),
                late => format!(
                    "wait for NameNode {late} to raise its data directory's format, or check its log"
                ),
            },
            _ => "run this command with the NameNodes' release".to_owned(),
        }
    }

    fn print(&self, as_json: bool) -> anyhow::Result<()> {
        if as_json {
            return output::json(&serde_json::to_value(self)?);
        }
        let head = [
            "NameNode",
            "address",
            "version",
            "rules",
            "supports level",
            "confirmed level",
        ];
        let mut table = output::table(&head);
        for namenode in &self.namenodes {
            let mut cells = vec![namenode.node.to_string(), output::plain(&namenode.addr)];
            match &namenode.release {
                Some(release) => cells.extend([
                    output::plain(&release.version),
                    output::plain(&release.rules),
                    release.supported_level.to_string(),
                    release.confirmed_level.to_string(),
                ]),
                None => cells.push("down".to_owned()),
            }
            table.add_row(cells);
        }
        let describe = |Peer {
                            role,
                            name,
                            version,
                            ..
                        }: &Peer| {
            output::plain(&format!("{role} {name} still runs release {version}")) + "\n"
        };
        let older: String = self.older_peers.iter().map(describe).collect();
        output::line(&format!(
            "state: {}\nactive rule level: {}\n{table}\n{older}next step: {}",
            self.state, self.level, self.next_step
        ))
    }
}
