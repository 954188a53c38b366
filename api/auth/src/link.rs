//! One-time links that log a user in or let a user choose a password. The secret is in the fragment of the URL, so a
//! browser does not send it with the request for the page; the page submits it.

use std::time::Duration;

use basalt_model::access::login::{Link, LoginCommand, Source};
use basalt_model::access::{IdentityId, Method};
use basalt_model::{Fingerprint, Timestamp, keys};
use basalt_port::clock;
use basalt_port::secret::random_secret;
use basalt_service::server::address;
use basalt_service::token::{hash_secret, pem_fingerprint};
use basalt_service::{Call, Error, Service, identity};
use basalt_types::login as wire;

use crate::authenticator::{Authenticator, LoginStore, find_or_ask_quorum, propose_login_command};
use crate::token;

/// Lifetimes in seconds of a link that a caller requests for itself, of one that completes a login through the identity
/// provider, and of an invitation to choose a password.
const OWN_LINK_LIFETIME: u64 = 5 * 60;
const PROVIDER_LINK_LIFETIME: u64 = 60;
const INVITATION_LIFETIME: u64 = 24 * 3600;
/// Time to wait for a quorum before a link that was requested on the unix socket is stored in memory instead.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(5);

/// A link that is not stored yet.
pub(crate) struct UnsavedLink {
    secret: String,
    pub(crate) link: Link,
}

impl UnsavedLink {
    /// `source` says how the user is authenticated: by the link alone, by the identity provider, or by a password that
    /// the link lets the user choose.
    pub(crate) fn new(identity: IdentityId, source: Source) -> Self {
        let lifetime_secs = match source {
            Source::Link => OWN_LINK_LIFETIME,
            Source::Oidc => PROVIDER_LINK_LIFETIME,
            Source::Password => INVITATION_LIFETIME,
        };
        let link = Link { identity, source, expires_at: clock::now().plus_secs(lifetime_secs), max_login_expiry: None };
        UnsavedLink { secret: random_secret(), link }
    }

    pub(crate) fn hash(&self) -> Fingerprint {
        hash_secret(&self.secret)
    }

    fn add_command(&self) -> LoginCommand {
        LoginCommand::AddLink { hash: self.hash(), link: self.link.clone() }
    }

    /// Returns the link for the API. `store` says whether it is kept in the cluster's state or only in this member's
    /// memory.
    pub(crate) fn into_wire(self, call: &Call, store: LoginStore) -> wire::Link {
        // The public URL may lead to another member, which does not know a link in this member's memory.
        let public_url =
            if store == LoginStore::Cluster { keys::cluster::CORE_WEB_URL.of(&call.view.config) } else { None };
        let fingerprint = if public_url.is_none() { pem_fingerprint(&call.view.secrets.api_certificate) } else { None };
        let origin = public_url.unwrap_or_else(|| format!("https://{}", address::local_api_address(call)));
        wire::Link {
            url: format!("{origin}/ui/login#{}", self.secret),
            secret: self.secret,
            expires_at: clock::to_rfc3339(self.link.expires_at),
            fingerprint: fingerprint.map(String::from).unwrap_or_default(),
        }
    }
}

/// Creates a link that logs its holder in as the caller. For a caller on the unix socket, this works even without a
/// quorum: the link is then stored only in this member's memory.
pub async fn create(call: &Call, auth: &Authenticator) -> Result<wire::Link, Error> {
    let identity = token::require_credential_creator(call)?;
    let is_on_unix_socket = identity.method == Method::Unix && call.caller.principal.login.is_none();
    let mut new_link = UnsavedLink::new(identity, Source::Link);
    // The new login ends no later than the caller's credential, so that no login can extend itself.
    new_link.link.max_login_expiry = call.caller.rights.expires_at;
    if !is_on_unix_socket {
        call.caller.clone().revalidate(&call.confirmed_view().await?)?;
        propose_login_command(call, new_link.add_command()).await?;
        return Ok(new_link.into_wire(call, LoginStore::Cluster));
    }
    if call.tasks.cluster.raft_status().leader.is_some() {
        match tokio::time::timeout(QUORUM_TIMEOUT, propose_login_command(call, new_link.add_command())).await {
            Ok(Ok(())) => return Ok(new_link.into_wire(call, LoginStore::Cluster)),
            Ok(Err(Error::NoQuorum(_) | Error::Unavailable(_))) | Err(_) => {}
            Ok(Err(error)) => return Err(error),
        }
        // The proposal may still be committed, so the link in memory needs a different secret.
        new_link.secret = random_secret();
    }
    auth.apply(call, LoginStore::Memory, new_link.add_command()).await?;
    Ok(new_link.into_wire(call, LoginStore::Memory))
}

/// Makes a link for a user whom the identity provider has just authenticated, and returns its secret.
pub async fn create_for_provider_user(service: &Service, identity: IdentityId) -> Result<String, Error> {
    let new_link = UnsavedLink::new(identity, Source::Oidc);
    propose_login_command(service, new_link.add_command()).await?;
    Ok(new_link.secret)
}

/// Returns the purpose and identity of a link, without consuming it.
pub async fn inspect(call: &Call, auth: &Authenticator, secret: &str) -> Result<wire::LinkInfo, Error> {
    let (_, link) = find(call, auth, &hash_secret(secret), clock::now()).await?;
    Ok(wire::LinkInfo {
        purpose: if link.source == Source::Password { "password" } else { "login" }.into(),
        identity: link.identity.to_string(),
        name: identity::display_name(&call.latest_view(), &link.identity),
        expires_at: clock::to_rfc3339(link.expires_at),
    })
}

pub(crate) async fn find(
    service: &Service,
    auth: &Authenticator,
    hash: &Fingerprint,
    now: Timestamp,
) -> Result<(LoginStore, Link), Error> {
    let stored_link =
        find_or_ask_quorum(service, |view| auth.find(view, |logins| logins.links.get(hash).cloned())).await?;
    stored_link.filter(|(_, link)| now < link.expires_at).ok_or_else(|| {
        Error::Forbidden("this link has expired or was used already: ask for a new one, or run `basalt web`".into())
    })
}
