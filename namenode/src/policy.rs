//! Turns the text of a replication policy into the queries that evaluate it (docs/REPLICATION.md).

use overlog::Value;

/// A policy: helper rules of a query, which define `replication(Ino, Replicas)`.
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

    /// The query for a dry run. Its columns are a path of the file, its present and future replication, and its bytes.
    pub fn effects(&self) -> String {
        self.query("? policy_effect(Path, Before, After, Bytes, Ino);")
    }

    /// The policy comes first, so that errors have its line numbers.
    fn query(&self, result: &str) -> String {
        let text = match self.text {
            "" => "replication(0, 0);",
            text => text,
        };
        let (name, minimum) = (Value::str(self.name), self.minimum);
        let rules = include_str!("policy/changes.olg");
        format!(
            "{text}\nfn policy_name() = {name};\nfn policy_minimum() = {minimum};\n{rules}{result}"
        )
    }
}
