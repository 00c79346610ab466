//! `boomfs token`: creates a join token.

use crate::errors::usage;
use crate::host::{self, users};
use crate::options::token::{ROLES, Token};
use crate::options::{ClusterOptions, RemotePath, parse};
use crate::{connection, credentials, output};
use anyhow::{Context, ensure};
use boomfs_io::Io;
use boomfs_io::trust::Fingerprint;
use boomfs_wire::{AllowedUsers, Caller, Ino, Limits, role};
use std::time::Duration;

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Role of the new certificate: datanode or namenode for a server, mount for a client trusted to act as any user,
    /// gateway for an HDFS gateway, observer for an observer,
    /// guest for a restricted mount with root squash, user for a single user, admin for full control
    #[arg(value_name = "ROLE", value_parser = ROLES)]
    role: String,
    /// For role user: the user name or UID, looked up on this machine
    #[arg(value_name = "NAME", required_if_eq("role", role::USER))]
    name: Option<String>,
    /// For role user or guest: export only this directory, as the client's root
    #[arg(long, value_name = "PATH")]
    dir: Option<RemotePath>,
    /// For role guest: allowed range of UIDs and GIDs; other IDs map to nobody [default: all except 0]
    #[arg(long, value_name = "FIRST-LAST", value_parser = users)]
    id_range: Option<AllowedUsers>,
    /// For role guest: disable root squash, so that root keeps its privileges in the exported directory
    #[arg(long, conflicts_with = "id_range")]
    no_root_squash: bool,
    /// For role user or guest: deny all modifications
    #[arg(long)]
    read_only: bool,
    /// For role user or guest: allow queries, which reveal the names and attributes of all files
    #[arg(long)]
    queries: bool,
    /// Time until the token expires
    #[arg(long, value_name = "SECONDS", default_value = "3600", value_parser = parse::seconds)]
    ttl: Duration,
    #[command(flatten)]
    cluster: ClusterOptions,
}

/// Creates a join token and prints it.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    check(&args).map_err(usage)?;
    let io = credentials::client_io(&args.cluster).await?;
    let authority = credentials::authority(&io, &args.cluster).await?;
    let authority = authority
        .context("cannot create a token: the cluster runs without authentication (--insecure)")?;
    let client = connection::connect_as(io.clone(), &args.cluster, "token").await?;
    credentials::renew_if_due(&io, &args.cluster).await;
    let made = make(&client, &args, authority).await;
    let closed = client.close().await;
    output::line(&made?.to_string())?;
    Ok(closed?)
}

/// Rejects options that do not apply to the role.
fn check(args: &Args) -> Result<(), &'static str> {
    if args.name.is_some() && args.role != role::USER {
        return Err("NAME applies only to role user");
    }
    let is_limited = args.dir.is_some() || args.read_only || args.queries;
    if is_limited && !role::LIMITED.contains(&args.role.as_str()) {
        return Err("--dir, --read-only and --queries apply only to the roles guest and user");
    }
    if (args.id_range.is_some() || args.no_root_squash) && args.role != role::GUEST {
        return Err("--id-range and --no-root-squash apply only to role guest");
    }
    Ok(())
}

/// Parses the ID range of a guest.
fn users(text: &str) -> Result<AllowedUsers, &'static str> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.parse(), last.parse()) {
        (Ok(first), Ok(last)) if first <= last && last < u32::MAX => {
            Ok(AllowedUsers::Among(first, last))
        }
        _ => Err("must be a numeric ID or an ascending range, such as 1000-1999"),
    }
}

/// The identity for a user certificate.
fn user(name: &str) -> anyhow::Result<Caller> {
    let user = users::identity(name)?;
    ensure!(
        user.uid != 0,
        "cannot create a user token for root; use `boomfs token mount`, which allows acting as any user"
    );
    Ok(user)
}

/// The restrictions of a user or guest certificate.
async fn limits(client: &boomfs_client::Client, args: &Args) -> anyhow::Result<Option<Limits>> {
    if !role::LIMITED.contains(&args.role.as_str()) {
        return Ok(None);
    }
    let dir = match &args.dir {
        Some(path) => {
            let caller = host::caller()?;
            client.lookup(&caller, &path.at(), true).await?.ino
        }
        None => Ino(0),
    };
    Ok(Some(Limits {
        whom: match &args.name {
            Some(name) => AllowedUsers::One(user(name)?),
            None if args.no_root_squash => AllowedUsers::Everybody,
            None => args
                .id_range
                .clone()
                .unwrap_or(AllowedUsers::Among(1, u32::MAX - 1)),
        },
        // Exporting the root is not a restriction.
        dir: if dir == Ino::ROOT { Ino(0) } else { dir },
        read_only: args.read_only,
        queries: args.queries,
    }))
}

async fn make(
    client: &boomfs_client::Client,
    args: &Args,
    authority: Fingerprint,
) -> anyhow::Result<Token> {
    let mut secret = [0; 16];
    let random = Io::real().random_secret()?;
    secret
        .iter_mut()
        .zip(random)
        .for_each(|(to, from)| *to = from);
    let caller = host::caller()?;
    let limits = limits(client, args).await?;
    client
        .make_token(&caller, &secret, &args.role, args.ttl, limits)
        .await?;
    Ok(Token {
        role: args.role.clone(),
        secret,
        authority,
    })
}
