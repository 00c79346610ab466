//! The checks that refuse a wrong or incomplete result, and the fact with which a query turns one off.

use overlog::Value;
use overlog::ast::{ArgValue, ExprKind, Item};
use overlog::parser::parse_script;

const FACT: &str = "allow_error";
/// The relation of the facts in which a client names its mount points.
pub const LOCAL_MOUNT: &str = "local_mount";

/// A reason to refuse a query. docs/using/QUERIES.md describes each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    /// A size, time or duration where another is needed.
    Unit,
    /// A mode in decimal.
    Mode,
    /// A path that no file can have.
    Path,
    /// The target of a symbolic link is resolved as text.
    Link,
    /// An unknown user or group.
    User,
    /// A comparison of `Atime`.
    Atime,
    /// A total over a helper that has merged equal values.
    Key,
    /// `now()` in a subscription in which it does not advance.
    Clock,
    /// A total that includes the files in the trash.
    Trash,
    /// A failed expression has left out rows.
    Expression,
    /// A mount has not committed its changes in time.
    Flush,
    /// The result covers other partitions than those asked for.
    Partition,
    /// A subscription may have missed changes.
    Gap,
}

impl Check {
    /// All checks.
    pub const ALL: [Check; 13] = [
        Check::Unit,
        Check::Mode,
        Check::Path,
        Check::Link,
        Check::User,
        Check::Atime,
        Check::Key,
        Check::Clock,
        Check::Trash,
        Check::Expression,
        Check::Flush,
        Check::Partition,
        Check::Gap,
    ];

    /// The name that users give.
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// The fact that turns it off, to be put before a query.
    pub fn fact(self) -> String {
        format!("{FACT}(\"{}\"); ", self.name())
    }

    /// Whether the text of a query turns it off.
    pub fn is_allowed_by(self, text: &str) -> bool {
        strings_of_fact(text, FACT).contains(&self.name().into_bytes())
    }

    /// Fails with the problem, unless the text of the query turns the check off.
    ///
    /// # Errors
    /// The problem, and how to accept it.
    pub fn refuse(self, text: &str, problem: &str) -> Result<(), String> {
        match self.is_allowed_by(text) {
            true => Ok(()),
            false => Err(format!("{problem}; {}", self.how_to_allow())),
        }
    }

    pub(super) fn how_to_allow(self) -> String {
        let name = self.name();
        format!("to accept that, pass --allow {name}, or put {FACT}(\"{name}\"); first")
    }
}

impl std::str::FromStr for Check {
    type Err = String;

    fn from_str(name: &str) -> Result<Check, String> {
        let found = Check::ALL.into_iter().find(|check| check.name() == name);
        found.ok_or_else(|| {
            let names = Check::ALL.map(Check::name).join(", ");
            format!("there is no check {name:?}; the checks are {names}")
        })
    }
}

/// The checks that a text turns off.
pub(super) fn allowed(text: &str) -> Result<Vec<Check>, String> {
    let names = strings_of_fact(text, FACT);
    let check = |name: &Vec<u8>| String::from_utf8_lossy(name).parse();
    names.iter().map(check).collect()
}

/// The strings in a query's facts of one relation.
pub(super) fn strings_of_fact(text: &str, relation: &str) -> Vec<Vec<u8>> {
    let text = text.trim_start_matches('\u{feff}');
    let script = text.contains(relation).then(|| parse_script(0, text));
    let helpers = script
        .into_iter()
        .flatten()
        .flat_map(|script| script.helpers);
    let args = helpers.flat_map(|item| match item {
        Item::Fact(atom) if atom.rel.text == relation => atom.args,
        _ => Vec::new(),
    });
    args.filter_map(|arg| match arg.value {
        ArgValue::Expr(e) => match e.kind {
            ExprKind::Const(Value::Str(text)) => Some(text.to_vec()),
            _ => None,
        },
        _ => None,
    })
    .collect()
}
