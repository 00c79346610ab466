//! Join tokens, as given in `--token` or the environment.

use crate::errors::usage;
use boomfs_io::trust::{Credentials, Fingerprint, digest_number};
use boomfs_wire::role;
use clap::builder::{TypedValueParser, ValueParserFactory};
use clap::error::ErrorKind as Wrong;
use std::ffi::OsStr;
use std::fmt;
use std::str::FromStr;

/// The roles that a token can grant.
pub(crate) const ROLES: [&str; 8] = [
    role::ADMIN,
    role::DATANODE,
    role::NAMENODE,
    role::MOUNT,
    role::GATEWAY,
    role::OBSERVER,
    role::GUEST,
    role::USER,
];
/// The environment variable for a token. Unlike arguments, it is hidden from other users.
pub(crate) const VARIABLE: &str = "BOOMFS_TOKEN";

/// The token in [`VARIABLE`], if set.
pub(crate) fn from_environment() -> anyhow::Result<Option<Token>> {
    let text = boomfs_io::text::variable(VARIABLE).filter(|text| !text.is_empty());
    let token = text.map(|text| text.to_string_lossy().parse());
    let token = token.transpose();
    token.map_err(|why: &str| usage(format!("{VARIABLE}: {why}")))
}

/// A single-use secret, with the CA fingerprint by which its holder authenticates the cluster.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Token {
    /// The role that the token grants.
    pub role: String,
    pub secret: [u8; 16],
    pub authority: Fingerprint,
}

impl Token {
    /// The ID of the client certificate that this token yields.
    pub(crate) fn number(&self) -> u64 {
        digest_number(&self.secret).max(1)
    }

    /// Whether the role is NameNode or DataNode.
    pub(crate) fn is_for_node(&self) -> bool {
        [role::DATANODE, role::NAMENODE].contains(&self.role.as_str())
    }

    /// Whether a client with `own` would gain no privilege from this token.
    pub(crate) fn adds_nothing_to(&self, own: &Credentials) -> bool {
        let role = own.badge().role.as_str();
        let speaks_for_all = role == role::ADMIN
            || role == role::MOUNT
                && ![role::GATEWAY, role::OBSERVER].contains(&self.role.as_str());
        own.authority() == self.authority && speaks_for_all && self.role != role::ADMIN
            || self.is_covered_by(own)
            || self.is_for_node()
    }

    /// Whether `own` can stand in for this token. Mount and admin certificates are interchangeable within their role,
    /// and admin includes mount. A restricted certificate must be the one issued for this token.
    pub(crate) fn is_covered_by(&self, own: &Credentials) -> bool {
        let principal = own.badge();
        let does = match self.role.as_str() {
            role::ADMIN => principal.role == role::ADMIN,
            role::MOUNT => [role::ADMIN, role::MOUNT].contains(&principal.role.as_str()),
            role::GATEWAY => [role::ADMIN, role::GATEWAY].contains(&principal.role.as_str()),
            role => principal.role == role && principal.number == self.number(),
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
        write!(f, "{}-", self.role)?;
        let mut bytes = self.secret.iter().chain(&self.authority);
        bytes.try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl FromStr for Token {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Token, &'static str> {
        const WRONG: &str = "invalid token: must be a role, a dash and 64 hexadecimal digits, as printed by `boomfs token`";
        let (role, text) = boomfs_io::text::trim(text).split_once('-').ok_or(WRONG)?;
        let half = |digits: Option<&str>| {
            let number = u128::from_str_radix(digits.ok_or(WRONG)?, 16);
            number.map(u128::to_be_bytes).map_err(|_| WRONG)
        };
        let is_digits = text.len() == 64 && text.bytes().all(|digit| digit.is_ascii_hexdigit());
        if !is_digits || !ROLES.contains(&role) {
            return Err(WRONG);
        }
        Ok(Token {
            role: role.to_owned(),
            secret: half(text.get(..32))?,
            authority: half(text.get(32..))?,
        })
    }
}

impl ValueParserFactory for Token {
    type Parser = Parser;

    fn value_parser() -> Parser {
        Parser
    }
}

/// Parses a token without echoing an invalid value, which may contain most of the secret.
#[derive(Clone, Debug)]
pub(crate) struct Parser;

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
