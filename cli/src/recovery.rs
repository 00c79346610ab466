//! Installs metadata from a backup or a surviving NameNode as a new first NameNode.

pub(crate) mod dir_kind;
mod swap;
pub(crate) mod target;

use crate::output;
use boomfs_io::Io;
use boomfs_namenode::server::recovery::Metadata;
use serde_json::json;
use target::Target;

/// Installs the new NameNode, and prints how to start it.
pub(crate) async fn install(
    io: &Io,
    target: &mut Target,
    mut metadata: Metadata,
    key: Option<String>,
    advertise: Option<String>,
    as_json: bool,
) -> anyhow::Result<()> {
    metadata.addr = advertise.unwrap_or(metadata.addr);
    let (cluster, slot) = (format!("{:016x}", metadata.cluster.0), metadata.slot);
    let (time, addr) = (output::time(metadata.time_ns), metadata.addr.clone());
    let insecure = if key.is_none() { " --insecure" } else { "" };
    let partition = metadata.partition.take();
    let replaced = target.install(io, metadata, key).await?;
    let data = target.data().display().to_string();
    if as_json {
        return output::json(&json!({
            "cluster": cluster, "slot": slot, "time": time, "data": data, "addr": addr,
            "partition": partition.map_or_else(|| "/".to_owned(), |own| own.path),
            "replaced": replaced.map(|dir| dir.display().to_string()),
        }));
    }
    let (what, root) = match &partition {
        Some(own) => (
            format!("partition {} ({cluster})", output::plain(&own.path)),
            " --partition-of ROOT_NAMENODES",
        ),
        None => (format!("cluster {cluster}"), ""),
    };
    output::line(&format!("restored {what} as of {time} UTC (slot {slot})"))?;
    if let Some(dir) = replaced {
        output::line(&format!("the previous files are in {}", dir.display()))?;
    }
    let (start, find) = match target.is_up() {
        true => (
            format!("up --mount DIR --data {data}"),
            format!("--data {data}"),
        ),
        false => (
            format!("namenode --data {data} --listen {addr}{root}"),
            format!("--data {data} --namenodes {addr}"),
        ),
    };
    output::line(&format!("start it with: boomfs {start}{insecure}"))?;
    output::line(&format!(
        "then review it with: boomfs restore status {find}{insecure}"
    ))
}
