//! `boomfs datanode add-disk`, and the checks that keep a service from writing below the mount point of a missing disk.

use crate::options::{AuthOptions, ClusterOptions};
use crate::{credentials, discovery, output};
use anyhow::{Context, anyhow, ensure};
use boomfs_io::{Io, keyring};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Holds the storage class, or nothing. It also marks a directory as formatted before its first start.
const CLASS_FILE: &str = "class";

#[derive(clap::Args, Debug)]
pub(crate) struct Add {
    /// Data directories, one on each disk; created if missing. Those that are formatted already stay as they are
    #[arg(value_name = "DIR", required = true)]
    directories: Vec<PathBuf>,
    /// Storage class of the new disks, such as ssd
    #[arg(long, value_name = "NAME", value_parser = class_name)]
    class: Option<String>,
    #[command(flatten)]
    cluster: ClusterOptions,
}

pub(crate) fn class_name(text: &str) -> Result<String, &'static str> {
    let name = boomfs_io::text::trim(text).to_ascii_lowercase();
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    match (1..=64).contains(&name.len()) && name.bytes().all(is_allowed) {
        true => Ok(name),
        false => Err("a storage class must have 1 to 64 letters, digits, dashes or underscores"),
    }
}

pub(crate) async fn add(args: Add) -> anyhow::Result<()> {
    let (namenodes, mut auth) = (
        discovery::namenodes(&args.cluster)?,
        args.cluster.auth.clone(),
    );
    auth.insecure = discovery::is_insecure(&args.cluster)?;
    let were_formatted = Vec::from_iter(args.directories.iter().map(|data| is_formatted(data)));
    format(&args.directories, args.class.as_deref(), &namenodes, &auth).await?;
    for (data, was_formatted) in args.directories.iter().zip(were_formatted) {
        let outcome = if was_formatted {
            "formatted already"
        } else {
            "formatted"
        };
        output::line(&format!("{}: {outcome}", data.display()))?;
    }
    output::line(
        "add the directories to `data` in the configuration, and send the DataNode service SIGHUP, or restart it if it has only one disk",
    )
}

/// Formats the directories that are not formatted yet. One token serves all of them.
pub(crate) async fn format(
    directories: &[PathBuf],
    class: Option<&str>,
    namenodes: &[String],
    auth: &AuthOptions,
) -> anyhow::Result<()> {
    let new = Vec::from_iter(directories.iter().filter(|data| !is_formatted(data)));
    for data in new.iter().filter(|data| data.exists()) {
        boomfs_datanode::cluster_of(&Io::real(), data).await?;
    }
    for data in new {
        let formatted = async {
            credentials::enroll_disk(data, directories, namenodes, auth).await?;
            anyhow::Ok(keyring::write(
                &data.join(CLASS_FILE),
                &format!("{}\n", class.unwrap_or_default()),
            )?)
        };
        formatted
            .await
            .with_context(|| format!("cannot format {}", data.display()))?;
    }
    Ok(())
}

/// A directory that cannot be examined is not taken for a new one.
pub(crate) fn is_formatted(data: &Path) -> bool {
    ["identity", CLASS_FILE]
        .iter()
        .any(|name| data.join(name).try_exists().unwrap_or(true))
}

/// Makes a formatted directory the working directory, and returns its relative path. That path stays on the disk even if
/// the disk is unmounted.
pub(crate) fn enter(data: &Path) -> anyhow::Result<PathBuf> {
    let here = PathBuf::from(".");
    let is_usable = match std::env::set_current_dir(data) {
        Ok(()) => is_formatted(&here),
        Err(why) if why.kind() == ErrorKind::NotFound => false,
        Err(why) => return Err(why).with_context(|| format!("cannot enter {}", data.display())),
    };
    ensure!(
        is_usable,
        "{} is not formatted; mount its disk, or run `boomfs datanode add-disk` on it if the disk is new",
        data.display()
    );
    Ok(here)
}

/// The storage class that is stored in a directory.
pub(crate) fn class(data: &Path) -> anyhow::Result<Option<String>> {
    let path = data.join(CLASS_FILE);
    match boomfs_io::text::read(&path) {
        Ok(text) if text.trim().is_empty() => Ok(None),
        Ok(text) => class_name(&text)
            .map(Some)
            .map_err(|why| anyhow!("{}: {why}", path.display())),
        Err(_) if !path.exists() => Ok(None),
        Err(why) => Err(why).with_context(|| format!("cannot read {}", path.display())),
    }
}

/// Completes when the directory of a running DataNode has vanished.
pub(crate) async fn until_unmounted(data: &Path) -> anyhow::Error {
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let identity = data.join("identity");
        let found = tokio::task::spawn_blocking(|| std::fs::metadata(identity)).await;
        if matches!(found, Ok(Err(why)) if why.kind() == ErrorKind::NotFound) {
            return anyhow!(
                "{} has lost its files; mount its disk again",
                data.display()
            );
        }
    }
}
