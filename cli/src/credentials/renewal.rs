//! Renews certificates before they expire.

use super::{DAY, RENEW_BELOW, REQUEST_TIMEOUT, io_with, user_files};
use crate::discovery;
use crate::options::ClusterOptions;
use anyhow::ensure;
use boomfs_client::request_certificate;
use boomfs_io::trust::Credentials;
use boomfs_io::{Io, keyring};
use boomfs_wire::role;
use rustix::process::geteuid;
use std::fs::{File, TryLockError};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::task::JoinSet;

/// How long a command waits for an early renewal.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Spawns a task that checks daily whether the certificates need renewal. `namenodes` returns the current addresses.
pub(crate) fn spawn_renewal(
    io: &Io,
    files: Vec<PathBuf>,
    namenodes: impl Fn() -> Vec<String> + Send + 'static,
) {
    let io = io.clone();
    boomfs_io::spawn(async move {
        let mut may_be_newer = false;
        loop {
            let namenodes = namenodes();
            if let Err(why) = renew(&io, &files, &namenodes, may_be_newer).await {
                tracing::warn!("certificate renewal failed: {why:#}; retrying in 24 hours");
            }
            io.sleep(DAY).await;
            may_be_newer = true;
        }
    });
}

/// Addresses for [`spawn_renewal`] that never change.
pub(crate) fn fixed_addresses(namenodes: Vec<String>) -> impl Fn() -> Vec<String> + Send {
    move || namenodes.clone()
}

/// Renews the user's certificates if they are due, since no daemon may be doing so. A failure is only a warning.
pub(crate) async fn renew_if_due(io: &Io, cluster: &ClusterOptions) {
    let renewing = async {
        renew(
            io,
            &user_files(cluster)?,
            &discovery::namenodes(cluster)?,
            false,
        )
        .await
    };
    let renewed = io.timeout(RENEWAL_TIMEOUT, renewing).await;
    if let Err(why) = renewed.unwrap_or_else(|late| Err(late.into())) {
        tracing::warn!("certificate renewal failed: {why:#}");
    }
}

/// Renews the certificates that are due. With `may_be_newer`, also reloads those that another process has renewed.
async fn renew(
    io: &Io,
    files: &[PathBuf],
    namenodes: &[String],
    may_be_newer: bool,
) -> anyhow::Result<()> {
    if io.badges().is_empty() {
        // Insecure mode.
        return Ok(());
    }
    let mut all = Vec::new();
    for file in files {
        all.extend(keyring::read(file)?.map(|own| (file, own)));
    }
    let (mut renewed, mut outcome) = (false, Ok(()));
    for (file, own) in &mut all {
        // An expired certificate cannot authenticate its own renewal.
        if own.are_good_for(io, RENEW_BELOW)? || !own.are_good_for(io, Duration::ZERO)? {
            continue;
        }
        match renew_one(io, file, own, namenodes).await {
            Ok(Some(new)) => (*own, renewed) = (new, true),
            Ok(None) => {}
            // This certificate may be revoked, so continue with the others.
            Err(why) => outcome = Err(why.context(file.display().to_string())),
        }
    }
    if renewed || may_be_newer && !all.is_empty() {
        let mut all: Vec<Credentials> = all.into_iter().map(|(_, own)| own).collect();
        // Keep the order: connections use the first certificate that matches the cluster.
        let principals = io.badges();
        // The file of the active certificate was removed, but open sessions are bound to it.
        if let Some(first) = principals.first()
            && !all.iter().any(|own| own.badge() == first)
        {
            return outcome;
        }
        let place = |own: &Credentials| {
            principals
                .iter()
                .position(|principal| principal == own.badge())
        };
        all.sort_by_key(|own| place(own).unwrap_or(usize::MAX));
        io.renew(&all)?;
    }
    outcome
}

/// Renews one file. Returns `None` if it belongs to another cluster or user, or another process is renewing it.
async fn renew_one(
    io: &Io,
    file: &Path,
    own: &Credentials,
    namenodes: &[String],
) -> anyhow::Result<Option<Credentials>> {
    let lock = File::open(file)?;
    // Replacing the file would change its owner.
    if lock.metadata()?.uid() != geteuid().as_raw() {
        return Ok(None);
    }
    if let Err(TryLockError::WouldBlock) = lock.try_lock() {
        return Ok(None);
    }
    // The request must be authenticated with the very certificate that it renews.
    let io = io_with(io, std::slice::from_ref(own))?;
    let Some(addr) = first_to_answer(&io, namenodes).await else {
        return Ok(None);
    };
    let given = request_certificate(&io, &[addr], own.badge(), &[], REQUEST_TIMEOUT).await?;
    ensure!(
        given.credentials.expiry()? >= own.expiry()?,
        "the new certificate would expire before the current one; check the clocks of this machine and the NameNodes"
    );
    keyring::write(file, given.credentials.to_pem())?;
    tracing::info!("renewed the certificate in {}", file.display());
    Ok(Some(given.credentials))
}

/// The first NameNode to respond, or `None` if none does or the certificate is rejected.
async fn first_to_answer(io: &Io, namenodes: &[String]) -> Option<String> {
    let mut asked = JoinSet::new();
    for addr in namenodes {
        let (io, addr) = (io.clone(), addr.clone());
        asked.spawn(async move {
            (
                io.connect(&addr, role::NAMENODE, REQUEST_TIMEOUT).await,
                addr,
            )
        });
    }
    while let Some(answer) = asked.join_next().await {
        match answer {
            Ok((Ok(_), addr)) => return Some(addr),
            Ok((Err(why), _)) if why.kind() == ErrorKind::PermissionDenied => return None,
            _ => {}
        }
    }
    None
}
