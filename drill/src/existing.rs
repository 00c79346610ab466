//! Fault injection on an existing cluster, using the commands in a cluster file.

use crate::Process;
use crate::action::Action;
use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// How long a command may take.
const COMMAND: Duration = Duration::from_secs(60);

/// A NameNode entry. Each command runs with `sh -c` and must exit only after it has taken effect.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NameNode {
    /// The address, as `host:port`.
    pub addr: String,
    /// Ends the process with SIGKILL.
    pub kill: Option<String>,
    /// Sends SIGTERM and waits for the process to exit.
    pub stop: Option<String>,
    /// Restarts the node with the same data directory and address.
    pub start: Option<String>,
    /// SIGSTOP.
    pub pause: Option<String>,
    /// SIGCONT.
    pub resume: Option<String>,
    /// Partitions the node from the network.
    pub cut: Option<String>,
    /// Ends the partition.
    pub join: Option<String>,
    /// Fills the node's disk. Runs repeatedly until another NameNode takes over.
    pub fill: Option<String>,
    /// Releases the space that `fill` consumed.
    pub free: Option<String>,
}

/// A DataNode.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DataNode {
    /// Ends the process with SIGKILL.
    pub kill: Option<String>,
    /// Restarts the node with the same data directory and address.
    pub start: Option<String>,
    /// SIGSTOP.
    pub pause: Option<String>,
    /// SIGCONT.
    pub resume: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    namenodes: Vec<NameNode>,
    #[serde(default)]
    datanodes: Vec<DataNode>,
}

/// An existing cluster.
#[derive(Clone, Debug)]
pub struct ExistingCluster {
    namenodes: Vec<NameNode>,
    datanodes: Vec<DataNode>,
    /// The actions that undo the active faults.
    open: BTreeMap<NodeIndex, Action>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum NodeIndex {
    NameNode(usize),
    DataNode(usize),
}

impl NameNode {
    fn command(&self, action: Action) -> Option<&str> {
        let command = match action {
            Action::Kill => &self.kill,
            Action::Stop => &self.stop,
            Action::Start => &self.start,
            Action::Pause => &self.pause,
            Action::Resume => &self.resume,
            Action::Cut => &self.cut,
            Action::Join => &self.join,
            Action::Fill => &self.fill,
            Action::Free => &self.free,
        };
        command.as_deref()
    }
}

impl DataNode {
    fn command(&self, action: Action) -> Option<&str> {
        match action {
            Action::Kill => self.kill.as_deref(),
            Action::Start => self.start.as_deref(),
            Action::Pause => self.pause.as_deref(),
            Action::Resume => self.resume.as_deref(),
            Action::Stop | Action::Cut | Action::Join | Action::Fill | Action::Free => None,
        }
    }
}

impl ExistingCluster {
    /// Reads a JSON cluster file; see docs/operating/DRILLS.md.
    ///
    /// # Errors
    /// The file is unreadable or invalid, or lists no NameNodes.
    pub fn read(path: &Path) -> Result<ExistingCluster> {
        let what = || format!("cluster file {}", path.display());
        let text = boomfs_io::text::read(path).with_context(what)?;
        let file: File = serde_json::from_str(&text).with_context(what)?;
        ensure!(
            !file.namenodes.is_empty(),
            "{}: at least one NameNode must be listed",
            what()
        );
        Ok(ExistingCluster {
            namenodes: file.namenodes,
            datanodes: file.datanodes,
            open: BTreeMap::new(),
        })
    }

    /// The NameNode addresses.
    pub fn addrs(&self) -> Vec<String> {
        self.namenodes.iter().map(|n| n.addr.clone()).collect()
    }

    /// The number of NameNodes in the file.
    pub fn namenodes(&self) -> usize {
        self.namenodes.len()
    }

    /// The number of DataNodes in the file.
    pub fn datanodes(&self) -> usize {
        self.datanodes.len()
    }

    /// False if the drill has stopped this NameNode and not restarted it.
    pub fn runs(&self, at: usize) -> bool {
        self.open.get(&NodeIndex::NameNode(at)) != Some(&Action::Start)
    }

    /// Whether every NameNode defines this command.
    pub(crate) fn can(&self, action: Action) -> bool {
        self.namenodes.iter().all(|n| n.command(action).is_some())
    }

    /// Whether there are DataNodes and each defines this command.
    pub(crate) fn can_datanodes(&self, action: Action) -> bool {
        let mut all = self.datanodes.iter();
        !self.datanodes.is_empty() && all.all(|n| n.command(action).is_some())
    }

    /// Runs a command for the NameNode at index `at`.
    ///
    /// # Errors
    /// The command is undefined, fails or times out.
    pub fn namenode(&mut self, at: usize, action: Action) -> Result<()> {
        self.act(NodeIndex::NameNode(at), action)
    }

    /// Runs a command for the DataNode at index `at`.
    ///
    /// # Errors
    /// As [`ExistingCluster::namenode`].
    pub fn datanode(&mut self, at: usize, action: Action) -> Result<()> {
        self.act(NodeIndex::DataNode(at), action)
    }

    fn act(&mut self, part: NodeIndex, action: Action) -> Result<()> {
        let (list, at, command) = match part {
            NodeIndex::NameNode(at) => {
                let node = self.namenodes.get(at).context("no such NameNode")?;
                ("namenodes", at, node.command(action))
            }
            NodeIndex::DataNode(at) => {
                let node = self.datanodes.get(at).context("no such DataNode")?;
                ("datanodes", at, node.command(action))
            }
        };
        let name = action.name();
        let Some(command) = command else {
            bail!("the cluster file has no command \"{name}\" for {list}[{at}]");
        };
        // Record the undo action first: a failed command may have had a partial effect.
        if let Some(undo) = action.undo() {
            self.open.insert(part, undo);
        }
        run(command).with_context(|| format!("\"{name}\" of {list}[{at}]"))?;
        if action.undo().is_none() {
            self.open.remove(&part);
        }
        Ok(())
    }

    /// Undoes all active faults and returns any errors.
    pub(crate) fn mend(&mut self) -> Vec<anyhow::Error> {
        let open: Vec<(NodeIndex, Action)> = self.open.iter().map(|(p, d)| (*p, *d)).collect();
        open.into_iter()
            .filter_map(|(part, action)| self.act(part, action).err())
            .collect()
    }
}

fn run(command: &str) -> Result<()> {
    let mut shell = Command::new("sh");
    let mut process = Process::start(command, shell.args(["-c", command]))?;
    let status = process.wait(COMMAND)?;
    ensure!(
        status.success(),
        "`{command}` failed with {status}: {}",
        process.stderr().join(" ")
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_file_determines_the_possible_faults() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("cluster.json");
        let mark = folder.path().join("killed");
        let text = serde_json::json!({
            "namenodes": [
                {"addr": "a:1", "kill": format!("touch {}", mark.display()), "start": "exit 3"},
                {"addr": "b:1", "kill": "true"},
            ],
        });
        std::fs::write(&path, text.to_string()).unwrap();
        let mut given = ExistingCluster::read(&path).unwrap();
        assert_eq!(given.addrs(), ["a:1", "b:1"]);
        assert!(given.can(Action::Kill) && !given.can(Action::Start) && !given.can(Action::Cut));
        assert!(!given.can_datanodes(Action::Kill));
        given.namenode(0, Action::Kill).unwrap();
        assert!(mark.exists() && !given.runs(0) && given.runs(1));
        let failed = format!("{:#}", given.namenode(0, Action::Start).unwrap_err());
        assert!(failed.contains("\"start\" of namenodes[0]"), "{failed}");
        assert!(failed.contains("exit status: 3"), "{failed}");
        let lacks = given.namenode(1, Action::Cut).unwrap_err().to_string();
        assert!(
            lacks.contains("no command \"cut\" for namenodes[1]"),
            "{lacks}"
        );
    }

    #[test]
    fn active_faults_are_undone_after_a_drill() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("cluster.json");
        let marks = ["kill", "start", "resume"].map(|name| folder.path().join(name));
        let touch = |at: usize| format!("touch {}", marks[at].display());
        let text = serde_json::json!({
            "namenodes": [
                {"addr": "a:1", "kill": touch(0), "start": touch(1)},
                {"addr": "b:1", "pause": "exit 1", "resume": touch(2)},
                {"addr": "c:1", "cut": "true", "join": "exit 4"},
            ],
            "datanodes": [{"kill": "true", "start": "true"}],
        });
        std::fs::write(&path, text.to_string()).unwrap();
        let mut given = ExistingCluster::read(&path).unwrap();
        assert!(given.mend().is_empty());
        given.namenode(0, Action::Kill).unwrap();
        // Half of it may have been done.
        given.namenode(1, Action::Pause).unwrap_err();
        given.namenode(2, Action::Cut).unwrap();
        given.datanode(0, Action::Kill).unwrap();
        given.datanode(0, Action::Start).unwrap();
        let left = given.mend();
        assert!(marks.iter().all(|mark| mark.exists()) && given.runs(0));
        let left: Vec<String> = left.iter().map(|why| format!("{why:#}")).collect();
        assert_eq!(left.len(), 1, "{left:?}");
        assert!(left[0].contains("\"join\" of namenodes[2]"), "{left:?}");
    }

    #[test]
    fn documented_cluster_file_parses() {
        let page = include_str!("../../docs/operating/DRILLS.md");
        let from = page.find("```json").unwrap() + "```json".len();
        let text = &page[from..];
        let text = &text[..text.find("```").unwrap()];
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("cluster.json");
        std::fs::write(&path, text).unwrap();
        let given = ExistingCluster::read(&path).unwrap();
        assert!(given.can(Action::Pause) && given.can(Action::Cut) && given.can(Action::Stop));
        assert!(given.can_datanodes(Action::Kill) && given.can_datanodes(Action::Resume));
    }

    #[test]
    fn invalid_cluster_file_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("cluster.json");
        for (text, why) in [
            ("{", "cluster.json"),
            (r#"{"namenodes": []}"#, "at least one NameNode"),
            (r#"{"namenodes": [{"adr": "a:1"}]}"#, "unknown field `adr`"),
        ] {
            std::fs::write(&path, text).unwrap();
            let error = format!("{:#}", ExistingCluster::read(&path).unwrap_err());
            assert!(error.contains(why), "{error}");
        }
        assert!(ExistingCluster::read(&folder.path().join("none")).is_err());
    }
}
