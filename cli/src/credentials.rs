//! The certificates of this process.

mod client;
mod issuer;
mod node;
mod renewal;

pub(crate) use client::{authority, client_io, client_io_as, observer_io};
pub(crate) use issuer::{Issuer, read_authority, reissue};
pub(crate) use node::{enroll_disk, node_io};
pub(crate) use renewal::{fixed_addresses, renew_if_due, spawn_renewal};

use crate::options::ClusterOptions;
use crate::options::token::Token;
use anyhow::Context;
use boomfs_io::trust::{CERTIFICATE_LIFETIME, Credentials, Keys, Principal};
use boomfs_io::{Io, keyring};
use boomfs_wire::role;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The administrator's credentials in a data directory.
pub(crate) const ADMIN_FILE: &str = "client.pem";
const DAY: Duration = Duration::from_secs(24 * 3600);
/// Credentials with less remaining validity are renewed, which happens 90 days after issue.
const RENEW_BELOW: Duration = CERTIFICATE_LIFETIME.saturating_sub(DAY.saturating_mul(90));
const SPEND_PAUSE: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// A random certificate ID. A node's ID also identifies its data directory.
fn random_id(io: &Io) -> u64 {
    (io.random_u64() >> 1).max(1)
}

fn io_with(io: &Io, all: &[Credentials]) -> anyhow::Result<Io> {
    Ok(io.with_keys(Arc::new(Keys::new(all)?)))
}

/// Requests a certificate, authenticating with a join token or with existing credentials.
async fn request_certificate(
    io: &Io,
    namenodes: &[String],
    principal: &Principal,
    token: Option<&Token>,
    known: &[Credentials],
) -> anyhow::Result<boomfs_client::Admission> {
    let asker = match token {
        Some(token) => io.with_keys(Arc::new(Keys::enrolling(token.authority)?)),
        None => io_with(io, known)?,
    };
    let secret = token.map(|token| token.secret).unwrap_or_default();
    let asked =
        boomfs_client::request_certificate(&asker, namenodes, principal, &secret, REQUEST_TIMEOUT)
            .await;
    asked.with_context(|| format!("cannot obtain a certificate for role {}", principal.role))
}

/// Makes a token void that this process does not need. Other users can read it in the arguments, and would otherwise get
/// a certificate for it. The task tries until the cluster has answered.
pub(crate) fn spend_token(namenodes: &[String], token: &Token) -> tokio::task::JoinHandle<()> {
    let (io, namenodes, token) = (Io::real(), namenodes.to_vec(), token.clone());
    let principal = Principal {
        role: token.role.clone(),
        number: if token.is_for_node() {
            random_id(&io)
        } else {
            token.number()
        },
    };
    boomfs_io::spawn(async move {
        loop {
            let asked = request_certificate(&io, &namenodes, &principal, Some(&token), &[]).await;
            match asked.as_ref().map_err(|why| why.downcast_ref()) {
                Ok(given) if !token.is_for_node() => {
                    // The next start finds this certificate, and does not ask again.
                    return drop(store(&keyring::default_dir(), &given.credentials));
                }
                Ok(_) | Err(Some(boomfs_client::Error::Refused(_))) => return,
                Err(_) => io.sleep(SPEND_PAUSE).await,
            }
        }
    })
}

fn is_valid(io: &Io, own: &Credentials) -> bool {
    own.are_good_for(io, Duration::ZERO).unwrap_or(false)
}

/// Sorts valid certificates first, and among them those of an administrator and then those of `role`. An observer's
/// allows only queries, so other clients use it last.
fn sort_by_preference(io: &Io, all: &mut [Credentials], role: &str) {
    let parts = [role::ADMIN, role];
    all.sort_by_cached_key(|own| {
        let place = parts.iter().position(|role| *role == own.badge().role);
        (
            !is_valid(io, own),
            place.unwrap_or(parts.len()),
            own.badge().role == role::OBSERVER,
        )
    });
}

/// The files that may hold the user's credentials.
pub(crate) fn user_files(cluster: &ClusterOptions) -> anyhow::Result<Vec<PathBuf>> {
    let mut all = vec![cluster.data.join(ADMIN_FILE)];
    all.extend(keyring::files(&keyring::default_dir())?);
    Ok(all)
}

/// Stores credentials in the user's keyring.
fn store(dir: &Path, credentials: &Credentials) -> anyhow::Result<()> {
    let file = keyring_file(dir, credentials.badge());
    Ok(keyring::write(&file, credentials.to_pem())?)
}

fn keyring_file(dir: &Path, principal: &Principal) -> PathBuf {
    dir.join(format!("{}.pem", principal.number))
}
