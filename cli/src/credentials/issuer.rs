//! Issues certificates offline, from a NameNode's data directory.

use super::{RENEW_BELOW, io_with, random_id, store};
use anyhow::{Context, bail, ensure};
use boomfs_io::Io;
use boomfs_io::keyring::{self, AUTHORITY, CERTIFICATE};
use boomfs_io::trust::{Authority, Credentials, Principal};
use boomfs_wire::role;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Issues certificates with direct access to the cluster's CA key.
pub(crate) struct Issuer {
    io: Io,
    /// `None` in insecure mode.
    authority: Option<Authority>,
}

impl Issuer {
    /// Loads the CA from a NameNode's data directory, or creates one if the directory is new. Fails if `insecure` does
    /// not match how the cluster was created.
    pub(crate) fn open(data: &Path, insecure: bool) -> anyhow::Result<Issuer> {
        let io = Io::real();
        let path = data.join(AUTHORITY);
        let authority = if insecure {
            ensure!(
                !path.exists() && !data.join(CERTIFICATE).exists(),
                "{} belongs to a cluster with certificates, and authentication cannot be turned off; omit --insecure",
                data.display()
            );
            None
        } else if path.exists() {
            let text = std::fs::read(&path);
            let text = text.with_context(|| format!("cannot read {}", path.display()))?;
            Some(Authority::from_pem(&text).with_context(|| path.display().to_string())?)
        } else if data.join("identity").exists() {
            ensure!(
                !data.join(CERTIFICATE).exists(),
                "{} is missing, but the cluster uses certificates; restore the file from a backup or from another NameNode",
                path.display()
            );
            bail!(
                "{} has no {AUTHORITY}: the cluster was created without authentication; pass --insecure to run it",
                data.display()
            );
        } else {
            Some(Authority::found(&io)?)
        };
        Ok(Issuer { io, authority })
    }

    /// An [`Io`] with the certificate of the node in `data`, issued if needed.
    pub(crate) fn member(&self, data: &Path, role: &str) -> anyhow::Result<Io> {
        let Some(authority) = &self.authority else {
            return Ok(self.io.clone());
        };
        if role == role::NAMENODE {
            // Written only if it differs, so that a restart needs no free space.
            let (path, pem) = (data.join(AUTHORITY), authority.to_pem());
            if !std::fs::read(&path).is_ok_and(|stored| stored == pem.as_bytes()) {
                keyring::write(&path, &pem)?;
            }
        }
        io_with(
            &self.io,
            &[self.credentials(authority, &data.join(CERTIFICATE), role)?],
        )
    }

    /// An [`Io`] with a new certificate that is not stored.
    pub(crate) fn temporary(&self, role: &str) -> anyhow::Result<Io> {
        let Some(authority) = &self.authority else {
            return Ok(self.io.clone());
        };
        let principal = Principal {
            role: role.to_owned(),
            number: random_id(&self.io),
        };
        io_with(&self.io, &[authority.credentials(&self.io, &principal)?])
    }

    /// An [`Io`] with the administrator's certificate in `path`, issued if needed.
    pub(crate) fn client_io(&self, path: &Path) -> anyhow::Result<Io> {
        match self.admin(path)? {
            Some(own) => io_with(&self.io, &[own]),
            None => Ok(self.io.clone()),
        }
    }

    /// The administrator's credentials in `path`; `None` in insecure mode.
    pub(super) fn admin(&self, path: &Path) -> anyhow::Result<Option<Credentials>> {
        let authority = self.authority.as_ref();
        authority
            .map(|authority| self.credentials(authority, path, role::ADMIN))
            .transpose()
    }

    /// Issues an administrator's certificate and stores it in the user's keyring.
    pub(crate) fn keep(&self) -> anyhow::Result<()> {
        let Some(authority) = &self.authority else {
            return Ok(());
        };
        let principal = Principal {
            role: role::ADMIN.to_owned(),
            number: random_id(&self.io),
        };
        store(
            &keyring::default_dir(),
            &authority.credentials(&self.io, &principal)?,
        )
    }

    /// The credentials in `path`, reissued if they are missing, due for renewal or for another role.
    fn credentials(
        &self,
        authority: &Authority,
        path: &Path,
        role: &str,
    ) -> anyhow::Result<Credentials> {
        let known = keyring::read(path)?.filter(|known| known.badge().role == role);
        let principal = match known {
            Some(known) if known.are_good_for(&self.io, RENEW_BELOW)? => return Ok(known),
            Some(old) => old.badge().clone(),
            None => Principal {
                role: role.to_owned(),
                number: random_id(&self.io),
            },
        };
        let new = authority.credentials(&self.io, &principal)?;
        keyring::write(path, new.to_pem())?;
        Ok(new)
    }
}

/// Reads a CA from a PEM file.
pub(crate) fn read_authority(path: &Path) -> anyhow::Result<Authority> {
    let authority = std::fs::read(path).and_then(|text| Authority::from_pem(&text));
    authority.with_context(|| format!("cannot read {}", path.display()))
}

/// Renews the certificate in `file`, even an expired one, with the authority in a NameNode's data directory. Its role and
/// number stay the same, and so do its limits and any revocation.
///
/// # Errors
/// A file cannot be read or written, or this authority did not issue the certificate.
pub(crate) fn reissue(data: &Path, file: &Path) -> anyhow::Result<Credentials> {
    let authority = read_authority(&data.join(AUTHORITY))?;
    let shown = file.display();
    let old = keyring::read(file)?.with_context(|| format!("{shown} does not exist"))?;
    ensure!(
        old.authority() == authority.fingerprint(),
        "{shown} belongs to another cluster: it was not issued by the CA in {}",
        data.display()
    );
    let new = authority.credentials(&Io::real(), old.badge())?;
    if new.expiry()? < old.expiry().with_context(|| shown.to_string())? {
        return Ok(old);
    }
    let owner = file.metadata()?.uid();
    keyring::write(file, new.to_pem())?;
    std::os::unix::fs::lchown(file, Some(owner), None)
        .with_context(|| format!("cannot restore the owner of {shown} to UID {owner}"))?;
    Ok(new)
}
