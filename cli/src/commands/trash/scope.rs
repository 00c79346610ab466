//! Where to look for the trash entries below a path.

use crate::admin::partitions;
use crate::options::RemotePath;
use boomfs_client::Client;
use boomfs_wire::text;

/// The path with a trailing slash, as an Overlog string.
pub(crate) fn prefix(path: &RemotePath) -> String {
    let mut bytes = path.bytes();
    if path.name().is_some() {
        bytes.push(b'/');
    }
    text::literal(&bytes)
}

/// The partitions whose trash can have entries at or below a path. The root partition keeps those that were deleted
/// before a directory became a partition.
pub(crate) async fn partitions_with_entries(
    client: &Client,
    path: &RemotePath,
) -> anyhow::Result<Vec<Client>> {
    let under = partitions::under(client, path).await?;
    let holds = |number| number == 0 || under.iter().any(|(own, ..)| own.number == number);
    let scope = client.scope().await?.into_iter();
    Ok(scope
        .filter_map(|(partition, client)| holds(partition.number).then_some(client))
        .collect())
}
