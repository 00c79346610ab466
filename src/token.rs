//! `boomfs token` and `boomfs revoke`: join tokens and certificate revocation.

use crate::cli::Find;
use crate::failure::{Unreachable, usage};
use crate::fs::RemotePath;
use crate::{cluster, keys, output};
use anyhow::{Context, ensure};
use boomfs_io::Io;
use boomfs_io::trust::{Credentials, Fingerprint, digest_number};
use boomfs_wire::{Caller, Ino, Limits, Whom, part};
use clap::builder::{TypedValueParser, ValueParserFactory};
use clap::error::ErrorKind as Wrong;
use std::ffi::OsStr;
use std::fmt;
use std::io::ErrorKind;
use std::str::FromStr;
use std::time::Duration;

/// The roles that a token can grant.
const ROLES: [&str; 7] = [
    part::ADMIN,
    part::DATANODE,
    part::NAMENODE,
    part::MOUNT,
    part::GATEWAY,
    part::GUEST,
    part::USER,
];

/// The environment variable for a token. Unlike arguments, it is hidden from other users.
pub const VARIABLE: &str = "BOOMFS_TOKEN";

/// The token in [`VARIABLE`], if set.
pub fn given() -> anyhow::Result<Option<Token>> {
    let text = boomfs_io::text::variable(VARIABLE).filter(|text| !text.is_empty());
    let token = text.map(|text| text.to_string_lossy().parse());
    let token = token.transpose();
    token.map_err(|why: &str| usage(format!("{VARIABLE}: {why}")))
}

/// A single-use secret, with the CA fingerprint by which its holder authenticates the cluster.
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    /// The role that the token grants.
    pub part: String,
    pub secret: [u8; 16],
    pub authority: Fingerprint,
}

impl Token {
    /// The ID of the client certificate that this token yields.
    pub fn number(&self) -> u64 {
        digest_number(&self.secret).max(1)
    }

    /// Whether the role is NameNode or DataNode.
    pub fn is_for_node(&self) -> bool {
        [part::DATANODE, part::NAMENODE].contains(&self.part.as_str())
    }

    /// Whether a client with `own` would gain no privilege from this token.
    pub fn adds_nothing_to(&self, own: &Credentials) -> bool {
        let part = own.badge().part.as_str();
        let speaks_for_all =
            part == part::ADMIN || part == part::MOUNT && self.part != part::GATEWAY;
        own.authority() == self.authority && speaks_for_all && self.part != part::ADMIN
            || self.is_needless_with(own)
            || self.is_for_node()
    }

    /// Whether `own` can stand in for this token. Mount and admin certificates are interchangeable within their role,
    /// and admin includes mount. A restricted certificate must be the one issued for this token.
    pub fn is_needless_with(&self, own: &Credentials) -> bool {
        let badge = own.badge();
        let does = match self.part.as_str() {
            part::ADMIN => badge.part == part::ADMIN,
            part::MOUNT => [part::ADMIN, part::MOUNT].contains(&badge.part.as_str()),
            part::GATEWAY => [part::ADMIN, part::GATEWAY].contains(&badge.part.as_str()),
            part => badge.part == part && badge.number == self.number(),
        };
        own.authority() == self.authority && does
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token")
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-", self.part)?;
        let mut bytes = self.secret.iter().chain(&self.authority);
        bytes.try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl FromStr for Token {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Token, &'static str> {
        const WRONG: &str = "invalid token: must be a role, a dash and 64 hexadecimal digits, as printed by `boomfs token`";
        let (part, text) = boomfs_io::text::trim(text).split_once('-').ok_or(WRONG)?;
        let half = |digits: Option<&str>| {
            let number = u128::from_str_radix(digits.ok_or(WRONG)?, 16);
            number.map(u128::to_be_bytes).map_err(|_| WRONG)
        };
        let is_digits = text.len() == 64 && text.bytes().all(|digit| digit.is_ascii_hexdigit());
        if !is_digits || !ROLES.contains(&part) {
            return Err(WRONG);
        }
        Ok(Token {
            part: part.to_owned(),
            secret: half(text.get(..32))?,
            authority: half(text.get(32..))?,
        })
    }
}

/// Parses a token without echoing an invalid value, which may contain most of the secret.
#[derive(Clone, Debug)]
pub struct Parser;

impl ValueParserFactory for Token {
    type Parser = Parser;

    fn value_parser() -> Parser {
        Parser
    }
}

impl TypedValueParser for Parser {
    type Value = Token;

    fn parse_ref(
        &self,
        cmd: &clap::Command,
        _: Option<&clap::Arg>,
        value: &OsStr,
    ) -> Result<Token, clap::Error> {
        let token = value.to_string_lossy().parse();
        token.map_err(|why| {
            clap::Error::raw(Wrong::ValueValidation, format!("{why}\n")).with_cmd(cmd)
        })
    }
}

/// Arguments of `boomfs token`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Role of the new certificate: datanode or namenode for a server, mount for a client trusted to act as any user,
    /// gateway for an HDFS gateway, guest for a restricted mount with root squash, user for a single user, admin for full control
    #[arg(value_name = "ROLE", value_parser = ROLES)]
    part: String,
    /// For role user: the user name or UID, looked up on this machine
    #[arg(value_name = "NAME", required_if_eq("part", part::USER))]
    name: Option<String>,
    /// For role user or guest: export only this directory, as the client's root
    #[arg(long, value_name = "PATH")]
    dir: Option<RemotePath>,
    /// For role guest: allowed range of UIDs and GIDs; other IDs map to nobody [default: all except 0]
    #[arg(long, visible_alias = "id-range", value_name = "FIRST-LAST", value_parser = users)]
    users: Option<Whom>,
    /// For role guest: disable root squash, so that root keeps its privileges in the exported directory
    #[arg(long, visible_alias = "no-root-squash", conflicts_with = "users")]
    root: bool,
    /// For role user or guest: deny all modifications
    #[arg(long)]
    read_only: bool,
    /// For role user or guest: allow queries, which reveal the names and attributes of all files
    #[arg(long)]
    queries: bool,
    /// Time until the token expires
    #[arg(
        long,
        visible_alias = "ttl",
        value_name = "SECONDS",
        default_value = "3600"
    )]
    #[arg(value_parser = crate::cli::seconds)]
    life: Duration,
    #[command(flatten)]
    find: Find,
}

/// Creates a join token and prints it.
pub async fn run(args: Args) -> anyhow::Result<()> {
    check(&args).map_err(usage)?;
    let io = keys::client_io(&args.find).await?;
    let authority = authority(&io, &args.find).await?;
    let client = cluster::connect_as(io.clone(), &args.find, "token", false).await?;
    keys::renew_old(&io, &args.find).await;
    let made = make(&client, &args, authority).await;
    let closed = client.close().await;
    output::line(&made?.to_string())?;
    Ok(closed?)
}

/// Rejects options that do not apply to the role.
fn check(args: &Args) -> Result<(), &'static str> {
    if args.name.is_some() && args.part != part::USER {
        return Err("NAME applies only to role user");
    }
    let is_limited = args.dir.is_some() || args.read_only || args.queries;
    if is_limited && !part::LIMITED.contains(&args.part.as_str()) {
        return Err("--dir, --read-only and --queries apply only to the roles guest and user");
    }
    if (args.users.is_some() || args.root) && args.part != part::GUEST {
        return Err("--users (--id-range) and --root (--no-root-squash) apply only to role guest");
    }
    Ok(())
}

/// Parses the ID range of a guest.
fn users(text: &str) -> Result<Whom, &'static str> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.parse(), last.parse()) {
        (Ok(first), Ok(last)) if first <= last && last < u32::MAX => Ok(Whom::Among(first, last)),
        _ => Err("must be a numeric ID or an ascending range, such as 1000-1999"),
    }
}

/// The identity for a user certificate.
fn user(name: &str) -> anyhow::Result<Caller> {
    let user = crate::users::identity(name)?;
    ensure!(
        user.uid != 0,
        "cannot create a user token for root; use `boomfs token mount`, which allows acting as any user"
    );
    Ok(user)
}

/// The restrictions of a user or guest certificate.
async fn limits(client: &boomfs_client::Client, args: &Args) -> anyhow::Result<Option<Limits>> {
    if !part::LIMITED.contains(&args.part.as_str()) {
        return Ok(None);
    }
    let dir = match &args.dir {
        Some(path) => {
            let caller = cluster::caller()?;
            client.lookup(&caller, &path.at(), true).await?.ino
        }
        None => Ino(0),
    };
    Ok(Some(Limits {
        whom: match &args.name {
            Some(name) => Whom::One(user(name)?),
            None if args.root => Whom::Everybody,
            None => args.users.clone().unwrap_or(Whom::Among(1, u32::MAX - 1)),
        },
        // Exporting the root is not a restriction.
        dir: if dir == Ino::ROOT { Ino(0) } else { dir },
        read_only: args.read_only,
        queries: args.queries,
    }))
}

/// The fingerprint of the cluster's CA.
async fn authority(io: &Io, find: &Find) -> anyhow::Result<Fingerprint> {
    let (mut silent, mut denied) = (Vec::new(), Ok(()));
    for addr in cluster::find(find)? {
        match io.connect(&addr, part::NAMENODE, find.timeout).await {
            Ok(stream) => {
                let authority = stream.authority();
                return authority.context(
                    "cannot create a token: the cluster runs without authentication (--insecure)",
                );
            }
            Err(why) if why.kind() == ErrorKind::PermissionDenied => denied = Err(why),
            Err(why) => silent.push(why.to_string()),
        }
    }
    denied?;
    let silent = silent.join("; ");
    Err(Unreachable(format!(
        "no NameNode is reachable: {silent}; start one, or give its address with --namenodes HOST:PORT"
    ))
    .into())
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
    let caller = cluster::caller()?;
    let limits = limits(client, args).await?;
    client
        .make_token(&caller, &secret, &args.part, args.life, limits)
        .await?;
    Ok(Token {
        part: args.part.clone(),
        secret,
        authority,
    })
}

/// Arguments of `boomfs revoke`.
#[derive(clap::Args, Debug)]
pub struct Revoke {
    /// Certificate ID: the name of its file in the holder's ~/.config/boomfs
    #[arg(value_name = "NUMBER", value_parser = number_of_file)]
    number: u64,
    #[command(flatten)]
    find: Find,
}

fn number_of_file(text: &str) -> Result<u64, std::num::ParseIntError> {
    text.trim_end_matches(".pem").parse()
}

/// Revokes a certificate.
///
/// # Errors
/// The cluster refuses.
pub async fn revoke(args: Revoke) -> anyhow::Result<()> {
    let client = cluster::connect(&args.find, "revoke").await?;
    let done = client.revoke(&cluster::caller()?, args.number).await;
    let said = format!("certificate {} was revoked", args.number);
    // A client that has revoked its own certificate can neither ask for confirmation nor close its session.
    let is_own = keys::client_io(&args.find).await?.number() == Some(args.number);
    let confirmed = match done.is_ok() && !is_own {
        true => crate::partition::await_copies(&client, args.find.timeout, &said).await,
        false => Ok(()),
    };
    let _ = client.close().await;
    done?;
    confirmed?;
    output::line(&said)
}
