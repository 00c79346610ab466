//! Loads or obtains the certificates of a client.

use super::issuer::Issuer;
use super::{
    ADMIN_FILE, io_with, is_valid, keyring_file, random_id, request_certificate,
    sort_by_preference, spend_token, store,
};
use crate::discovery;
use crate::errors::Unreachable;
use crate::host::Owner;
use crate::options::ClusterOptions;
use crate::options::token::{self, Token};
use anyhow::{Context, bail, ensure};
use boomfs_io::Io;
use boomfs_io::keyring::{self, AUTHORITY};
use boomfs_io::trust::{Credentials, Fingerprint, Principal};
use boomfs_wire::role;
use std::fs::File;
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

/// How long a client waits until a token that it does not need is void.
const SPEND_WAIT: Duration = Duration::from_secs(2);

/// The administrator's credentials in a data directory. In a NameNode's directory, the CA issues them on demand.
fn admin_credentials(data: &Path) -> anyhow::Result<Option<Credentials>> {
    let path = data.join(ADMIN_FILE);
    if data.join(AUTHORITY).exists() {
        // The lock keeps concurrent commands from each issuing a certificate.
        let one = File::open(data.join(AUTHORITY)).with_context(|| data.display().to_string())?;
        one.lock()?;
        let own = Issuer::open(data, false)?.admin(&path)?;
        Owner::of_file(&data.join(AUTHORITY)).give(&path)?;
        return Ok(own);
    }
    Ok(keyring::read(&path)?)
}

/// An [`Io`] with the user's certificates and that of `--data`. Redeems a join token if needed.
pub(crate) async fn client_io(cluster: &ClusterOptions) -> anyhow::Result<Io> {
    client_io_as(cluster, role::MOUNT).await
}

/// Like [`client_io`], for a client that needs a certificate for `role`.
pub(crate) async fn client_io_as(cluster: &ClusterOptions, role: &str) -> anyhow::Result<Io> {
    let io = Io::real();
    if discovery::is_insecure(cluster)? {
        return Ok(io);
    }
    let mut all = keyring::read_all(&keyring::default_dir())?;
    match admin_credentials(&cluster.data) {
        // The certificate of --data takes precedence.
        Ok(own) => drop(all.splice(..0, own)),
        Err(why) if all.is_empty() => return Err(why),
        Err(why) => tracing::warn!(
            "cannot load the certificate in {}: {why:#}",
            cluster.data.display()
        ),
    }
    sort_by_preference(&io, &mut all, role);
    let token = match &cluster.auth.token {
        Some(token) => Some(token.clone()),
        // The variable may be meant for another process.
        None => token::from_environment()?.filter(|token| {
            let mut known = all.iter().filter(|own| is_valid(&io, own));
            !known.any(|own| token.adds_nothing_to(own))
        }),
    };
    if let Some(token) = &token {
        // A token works once, but may remain in /etc/fstab.
        let known = all
            .iter()
            .find(|own| token.is_covered_by(own) && is_valid(&io, own));
        let own = match known {
            Some(own) => {
                if all.iter().all(|own| own.badge().number != token.number()) {
                    let spent = spend_token(&discovery::namenodes(cluster)?, token);
                    // A server or a mount must also start while the cluster is down.
                    _ = tokio::time::timeout(SPEND_WAIT, spent).await;
                }
                own.clone()
            }
            None => redeem_token(&io, cluster, token).await?,
        };
        all.insert(0, own);
    }
    if all.is_empty() {
        discovery::check_reachable(cluster)?;
        bail!(
            "you have no certificate for this cluster; have an administrator run `boomfs token {role} --namenodes {}`, then repeat this command with --token; for a cluster without authentication, pass --insecure",
            discovery::namenodes(cluster)?.join(",")
        );
    }
    io_with(&io, &all)
}

/// An [`Io`] with an observer's certificate. A join token or an administrator's certificate obtains one, which is stored.
pub(crate) async fn observer_io(cluster: &ClusterOptions) -> anyhow::Result<Io> {
    let io = client_io_as(cluster, role::OBSERVER).await?;
    let first = io.badges().into_iter().next();
    if first.is_none_or(|first| first.role == role::OBSERVER && cluster.auth.token.is_some()) {
        return Ok(io);
    }
    let (authority, dir) = (authority(&io, cluster).await?, keyring::default_dir());
    let mut stored = keyring::read_all(&dir)?;
    stored.retain(|own| {
        Some(own.authority()) == authority
            && own.badge().role == role::OBSERVER
            && is_valid(&io, own)
    });
    // An earlier one may have been revoked.
    if let Some(newest) = stored.into_iter().max_by_key(|own| own.expiry().ok()) {
        return io_with(&io, &[newest]);
    }
    let principal = Principal {
        role: role::OBSERVER.to_owned(),
        number: random_id(&io),
    };
    keyring::prepare(&keyring_file(&dir, &principal))?;
    let namenodes = discovery::namenodes(cluster)?;
    let given =
        boomfs_client::request_certificate(&io, &namenodes, &principal, &[], cluster.timeout).await;
    let given = given.context("cannot obtain a certificate for role observer")?;
    store(&dir, &given.credentials)?;
    io_with(&io, &[given.credentials])
}

/// The fingerprint of the cluster's CA; `None` without authentication.
pub(crate) async fn authority(
    io: &Io,
    cluster: &ClusterOptions,
) -> anyhow::Result<Option<Fingerprint>> {
    let (mut silent, mut denied) = (Vec::new(), Ok(()));
    for addr in discovery::namenodes(cluster)? {
        match io.connect(&addr, role::NAMENODE, cluster.timeout).await {
            Ok(stream) => return Ok(stream.authority()),
            Err(why) if why.kind() == ErrorKind::PermissionDenied => denied = Err(why),
            Err(why) => silent.push(why.to_string()),
        }
    }
    denied?;
    let silent = silent.join("; ");
    Err(Unreachable(format!(
        "no NameNode is reachable: {silent}; start one, or give its address with --namenodes HOST:PORT"
    ))
    .into())
}

/// Exchanges a join token for a client certificate and stores it.
async fn redeem_token(
    io: &Io,
    cluster: &ClusterOptions,
    token: &Token,
) -> anyhow::Result<Credentials> {
    let namenodes = discovery::namenodes(cluster)?;
    ensure!(
        !token.is_for_node(),
        "the token is for a {}, not a client; create a client token with `boomfs token mount`",
        token.role
    );
    let principal = Principal {
        role: token.role.clone(),
        number: token.number(),
    };
    keyring::prepare(&keyring_file(&keyring::default_dir(), &principal))?;
    let given = request_certificate(io, &namenodes, &principal, Some(token), &[]).await?;
    store(&keyring::default_dir(), &given.credentials)?;
    Ok(given.credentials)
}
