//! `boomfs hdfs`: configuration and tokens for HDFS clients.

use crate::admin::{self, ADMIN};
use crate::errors::usage;
use crate::host::{self, users};
use crate::options::{ClusterOptions, hdfs, parse};
use crate::{connection, discovery, output};
use anyhow::{Context, bail};
use boomfs_client::{Answer, Caller, Client, Op, ReadOp};
use boomfs_gateway::client_config::{ClientConfig, webhdfs_token};
use boomfs_io::address;
use boomfs_wire::{Credential, NameOrId};
use std::collections::BTreeSet;
use std::io::Write;
use std::net::ToSocketAddrs;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// Write a Hadoop client's configuration and token into a directory
    Config(Configure),
    /// Revoke a token; gateways refuse it within seconds
    Revoke {
        /// Token ID, as printed by `boomfs hdfs config` and listed by `boomfs account list`
        id: u64,
        #[command(flatten)]
        cluster: ClusterOptions,
    },
}

#[derive(clap::Args, Debug)]
struct Configure {
    /// Directory for core-site.xml, hdfs-site.xml, env.sh and the token files; created if missing
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    /// Account that the token acts as; a user of this machine is added if necessary [default: the current user]
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Days until the token expires
    #[arg(long, value_name = "N", default_value_t = 365, value_parser = clap::value_parser!(u64).range(1..=3660))]
    days: u64,
    /// Name of the cluster in URLs: hdfs://NAME/path
    #[arg(long, value_name = "NAME", default_value = "boomfs", value_parser = nameservice)]
    nameservice: String,
    /// Comma-separated gateway addresses [default: the running gateways]
    #[arg(long, value_name = "ADDR", value_delimiter = ',', value_parser = hdfs::address)]
    gateways: Vec<String>,
    /// Comma-separated URLs under which Java clients reach WebHDFS [default: those that the gateways report]
    #[arg(long, value_name = "URL", value_delimiter = ',', value_parser = webhdfs_url)]
    webhdfs_urls: Vec<String>,
    /// Replace existing files in DIR
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    cluster: ClusterOptions,
}

fn nameservice(text: &str) -> Result<String, String> {
    match text
        .chars()
        .all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-')
    {
        true => parse::name(text),
        false => Err("must contain only lowercase letters, digits and dashes".to_owned()),
    }
}

fn webhdfs_url(text: &str) -> Result<String, &'static str> {
    match text.trim_end_matches('/').split_once("://") {
        Some((scheme @ ("http" | "https"), authority))
            if address::split(authority)
                .1
                .is_some_and(|port| port.parse::<u16>().is_ok()) =>
        {
            Ok(format!("{scheme}://{authority}"))
        }
        _ => Err("must be http://HOST:PORT or https://HOST:PORT"),
    }
}

/// The WebHDFS URLs by name and by IP address, under which Java looks for a token.
async fn webhdfs_urls(client: &Client, args: &Configure, gateways: &[String]) -> Vec<String> {
    let mut urls = BTreeSet::from_iter(args.webhdfs_urls.clone());
    for gateway in gateways.iter().filter(|_| args.webhdfs_urls.is_empty()) {
        urls.extend(boomfs_gateway::webhdfs_url(client.io().0, gateway).await);
    }
    for url in urls.clone() {
        let (scheme, authority) = url.split_once("://").unwrap_or_default();
        let addrs = authority.to_socket_addrs().into_iter().flatten();
        urls.extend(addrs.map(|addr| format!("{scheme}://{addr}")));
    }
    urls.into_iter().collect()
}

const FILES: [&str; 5] = [
    "core-site.xml",
    "hdfs-site.xml",
    "env.sh",
    "boomfs.token",
    "webhdfs.token",
];

pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let (Command::Config(Configure { cluster, .. }) | Command::Revoke { cluster, .. }) =
        &args.command;
    let client = connection::connect(cluster, "hdfs").await?;
    let done = match &args.command {
        Command::Config(args) => configure(&client, args).await,
        Command::Revoke { id, .. } => revoke(&client, *id).await,
    };
    connection::close(&client, done).await
}

async fn revoke(client: &Client, id: u64) -> anyhow::Result<()> {
    client.command(&ADMIN, Op::RevokeCredential { id }).await?;
    output::line(&format!("token {id} was revoked"))
}

async fn issue(client: &Client, args: &Configure) -> anyhow::Result<Credential> {
    let name = match &args.user {
        Some(name) => name.clone(),
        None => {
            users::account(&NameOrId::Id(host::caller()?.uid))?
                .context("the current user has no name; pass --user")?
                .name
        }
    };
    let by = NameOrId::Name(name.clone());
    let known = client
        .read(&ADMIN, ReadOp::FindAccount { by: by.clone() })
        .await;
    // A refusal is reported by the command below, which names the certificate that is needed.
    if known == Ok(Answer::Account(None))
        && let Some(local) = users::account(&by)?
    {
        admin::import_account(client, local).await?;
    }
    let op = Op::IssueCredential {
        account: name,
        life_ns: args.days * 86_400 * 1_000_000_000,
    };
    match client.command(&ADMIN, op).await? {
        Answer::Credential(credential) => Ok(credential),
        other => bail!("unexpected reply from the NameNode: {other:?}"),
    }
}

async fn configure(client: &Client, args: &Configure) -> anyhow::Result<()> {
    let Answer::Gateways {
        gateways: running, ..
    } = client.read(&Caller::CHECKED, ReadOp::Gateways).await?
    else {
        bail!("unexpected reply from the NameNode");
    };
    let mut gateways = args.gateways.clone();
    if gateways.is_empty() {
        gateways.extend(running.iter().map(|gateway| gateway.addr.clone()));
        gateways.dedup();
    }
    if gateways.is_empty() {
        bail!(
            "no gateway is running; start one with `boomfs gateway` or `boomfs up --hdfs ADDR`, or pass --gateways"
        );
    }
    let shown = args.dir.display();
    if let Some(name) = FILES
        .iter()
        .find(|name| !args.force && args.dir.join(name).exists())
    {
        bail!("{shown}/{name} exists; choose another directory, or pass --force to replace it");
    }
    let dir = std::fs::create_dir_all(&args.dir).and_then(|()| args.dir.canonicalize());
    let dir = dir.with_context(|| format!("cannot create directory {shown}"))?;
    let dir = dir
        .to_str()
        .ok_or_else(|| usage(format!("{shown}: the path must be valid UTF-8")))?;
    let all_simple = !running.is_empty() && running.iter().all(|gateway| gateway.simple);
    let credential = match all_simple || discovery::is_insecure(&args.cluster)? {
        true => None,
        false => Some(issue(client, args).await?),
    };
    let [core, hdfs, env, token, web_token] = FILES.map(|name| format!("{dir}/{name}"));
    let config = ClientConfig {
        nameservice: &args.nameservice,
        gateways: &gateways,
        webhdfs: &webhdfs_urls(client, args, &gateways).await,
        token_file: credential.as_ref().map(|_| token.as_str()),
        replication: client.replication(),
        block_size: client.block_size(),
    };
    let export =
        |name: &str, value: &str| format!("export {name}={}\n", output::shell_quoted(value));
    let mut exports = export("HADOOP_CONF_DIR", dir);
    let user = credential
        .as_ref()
        .map(|credential| &credential.account.name)
        .or(args.user.as_ref());
    exports.extend(user.map(|name| export("HADOOP_USER_NAME", name)));
    if let Some(credential) = &credential {
        write(
            &token,
            &config
                .tokens(credential)
                .context("the cluster cannot issue tokens")?,
            0o600,
        )?;
        write(
            &web_token,
            webhdfs_token(credential).unwrap_or_default().as_bytes(),
            0o600,
        )?;
        exports += &export("HADOOP_TOKEN_FILE_LOCATION", &token);
        let (id, name, until) = (
            credential.id,
            &credential.account.name,
            output::time(credential.until_ns),
        );
        output::line(&format!(
            "token {id} acts as {} until {until}",
            output::plain(name)
        ))?;
    }
    write(&core, config.core_site().as_bytes(), 0o644)?;
    write(&hdfs, config.hdfs_site().as_bytes(), 0o644)?;
    write(&env, exports.as_bytes(), 0o644)?;
    output::line(&format!(
        "to use hdfs://{}/, run: . {}",
        args.nameservice,
        output::shell_quoted(&env)
    ))
}

/// Writes a new file, so that the mode of an earlier one does not carry over.
fn write(path: &str, contents: &[u8], mode: u32) -> anyhow::Result<()> {
    let _ = std::fs::remove_file(path);
    let file = std::fs::OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(path);
    file.and_then(|mut file| file.write_all(contents))
        .with_context(|| format!("cannot write {path}"))
}
