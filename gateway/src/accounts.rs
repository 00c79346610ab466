//! Users, groups and credentials, cached for a few seconds.

use crate::exception::{Exception, Result, class, unexpected};
use boomfs_client::{Answer, Caller, Client, ReadOp, errno};
use boomfs_io::{Boxed, Io};
use boomfs_wire::{Account, Credential, NameOrId};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

/// How long a change to an account or a revocation takes to reach a gateway.
const CACHE_NS: u64 = 3_000_000_000;
/// A cache that reaches this size is emptied.
const CACHE_ENTRIES: usize = 65_536;

/// The users and groups of the gateway's machine, for names that the cluster does not know.
pub trait LocalAccounts: Send + Sync {
    /// Looks up a user.
    fn account(&self, by: NameOrId) -> Boxed<'_, Option<Account>>;
    /// Looks up a group's name and GID.
    fn group(&self, by: NameOrId) -> Boxed<'_, Option<(String, u32)>>;
}

/// The results of lookups, including negative ones, with their expiry times.
struct Cache<K, V>(Mutex<BTreeMap<K, (u64, V)>>);

impl<K: Ord, V: Clone> Cache<K, V> {
    async fn get(&self, io: &Io, key: K, load: impl Future<Output = Result<V>>) -> Result<V> {
        let entries = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let now_ns = io.mono_ns();
        if let Some((_, value)) = entries()
            .get(&key)
            .filter(|(until_ns, _)| now_ns < *until_ns)
        {
            return Ok(value.clone());
        }
        let value = Box::pin(load).await?;
        let mut entries = entries();
        if entries.len() >= CACHE_ENTRIES {
            entries.clear();
        }
        entries.insert(key, (now_ns + CACHE_NS, value.clone()));
        Ok(value)
    }
}

pub struct Accounts {
    io: Io,
    client: Client,
    local: Option<Arc<dyn LocalAccounts>>,
    users: Cache<NameOrId, Option<Arc<Account>>>,
    groups: Cache<NameOrId, Option<(String, u32)>>,
    credentials: Cache<u64, Arc<Credential>>,
}

fn unknown(kind: &str, name: &str) -> String {
    format!("unknown {kind} {name}; an administrator can add it with `boomfs account`")
}

impl Accounts {
    pub fn new(io: Io, client: Client, local: Option<Arc<dyn LocalAccounts>>) -> Accounts {
        Accounts {
            io,
            client,
            local,
            users: Cache(Mutex::default()),
            groups: Cache(Mutex::default()),
            credentials: Cache(Mutex::default()),
        }
    }

    async fn find_user(&self, by: NameOrId) -> Result<Option<Arc<Account>>> {
        let load = async {
            let op = ReadOp::FindAccount { by: by.clone() };
            let found = match (self.client.read(&Caller::CHECKED, op).await?, &self.local) {
                (Answer::Account(None), Some(local)) => local.account(by.clone()).await,
                (Answer::Account(found), _) => found,
                _ => return Err(unexpected()),
            };
            Ok(found.map(Arc::new))
        };
        self.users.get(&self.io, by.clone(), load).await
    }

    async fn find_group(&self, by: NameOrId) -> Result<Option<(String, u32)>> {
        let load = async {
            let op = ReadOp::FindGroup { by: by.clone() };
            match (self.client.read(&Caller::CHECKED, op).await?, &self.local) {
                (Answer::Group(None), Some(local)) => Ok(local.group(by.clone()).await),
                (Answer::Group(found), _) => Ok(found),
                _ => Err(unexpected()),
            }
        };
        self.groups.get(&self.io, by.clone(), load).await
    }

    /// The account of a client that claims a name.
    pub async fn account(&self, name: &str) -> Result<Arc<Account>> {
        let found = self.find_user(NameOrId::Name(name.to_owned())).await?;
        found.ok_or_else(|| Exception::new(class::ACCESS, unknown("user", name)))
    }

    /// A credential that is neither expired nor revoked.
    pub async fn credential(&self, id: u64) -> Result<Arc<Credential>> {
        let load = async {
            match self
                .client
                .read(&Caller::CHECKED, ReadOp::Credential { id })
                .await
            {
                Ok(Answer::Credential(credential)) => Ok(Arc::new(credential)),
                Ok(_) => Err(unexpected()),
                Err(error) if error.errno() == errno::EACCES => {
                    let why = format!("{error}; get a new one with `boomfs hdfs config`");
                    Err(Exception::new(class::INVALID_TOKEN, why))
                }
                Err(error) => Err(error.into()),
            }
        };
        self.credentials.get(&self.io, id, load).await
    }

    /// The name of a UID, or the number if it has none.
    pub async fn user_name(&self, uid: u32) -> Result<String> {
        let found = self.find_user(NameOrId::Id(uid)).await?;
        Ok(found.map_or_else(|| uid.to_string(), |user| user.name.clone()))
    }

    /// The name of a GID, or the number if it has none.
    pub async fn group_name(&self, gid: u32) -> Result<String> {
        let found = self.find_group(NameOrId::Id(gid)).await?;
        Ok(found.map_or_else(|| gid.to_string(), |(name, _)| name))
    }

    /// The inverse of [`Accounts::user_name`].
    pub async fn uid(&self, name: &str) -> Result<u32> {
        let found = self.find_user(NameOrId::Name(name.to_owned())).await?;
        known_or_numeric("user", name, found.map(|user| user.identity.uid))
    }

    /// The inverse of [`Accounts::group_name`].
    pub async fn gid(&self, name: &str) -> Result<u32> {
        let found = self.find_group(NameOrId::Name(name.to_owned())).await?;
        known_or_numeric("group", name, found.map(|(_, gid)| gid))
    }
}

fn known_or_numeric(kind: &str, name: &str, known: Option<u32>) -> Result<u32> {
    let id = known.or_else(|| name.parse().ok().filter(|id| *id != u32::MAX));
    id.ok_or_else(|| Exception::new(class::IO, unknown(kind, name)))
}
