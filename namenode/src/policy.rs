//! Turns the text of a policy into the queries that evaluate it (docs/operating/REPLICATION.md and
//! docs/using/TRASH.md).

use overlog::Value;
use overlog::ast::Item;

/// A policy: helper rules of a query, which define `replication(Ino, Replicas)`, `erasure(Ino, Data, Parity)` or
/// `storage_class(Ino, Class)`.
#[derive(Clone, Copy, Debug)]
pub struct Policy<'a> {
    /// Its name, under which its overrides are stored.
    pub name: &'a [u8],
    /// Its rules; empty if the policy is being removed.
    pub text: &'a str,
    /// The fewest replicas that it can assign.
    pub minimum: u32,
}

impl Policy<'_> {
    /// The query for the overrides that must change. Its columns are the inode, the new override or 0 for none, and
    /// the file's number of blocks.
    pub fn changes(&self) -> String {
        self.query("? r(Ino, Replicas, Blocks) :- policy_change(Ino, Replicas), Blocks := count<*> { fileblock(Ino) };")
    }

    /// Like [`Policy::changes`], with erasure codes and storage classes. The second column is the rest of the change.
    pub(crate) fn all_changes(&self) -> String {
        self.storage_query(
            "policy_any_change(Ino, [Replicas]) :- policy_change(Ino, Replicas);
            policy_any_change(Ino, [Kind, Value]) :- policy_storage_change(Ino, Kind, Value);
            ? r(Ino, Change, Blocks) :- policy_any_change(Ino, Change), Blocks := count<*> { fileblock(Ino) };",
        )
    }

    /// Whether it chooses erasure codes or storage classes.
    pub fn chooses_storage(&self) -> bool {
        defines(self.text, "erasure") || defines(self.text, "storage_class")
    }

    /// The query for a dry run of those. Its columns are a path of the file, the choice, its bytes and its inode.
    pub fn storage_effects(&self) -> String {
        self.storage_query("? policy_storage_effect(Path, Choice, Bytes, Ino);")
    }

    fn storage_query(&self, result: &str) -> String {
        let mut rules = include_str!("policy/storage.olg").to_owned();
        for (name, nothing) in [("erasure", "0, 0, 0"), ("storage_class", "0, \"\"")] {
            if !defines(self.text, name) {
                rules += &format!("{name}({nothing});\n");
            }
        }
        self.query(&(rules + result))
    }

    /// The query for a dry run. Its columns are a path of the file, its present and future replication, and its bytes.
    pub fn effects(&self) -> String {
        self.query("? policy_effect(Path, Before, After, Bytes, Ino);")
    }

    /// The policy comes first, so that errors have its line numbers.
    fn query(&self, result: &str) -> String {
        let text = self.text;
        let may_omit = text.is_empty() || self.chooses_storage();
        let nothing = match may_omit && !defines(text, "replication") {
            true => "replication(0, 0);\n",
            false => "",
        };
        let (name, minimum) = (Value::str(self.name), self.minimum);
        let rules = include_str!("policy/changes.olg");
        format!(
            "{text}\n{nothing}fn policy_name() = {name};\nfn policy_minimum() = {minimum};\n{rules}{result}"
        )
    }
}

/// An expiry policy: helper rules of a query, which define `expire(Path)`.
#[derive(Clone, Copy, Debug)]
pub struct ExpiryPolicy<'a>(pub &'a str);

impl ExpiryPolicy<'_> {
    /// The query for a run. Its columns are the path, the inode, its ctime and the day of its last read.
    pub fn selection(&self) -> String {
        self.query("? r(Path, Ino, Ctime, Day) :- policy_selection(Path, Ino, Ctime, Day, _);")
    }

    /// The query for a dry run. Its columns are the path, the size and the inode.
    pub fn effects(&self) -> String {
        self.query("? r(Path, Size, Ino) :- policy_selection(Path, Ino, _, _, Size);")
    }

    fn query(&self, result: &str) -> String {
        format!("{}\n{}{result}", self.0, include_str!("policy/expiry.olg"))
    }
}

/// Whether the text of a policy has a rule or a fact for a relation.
pub fn defines(text: &str, name: &str) -> bool {
    let items = overlog::parser::parse(0, text).items;
    items.iter().any(|item| match item {
        Item::Rule(rule) => rule.head.rel.text == name,
        Item::Fact(atom) => atom.rel.text == name,
        _ => false,
    })
}
