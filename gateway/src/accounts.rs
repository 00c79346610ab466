//! Users, groups and credentials, cached for a few seconds.

use crate::cache::Cache;
use crate::exception::{Exception, Result, class, unexpected};
use crate::proto::rpc::Token;
use crate::{networks, tokens};
use boomfs_client::{Answer, Caller, Client, ReadOp, errno};
use boomfs_io::{Boxed, Io};
use boomfs_wire::{Account, Credential, NameOrId, Proxy};
use std::sync::Arc;
use std::time::Duration;

/// How long a change to an account or a revocation takes to reach a gateway.
const AGE: Duration = Duration::from_secs(3);

/// The users and groups of the gateway's machine, for names that the cluster does not know.
pub trait LocalAccounts: Send + Sync {
    /// Looks up a user.
    fn account(&self, by: NameOrId) -> Boxed<'_, Option<Account>>;
    /// Looks up a group's name and GID.
    fn group(&self, by: NameOrId) -> Boxed<'_, Option<(String, u32)>>;
}

/// How a client authenticated.
pub(crate) enum Identity {
    Claimed(String),
    Credential(u64),
}

/// What a client says about itself.
pub(crate) struct Login {
    pub identity: Identity,
    /// The user for which it acts as a proxy.
    pub acts_for: Option<String>,
    /// Its IP address.
    pub address: String,
}

/// The user as which a call runs.
#[derive(Clone)]
pub(crate) struct User {
    /// A superuser's identity passes all checks of file permissions.
    pub account: Arc<Account>,
    pub is_superuser: bool,
    /// The credential of the client, which may belong to a proxy user.
    pub credential: Option<Arc<Credential>>,
}

/// An account with its IDs, and the name, credential and address of the proxy user.
type LoginKey = (String, Vec<u32>, Option<(String, u64, String)>);

pub(crate) struct Accounts {
    io: Io,
    client: Client,
    local: Option<Arc<dyn LocalAccounts>>,
    users: Cache<NameOrId, Option<Arc<Account>>>,
    groups: Cache<NameOrId, Option<(String, u32)>>,
    credentials: Cache<u64, Arc<Credential>>,
    /// The permitted logins, and whether each is in the supergroup.
    logins: Cache<LoginKey, bool>,
}

pub(crate) fn foreign_token() -> Exception {
    Exception::new(
        class::INVALID_TOKEN,
        "the token was not issued by this boomfs cluster",
    )
}

fn unknown(kind: &str, name: &str) -> String {
    format!("unknown {kind} {name}; an administrator can add it with `boomfs account`")
}

impl Accounts {
    pub(crate) fn new(io: Io, client: Client, local: Option<Arc<dyn LocalAccounts>>) -> Accounts {
        Accounts {
            io,
            client,
            local,
            users: Cache::new(AGE),
            groups: Cache::new(AGE),
            credentials: Cache::new(AGE),
            logins: Cache::new(AGE),
        }
    }

    async fn find_user(&self, by: NameOrId) -> Result<Option<Arc<Account>>> {
        let load = || async {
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
        let load = || async {
            let op = ReadOp::FindGroup { by: by.clone() };
            match (self.client.read(&Caller::CHECKED, op).await?, &self.local) {
                (Answer::Group(None), Some(local)) => Ok(local.group(by.clone()).await),
                (Answer::Group(found), _) => Ok(found),
                _ => Err(unexpected()),
            }
        };
        self.groups.get(&self.io, by.clone(), load).await
    }

    /// Looked up for every call, so that a revocation or a change of groups reaches open connections.
    pub(crate) async fn user(&self, login: &Login) -> Result<User> {
        let credential = match login.identity {
            Identity::Credential(id) => Some(self.credential(id).await?),
            Identity::Claimed(_) => None,
        };
        let own = match (&login.identity, &credential) {
            (Identity::Claimed(name), _) => name.as_str(),
            (_, credential) => credential
                .as_ref()
                .map_or("", |credential| &credential.account.name),
        };
        let acts_for = login.acts_for.as_deref().filter(|name| *name != own);
        let mut account = match (acts_for, &credential) {
            (None, Some(credential)) => Arc::new(credential.account.clone()),
            _ => self.account(acts_for.unwrap_or(own)).await?,
        };
        let id = credential.as_ref().map_or(0, |credential| credential.id);
        let proxy = acts_for.map(|_| (own.to_owned(), id, login.address.clone()));
        let in_supergroup = self.authorize(&account, proxy).await?;
        if in_supergroup {
            let identity = &mut Arc::make_mut(&mut account).identity;
            *identity = std::mem::take(identity).authorized();
        }
        Ok(User {
            is_superuser: in_supergroup || account.identity.uid == 0,
            account,
            credential,
        })
    }

    /// Returns whether the account is in the supergroup.
    async fn authorize(
        &self,
        account: &Account,
        proxy: Option<(String, u64, String)>,
    ) -> Result<bool> {
        let Caller { uid, gid, groups } = &account.identity;
        let is_proxy = proxy.is_some();
        let key = (
            account.name.clone(),
            [&[*uid, *gid], &groups[..]].concat(),
            proxy.clone(),
        );
        let load = || async {
            let proxy = proxy.map(|(name, credential, address)| Proxy {
                name,
                credential,
                networks: networks::around(&address),
            });
            let op = ReadOp::AuthorizeLogin {
                account: account.clone(),
                proxy,
            };
            match self.client.read(&Caller::CHECKED, op).await {
                Ok(Answer::Group(supergroup)) => Ok(supergroup.is_some()),
                Ok(_) => Err(unexpected()),
                Err(error) if error.errno() == errno::EOPNOTSUPP && !is_proxy => Ok(false),
                Err(error) => Err(error.into()),
            }
        };
        self.logins.get(&self.io, key, load).await
    }

    /// The ID of a delegation token that has the right password and is still valid.
    pub(crate) async fn verify(&self, token: &Token) -> Result<u64> {
        let id = tokens::credential_id(&token.identifier).ok_or_else(foreign_token)?;
        match tokens::has_password(token, &*self.credential(id).await?) {
            true => Ok(id),
            false => Err(foreign_token()),
        }
    }

    /// Makes the end of a credential take effect in this gateway at once.
    pub(crate) fn forget_credential(&self, id: u64) {
        self.credentials.forget(&id);
    }

    async fn account(&self, name: &str) -> Result<Arc<Account>> {
        let found = self.find_user(NameOrId::Name(name.to_owned())).await?;
        found.ok_or_else(|| Exception::new(class::ACCESS, unknown("user", name)))
    }

    /// A credential that is neither expired nor revoked.
    pub(crate) async fn credential(&self, id: u64) -> Result<Arc<Credential>> {
        let load = || async {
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
    pub(crate) async fn user_name(&self, uid: u32) -> Result<String> {
        let found = self.find_user(NameOrId::Id(uid)).await?;
        Ok(found.map_or_else(|| uid.to_string(), |user| user.name.clone()))
    }

    /// The name of a GID, or the number if it has none.
    pub(crate) async fn group_name(&self, gid: u32) -> Result<String> {
        let found = self.find_group(NameOrId::Id(gid)).await?;
        Ok(found.map_or_else(|| gid.to_string(), |(name, _)| name))
    }

    /// The inverse of [`Accounts::user_name`].
    pub(crate) async fn uid(&self, name: &str) -> Result<u32> {
        let found = self.find_user(NameOrId::Name(name.to_owned())).await?;
        known_or_numeric("user", name, found.map(|user| user.identity.uid))
    }

    /// The inverse of [`Accounts::group_name`].
    pub(crate) async fn gid(&self, name: &str) -> Result<u32> {
        let found = self.find_group(NameOrId::Name(name.to_owned())).await?;
        known_or_numeric("group", name, found.map(|(_, gid)| gid))
    }
}

fn known_or_numeric(kind: &str, name: &str, known: Option<u32>) -> Result<u32> {
    let id = known.or_else(|| name.parse().ok().filter(|id| *id != u32::MAX));
    id.ok_or_else(|| Exception::new(class::IO, unknown(kind, name)))
}
