//! `boomfs account`: the names of users and groups for HDFS clients.

use crate::admin::queries::rows;
use crate::admin::{self, ADMIN};
use crate::errors::usage;
use crate::host::users;
use crate::options::{ClusterOptions, parse};
use crate::{connection, output};
use anyhow::bail;
use boomfs_client::{Answer, Caller, Client, Op, ReadOp};
use boomfs_wire::NameOrId;
use serde_json::json;

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// Add or change a user. Without --uid, copy the user and its groups from this machine
    Add {
        /// User name
        #[arg(value_parser = parse::name)]
        name: String,
        /// User ID
        #[arg(long)]
        uid: Option<u32>,
        /// Primary group ID [default: the user ID]
        #[arg(long, requires = "uid")]
        gid: Option<u32>,
        /// Comma-separated IDs of supplementary groups
        #[arg(long, value_name = "GID", value_delimiter = ',', requires = "uid")]
        groups: Vec<u32>,
        #[command(flatten)]
        cluster: ClusterOptions,
    },
    /// Add or change a group name
    AddGroup {
        /// Group name
        #[arg(value_parser = parse::name)]
        name: String,
        /// Group ID [default: that of the group on this machine]
        #[arg(long)]
        gid: Option<u32>,
        #[command(flatten)]
        cluster: ClusterOptions,
    },
    /// Let a user act for others, as a Hadoop proxy user; this replaces its earlier lists
    #[command(group = clap::ArgGroup::new("allowed").required(true).multiple(true).args(["users", "groups", "none"]))]
    Proxy {
        /// User name
        name: String,
        /// Comma-separated users that it may act for; '*' stands for all but superusers
        #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = parse::name)]
        users: Vec<String>,
        /// Comma-separated groups whose members it may act for, except superusers
        #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = parse::name)]
        groups: Vec<String>,
        /// Comma-separated IP addresses or networks, such as 10.1.0.0/16, from which it may do so [default: all]
        #[arg(long, value_name = "NETWORK", value_delimiter = ',', value_parser = network)]
        hosts: Vec<String>,
        /// Let it act for nobody
        #[arg(long, conflicts_with_all = ["users", "groups", "hosts"])]
        none: bool,
        #[command(flatten)]
        cluster: ClusterOptions,
    },
    /// Remove a user and revoke its tokens; its files keep their UID
    Remove {
        /// User name, or with --group a group name
        name: String,
        /// Remove a group name instead
        #[arg(long)]
        group: bool,
        #[command(flatten)]
        cluster: ClusterOptions,
    },
    /// List users with their groups and token IDs
    List {
        /// Print one JSON object per user
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        cluster: ClusterOptions,
    },
}

fn network(text: &str) -> Result<String, &'static str> {
    boomfs_gateway::parse_network(text)
        .ok_or("must be an IP address or a network such as 10.1.0.0/16")
}

pub(crate) async fn run(Args { command }: Args) -> anyhow::Result<()> {
    let (Command::Add { cluster, .. }
    | Command::AddGroup { cluster, .. }
    | Command::Proxy { cluster, .. }
    | Command::Remove { cluster, .. }
    | Command::List { cluster, .. }) = &command;
    let client = connection::connect(cluster, "account").await?;
    connection::close(&client, execute(&client, command).await).await
}

async fn execute(client: &Client, command: Command) -> anyhow::Result<()> {
    let op = match command {
        Command::List { json, .. } => return list(client, json).await,
        Command::Add {
            name, uid: None, ..
        } => {
            let missing = || usage(format!("no such user on this machine: {name}; pass --uid"));
            return admin::import_account(
                client,
                users::account(&NameOrId::Name(name.clone()))?.ok_or_else(missing)?,
            )
            .await;
        }
        Command::Add {
            name,
            uid: Some(uid),
            gid,
            groups,
            ..
        } => Op::SetAccount {
            name,
            identity: Some(Caller {
                uid,
                gid: gid.unwrap_or(uid),
                groups,
            }),
        },
        Command::AddGroup { name, gid, .. } => {
            let gid = Some(gid.map_or_else(|| users::gid(&name), Ok)?);
            Op::SetGroup { name, gid }
        }
        Command::Proxy {
            name,
            users,
            groups,
            hosts,
            ..
        } => {
            for group in &groups {
                let by = NameOrId::Name(group.clone());
                if client.read(&ADMIN, ReadOp::FindGroup { by }).await? == Answer::Group(None) {
                    bail!("there is no group {group}; add it with `boomfs account add-group`");
                }
            }
            Op::SetProxyUser {
                name,
                users,
                groups,
                networks: hosts,
            }
        }
        Command::Remove {
            name, group: true, ..
        } => Op::SetGroup { name, gid: None },
        Command::Remove { name, .. } => Op::SetAccount {
            name,
            identity: None,
        },
    };
    client.command(&ADMIN, op).await?;
    Ok(())
}

async fn list(client: &Client, as_json: bool) -> anyhow::Result<()> {
    let query = "? r(Name, Uid, Gid, Groups, Tokens) :- account(Name, Uid, Gid, Groups), Tokens := list<Id> { credential(Id, Name) };";
    type Row = (String, u32, u32, Vec<u64>, Vec<u64>);
    let accounts: Vec<Row> = rows(client, query).await?;
    let mut table = output::table(&["NAME", "UID", "GID", "GROUPS", "TOKENS"]);
    let joined = |numbers: &[u64]| Vec::from_iter(numbers.iter().map(u64::to_string)).join(",");
    for (name, uid, gid, groups, tokens) in accounts {
        table.add_row([
            output::plain(&name),
            uid.to_string(),
            gid.to_string(),
            joined(&groups),
            joined(&tokens),
        ]);
        if as_json {
            output::line(
                &json!({"name": name, "uid": uid, "gid": gid, "groups": groups, "tokens": tokens})
                    .to_string(),
            )?;
        }
    }
    if as_json {
        Ok(())
    } else {
        output::line(&table.trim_fmt())
    }
}
