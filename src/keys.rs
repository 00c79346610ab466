//! Loading, obtaining and renewing the certificates of this process.

use crate::cli::Find;
use crate::owner::Owner;
use crate::token::{self, Token};
use anyhow::{Context, bail, ensure};
use boomfs_client::ask_admission;
use boomfs_io::Io;
use boomfs_io::keyring::{self, AUTHORITY, CERTIFICATE};
use boomfs_io::trust::{Authority, Badge, Credentials, Keys, LIFE};
use boomfs_wire::part;
use rustix::process::geteuid;
use std::fs::{File, TryLockError};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// The administrator's credentials in a data directory.
pub const CLIENT: &str = "client.pem";
const DAY: Duration = Duration::from_secs(24 * 3600);
/// Credentials with less remaining validity are renewed, which happens 90 days after issue.
const FRESH: Duration = LIFE.saturating_sub(DAY.saturating_mul(90));
/// Timeout of a certificate request.
const ADMISSION: Duration = Duration::from_secs(30);
/// How long a command waits for an early renewal.
const RENEWAL: Duration = Duration::from_secs(5);

/// Authentication options.
#[derive(clap::Args, Clone, Debug)]
pub struct Entry {
    /// Join token from `boomfs token`, needed once to obtain a certificate. Set BOOMFS_TOKEN instead to keep it out of
    /// the process list
    #[arg(long, value_name = "TOKEN")]
    pub token: Option<Token>,
    /// Disable authentication and encryption, for a cluster created with --insecure
    #[arg(long, conflicts_with = "token")]
    pub insecure: bool,
}

/// A random certificate ID. A node's ID also identifies its data directory.
fn number(io: &Io) -> u64 {
    (io.random_u64() >> 1).max(1)
}

fn with(io: &Io, all: &[Credentials]) -> anyhow::Result<Io> {
    Ok(io.with_keys(Arc::new(Keys::new(all)?)))
}

/// Requests a certificate, authenticating with a join token or with existing credentials.
async fn admission(
    io: &Io,
    namenodes: &[String],
    badge: &Badge,
    token: Option<&Token>,
    known: &[Credentials],
) -> anyhow::Result<boomfs_client::Admission> {
    let asker = match token {
        Some(token) => io.with_keys(Arc::new(Keys::newcomer(token.authority)?)),
        None => with(io, known)?,
    };
    let secret = token.map(|token| token.secret).unwrap_or_default();
    let asked = ask_admission(&asker, namenodes, badge, &secret, ADMISSION).await;
    asked.with_context(|| format!("cannot obtain a certificate for role {}", badge.part))
}

fn is_valid(io: &Io, own: &Credentials) -> bool {
    own.are_good_for(io, Duration::ZERO).unwrap_or(false)
}

/// Sorts valid certificates first, and among them those of an administrator and then those of `role`.
fn best_first(io: &Io, all: &mut [Credentials], role: &str) {
    let parts = [part::ADMIN, role];
    all.sort_by_cached_key(|own| {
        let place = parts.iter().position(|part| *part == own.badge().part);
        (!is_valid(io, own), place.unwrap_or(parts.len()))
    });
}

/// The administrator's credentials in a data directory. In a NameNode's directory, the CA issues them on demand.
fn of_folder(data: &Path) -> anyhow::Result<Option<Credentials>> {
    let path = data.join(CLIENT);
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
pub async fn client_io(find: &Find) -> anyhow::Result<Io> {
    client_io_as(find, part::MOUNT).await
}

/// Like [`client_io`], for a client that needs a certificate for `role`.
pub async fn client_io_as(find: &Find, role: &str) -> anyhow::Result<Io> {
    let io = Io::real();
    if crate::cluster::is_insecure(find)? {
        return Ok(io);
    }
    let mut all = keyring::read_all(&keyring::folder())?;
    match of_folder(&find.data) {
        // The certificate of --data takes precedence.
        Ok(own) => drop(all.splice(..0, own)),
        Err(why) if all.is_empty() => return Err(why),
        Err(why) => tracing::warn!(
            "cannot load the certificate in {}: {why:#}",
            find.data.display()
        ),
    }
    best_first(&io, &mut all, role);
    let token = match &find.entry.token {
        Some(token) => Some(token.clone()),
        // The variable may be meant for another process.
        None => token::given()?.filter(|token| {
            let mut known = all.iter().filter(|own| is_valid(&io, own));
            !known.any(|own| token.adds_nothing_to(own))
        }),
    };
    if let Some(token) = &token {
        // A token works once, but may remain in /etc/fstab.
        let known = all
            .iter()
            .find(|own| token.is_needless_with(own) && is_valid(&io, own));
        let own = match known {
            Some(own) => own.clone(),
            None => enter(&io, find, token).await?,
        };
        all.insert(0, own);
    }
    if all.is_empty() {
        crate::cluster::reach(find)?;
        bail!(
            "you have no certificate for this cluster; have an administrator run `boomfs token {role} --namenodes {}`, then repeat this command with --token; for a cluster without authentication, pass --insecure",
            crate::cluster::find(find)?.join(",")
        );
    }
    with(&io, &all)
}

/// Exchanges a join token for a client certificate and stores it.
async fn enter(io: &Io, find: &Find, token: &Token) -> anyhow::Result<Credentials> {
    let namenodes = crate::cluster::find(find)?;
    ensure!(
        !token.is_for_node(),
        "the token is for a {}, not a client; create a client token with `boomfs token mount`",
        token.part
    );
    let badge = Badge {
        part: token.part.clone(),
        number: token.number(),
    };
    keyring::prepare(&file(&keyring::folder(), &badge))?;
    let given = admission(io, &namenodes, &badge, Some(token), &[]).await?;
    keep(&keyring::folder(), &given.credentials)?;
    Ok(given.credentials)
}

/// Spawns a task that checks daily whether the certificates need renewal. `namenodes` returns the current addresses.
pub fn spawn_renewal(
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
pub fn fixed(namenodes: Vec<String>) -> impl Fn() -> Vec<String> + Send {
    move || namenodes.clone()
}

/// Renews the user's certificates if they are due, since no daemon may be doing so. A failure is only a warning.
pub async fn renew_old(io: &Io, find: &Find) {
    let renewing = async { renew(io, &files(find)?, &crate::cluster::find(find)?, false).await };
    let renewed = io.timeout(RENEWAL, renewing).await;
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
        if own.are_good_for(io, FRESH)? || !own.are_good_for(io, Duration::ZERO)? {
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
        let badges = io.badges();
        // The file of the active certificate was removed, but open sessions are bound to it.
        if let Some(first) = badges.first()
            && !all.iter().any(|own| own.badge() == first)
        {
            return outcome;
        }
        let place = |own: &Credentials| badges.iter().position(|badge| badge == own.badge());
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
    let io = with(io, std::slice::from_ref(own))?;
    let Some(addr) = first_to_answer(&io, namenodes).await else {
        return Ok(None);
    };
    let given = ask_admission(&io, &[addr], own.badge(), &[], ADMISSION).await?;
    ensure!(
        given.credentials.expiry()? >= own.expiry()?,
        "the new certificate would expire before the current one; check the clocks of this machine and the NameNodes"
    );
    keyring::write(file, given.credentials.to_pem())?;
    tracing::info!("renewed the certificate in {}", file.display());
    Ok(Some(given.credentials))
}

/// Renews the certificate in `file`, even an expired one, with the authority in a NameNode's data directory. Its role and
/// number stay the same, and so do its limits and any revocation.
///
/// # Errors
/// A file cannot be read or written, or this authority did not issue the certificate.
pub fn reissue(data: &Path, file: &Path) -> anyhow::Result<Credentials> {
    let path = data.join(AUTHORITY);
    let authority = std::fs::read(&path).and_then(|text| Authority::from_pem(&text));
    let authority = authority.with_context(|| format!("cannot read {}", path.display()))?;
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

/// The first NameNode to respond, or `None` if none does or the certificate is rejected.
async fn first_to_answer(io: &Io, namenodes: &[String]) -> Option<String> {
    let mut asked = JoinSet::new();
    for addr in namenodes {
        let (io, addr) = (io.clone(), addr.clone());
        asked.spawn(async move { (io.connect(&addr, part::NAMENODE, ADMISSION).await, addr) });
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

/// The files that may hold the user's credentials.
pub fn files(find: &Find) -> anyhow::Result<Vec<PathBuf>> {
    let mut all = vec![find.data.join(CLIENT)];
    all.extend(keyring::files(&keyring::folder())?);
    Ok(all)
}

/// Stores credentials in the user's keyring.
fn keep(folder: &Path, credentials: &Credentials) -> anyhow::Result<()> {
    let file = file(folder, credentials.badge());
    Ok(keyring::write(&file, credentials.to_pem())?)
}

fn file(folder: &Path, badge: &Badge) -> PathBuf {
    folder.join(format!("{}.pem", badge.number))
}

/// An [`Io`] with the certificate of a NameNode or DataNode. A new node requests its certificate first.
pub async fn member(
    data: &Path,
    part: &str,
    namenodes: &[String],
    entry: &Entry,
) -> anyhow::Result<Io> {
    let io = Io::real();
    if entry.insecure {
        return Ok(io);
    }
    let path = data.join(CERTIFICATE);
    if let Some(mut own) = keyring::read(&path)? {
        if !is_valid(&io, &own) && data.join(AUTHORITY).exists() {
            own = reissue(data, &path)?;
        }
        return with(&io, &[own]);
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
    let mut known = keyring::read_all(&keyring::folder())?;
    best_first(&io, &mut known, part::MOUNT);
    let token = match &entry.token {
        Some(token) => Some(token.clone()),
        // If a certificate is available, ignore a token that is meant for another role.
        None => token::given()?.filter(|token| known.is_empty() || token.part == part),
    };
    if token.is_none() && known.is_empty() {
        bail!(
            "this {part} has no certificate; have an administrator run `boomfs token {part} --namenodes {}`, then repeat this command with --token; for a cluster without authentication, pass --insecure",
            namenodes.join(",")
        );
    }
    if let Some(token) = token.as_ref().filter(|token| token.part != part) {
        bail!(
            "the token is for role {}, not {part}; create one with `boomfs token {part}`",
            token.part
        );
    }
    let badge = Badge {
        part: part.to_owned(),
        number: number(&io),
    };
    keyring::prepare(&path)?;
    let given = admission(&io, namenodes, &badge, token.as_ref(), &known).await?;
    if let Some(authority) = given.authority {
        keyring::write(&data.join(AUTHORITY), &authority)?;
    }
    keyring::write(&path, given.credentials.to_pem())?;
    with(&io, &[given.credentials])
}

/// Issues certificates with direct access to the cluster's CA key.
pub struct Issuer {
    io: Io,
    /// `None` in insecure mode.
    authority: Option<Authority>,
}

impl Issuer {
    /// Loads the CA from a NameNode's data directory, or creates one if the directory is new. Fails if `insecure` does
    /// not match how the cluster was created.
    pub fn open(data: &Path, insecure: bool) -> anyhow::Result<Issuer> {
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
    pub fn member(&self, data: &Path, part: &str) -> anyhow::Result<Io> {
        let Some(authority) = &self.authority else {
            return Ok(self.io.clone());
        };
        if part == part::NAMENODE {
            // Written only if it differs, so that a restart needs no free space.
            let (path, pem) = (data.join(AUTHORITY), authority.to_pem());
            if !std::fs::read(&path).is_ok_and(|stored| stored == pem.as_bytes()) {
                keyring::write(&path, &pem)?;
            }
        }
        with(
            &self.io,
            &[self.credentials(authority, &data.join(CERTIFICATE), part)?],
        )
    }

    /// An [`Io`] with the administrator's certificate in `path`, issued if needed.
    pub fn client_io(&self, path: &Path) -> anyhow::Result<Io> {
        match self.admin(path)? {
            Some(own) => with(&self.io, &[own]),
            None => Ok(self.io.clone()),
        }
    }

    /// The administrator's credentials in `path`; `None` in insecure mode.
    fn admin(&self, path: &Path) -> anyhow::Result<Option<Credentials>> {
        let authority = self.authority.as_ref();
        authority
            .map(|authority| self.credentials(authority, path, part::ADMIN))
            .transpose()
    }

    /// Issues an administrator's certificate and stores it in the user's keyring.
    pub fn keep(&self) -> anyhow::Result<()> {
        let Some(authority) = &self.authority else {
            return Ok(());
        };
        let badge = Badge {
            part: part::ADMIN.to_owned(),
            number: number(&self.io),
        };
        keep(
            &keyring::folder(),
            &authority.credentials(&self.io, &badge)?,
        )
    }

    /// The credentials in `path`, reissued if they are missing, due for renewal or for another role.
    fn credentials(
        &self,
        authority: &Authority,
        path: &Path,
        part: &str,
    ) -> anyhow::Result<Credentials> {
        let known = keyring::read(path)?.filter(|known| known.badge().part == part);
        let badge = match known {
            Some(known) if known.are_good_for(&self.io, FRESH)? => return Ok(known),
            Some(old) => old.badge().clone(),
            None => Badge {
                part: part.to_owned(),
                number: number(&self.io),
            },
        };
        let new = authority.credentials(&self.io, &badge)?;
        keyring::write(path, new.to_pem())?;
        Ok(new)
    }
}
