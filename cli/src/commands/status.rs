//! `boomfs status`: nodes, capacity and health.

use crate::admin::jobs::Jobs;
use crate::admin::journals::Undelivered;
use crate::admin::partitions::{self, Impaired, Report};
use crate::admin::storage::Storage;
use crate::admin::{detached, snapshots, state, trash_hints};
use crate::options::ClusterOptions;
use crate::{connection, discovery, output};
use anyhow::Context;
use boomfs_client::{Impairment, NameNodeStatus, NodeId, NodeStatus, Status};
use serde_json::{Value, json};

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    #[command(flatten)]
    cluster: ClusterOptions,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
    /// Accept an answer from any NameNode; a follower may be behind and does not know the state of the other NameNodes
    #[arg(long)]
    stale: bool,
}

/// Prints the cluster status.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let client = connection::observe(&args.cluster, "status", args.stale).await?;
    let reports = partitions::reports(&client).await?;
    let status = total(&reports)?;
    let available = reports.iter().filter(|report| report.status.is_ok());
    let impaired = &available
        .clone()
        .next()
        .context("no partition is available")?
        .impaired;
    let jobs = Jobs::read(
        &Vec::from_iter(available.map(|report| &report.client)),
        &status,
    )
    .await?;
    let storage = Storage::read(&reports).await?;
    let restores = open_restores(&reports).await?;
    let undelivered = Undelivered::read(&reports).await?;
    let schedules = snapshots::failing_schedules(&reports).await?;
    let views = crate::admin::views::failing(&reports).await?;
    let in_trash = trash_hints::of_status(&reports, !space_warnings(&status).is_empty()).await;
    let id = reports.first().map_or(0, |first| first.partition.cluster.0);
    let has_root = |report: &Report| report.partition.number == 0 && report.status.is_ok();
    if !args.stale && reports.iter().any(has_root) {
        detached::mention(&client).await;
    }
    client.close().await?;
    let insecure = discovery::is_insecure(&args.cluster)?;
    let warnings = storage.warnings().chain(undelivered.warning()).chain(views);
    let verdict = overall(&status, &reports, schedules.len(), warnings) + &in_trash;
    if args.json {
        let mut all = as_json(id, &status, impaired);
        if let Some(all) = all.as_object_mut() {
            all.insert("healthy".to_owned(), (verdict == "healthy").into());
            all.insert("verdict".to_owned(), verdict.into());
            all.insert("insecure".to_owned(), insecure.into());
            all.insert(
                "partitions".to_owned(),
                reports.iter().zip(&restores).map(partition_json).collect(),
            );
            all.insert(
                "restoring".to_owned(),
                restores.iter().any(Option::is_some).into(),
            );
            all.insert("failing_schedules".to_owned(), json!(schedules));
            storage.add_to(all);
            undelivered.add_to(all);
            jobs.add_to(all)?;
        }
        return output::json(&all);
    }
    output::line(&format!("cluster {id:016x}: {verdict}"))?;
    for schedule in &schedules {
        output::line(&output::plain(&schedule.to_string()))?;
    }
    undelivered
        .lines()
        .try_for_each(|line| output::line(&line))?;
    for (report, since) in reports.iter().zip(&restores) {
        if let Some(since) = since {
            output::line(&format!(
                "open restore: partition {} was restored as of {} UTC; review it with `boomfs restore status`, then run `boomfs restore finish`",
                partitions::name(&report.partition),
                output::time(*since)
            ))?;
        }
    }
    for report in &reports {
        let name = partitions::name(&report.partition);
        match &report.status {
            Ok(own) if reports.len() == 1 => output::line(&namenodes(own, &report.impaired))?,
            Ok(own) => output::line(&format!(
                "partition {name}: {} inodes\n{}",
                own.space.inodes,
                namenodes(own, &report.impaired)
            ))?,
            Err(why) => output::line(&format!(
                "partition {name}: {why}; its NameNodes: {}",
                output::plain(&report.partition.namenodes.join(","))
            ))?,
        }
    }
    output::line(&nodes(&status, impaired, &storage))?;
    for fact in facts(&status)
        .into_iter()
        .chain(storage.lines(&status))
        .chain(jobs.lines())
    {
        output::line(&fact)?;
    }
    if !space_warnings(&status).is_empty() {
        output::line(
            "hint: a DataNode that is out of inodes or disk quota also reports little free space; see its log and `df -i`",
        )?;
    }
    if insecure {
        output::line("insecure mode: connections are neither authenticated nor encrypted")?;
    }
    Ok(())
}

/// For each partition, the time of the restored state while its restore is open.
async fn open_restores(reports: &[Report]) -> anyhow::Result<Vec<Option<i64>>> {
    let mut all = Vec::new();
    for report in reports {
        all.push(match report.status {
            Ok(_) => state::open_restore_if_readable(&report.client).await?,
            Err(_) => None,
        });
    }
    Ok(all)
}

/// The status of the first partition that has one, with the counts of the others added.
fn total(reports: &[Report]) -> anyhow::Result<Status> {
    let mut all = reports
        .iter()
        .filter_map(|report| report.status.as_ref().ok());
    let mut total = all.next().context("no partition is available")?.clone();
    all.for_each(|status| total.absorb(status));
    Ok(total)
}

/// The one-line health summary of all partitions.
fn overall(
    total: &Status,
    reports: &[Report],
    failing_schedules: usize,
    warnings: impl Iterator<Item = String>,
) -> String {
    let mut wrong = Vec::from_iter(Some(verdict(total)).filter(|verdict| verdict != "healthy"));
    wrong.extend(
        (failing_schedules > 0)
            .then(|| format!("{failing_schedules} snapshot schedule(s) failing")),
    );
    wrong.extend(warnings);
    let mut is_first = true;
    for report in reports {
        let problems = match &report.status {
            Err(_) => vec!["unavailable".to_owned()],
            // `total` has its NameNodes and DataNodes.
            Ok(_) if std::mem::take(&mut is_first) => {
                wrong.extend(impairment_warnings("NameNode", &report.impaired.namenodes));
                wrong.extend(impairment_warnings("DataNode", &report.impaired.datanodes));
                Vec::new()
            }
            Ok(own) => {
                let unseen = live(total).saturating_sub(live(own));
                let unseen =
                    (unseen > 0).then(|| format!("{unseen} live DataNode(s) do not serve it"));
                quorum(own)
                    .into_iter()
                    .chain(unseen)
                    .chain(impairment_warnings("NameNode", &report.impaired.namenodes))
                    .collect()
            }
        };
        let name = partitions::name(&report.partition);
        wrong.extend(
            problems
                .iter()
                .map(|problem| format!("partition {name}: {problem}")),
        );
    }
    if wrong.is_empty() {
        "healthy".into()
    } else {
        wrong.join("; ")
    }
}

fn partition_json((report, restored): (&Report, &Option<i64>)) -> Value {
    let mut object = report.json();
    if let (Some(object), Ok(status)) = (object.as_object_mut(), &report.status) {
        object.insert("restoring".to_owned(), restored.is_some().into());
        let own = as_json(0, status, &report.impaired);
        for key in [
            "namenodes",
            "leader",
            "applied_slot",
            "under_replicated",
            "missing",
            "lost",
        ] {
            object.insert(key.to_owned(), own.get(key).cloned().unwrap_or_default());
        }
    }
    object
}

/// A DataNode is full if its free bytes exceed neither this nor the block size (`blocks/placement.olg`).
const FULL: u64 = 1 << 20;
/// A DataNode is nearly full below its capacity divided by this.
const NEARLY_FULL_DIVISOR: u64 = 20;

fn live(status: &Status) -> usize {
    status.nodes.iter().filter(|node| node.live).count()
}

/// The one-line health summary.
fn verdict(status: &Status) -> String {
    let (live, all) = (live(status), status.nodes.len());
    let wanted = status.space.replication;
    let mut wrong = Vec::new();
    if status.starting {
        wrong.push(
            "starting: in safe mode until the known DataNodes have reported their blocks"
                .to_owned(),
        );
    }
    wrong.extend(quorum(status));
    if live == 0 {
        wrong.push(
            "no DataNode is live, so file data cannot be read or written; start one with `boomfs datanode`"
                .to_owned(),
        );
    } else if (live as u64) < u64::from(wanted) {
        wrong.push(format!(
            "too few DataNodes: {live} live, but the replication factor is {wanted}"
        ));
    } else if live < all {
        wrong.push(format!(
            "{} of {all} DataNodes are not responding",
            all - live
        ));
    }
    wrong.extend(space_warnings(status));
    if status.missing > 0 {
        let away = all - live;
        let wait = match away {
            0 => String::new(),
            _ => format!(
                ", waiting for {away} dead DataNode(s) (restart them or run `boomfs datanode remove`)"
            ),
        };
        wrong.push(format!(
            "{} block(s) without a live replica{wait}",
            status.missing
        ));
    }
    if status.lost > 0 {
        wrong.push(format!(
            "{} byte range(s) lost: see `boomfs lost`",
            status.lost
        ));
    }
    if status.under_replicated > status.missing {
        let few = status.under_replicated - status.missing;
        wrong.push(format!("{few} under-replicated block(s)"));
    }
    if wrong.is_empty() {
        "healthy".into()
    } else {
        wrong.join("; ")
    }
}

fn impairment_warnings(role: &str, impaired: &[Impairment]) -> impl Iterator<Item = String> {
    impaired.iter().map(
        move |Impairment {
                  node, state, cause, ..
              }| match state.as_str() {
            "isolated" => format!("{role} {node} is isolated from DataNodes: check its {cause}"),
            _ => format!("{role} {node} is {state}: check its {cause}"),
        },
    )
}

/// The state of a node that responds.
fn live_state(impaired: &[Impairment], node: NodeId) -> &str {
    impaired
        .iter()
        .find(|one| one.node == node)
        .map_or("live", |one| &one.state)
}

fn namenode_state<'a>(node: &NameNodeStatus, impaired: &'a Impaired) -> &'a str {
    if node.live {
        live_state(&impaired.namenodes, node.node)
    } else {
        "unresponsive"
    }
}

fn datanode_state<'a>(node: &NodeStatus, impaired: &'a Impaired) -> &'a str {
    if node.live {
        live_state(&impaired.datanodes, node.node)
    } else {
        "dead"
    }
}

/// A warning about NameNodes that do not respond.
fn quorum(status: &Status) -> Option<String> {
    let votes = status.namenodes.iter().filter(|n| n.votes);
    let (voters, silent) = (votes.clone().count(), votes.filter(|n| !n.live).count());
    if status.ballot.is_none() || silent == 0 {
        return None;
    }
    let left = match ((voters - 1) / 2).saturating_sub(silent) {
        0 => "one more failure loses the quorum".to_owned(),
        n => format!("the quorum survives {n} more failure(s)"),
    };
    Some(format!(
        "{silent} of {voters} NameNodes are not responding, {left}"
    ))
}

/// Warnings about full and nearly full DataNodes.
fn space_warnings(status: &Status) -> Vec<String> {
    let live = || status.nodes.iter().filter(|node| node.live);
    let named = |has: &dyn Fn(&NodeStatus) -> bool| {
        let nodes = live().filter(|node| has(node));
        let names: Vec<_> = nodes.map(|node| node.node.to_string()).collect();
        names.join(", ")
    };
    let is_full = |node: &NodeStatus| node.free <= FULL.min(status.space.block_size);
    let full = named(&is_full);
    let nearly = named(&|node| !is_full(node) && node.free < node.capacity / NEARLY_FULL_DIVISOR);
    let mut wrong = Vec::new();
    if !full.is_empty() && live().all(is_full) {
        wrong.push(
            "no space: all DataNodes are full, so writes fail; remove files or add a DataNode"
                .to_owned(),
        );
    } else if !full.is_empty() {
        wrong.push(format!("no space on DataNode {full}"));
    }
    if !nearly.is_empty() {
        wrong.push(format!("low space on DataNode {nearly}"));
    }
    wrong
}

fn namenodes(status: &Status, impaired: &Impaired) -> String {
    let mut table = output::table(&["NameNode", "address", "role", "state", "slot", "lag"]);
    for node in &status.namenodes {
        let lag = status.applied_slot.saturating_sub(node.slot);
        table.add_row([
            node.node.to_string(),
            output::plain(&node.addr),
            role(status, node).to_owned(),
            namenode_state(node, impaired).to_owned(),
            node.slot.to_string(),
            lag.to_string(),
        ]);
    }
    table.to_string()
}

fn role(status: &Status, node: &NameNodeStatus) -> &'static str {
    match status.ballot {
        Some((_, leader)) if leader == node.node => "leader",
        _ if node.votes => "follower",
        _ => "learner",
    }
}

/// The disks of a host are adjacent.
fn nodes(status: &Status, impaired: &Impaired, storage: &Storage) -> String {
    let mut columns = vec![
        "DataNode", "address", "host", "rack", "state", "capacity", "free", "blocks", "scrubbed",
        "bad",
    ];
    columns.extend(storage.has_classes().then_some("class"));
    let (mut table, mut nodes) = (output::table(&columns), Vec::from_iter(&status.nodes));
    nodes.sort_by_key(|node| (&node.site.rack, &node.site.host, node.node));
    for node in nodes {
        let class = storage
            .has_classes()
            .then(|| output::plain(storage.class(node.node)));
        table.add_row(
            [
                node.node.to_string(),
                output::plain(&node.addr),
                output::plain(&node.site.host),
                output::plain(&node.site.rack),
                datanode_state(node, impaired).to_owned(),
                output::size(node.capacity),
                output::size(node.free),
                node.blocks.to_string(),
                scrubbed(node),
                node.bad.to_string(),
            ]
            .into_iter()
            .chain(class),
        );
    }
    table.to_string()
}

/// The time of the last complete scrub, and the progress of the current one.
fn scrubbed(node: &NodeStatus) -> String {
    let since = match node.scrubbed_ns {
        0 => "not yet".to_owned(),
        ns => output::time(ns),
    };
    format!("{since}, {} %", node.scrub_percent)
}

fn facts(status: &Status) -> Vec<String> {
    let space = &status.space;
    vec![
        format!(
            "raw space: {} free of {}, replication factor: {}",
            output::size(space.free),
            output::size(space.capacity),
            space.replication
        ),
        format!(
            "inodes: {}, blocks: {}, block size: {}, under-replicated: {}, missing: {}",
            space.inodes,
            space.blocks,
            output::size(space.block_size),
            status.under_replicated,
            status.missing
        ),
        format!(
            "sessions: {}, applied slot: {}, ballot: {}",
            status.sessions,
            status.applied_slot,
            status.ballot.map_or_else(
                || "none".to_owned(),
                |(round, node)| format!("{round} of NameNode {node}")
            )
        ),
    ]
}

fn as_json(id: u64, status: &Status, impaired: &Impaired) -> Value {
    let nodes: Vec<Value> = status
        .nodes
        .iter()
        .map(|node| {
            json!({
                "node": node.node.0, "addr": node.addr, "host": node.site.host, "rack": node.site.rack,
                "live": node.live, "capacity": node.capacity, "free": node.free, "blocks": node.blocks,
                "scrubbed_ns": node.scrubbed_ns, "scrub_percent": node.scrub_percent, "bad": node.bad,
                "state": datanode_state(node, impaired),
            })
        })
        .collect();
    let namenodes: Vec<Value> = status
        .namenodes
        .iter()
        .map(|node| {
            json!({
                "node": node.node.0, "addr": node.addr, "role": role(status, node),
                "votes": node.votes, "live": node.live, "slot": node.slot, "state": namenode_state(node, impaired),
            })
        })
        .collect();
    let space = &status.space;
    json!({
        "cluster": format!("{id:016x}"),
        "healthy": verdict(status) == "healthy",
        "verdict": verdict(status),
        "starting": status.starting,
        "namenodes": namenodes,
        "leader": status.ballot.map(|(_, node)| node.0),
        "ballot": status.ballot.map(|(round, _)| round),
        "datanodes": nodes,
        "live": live(status),
        "under_replicated": status.under_replicated,
        "missing": status.missing,
        "lost": status.lost,
        "sessions": status.sessions,
        "applied_slot": status.applied_slot,
        "capacity": space.capacity,
        "free": space.free,
        "inodes": space.inodes,
        "blocks": space.blocks,
        "replication": space.replication,
        "block_size": space.block_size,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use boomfs_client::{NodeId, StatFs};

    fn status(live: &[bool], missing: u64, under: u64) -> Status {
        let node = |live: &bool| NodeStatus {
            node: Default::default(),
            addr: "a:1".into(),
            site: Default::default(),
            live: *live,
            capacity: 100 << 20,
            free: 50 << 20,
            blocks: 0,
            scrubbed_ns: 0,
            scrub_percent: 0,
            bad: 0,
        };
        Status {
            nodes: live.iter().map(node).collect(),
            space: StatFs {
                replication: 3,
                block_size: 64 << 20,
                ..StatFs::default()
            },
            missing,
            under_replicated: under,
            ..Status::default()
        }
    }

    #[test]
    fn verdict_names_full_datanodes() {
        let with = |free: [u64; 3]| {
            let mut status = status(&[true; 3], 0, 0);
            let nodes = status.nodes.iter_mut().zip(1..).zip(free);
            for ((node, number), free) in nodes {
                node.node = NodeId(number);
                node.free = free << 20;
            }
            verdict(&status)
        };
        assert_eq!(with([5, 50, 100]), "healthy");
        assert_eq!(with([4, 50, 2]), "low space on DataNode 1, 3");
        assert_eq!(
            with([0, 3, 1]),
            "no space on DataNode 1, 3; low space on DataNode 2"
        );
        assert!(with([0, 1, 1]).starts_with("no space: all DataNodes are full"));
    }

    #[test]
    fn verdict_names_each_problem() {
        assert_eq!(verdict(&status(&[true; 3], 0, 0)), "healthy");
        assert_eq!(
            verdict(&status(&[true, true, true, false], 0, 0)),
            "1 of 4 DataNodes are not responding"
        );
        let few = verdict(&status(&[true, false], 1, 3));
        assert_eq!(
            few,
            "too few DataNodes: 1 live, but the replication factor is 3; 1 block(s) without a live replica, \
             waiting for 1 dead DataNode(s) (restart them or run `boomfs datanode remove`); \
             2 under-replicated block(s)"
        );
        assert!(verdict(&status(&[], 0, 0)).starts_with("no DataNode is live"));
        let mut five = status(&[true; 3], 0, 0);
        five.ballot = Some((3, NodeId(1)));
        five.namenodes = (1..=5)
            .map(|node| NameNodeStatus {
                node: NodeId(node),
                addr: "a:1".into(),
                votes: true,
                slot: 1,
                live: node != 4,
            })
            .collect();
        assert_eq!(
            verdict(&five),
            "1 of 5 NameNodes are not responding, the quorum survives 1 more failure(s)"
        );
        assert_eq!(role(&five, &five.namenodes[0]), "leader");
    }
}
