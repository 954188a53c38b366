//! One-time links. The secret is the fragment of the URL, so a browser does not send it until the page does.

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

use crate::authenticator::{Authenticator, Store, look_up, propose};
use crate::token;

/// Lifetimes of links, in seconds.
const OWN_LINK_LIFETIME: u64 = 5 * 60;
const PROVIDER_LINK_LIFETIME: u64 = 60;
const INVITATION_LIFETIME: u64 = 24 * 3600;
/// Time to wait for a quorum before a link that was requested on the unix socket is stored in memory instead.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(5);

/// A link that is not stored yet.
pub(crate) struct Draft {
    secret: String,
    pub(crate) link: Link,
}

impl Draft {
    pub(crate) fn new(identity: IdentityId, source: Source) -> Self {
        let life = match source {
            Source::Link => OWN_LINK_LIFETIME,
            Source::Oidc => PROVIDER_LINK_LIFETIME,
            Source::Password => INVITATION_LIFETIME,
        };
        let link = Link { identity, source, expires_at: clock::now().plus_secs(life), login_until: None };
        Draft { secret: random_secret(), link }
    }

    pub(crate) fn hash(&self) -> Fingerprint {
        hash_secret(&self.secret)
    }

    fn add(&self) -> LoginCommand {
        LoginCommand::AddLink { hash: self.hash(), link: self.link.clone() }
    }

    pub(crate) fn shown(self, call: &Call, store: Store) -> wire::Link {
        // The public name may lead to another member, which does not know a link in this one's memory.
        let public = if store == Store::Cluster { keys::cluster::CORE_WEB_URL.of(&call.view.config) } else { None };
        let fingerprint = if public.is_none() { pem_fingerprint(&call.view.secrets.api_certificate) } else { None };
        let origin = public.unwrap_or_else(|| format!("https://{}", address::of(call)));
        wire::Link {
            url: format!("{origin}/ui/login#{}", self.secret),
            secret: self.secret,
            expires_at: clock::text(self.link.expires_at),
            fingerprint: fingerprint.map(String::from).unwrap_or_default(),
        }
    }
}

/// Makes a link that logs in as the caller.
pub async fn create(call: &Call, auth: &Authenticator) -> Result<wire::Link, Error> {
    let identity = token::maker(call)?;
    let on_socket = identity.method == Method::Unix && call.who.seen.login.is_none();
    let mut new = Draft::new(identity, Source::Link);
    new.link.login_until = call.who.rights.until;
    if !on_socket {
        call.who.clone().check_again(&call.confirmed().await?)?;
        propose(call, new.add()).await?;
        return Ok(new.shown(call, Store::Cluster));
    }
    if call.tasks.cluster.standing().leader.is_some() {
        match tokio::time::timeout(QUORUM_TIMEOUT, propose(call, new.add())).await {
            Ok(Ok(())) => return Ok(new.shown(call, Store::Cluster)),
            Ok(Err(Error::Unavailable(_))) | Err(_) => {}
            Ok(Err(error)) => return Err(error),
        }
        // The proposal may still be committed, so the link in memory needs a different secret.
        new.secret = random_secret();
    }
    auth.apply(call, Store::Memory, new.add()).await?;
    Ok(new.shown(call, Store::Memory))
}

/// Makes a link for a user whom the identity provider has just authenticated, and returns its secret.
pub async fn for_provider(service: &Service, identity: IdentityId) -> Result<String, Error> {
    let new = Draft::new(identity, Source::Oidc);
    propose(service, new.add()).await?;
    Ok(new.secret)
}

/// Returns the purpose and identity of a link, without consuming it.
pub async fn inspect(call: &Call, auth: &Authenticator, secret: &str) -> Result<wire::LinkInfo, Error> {
    let (_, link) = find(call, auth, &hash_secret(secret), clock::now()).await?;
    Ok(wire::LinkInfo {
        purpose: if link.source == Source::Password { "password" } else { "login" }.into(),
        identity: link.identity.to_string(),
        name: identity::name(&call.latest(), &link.identity),
        expires_at: clock::text(link.expires_at),
    })
}

pub(crate) async fn find(
    service: &Service,
    auth: &Authenticator,
    hash: &Fingerprint,
    now: Timestamp,
) -> Result<(Store, Link), Error> {
    let found = look_up(service, |view| auth.find(view, |logins| logins.links.get(hash).cloned())).await?;
    found.filter(|(_, link)| now < link.expires_at).ok_or_else(|| {
        Error::Forbidden("this link has expired or was used already: ask for a new one, or run `basalt web`".into())
    })
}
