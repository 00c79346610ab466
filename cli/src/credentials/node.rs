//! Loads or obtains the certificate of a NameNode or DataNode.

use super::issuer::reissue;
use super::{io_with, is_valid, random_id, request_certificate, sort_by_preference, spend_token};
use crate::options::{AuthOptions, token};
use anyhow::{bail, ensure};
use boomfs_io::Io;
use boomfs_io::keyring::{self, AUTHORITY, CERTIFICATE};
use boomfs_io::trust::Principal;
use boomfs_wire::role;
use std::path::{Path, PathBuf};

/// An [`Io`] with the certificate of a NameNode or DataNode. A new node requests its certificate first.
pub(crate) async fn node_io(
    data: &Path,
    role: &str,
    namenodes: &[String],
    auth: &AuthOptions,
) -> anyhow::Result<Io> {
    let io = Io::real();
    if auth.insecure {
        return Ok(io);
    }
    let path = data.join(CERTIFICATE);
    if let Some(mut own) = keyring::read(&path)? {
        if !is_valid(&io, &own) && data.join(AUTHORITY).exists() {
            own = reissue(data, &path)?;
        }
        if let Some(token) = &auth.token {
            ensure!(
                token.authority == own.authority() && !namenodes.is_empty(),
                "this {role} already has a certificate and cannot use up the token, which other users can read; omit --token"
            );
            spend_token(namenodes, token);
        }
        return io_with(&io, &[own]);
    }
    if data.join("identity").exists() {
        bail!(
            "{} has no {CERTIFICATE}; restore the file, or pass --insecure if the cluster was created without authentication",
            data.display()
        );
    }
    if namenodes.is_empty() {
        // The NameNode will report that the directory is not formatted.
        return Ok(io);
    }
    let mut known = keyring::read_all(&keyring::default_dir())?;
    sort_by_preference(&io, &mut known, role::MOUNT);
    let token = match &auth.token {
        Some(token) => Some(token.clone()),
        // If a certificate is available, ignore a token that is meant for another role.
        None => token::from_environment()?.filter(|token| known.is_empty() || token.role == role),
    };
    if token.is_none() && known.is_empty() {
        bail!(
            "this {role} has no certificate; have an administrator run `boomfs token {role} --namenodes {}`, then repeat this command with --token; for a cluster without authentication, pass --insecure",
            namenodes.join(",")
        );
    }
    if let Some(token) = token.as_ref().filter(|token| token.role != role) {
        bail!(
            "the token is for role {}, not {role}; create one with `boomfs token {role}`",
            token.role
        );
    }
    let principal = Principal {
        role: role.to_owned(),
        number: random_id(&io),
    };
    keyring::prepare(&path)?;
    let given = request_certificate(&io, namenodes, &principal, token.as_ref(), &known).await?;
    if let Some(authority) = given.authority {
        keyring::write(&data.join(AUTHORITY), &authority)?;
    }
    keyring::write(&path, given.credentials.to_pem())?;
    io_with(&io, &[given.credentials])
}

/// Obtains the certificate of a new disk. A token that one of `disks` has used is presented with that disk's certificate.
pub(crate) async fn enroll_disk(
    data: &Path,
    disks: &[PathBuf],
    namenodes: &[String],
    auth: &AuthOptions,
) -> anyhow::Result<()> {
    let Err(refusal) = node_io(data, role::DATANODE, namenodes, auth).await else {
        return Ok(());
    };
    let token = auth.token.clone().or(token::from_environment()?);
    let is_used = refusal.downcast_ref().map(boomfs_client::Error::errno)
        == Some(boomfs_client::errno::EACCES);
    let (io, Some(token)) = (Io::real(), token.filter(|_| is_used)) else {
        return Err(refusal);
    };
    for sibling in disks
        .iter()
        .filter_map(|disk| keyring::read(&disk.join(CERTIFICATE)).ok()?)
    {
        let principal = Principal {
            role: role::DATANODE.to_owned(),
            number: random_id(&io),
        };
        let asker = io_with(&io, &[sibling])?;
        let asked = boomfs_client::request_certificate(
            &asker,
            namenodes,
            &principal,
            &token.secret,
            super::REQUEST_TIMEOUT,
        );
        if let Ok(given) = asked.await {
            return Ok(keyring::write(
                &data.join(CERTIFICATE),
                given.credentials.to_pem(),
            )?);
        }
    }
    Err(refusal)
}
