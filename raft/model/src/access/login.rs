//! Logins, the one-time links that start them, and changes to the credentials of local users.
//!
//! A login is the session of an authenticated user. Only hashes of secrets are stored. The replicated state changes
//! when a login starts and when it ends, but never when a request uses the login.

use crate::rejected::{Outcome, Rejected, already_exists, not_found};
use crate::table::Table;
use basalt_schema::generation::Timestamp;
use basalt_schema::id::Fingerprint;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::access::identity::LocalCredentials;
use crate::access::{Access, ClusterFacts, Credential, IdentityId};

/// Maximum number of logins of one identity, and separately of its links. Beyond it, the oldest is removed.
pub const MAX_PER_IDENTITY: usize = 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct LoginId(pub Uuid);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Login {
    pub identity: IdentityId,
    pub cookie_hash: Fingerprint,
    /// Hash of the login's second secret, which a request must present in addition to the cookie. The cookie alone is
    /// not enough, because browsers send it to every port of a host.
    #[serde(rename = "proof_hash")]
    pub second_secret_hash: Fingerprint,
    pub source: Source,
    /// IP address of the client that started the login.
    pub address: String,
    pub created_at: Timestamp,
    pub expires_at: Timestamp,
}

/// How the user of a login or a link is authenticated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Source {
    /// A one-time link that the identity requested.
    Link,
    /// A password. A link with this source lets its user choose a password.
    Password,
    Oidc,
}

impl Source {
    pub fn as_str(self) -> &'static str {
        match self {
            Source::Link => "link",
            Source::Password => "password",
            Source::Oidc => "oidc",
        }
    }
}

/// A one-time link, which allows its holder to start one login.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    pub identity: IdentityId,
    pub source: Source,
    pub expires_at: Timestamp,
    /// Expiry of the login that requested the link. The new login expires no later, so that a user cannot prolong a
    /// login by requesting links.
    #[serde(rename = "login_until")]
    pub max_login_expiry: Option<Timestamp>,
}

#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Logins {
    #[serde(rename = "open")]
    pub active: Table<LoginId, Login>,
    /// Indexed by the hash of the link's secret.
    pub links: Table<Fingerprint, Link>,
}

impl Logins {
    pub fn is_empty(&self) -> bool {
        self.active.is_empty() && self.links.is_empty()
    }

    /// Returns the expiry of a login of this identity; `None` if it has ended.
    pub fn expires_at(&self, id: &LoginId, identity: &IdentityId) -> Option<Timestamp> {
        self.active.get(id).filter(|login| login.identity == *identity).map(|login| login.expires_at)
    }

    /// Returns the time at which the last login of an identity expires; `None` if it has none.
    pub(crate) fn last_expiry(&self, identity: &IdentityId) -> Option<Timestamp> {
        self.active.values().filter(|login| login.identity == *identity).map(|login| login.expires_at).max()
    }

    /// Whether [`LoginCommand::DropExpired`] would remove anything.
    pub fn has_expired_entries(&self, now: Timestamp) -> bool {
        self.active.values().any(|login| login.expires_at <= now)
            || self.links.values().any(|link| link.expires_at <= now)
    }

    /// Ends the logins and links of an identity.
    pub(crate) fn end_all(&mut self, identity: &IdentityId) {
        self.end_all_except(identity, None);
    }

    fn end_all_except(&mut self, identity: &IdentityId, kept_login: Option<LoginId>) {
        self.active.retain(|id, login| login.identity != *identity || Some(*id) == kept_login);
        self.links.retain(|_, link| link.identity != *identity);
    }
}

/// Compare-and-swap of the credentials (`Local`) of a local user. It ensures that a TOTP step or a recovery code is
/// accepted only once in the whole cluster, and that a password is not accepted after it was changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CredentialsSwap {
    pub before: LocalCredentials,
    pub after: LocalCredentials,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LoginCommand {
    AddLink {
        hash: Fingerprint,
        link: Link,
    },
    /// Removes the password of a local user, and also the second factor if `removes_totp` is set. Ends the user's
    /// logins and links, and adds `link`, whose secret has the given `hash`.
    Reset {
        hash: Fingerprint,
        link: Link,
        #[serde(rename = "totp")]
        removes_totp: bool,
    },
    /// Starts a login, and consumes the link and the one-time code that authorized it.
    Start {
        id: LoginId,
        login: Box<Login>,
        link: Option<Fingerprint>,
        credentials: Option<Box<CredentialsSwap>>,
    },
    /// Changes the credentials of a local user. A new password ends all logins of the user except `login_to_keep`.
    SetCredentials {
        user: IdentityId,
        credentials: Box<CredentialsSwap>,
        #[serde(rename = "keep")]
        login_to_keep: Option<LoginId>,
    },
    End(LoginId),
    DropExpired {
        at: Timestamp,
    },
}

impl LoginCommand {
    pub(crate) fn apply(&self, access: &mut Access, facts: &dyn ClusterFacts) -> Outcome {
        match self {
            LoginCommand::AddLink { hash, link } => {
                access.check_enabled(&link.identity, facts)?;
                evict_oldest(&mut access.logins.links, |old| (old.identity == link.identity).then_some(old.expires_at));
                access.logins.links.insert(hash.clone(), link.clone());
            }
            LoginCommand::Reset { hash, link, removes_totp } => {
                access.check_enabled(&link.identity, facts)?;
                let local = access.local_credentials_mut(&link.identity)?;
                *local = if *removes_totp {
                    LocalCredentials::default()
                } else {
                    LocalCredentials { password_hash: None, ..local.clone() }
                };
                access.logins.end_all(&link.identity);
                access.logins.links.insert(hash.clone(), link.clone());
            }
            LoginCommand::Start { id, login, link, credentials } => {
                access.check_enabled(&login.identity, facts)?;
                access.start_login(*id, login, link.as_ref(), credentials.as_deref())?;
            }
            LoginCommand::SetCredentials { user, credentials, login_to_keep } => {
                access.swap_credentials(user, credentials, *login_to_keep)?
            }
            LoginCommand::End(id) => {
                if !access.logins.active.remove(id) {
                    return Err(not_found("login", id.0));
                }
            }
            LoginCommand::DropExpired { at } => {
                access.logins.active.retain(|_, login| *at < login.expires_at);
                access.logins.links.retain(|_, link| *at < link.expires_at);
            }
        }
        Ok(())
    }

    /// On a full disk, only commands for which this is true are accepted. All login commands qualify, although they do
    /// not free space: an administrator must be able to log in and delete something, and the number of logins and links
    /// is bounded.
    pub(crate) fn is_allowed_on_full_disk(&self) -> bool {
        true
    }
}

impl Access {
    fn check_enabled(&self, id: &IdentityId, facts: &dyn ClusterFacts) -> Outcome {
        if !self.has_identity(id, facts) {
            return Err(not_found("identity", id));
        }
        match self.identities.get(id) {
            Some(identity) if identity.disabled => Err(Rejected::Busy(format!("{id} is disabled: enable it first"))),
            Some(_) | None => Ok(()),
        }
    }

    fn local_credentials_mut(&mut self, user: &IdentityId) -> Result<&mut LocalCredentials, Rejected> {
        match self.identities.get_mut(user).map(|identity| &mut identity.credential) {
            Some(Credential::Local(local)) => Ok(local),
            Some(_) | None => Err(not_found("user", &user.id)),
        }
    }

    fn swap_credentials(&mut self, user: &IdentityId, swap: &CredentialsSwap, kept_login: Option<LoginId>) -> Outcome {
        let local = self.local_credentials_mut(user)?;
        if *local != swap.before {
            return Err(Rejected::Taken("another request has used the code or changed the account: try again".into()));
        }
        local.clone_from(&swap.after);
        if swap.after.password_hash != swap.before.password_hash {
            self.logins.end_all_except(user, kept_login);
        }
        Ok(())
    }

    fn start_login(
        &mut self,
        id: LoginId,
        login: &Login,
        link: Option<&Fingerprint>,
        credentials: Option<&CredentialsSwap>,
    ) -> Outcome {
        if self.logins.active.contains_key(&id) {
            return Err(already_exists("login", id.0));
        }
        let allows_login = |link: &Link| link.identity == login.identity && login.created_at < link.expires_at;
        if link.is_some_and(|hash| !self.logins.links.get(hash).is_some_and(allows_login)) {
            return Err(Rejected::Token("the link has expired or was used already".into()));
        }
        if let Some(swap) = credentials {
            self.swap_credentials(&login.identity, swap, None)?;
        }
        if let Some(hash) = link {
            self.logins.links.remove(hash);
        }
        evict_oldest(&mut self.logins.active, |old| (old.identity == login.identity).then_some(old.created_at));
        self.logins.active.insert(id, login.clone());
        Ok(())
    }
}

/// Removes the oldest records of an identity until there is room for another. `time_of` returns the time by which a
/// record is sorted, or `None` for a record of another identity.
fn evict_oldest<K: Ord + Clone, V: Clone>(table: &mut Table<K, V>, time_of: impl Fn(&V) -> Option<Timestamp>) {
    let mut identity_records: Vec<_> =
        table.iter().filter_map(|(key, value)| Some((time_of(value)?, key.clone()))).collect();
    identity_records.sort();
    for (_, key) in identity_records.iter().rev().skip(MAX_PER_IDENTITY - 1) {
        table.remove(key);
    }
}
