//! Identities: certificates, users of an identity provider, local users and API tokens.
//!
//! A certificate is *pending* if a trust token has been issued for it, but no client has used that token to add its
//! certificate yet. `ClusterFacts` gives access to the trusted certificates and the trust tokens.

use std::collections::BTreeSet;
use std::fmt;

use crate::rejected::{Outcome, already_exists, check_generation, invalid, not_found};
use crate::table::Table;
use basalt_schema::generation::{Generation, Timestamp};
use basalt_schema::id::Fingerprint;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::access::{Access, AuthGroupName, ClusterFacts};

/// Maximum number of stored OIDC users that are in no group. The limit is needed because anybody with an account at
/// the provider gets a record by logging in.
pub const MAX_OIDC_USERS_WITHOUT_GROUPS: usize = 1000;
/// Maximum length of a chain of tokens in which each was created by the previous one.
const MAX_TOKEN_CHAIN: usize = 4;
/// Maximum length of a name or an id, in bytes.
const MAX_TEXT_BYTES: usize = 255;

/// How an identity authenticates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Method {
    Tls,
    Oidc,
    Local,
    Bearer,
    /// The unix socket: always an administrator, and never stored.
    Unix,
}

impl Method {
    pub fn as_str(self) -> &'static str {
        match self {
            Method::Tls => "tls",
            Method::Oidc => "oidc",
            Method::Local => "local",
            Method::Bearer => "bearer",
            Method::Unix => "unix",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct IdentityId {
    pub method: Method,
    /// A certificate's fingerprint (while it is pending, the id of its trust token), a hash of issuer and subject, a
    /// user name, or the UUID of an API token.
    pub id: String,
}

impl IdentityId {
    pub fn new(method: Method, id: impl ToString) -> Self {
        IdentityId { method, id: id.to_string() }
    }
}

impl fmt::Display for IdentityId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.method.as_str(), self.id)
    }
}

/// Record of an identity. A certificate has a record only after it was assigned groups or was disabled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub id: IdentityId,
    /// Name to show. For a certificate, the name in the trust store is shown instead.
    pub name: String,
    pub groups: BTreeSet<AuthGroupName>,
    pub disabled: bool,
    pub created_at: Timestamp,
    pub generation: Generation,
    pub credential: Credential,
}

impl Identity {
    /// Returns the identity that created this one, if this is a token.
    pub fn creator(&self) -> Option<&IdentityId> {
        match &self.credential {
            Credential::Bearer(token) => token.creator.as_ref(),
            Credential::Tls | Credential::Oidc(_) | Credential::Local(_) => None,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Credential {
    /// The certificate is in the trust store.
    Tls,
    Oidc(Oidc),
    Local(LocalCredentials),
    Bearer(Bearer),
}

impl Credential {
    fn method(&self) -> Method {
        match self {
            Credential::Tls => Method::Tls,
            Credential::Oidc(_) => Method::Oidc,
            Credential::Local(_) => Method::Local,
            Credential::Bearer(_) => Method::Bearer,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Oidc {
    pub issuer: String,
    pub subject: String,
    /// Groups that the provider named when the user last authenticated.
    pub provider_groups: BTreeSet<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LocalCredentials {
    /// `None` until the user has chosen a password.
    pub password_hash: Option<Secret>,
    pub totp_secret: Option<Secret>,
    /// TOTP time step of the last accepted code.
    #[serde(rename = "last_step")]
    pub last_totp_step: u64,
    /// SHA-256 of the recovery codes that are unused.
    #[serde(rename = "recovery_codes")]
    pub recovery_code_hashes: BTreeSet<Fingerprint>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bearer {
    /// SHA-256 of the token.
    pub hash: Fingerprint,
    /// `Timestamp::NEVER` for no expiry.
    pub expires_at: Timestamp,
    /// Source addresses that may use the token; empty for all.
    pub subnets: Vec<IpNet>,
    /// Identity that created the token, and whose current rights limit the token's rights. `None` if the token was
    /// created through the unix socket.
    #[serde(rename = "maker")]
    pub creator: Option<IdentityId>,
}

/// Text that `Debug` does not show.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

/// Checks a name or an id.
pub(crate) fn check_text(field: &str, text: &str) -> Outcome {
    if text.is_empty() || text.len() > MAX_TEXT_BYTES || text.chars().any(char::is_control) {
        return Err(invalid(field, format!("must be 1 to {MAX_TEXT_BYTES} bytes long, without control characters")));
    }
    Ok(())
}

/// Applies `change` to each record for which `matches` returns true.
pub(crate) fn update_matching<K: Ord + Clone, V: Clone>(
    table: &mut Table<K, V>,
    matches: impl Fn(&V) -> bool,
    change: impl Fn(&mut V),
) {
    let keys: Vec<K> = table.iter().filter(|(_, record)| matches(record)).map(|(key, _)| key.clone()).collect();
    for key in keys {
        table.get_mut(&key).into_iter().for_each(&change);
    }
}

impl Access {
    /// Whether an identity exists, with or without a record. A pending certificate does not exist yet.
    pub fn has_identity(&self, id: &IdentityId, facts: &dyn ClusterFacts) -> bool {
        match id.method {
            Method::Unix => true,
            Method::Tls => facts.certificate_permissions(&id.id).is_some(),
            Method::Oidc | Method::Local | Method::Bearer => self.identities.contains_key(id),
        }
    }

    pub(crate) fn add_identity(&mut self, identity: &Identity, facts: &dyn ClusterFacts) -> Outcome {
        let id = &identity.id;
        check_text("id", &id.id)?;
        if identity.credential.method() != id.method {
            return Err(invalid("credential", "does not match the authentication method"));
        }
        if id.method != Method::Tls {
            check_text("name", &identity.name)?;
        } else if !self.has_identity(id, facts) && !facts.has_trust_token(&id.id) {
            return Err(not_found("certificate", &id.id));
        }
        let needs_unique_name = matches!(id.method, Method::Local | Method::Bearer);
        let has_same_name = |other: &Identity| other.id.method == id.method && other.name == identity.name;
        if self.identities.contains_key(id) || needs_unique_name && self.identities.values().any(has_same_name) {
            return Err(already_exists("identity", format!("{}/{}", id.method.as_str(), identity.name)));
        }
        self.check_groups(&identity.groups)?;
        if let Some(creator) = identity.creator().filter(|creator| !self.has_identity(creator, facts)) {
            return Err(not_found("identity", creator));
        }
        let creators = std::iter::successors(identity.creator(), |creator| self.identities.get(*creator)?.creator());
        if creators.count() > MAX_TOKEN_CHAIN {
            return Err(invalid("token", format!("at most {MAX_TOKEN_CHAIN} tokens can descend from each other")));
        }
        self.identities.insert(id.clone(), Identity { generation: Generation(1), ..identity.clone() });
        if identity.disabled {
            self.logins.end_all(id);
        }
        Ok(())
    }

    pub(crate) fn update_identity(
        &mut self,
        id: &IdentityId,
        expect: Option<Generation>,
        groups: &BTreeSet<AuthGroupName>,
        disabled: bool,
    ) -> Outcome {
        self.check_groups(groups)?;
        let identity = self.identities.get_mut(id).ok_or_else(|| not_found("identity", id))?;
        check_generation("identity", expect, identity.generation)?;
        identity.groups.clone_from(groups);
        identity.disabled = disabled;
        identity.generation = identity.generation.next();
        if disabled {
            self.logins.end_all(id);
        }
        Ok(())
    }

    /// Removes the record of an identity, its logins, and the tokens that it created.
    pub fn remove_identity(&mut self, id: &IdentityId) {
        self.identities.remove(id);
        self.logins.end_all(id);
        let created_tokens = self.identities.values().filter(|token| token.creator() == Some(id));
        for token in created_tokens.map(|token| token.id.clone()).collect::<Vec<_>>() {
            self.remove_identity(&token);
        }
    }

    /// Transfers the groups and API tokens of a certificate, which may be pending, to the certificate that replaces it.
    pub fn replace_certificate(&mut self, old_id: impl ToString, new_id: &Fingerprint) {
        let old_id = IdentityId::new(Method::Tls, old_id);
        let new_id = IdentityId::new(Method::Tls, new_id);
        if let Some(identity) = self.identities.get(&old_id).cloned() {
            self.identities.insert(new_id.clone(), Identity { id: new_id.clone(), ..identity });
        }
        let set_new_creator = |identity: &mut Identity| {
            if let Credential::Bearer(token) = &mut identity.credential {
                token.creator = Some(new_id.clone());
            }
        };
        update_matching(&mut self.identities, |token| token.creator() == Some(&old_id), set_new_creator);
        self.remove_identity(&old_id);
    }

    pub(crate) fn record_oidc_user(&mut self, id: &str, name: &str, oidc: &Oidc, seen_at: Timestamp) -> Outcome {
        check_text("id", id)?;
        check_text("name", name)?;
        let id = IdentityId::new(Method::Oidc, id);
        let credential = Credential::Oidc(oidc.clone());
        if let Some(existing_identity) = self.identities.get_mut(&id) {
            existing_identity.name = name.into();
            existing_identity.credential = credential;
            return Ok(());
        }
        // A disabled identity is never evicted, because its next login would create it again as enabled.
        let is_evictable =
            |i: &&Identity| i.id.method == Method::Oidc && !i.disabled && self.groups_of(&i.id).is_empty();
        let mut evictable_users: Vec<_> =
            self.identities.values().filter(is_evictable).map(|i| (i.created_at, i.id.clone())).collect();
        evictable_users.sort();
        for (_, oldest) in evictable_users.iter().rev().skip(MAX_OIDC_USERS_WITHOUT_GROUPS - 1) {
            self.remove_identity(oldest);
        }
        let name = name.into();
        let groups = BTreeSet::new();
        let generation = Generation(1);
        let identity =
            Identity { id: id.clone(), name, groups, disabled: false, created_at: seen_at, generation, credential };
        self.identities.insert(id, identity);
        Ok(())
    }
}
