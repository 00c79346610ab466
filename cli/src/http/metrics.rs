//! The counters of each role under their Prometheus names.

use crate::memory;
use boomfs_client::Client;
use boomfs_console::metrics::Sample::{self, Counter, Gauge, Histogram};
use boomfs_console::metrics::{Snapshot, Source};
use boomfs_datanode::DataNode;
use boomfs_fuse_mount::{Mount, RequestStats};
use boomfs_gateway::Gateway;
use boomfs_io::Io;
use boomfs_namenode::Server;
use boomfs_observer::Observer;
use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// Finite latency buckets: 2 us, 8 us and so on up to 34 s.
const BUCKETS: usize = 13;

fn counter(value: &AtomicU64) -> Sample {
    Counter(value.load(Relaxed) as f64)
}

fn gauge(value: &AtomicU64) -> Sample {
    Gauge(value.load(Relaxed) as f64)
}

fn seconds(nanoseconds: &AtomicU64) -> Sample {
    Counter(nanoseconds.load(Relaxed) as f64 / 1e9)
}

fn add(out: &mut Snapshot, role: &str, labels: &[(&str, &str)], table: &[(&str, Sample, &str)]) {
    for (name, sample, help) in table {
        out.add(
            &format!("boomfs_{role}_{name}"),
            help,
            labels,
            sample.clone(),
        );
    }
}

/// The metrics of a NameNode. The label tells apart the nodes of one `up`.
#[rustfmt::skip]
pub(crate) fn namenode(server: &Server) -> Source {
    let (m, address) = (server.metrics().clone(), server.addr().to_owned());
    Box::new(move |out| add(out, "namenode", &[("address", &address)], &[
        ("id", gauge(&m.node), "The node's number, or 0 if it is not a member."),
        ("open_connections", gauge(&m.connections_open), "Open connections."),
        ("connections", counter(&m.connections_total), "Connections accepted."),
        ("refused_connections", counter(&m.connections_refused), "Connections refused."),
        ("slow_connections", counter(&m.connections_slow), "Connections closed because the peer did not read."),
        ("malformed_frames", counter(&m.malformed_frames), "Malformed frames received."),
        ("commands", counter(&m.commands), "Write requests received."),
        ("reads", counter(&m.reads), "Read requests received."),
        ("no_space_commands", counter(&m.commands_no_space), "Write requests refused because the log disk is full."),
        ("queries", counter(&m.queries), "Queries started."),
        ("runs", counter(&m.runs), "Runs of the rules."),
        ("ticks", counter(&m.ticks), "Ticks in all runs."),
        ("run_seconds", seconds(&m.run_ns), "Time spent running rules."),
        ("dropped_runs", counter(&m.runs_dropped), "Runs rolled back for exceeding a limit."),
        ("rule_errors", counter(&m.rule_errors), "Expressions in rules that failed."),
        ("rule_conflicts", counter(&m.rule_conflicts), "Conflicting writes to one key in one tick."),
        ("invariant_violations", counter(&m.rule_violations), "Violations of invariants."),
        ("bad_payloads", counter(&m.bad_payloads), "Messages from rules that could not be encoded."),
        ("dropped_messages", counter(&m.messages_dropped), "Messages addressed to closed connections."),
        ("applied_slot", gauge(&m.applied_slot), "The last log slot applied."),
        ("peer_messages", counter(&m.peer_messages), "Messages received from other NameNodes."),
        ("dropped_peer_messages", counter(&m.peer_messages_dropped), "Messages to other NameNodes that were dropped."),
        ("elections_won", counter(&m.elections), "Times this node became the leader."),
        ("log_entry", gauge(&m.log_entry), "The last log entry on disk."),
        ("log_syncs", counter(&m.log_groups), "Group commits of the log."),
        ("log_written_bytes", counter(&m.log_bytes), "Bytes written to the log."),
        ("log_sync_seconds", seconds(&m.log_ns), "Time spent writing and syncing the log."),
        ("log_full", counter(&m.log_full), "Times the disk had no space for a log segment."),
        ("checkpoints", counter(&m.checkpoints), "Checkpoints written."),
        ("failed_checkpoints", counter(&m.checkpoints_failed), "Checkpoints that failed."),
        ("checkpoint_slot", gauge(&m.checkpoint_slot), "The log slot of the newest checkpoint."),
    ]))
}

/// The metrics of a DataNode.
#[rustfmt::skip]
pub(crate) fn datanode(node: &DataNode) -> Source {
    let (m, address) = (node.metrics(), node.addr());
    Box::new(move |out| add(out, "datanode", &[("address", &address)], &[
        ("connections", counter(&m.connections), "Connections accepted."),
        ("refused_connections", counter(&m.connections_refused), "Connections refused."),
        ("malformed_frames", counter(&m.malformed_frames), "Malformed frames received."),
        ("pipelines", counter(&m.pipelines), "Write pipelines opened."),
        ("fenced_writes", counter(&m.fenced), "Writes refused because a newer pipeline has the block."),
        ("packets", counter(&m.packets), "Packets written."),
        ("written_bytes", counter(&m.bytes_written), "Bytes written to replicas."),
        ("bad_packets", counter(&m.bad_packets), "Packets refused for a wrong checksum."),
        ("reads", counter(&m.reads), "Reads served."),
        ("read_bytes", counter(&m.bytes_read), "Bytes read from replicas."),
        ("bad_replicas", counter(&m.bad_replicas), "Replicas found corrupt or unreadable."),
        ("deleted_replicas", counter(&m.deleted), "Replicas moved to the trash."),
        ("sent_copies", counter(&m.copies_sent), "Replicas copied to other DataNodes."),
        ("received_copies", counter(&m.copies_received), "Replicas copied from other DataNodes."),
        ("journal_records", counter(&m.journal_records), "Records written to the journal."),
        ("journal_syncs", counter(&m.journal_syncs), "Syncs of the journal."),
        ("replica_syncs", counter(&m.replica_syncs), "Syncs of replica files."),
        ("orders", counter(&m.orders), "Orders from the leader that were executed."),
        ("stale_orders", counter(&m.orders_stale), "Orders ignored because they came from a former leader."),
    ]))
}

/// The metrics of an observer. Only the one that coordinates has those of the views.
#[rustfmt::skip]
pub(crate) fn observer(observer: &Observer) -> Source {
    let (monitor, address) = (observer.monitor(), observer.addr().to_owned());
    Box::new(move |out| {
        let now = monitor();
        add(out, "observer", &[("address", &address)], &[
            ("state_bytes", Gauge(now.bytes as f64), "Memory of this process's arrangements."),
        ]);
        for view in &now.views {
            add(out, "view", &[("view", &view.name)], &[
                ("current", Gauge((view.state == "current").into()), "Whether the view is loaded and follows all partitions."),
                ("rows", Gauge(view.rows as f64), "Rows of the view."),
                ("state_bytes", Gauge(view.bytes as f64), "Memory of the view on all observers."),
            ]);
        }
    })
}

/// The metrics of an HDFS gateway. The methods of WebHDFS are in capitals.
#[rustfmt::skip]
pub(crate) fn gateway(gateway: &Gateway) -> Source {
    let (m, monitor, address) = (gateway.metrics(), gateway.monitor(), gateway.addr().to_owned());
    Box::new(move |out| {
        let (writers, has_leader) = monitor();
        add(out, "gateway", &[("address", &address)], &[
            ("has_leader", Gauge(has_leader.into()), "Whether the gateway can reach the leader."),
            ("open_writes", Gauge(writers as f64), "Files whose data the gateway is receiving."),
            ("connections", counter(&m.connections), "Connections accepted for hdfs:// clients."),
            ("refused_logins", counter(&m.refused_logins), "Connections, calls and transfers refused for their user or token."),
            ("read_bytes", counter(&m.read_bytes), "File data sent to clients."),
            ("short_circuit_bytes", counter(&m.short_circuit_bytes), "The part of it that was read from replica files on this machine."),
            ("written_bytes", counter(&m.written_bytes), "File data received from clients."),
            ("pipeline_recoveries", counter(&m.recoveries), "Write pipelines that clients recovered through this gateway."),
        ]);
        for (method, calls) in m.calls() {
            add(out, "gateway", &[("address", &address), ("method", &method)], &[
                ("calls", Counter(calls.total as f64), "Calls and WebHDFS requests that have ended."),
                ("failed_calls", Counter(calls.failed as f64), "Those that ended with an exception."),
                ("call_seconds", Counter(calls.time_ns as f64 / 1e9), "Time spent on them."),
            ]);
        }
    })
}

/// The metrics of a mount and its client.
#[rustfmt::skip]
pub(crate) fn mount(mount: &Mount, client: &Client) -> Source {
    let (monitor, client) = (mount.monitor(), client.clone());
    Box::new(move |out| {
        let (t, journal) = (client.traffic(), client.journal().stats());
        add(out, "mount", &[], &[
            ("namenode_reads", Counter(t.questions as f64), "Read requests sent to NameNodes."),
            ("namenode_commands", Counter(t.commands as f64), "Write requests sent to NameNodes."),
            ("pending_commands", Gauge(t.undecided as f64), "Write requests that are not committed yet."),
            ("datanode_requests", Counter(t.requests as f64), "Requests sent to DataNodes."),
            ("written_bytes", Counter(t.written_bytes as f64), "File data sent to DataNodes, before replication."),
            ("read_bytes", Counter(t.read_bytes as f64), "File data received from DataNodes."),
            ("journal_entries", Gauge((journal.operations + journal.writes) as f64), "Acknowledged operations and writes that the cluster has not stored yet."),
            ("journal_bytes", Gauge(journal.bytes as f64), "Size of the journal on the local disk."),
            ("journal_failed", Gauge(journal.has_failed.into()), "1 while the journal cannot be written, so that calls wait for the cluster."),
            ("conflicts", Counter(journal.conflicts as f64), "Acknowledged changes that could not be applied, and are kept in lost+found."),
        ]);
        for (call, served) in monitor.calls() {
            let latency = Histogram { sum: monitor.time_in(call).as_secs_f64(), buckets: buckets(&served) };
            add(out, "mount", &[("operation", serde_json::json!(call).as_str().unwrap_or_default())], &[
                ("request_duration_seconds", latency, "Time to answer FUSE requests."),
                ("requests_in_flight", Gauge(served.waiting() as f64), "FUSE requests that are not answered yet."),
            ]);
        }
    })
}

/// Merges the mount's power-of-two buckets in pairs.
fn buckets(served: &RequestStats) -> Vec<(f64, u64)> {
    let mut counts = served.spans.chunks(2).map(|pair| pair.iter().sum::<u64>());
    let bounds = (0..BUCKETS).map(|n| f64::from(2u32 << (2 * n)) / 1e6);
    let mut buckets: Vec<_> = bounds.zip(&mut counts).collect();
    buckets.push((f64::INFINITY, counts.sum()));
    buckets
}

/// The version, and the standard process metrics.
#[rustfmt::skip]
pub(crate) fn process() -> Source {
    let started = Io::real().now_ns() as f64 / 1e9;
    Box::new(move |out| {
        out.add("boomfs_build_info", "The version of boomfs.", &[("version", env!("CARGO_PKG_VERSION"))], Gauge(1.0));
        let cpu = clock_gettime(ClockId::ProcessCPUTime);
        let cpu = cpu.tv_sec as f64 + cpu.tv_nsec as f64 / 1e9;
        let open = std::fs::read_dir("/proc/self/fd").ok().map(Iterator::count);
        let limit = getrlimit(Resource::Nofile).current;
        for (name, sample, help) in [
            ("process_start_time_seconds", Some(Gauge(started)), "When the process began to serve, since the epoch."),
            ("process_cpu_seconds", Some(Counter(cpu)), "User and system CPU time."),
            ("process_resident_memory_bytes", memory::resident_bytes().map(|bytes| Gauge(bytes as f64)), "Resident memory."),
            ("process_open_fds", open.map(|n| Gauge(n as f64)), "Open file descriptors."),
            ("process_max_fds", limit.map(|n| Gauge(n as f64)), "The limit of open file descriptors."),
        ] {
            if let Some(sample) = sample {
                out.add(name, help, &[], sample);
            }
        }
    })
}
