//! `boomfs drill init`: writes the cluster file of a running cluster, for nodes that use the packaged systemd units.

use crate::errors::usage;
use crate::log::note;
use crate::options::ClusterOptions;
use crate::output::shell_quoted;
use crate::{connection, output};
use anyhow::Context;
use boomfs_io::address::split;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::path::PathBuf;

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Cluster file to create [default: print it]
    file: Option<PathBuf>,
    #[command(flatten)]
    cluster: ClusterOptions,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    if args.cluster.partition.is_some() {
        return Err(usage(
            "a drill works in the root partition; omit --partition",
        ));
    }
    let client = connection::observe(&args.cluster, "drill init", false).await?;
    let status = client.status().await;
    client.close().await?;
    let status = status?;
    for dead in status.nodes.iter().filter(|node| !node.live) {
        note!(
            "boomfs: the DataNode at {} is dead, and was left out",
            output::plain(&dead.addr)
        );
    }
    let namenodes = Vec::from_iter(status.namenodes.iter().map(|node| node.addr.as_str()));
    let live = status.nodes.iter().filter(|node| node.live);
    let datanodes = Vec::from_iter(live.map(|node| node.addr.as_str()));
    warn_of_shared_hosts("NameNodes", &namenodes);
    warn_of_shared_hosts("DataNodes", &datanodes);
    let text = serde_json::to_string_pretty(&cluster_file(&namenodes, &datanodes))?;
    let Some(path) = &args.file else {
        return output::line(&text);
    };
    let written = std::fs::File::create_new(path).and_then(|mut file| writeln!(file, "{text}"));
    written
        .with_context(|| format!("cannot create {}, which must be a new file", path.display()))?;
    output::line(&format!(
        "wrote {0}; review its commands, and then run: boomfs drill kill-leader --cluster {0}",
        path.display()
    ))
}

fn warn_of_shared_hosts(kind: &str, addrs: &[&str]) {
    let mut seen = BTreeSet::new();
    let hosts = addrs.iter().map(|addr| split(addr).0);
    for host in BTreeSet::from_iter(hosts.filter(|host| !seen.insert(*host))) {
        note!(
            "boomfs: {} has several {kind}, but only one can use the packaged unit; edit their commands",
            output::plain(host)
        );
    }
}

fn cluster_file(namenodes: &[&str], datanodes: &[&str]) -> Value {
    let ports = BTreeSet::from_iter(namenodes.iter().filter_map(|addr| port(addr)));
    let namenode = |addr: &&str| {
        let mut entry = unit_commands(addr, "boomfs-namenode");
        entry.extend([
            ("addr", (*addr).to_owned()),
            (
                "stop",
                remote(addr, &["systemctl stop boomfs-namenode".to_owned()]),
            ),
            ("cut", remote(addr, &firewall(addr, "-I", &ports))),
            ("join", remote(addr, &firewall(addr, "-D", &ports))),
        ]);
        entry
    };
    json!({
        "namenodes": Vec::from_iter(namenodes.iter().map(namenode)),
        "datanodes": Vec::from_iter(datanodes.iter().map(|addr| unit_commands(addr, "boomfs-datanode"))),
    })
}

fn port(addr: &str) -> Option<u16> {
    split(addr).1?.parse().ok()
}

fn unit_commands(addr: &str, unit: &str) -> BTreeMap<&'static str, String> {
    let systemctl = |verbs: &[&str]| {
        remote(
            addr,
            &Vec::from_iter(verbs.iter().map(|verb| format!("systemctl {verb} {unit}"))),
        )
    };
    BTreeMap::from([
        // `stop` cancels the automatic restart, and `reset-failed` clears the count of recent starts, which is limited.
        ("kill", systemctl(&["kill -s KILL", "stop"])),
        ("start", systemctl(&["start", "reset-failed"])),
        ("pause", systemctl(&["kill -s STOP"])),
        ("resume", systemctl(&["kill -s CONT"])),
    ])
}

/// Inserts or deletes the rules that drop packets to a NameNode, and from its host to the ports of all.
fn firewall(addr: &str, change: &str, all_ports: &BTreeSet<u16>) -> Vec<String> {
    let tool = if split(addr).0.contains(':') {
        "ip6tables"
    } else {
        "iptables"
    };
    let incoming = port(addr).map(|port| ("INPUT", port));
    let rules = incoming
        .into_iter()
        .chain(all_ports.iter().map(|port| ("OUTPUT", *port)));
    rules
        .map(|(chain, port)| format!("{tool} {change} {chain} -p tcp --dport {port} -j DROP"))
        .collect()
}

/// Runs commands as root on a node's host. Nodes choose their own addresses, so the host must stay one operand.
fn remote(addr: &str, commands: &[String]) -> String {
    let script = format!("sudo -n {}", commands.join(" && sudo -n "));
    format!(
        "ssh -o BatchMode=yes -- {} {}",
        shell_quoted(split(addr).0),
        shell_quoted(&script)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The arguments that ssh would get.
    fn ssh_arguments(command: &Value) -> String {
        let script = format!(
            "ssh() {{ printf '<%s>' \"$@\"; }}; {}",
            command.as_str().unwrap()
        );
        let output = std::process::Command::new("sh")
            .args(["-c", &script])
            .output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    }

    #[test]
    fn a_host_reaches_ssh_as_one_operand() {
        let file = cluster_file(&["[::1]:8020"], &["-o x'$(echo y):9866"]);
        assert_eq!(
            ssh_arguments(&file["datanodes"][0]["pause"]),
            "<-o><BatchMode=yes><--><-o x'$(echo y)><sudo -n systemctl kill -s STOP boomfs-datanode>"
        );
        assert_eq!(
            ssh_arguments(&file["namenodes"][0]["cut"]),
            "<-o><BatchMode=yes><--><::1><sudo -n ip6tables -I INPUT -p tcp --dport 8020 -j DROP && \
             sudo -n ip6tables -I OUTPUT -p tcp --dport 8020 -j DROP>"
        );
    }
}
