//! The query parameters of a request. As in HDFS, their names and keywords ignore case, and unknown ones are ignored.

use crate::exception::{Exception, Result, class};
use crate::namenode::xattr::{CREATE, NAMESPACES, REPLACE};
use crate::proto::namenode::{AclEntry, Permission, Xattr};
use axum::extract::Query;
use axum::http::Uri;
use base64::Engine;
use base64::engine::general_purpose::STANDARD_PAD_INDIFFERENT as BASE64;
use std::str::FromStr;

/// The names of [`AclEntry::kind`].
pub(crate) const ACL_KINDS: [&str; 4] = ["user", "group", "mask", "other"];

pub(crate) struct Parameters(Vec<(String, String)>);

fn invalid(name: &str, value: &str, expected: &str) -> Exception {
    let why =
        format!("Invalid value for webhdfs parameter \"{name}\": \"{value}\" must be {expected}");
    Exception::new(class::ILLEGAL_PARAMETER, why)
}

/// Parses the form `r-x`.
fn access_bits(text: &str) -> Option<u32> {
    let bit = |bits: u32, (given, letter): (u8, u8)| match given {
        b'-' => Some(bits << 1),
        _ => (given == letter).then_some(bits << 1 | 1),
    };
    text.bytes()
        .zip(*b"rwx")
        .try_fold(0, bit)
        .filter(|_| text.len() == 3)
}

/// Parses `[default:]KIND:[NAME][:BITS]`.
fn acl_entry(text: &str, has_bits: bool) -> Option<AclEntry> {
    let unscoped = text.strip_prefix("default:");
    let mut parts = unscoped.unwrap_or(text).split(':');
    let kind = parts.next()?;
    let entry = AclEntry {
        kind: (0..)
            .zip(ACL_KINDS)
            .find(|(_, known)| known.eq_ignore_ascii_case(kind))?
            .0,
        scope: unscoped.is_some().into(),
        name: parts.next().map(str::to_owned),
        bits: if has_bits {
            access_bits(parts.next()?)?
        } else {
            0
        },
    };
    parts.all(str::is_empty).then_some(entry)
}

fn xattr_value(text: &str) -> Option<Vec<u8>> {
    let byte = |pair: &[u8]| {
        u8::from_str_radix(str::from_utf8(pair).ok()?, 16)
            .ok()
            .filter(|_| pair.len() == 2)
    };
    match text.split_at_checked(2) {
        Some(("0x" | "0X", digits)) => digits.as_bytes().chunks(2).map(byte).collect(),
        Some(("0s" | "0S", encoded)) => BASE64.decode(encoded).ok(),
        _ => Some(
            text.strip_prefix('"')
                .and_then(|rest| rest.strip_suffix('"'))
                .unwrap_or(text)
                .into(),
        ),
    }
}

impl Parameters {
    pub(crate) fn parse(uri: &Uri) -> Result<Parameters> {
        let pairs = Query::try_from_uri(uri)
            .map_err(|why| Exception::new(class::ILLEGAL_PARAMETER, why.body_text()));
        Ok(Parameters(pairs?.0))
    }

    /// An empty value counts as absent.
    fn all(&self, name: &'static str) -> impl Iterator<Item = &str> {
        let pairs = self
            .0
            .iter()
            .filter(move |(key, value)| key.eq_ignore_ascii_case(name) && !value.is_empty());
        pairs.map(|(_, value)| value.as_str())
    }

    pub(crate) fn get(&self, name: &'static str) -> Option<&str> {
        self.all(name).next()
    }

    pub(crate) fn text(&self, name: &'static str) -> String {
        self.get(name).unwrap_or_default().to_owned()
    }

    pub(crate) fn required(&self, name: &'static str) -> Result<&str> {
        let missing = || {
            Exception::new(
                class::ILLEGAL_PARAMETER,
                format!("Required param {name} is missing"),
            )
        };
        self.get(name).ok_or_else(missing)
    }

    /// Java sends `null` for a value that is not set.
    fn parsed<T>(
        &self,
        name: &'static str,
        expected: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Result<Option<T>> {
        let value = self.get(name).filter(|value| *value != "null");
        value
            .map(|value| parse(value).ok_or_else(|| invalid(name, value, expected)))
            .transpose()
    }

    pub(crate) fn number<T: FromStr>(&self, name: &'static str) -> Result<Option<T>> {
        self.parsed(name, "a whole number in range", |text| text.parse().ok())
    }

    pub(crate) fn flag(&self, name: &'static str, default: bool) -> Result<bool> {
        let flag = self.parsed(name, "true or false", |text| {
            text.to_ascii_lowercase().parse().ok()
        });
        Ok(flag?.unwrap_or(default))
    }

    /// Whether a comma-separated list has a keyword.
    pub(crate) fn lists(&self, name: &'static str, keyword: &str) -> bool {
        self.all(name)
            .flat_map(|list| list.split(','))
            .any(|word| word.trim().eq_ignore_ascii_case(keyword))
    }

    pub(crate) fn permission(&self, name: &'static str) -> Result<Option<Permission>> {
        let octal = |text: &str| {
            u32::from_str_radix(text, 8)
                .ok()
                .filter(|bits| *bits <= 0o1777)
        };
        Ok(self
            .parsed(name, "an octal mode up to 1777", octal)?
            .map(|bits| Permission { bits }))
    }

    pub(crate) fn permission_or(&self, bits: u32) -> Result<Permission> {
        Ok(self
            .permission("permission")?
            .unwrap_or(Permission { bits }))
    }

    pub(crate) fn access(&self) -> Result<u32> {
        let text = self.required("fsaction")?;
        access_bits(text).ok_or_else(|| invalid("fsaction", text, "of the form r-x"))
    }

    pub(crate) fn acl(&self, has_bits: bool) -> Result<Vec<AclEntry>> {
        let entry = |text| {
            acl_entry(text, has_bits)
                .ok_or_else(|| invalid("aclspec", text, "an entry such as user:NAME:r-x"))
        };
        self.required("aclspec")?.split(',').map(entry).collect()
    }

    /// The attributes that the request names, without values.
    pub(crate) fn xattrs(&self) -> Result<Vec<Xattr>> {
        let xattr = |full: &str| {
            let found = (0..).zip(NAMESPACES).find_map(|(namespace, prefix)| {
                let (given, name) = full.split_at_checked(prefix.len())?;
                let name = (given.eq_ignore_ascii_case(prefix) && !name.is_empty())
                    .then(|| name.to_owned())?;
                Some(Xattr {
                    namespace,
                    name,
                    value: None,
                })
            });
            found.ok_or_else(|| {
                invalid(
                    "xattr.name",
                    full,
                    "a name that starts with user. or trusted.",
                )
            })
        };
        self.all("xattr.name").map(xattr).collect()
    }

    /// The attribute to change with its value, and the flags.
    pub(crate) fn xattr(&self) -> Result<(Xattr, u32)> {
        self.required("xattr.name")?;
        let value = |text| {
            xattr_value(text).ok_or_else(|| invalid("xattr.value", text, "text, 0xHEX or 0sBASE64"))
        };
        let xattr = Xattr {
            value: self.get("xattr.value").map(value).transpose()?,
            ..self.xattrs()?.into_iter().next().unwrap_or_default()
        };
        let bit = |keyword, bit| if self.lists("flag", keyword) { bit } else { 0 };
        Ok((xattr, bit("CREATE", CREATE) | bit("REPLACE", REPLACE)))
    }
}
