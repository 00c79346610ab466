//! The file that lists the nodes of a program.

use crate::errors::usage;
use anyhow::Context;
use overlog::Value;
use overlog_analysis::DISK;
use std::path::Path;

pub(crate) struct Members {
    /// Names and network addresses.
    pub all: Vec<(String, String)>,
    /// The index of this node.
    pub me: usize,
}

impl Members {
    pub(crate) fn read(path: &Path, node: &str) -> anyhow::Result<Members> {
        let file = path.display();
        let text = boomfs_io::text::read(path).with_context(|| format!("cannot read {file}"))?;
        let mut all = Vec::<(String, String)>::new();
        for (number, line) in (1..).zip(text.replace("\r\n", "\n").split(['\n', '\r'])) {
            let words = line.split('#').next().unwrap_or_default();
            let has_port = |address: &str| {
                let port = address
                    .rsplit_once(':')
                    .map(|(_, port)| port.parse::<u16>());
                matches!(port, Some(Ok(1..)))
            };
            let problem = match Vec::from_iter(words.split_whitespace())[..] {
                [] => continue,
                [DISK, _] => format!("the name {DISK} is reserved; choose another"),
                [name, address] if all.iter().any(|own| own.0 == name || own.1 == address) => {
                    "its name or address occurs twice; give each node its own".to_owned()
                }
                [name, address] if has_port(address) => {
                    all.push((name.to_owned(), address.to_owned()));
                    continue;
                }
                _ => "it must be NAME HOST:PORT, such as `a 10.0.0.1:7400`".to_owned(),
            };
            return Err(usage(format!("invalid line {number} of {file}: {problem}")));
        }
        match all.iter().position(|(name, _)| name == node) {
            Some(me) => Ok(Members { all, me }),
            None => Err(usage(format!(
                "{file} has no node {node}; add a line for it, or correct --node"
            ))),
        }
    }

    pub(crate) fn index(&self, name: &[u8]) -> Option<usize> {
        self.all.iter().position(|(own, _)| own.as_bytes() == name)
    }

    /// A node's name and network address.
    pub(crate) fn get(&self, index: usize) -> (&str, &str) {
        self.all
            .get(index)
            .map_or(("", ""), |(name, address)| (name, address))
    }

    /// This node in location columns.
    pub(crate) fn address(&self) -> Value {
        Value::addr(self.get(self.me).0)
    }
}
