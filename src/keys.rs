//! Certificates: who this process is to its cluster, and how somebody new gets one.

use crate::cli::Find;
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

/// The credentials of who runs `boomfs up`, in its data folder.
pub const CLIENT: &str = "client.pem";
const DAY: Duration = Duration::from_secs(24 * 3600);
/// Credentials that are not good for so long are renewed: after three months.
const FRESH: Duration = LIFE.saturating_sub(DAY.saturating_mul(90));
/// How long somebody new looks for a NameNode that gives certificates.
const ADMISSION: Duration = Duration::from_secs(30);
/// How long a command waits for a new certificate that it does not need yet.
const RENEWAL: Duration = Duration::from_secs(5);

/// How somebody gets into a cluster.
#[derive(clap::Args, Clone, Debug)]
pub struct Entry {
    /// For who has no certificate of the cluster yet: what `boomfs token` printed where the cluster was founded. In
    /// BOOMFS_TOKEN nobody else on this machine sees it
    #[arg(long, value_name = "TOKEN")]
    pub token: Option<Token>,
    /// The cluster is open to whoever reaches it: no certificates, and nothing is encrypted
    #[arg(long, conflicts_with = "token")]
    pub insecure: bool,
}

/// A number for a certificate; that of a NameNode or DataNode is its data folder's, too.
fn number(io: &Io) -> u64 {
    (io.random_u64() >> 1).max(1)
}

fn with(io: &Io, all: &[Credentials]) -> anyhow::Result<Io> {
    Ok(io.with_keys(Arc::new(Keys::new(all)?)))
}

/// Asks for a certificate, with a token or as who has these credentials already.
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
    asked.with_context(|| format!("no certificate for this {}", badge.part))
}

fn is_good(io: &Io, own: &Credentials) -> bool {
    own.are_good_for(io, Duration::ZERO).unwrap_or(false)
}

/// Who has several certificates of a cluster uses the one that is good for most, and has not expired.
fn best_first(io: &Io, all: &mut [Credentials]) {
    let parts = [part::ADMIN, part::MOUNT];
    all.sort_by_cached_key(|own| {
        let place = parts.iter().position(|part| *part == own.badge().part);
        (!is_good(io, own), place.unwrap_or(parts.len()))
    });
}

/// An administrator's credentials in a data folder. That of a NameNode has the authority, with which they are made.
fn of_folder(data: &Path) -> anyhow::Result<Option<Credentials>> {
    let path = data.join(CLIENT);
    if data.join(AUTHORITY).exists() {
        // Commands that begin together make one, not several.
        let one = File::open(data.join(AUTHORITY)).with_context(|| data.display().to_string())?;
        one.lock()?;
        return Founder::open(data, false)?.admin(&path);
    }
    Ok(keyring::read(&path)?)
}

/// Connections of who runs a command: with all credentials of this person, and those of a data folder.
///
/// # Errors
/// There are none, or a token is not good.
pub async fn person(find: &Find) -> anyhow::Result<Io> {
    let io = Io::real();
    if crate::cluster::is_open(find)? {
        return Ok(io);
    }
    let mut all = keyring::read_all(&keyring::folder())?;
    match of_folder(&find.data) {
        // It comes first: it was asked for.
        Ok(own) => drop(all.splice(..0, own)),
        Err(why) if all.is_empty() => return Err(why),
        Err(why) => tracing::warn!("no certificate of {}: {why:#}", find.data.display()),
    }
    best_first(&io, &mut all);
    let token = match &find.entry.token {
        Some(token) => Some(token.clone()),
        // It may be there to be handed on.
        None => token::given()?.filter(|token| {
            let mut known = all.iter().filter(|own| is_good(&io, own));
            !known.any(|own| token.adds_nothing_to(own))
        }),
    };
    if let Some(token) = &token {
        // A token is good once, but may stay in /etc/fstab.
        let known = all
            .iter()
            .find(|own| token.is_needless_with(own) && is_good(&io, own));
        let own = match known {
            Some(own) => own.clone(),
            None => enter(&io, find, token).await?,
        };
        all.insert(0, own);
    }
    if all.is_empty() {
        crate::cluster::reach(find)?;
        bail!(
            "you have no certificate of this cluster: run `boomfs token mount --namenodes {}` where the cluster was founded, and this again with --token; if the cluster is open to everybody, say --insecure",
            crate::cluster::find(find)?.join(",")
        );
    }
    with(&io, &all)
}

/// Gets a certificate for this person, with a token, and keeps it.
async fn enter(io: &Io, find: &Find, token: &Token) -> anyhow::Result<Credentials> {
    let namenodes = crate::cluster::find(find)?;
    ensure!(
        !token.is_for_node(),
        "the token is for a {}: `boomfs token mount` makes one for this",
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

/// Has credentials renewed before they expire, as long as this process runs.
pub fn keep_good(io: &Io, files: Vec<PathBuf>, namenodes: Vec<String>) {
    let io = io.clone();
    tokio::spawn(async move {
        let mut may_be_newer = false;
        loop {
            if let Err(why) = renew(&io, &files, &namenodes, may_be_newer).await {
                tracing::warn!("no new certificate: {why:#}; trying again in a day");
            }
            io.sleep(DAY).await;
            may_be_newer = true;
        }
    });
}

/// Has this person's credentials renewed when they are old: who only gives commands has no process that sees to it. A
/// command does not fail for that, and waits for it but a moment.
pub async fn renew_old(io: &Io, find: &Find) {
    let renewing = async { renew(io, &files(find)?, &crate::cluster::find(find)?, false).await };
    let renewed = io.timeout(RENEWAL, renewing).await;
    if let Err(why) = renewed.unwrap_or_else(|late| Err(late.into())) {
        tracing::warn!("no new certificate: {why:#}");
    }
}

/// Renews those that will not be good for long. `may_be_newer`: another process may have renewed what is in the files since
/// this one has read them.
async fn renew(
    io: &Io,
    files: &[PathBuf],
    namenodes: &[String],
    may_be_newer: bool,
) -> anyhow::Result<()> {
    if io.badges().is_empty() {
        // The cluster is open to everybody.
        return Ok(());
    }
    let mut all = Vec::new();
    for file in files {
        all.extend(keyring::read(file)?.map(|own| (file, own)));
    }
    let (mut renewed, mut outcome) = (false, Ok(()));
    for (file, own) in &mut all {
        // With one that has expired nobody gets in to ask for another.
        if own.are_good_for(io, FRESH)? || !own.are_good_for(io, Duration::ZERO)? {
            continue;
        }
        match renew_one(io, file, own, namenodes).await {
            Ok(Some(new)) => (*own, renewed) = (new, true),
            Ok(None) => {}
            // The others are renewed all the same: this one may have been revoked.
            Err(why) => outcome = Err(why.context(file.display().to_string())),
        }
    }
    if renewed || may_be_newer && !all.is_empty() {
        let mut all: Vec<Credentials> = all.into_iter().map(|(_, own)| own).collect();
        // The first of a cluster is the one that counts there.
        let badges = io.badges();
        // Its file was removed. Sessions go on with the one that they began with.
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

/// Renews the credentials in a file. `None`: they are for another cluster, somebody else's, or another process is at it.
async fn renew_one(
    io: &Io,
    file: &Path,
    own: &Credentials,
    namenodes: &[String],
) -> anyhow::Result<Option<Credentials>> {
    let lock = File::open(file)?;
    // The new file would be this user's, and its owner could not read it any more.
    if lock.metadata()?.uid() != geteuid().as_raw() {
        return Ok(None);
    }
    if let Err(TryLockError::WouldBlock) = lock.try_lock() {
        return Ok(None);
    }
    // Only who shows a certificate gets it renewed, and this process may show another one there.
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
    tracing::info!("the certificate in {} is a new one", file.display());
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
        "{shown} belongs to another cluster than {}",
        data.display()
    );
    let new = authority.credentials(&Io::real(), old.badge())?;
    if new.expiry()? < old.expiry().with_context(|| shown.to_string())? {
        return Ok(old);
    }
    let owner = file.metadata()?.uid();
    keyring::write(file, new.to_pem())?;
    std::os::unix::fs::lchown(file, Some(owner), None)
        .with_context(|| format!("cannot return {shown} to user {owner}"))?;
    Ok(new)
}

/// The first NameNode that answers; `None`: none does, or they are of another cluster than this process' certificate.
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

/// The files in which this person's credentials are.
///
/// # Errors
/// The folder cannot be read.
pub fn files(find: &Find) -> anyhow::Result<Vec<PathBuf>> {
    let mut all = vec![find.data.join(CLIENT)];
    all.extend(keyring::files(&keyring::folder())?);
    Ok(all)
}

/// Keeps credentials of this person.
fn keep(folder: &Path, credentials: &Credentials) -> anyhow::Result<()> {
    let file = file(folder, credentials.badge());
    Ok(keyring::write(&file, credentials.to_pem())?)
}

fn file(folder: &Path, badge: &Badge) -> PathBuf {
    folder.join(format!("{}.pem", badge.number))
}

/// Connections of a NameNode or DataNode with this data folder. One that is new asks for its certificate first.
///
/// # Errors
/// It gets none.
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
        if !is_good(&io, &own) && data.join(AUTHORITY).exists() {
            own = reissue(data, &path)?;
        }
        return with(&io, &[own]);
    }
    if data.join("identity").exists() {
        bail!(
            "{} has no {CERTIFICATE}: it is of a cluster that is open to whoever reaches it; to go on so, say --insecure",
            data.display()
        );
    }
    if namenodes.is_empty() {
        // It says itself what is missing.
        return Ok(io);
    }
    let mut known = keyring::read_all(&keyring::folder())?;
    best_first(&io, &mut known);
    let token = match &entry.token {
        Some(token) => Some(token.clone()),
        // Who is known may have one for something else.
        None => token::given()?.filter(|token| known.is_empty() || token.part == part),
    };
    if token.is_none() && known.is_empty() {
        bail!(
            "this {part} has no certificate: run `boomfs token {part} --namenodes {}` where the cluster was founded, and this again with --token; if the cluster is open to everybody, say --insecure",
            namenodes.join(",")
        );
    }
    if let Some(token) = token.as_ref().filter(|token| token.part != part) {
        bail!(
            "the token is for a {}: `boomfs token {part}` makes one for this",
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

/// The authority of a cluster that this process has in its hands.
pub struct Founder {
    io: Io,
    /// `None`: the cluster is open to everybody.
    authority: Option<Authority>,
}

impl Founder {
    /// That of a first NameNode's data folder, which is made if nobody made it.
    ///
    /// # Errors
    /// The cluster is open to everybody, and this was not said; the folder cannot be written.
    pub fn open(data: &Path, insecure: bool) -> anyhow::Result<Founder> {
        let io = Io::real();
        let path = data.join(AUTHORITY);
        let authority = if insecure {
            ensure!(
                !path.exists() && !data.join(CERTIFICATE).exists(),
                "{} is of a cluster with certificates: --insecure is for new ones",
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
                "{} has no {AUTHORITY}: its cluster is open to whoever reaches it; to go on so, say --insecure",
                data.display()
            );
        } else {
            Some(Authority::found(&io)?)
        };
        Ok(Founder { io, authority })
    }

    /// Connections of a NameNode or DataNode with this data folder.
    ///
    /// # Errors
    /// The folder cannot be written.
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

    /// Connections of who administers the cluster, with credentials in this file.
    ///
    /// # Errors
    /// As [`Founder::member`].
    pub fn person(&self, path: &Path) -> anyhow::Result<Io> {
        match self.admin(path)? {
            Some(own) => with(&self.io, &[own]),
            None => Ok(self.io.clone()),
        }
    }

    /// An administrator's credentials in this file; `None`: the cluster is open to everybody.
    fn admin(&self, path: &Path) -> anyhow::Result<Option<Credentials>> {
        let authority = self.authority.as_ref();
        authority
            .map(|authority| self.credentials(authority, path, part::ADMIN))
            .transpose()
    }

    /// Keeps credentials for this person, who can do everything with them.
    ///
    /// # Errors
    /// They cannot be written.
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

    /// Those in a file, made if they are missing, or for another part.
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
