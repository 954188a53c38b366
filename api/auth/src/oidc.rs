//! OpenID Connect: turns access tokens and logins at the provider into identities.
//!
//! ```text
//!   incus, lxc --access token--> bearer  --+
//!                                          +--> provider (keys, userinfo) --> account --> record of the identity
//!   browser ----code-----------> browser --+
//! ```
//!
//! **Invariants.** No token of the provider is stored. An identity is its issuer and subject. Its record has the name and
//! the groups of the token that was checked last, and is written only when they change.
//!
//! **Failure.** A bad token is [`Error::Unauthenticated`], and a fault of the provider is [`Error::Unavailable`].

mod account;
mod bearer;
mod browser;
mod budget;
mod jwt;
mod provider;
mod settings;

use std::sync::Arc;

use basalt_model::Command;
use basalt_model::access::{AccessCommand, Credential, IdentityId, Method, identity};
use basalt_port::clock;
use basalt_port::secret::sha256;
use basalt_service::{Error, Service};
use parking_lot::Mutex;

use account::Account;
use bearer::Tokens;
use browser::Flow;
pub use browser::{CALLBACK, LOGIN_SECONDS, declined, web_url};
use budget::Budget;
use provider::Provider;
use settings::Settings;
pub use settings::{challenge, configured};

/// This member's cache of data from the provider.
#[derive(Default)]
pub struct Oidc(Mutex<Option<Arc<Caches>>>);

/// The caches for one provider configuration. They are replaced when the configuration changes.
struct Caches {
    provider: Provider,
    tokens: Tokens,
    codes: Budget,
}

impl Oidc {
    fn caches(&self, service: &Service) -> Result<Arc<Caches>, Error> {
        let unset = "OpenID Connect is not configured: use a certificate, or a token from `basalt auth token create`";
        let settings = Settings::of(&service.latest()).ok_or_else(|| Error::Unauthenticated(unset.into()))?;
        let mut caches = self.0.lock();
        caches.take_if(|caches| caches.provider.settings != settings);
        let new = || {
            let provider = Provider::new(settings, service.ports.https.clone());
            Arc::new(Caches { provider, tokens: Tokens::default(), codes: Budget::default() })
        };
        Ok(caches.get_or_insert_with(new).clone())
    }

    /// Returns the identity of an access token. This member's state has its record afterwards.
    ///
    /// # Errors
    /// The token is refused, the provider is unavailable, or the record has to be written without a quorum.
    pub async fn identify(&self, service: &Service, token: &str) -> Result<IdentityId, Error> {
        let caches = self.caches(service)?;
        let Caches { provider, tokens, .. } = &*caches;
        let known = tokens.subject(token).map(|subject| id(&provider.settings.issuer, &subject));
        if let Some(id) = known.filter(|id| service.latest().access.identities.contains_key(id)) {
            return Ok(id);
        }
        let (account, until) = tokens.check(provider, token).await?;
        let id = record(service, &provider.settings.issuer, &account).await?;
        tokens.remember(token, account.subject, until);
        Ok(id)
    }

    /// Begins the login of a browser. Returns the URL to send it to, and the value of its cookie.
    ///
    /// # Errors
    /// The configuration is incomplete, or the provider is unavailable.
    pub async fn begin(&self, service: &Service) -> Result<(String, String), Error> {
        let flow = Flow::begin(&service.latest())?;
        Ok((flow.location(&self.caches(service)?.provider).await?, flow.cookie))
    }

    /// Completes the login of a browser with the provider's code or refusal. Returns the secret of a one-time link.
    ///
    /// # Errors
    /// The cookie does not match `state`, or the provider refuses or is unavailable.
    pub async fn finish(
        &self,
        service: &Service,
        cookie: &str,
        state: &str,
        code: Result<&str, Error>,
    ) -> Result<String, Error> {
        let flow = Flow::resume(&service.latest(), cookie, state)?;
        let caches = self.caches(service)?;
        let account = caches.codes.spend(flow.account(&caches.provider, code?)).await?;
        let id = record(service, &caches.provider.settings.issuer, &account).await?;
        crate::link::for_provider(service, id).await
    }
}

impl std::fmt::Debug for Oidc {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Oidc").finish_non_exhaustive()
    }
}

/// The issuer has no space, so no two pairs give the same text.
fn id(issuer: &str, subject: &str) -> IdentityId {
    IdentityId::new(Method::Oidc, sha256(format!("{issuer} {subject}").as_bytes()))
}

/// Writes the record of an identity if it is missing or differs.
async fn record(service: &Service, issuer: &str, account: &Account) -> Result<IdentityId, Error> {
    let id = id(issuer, &account.subject);
    let view = service.latest();
    let known = view.access.identities.get(&id);
    let name = account.name.as_ref().or(known.map(|known| &known.name)).unwrap_or(&account.subject).clone();
    let subject = account.subject.clone();
    let provider_groups = account.groups.clone();
    let oidc = identity::Oidc { issuer: issuer.to_owned(), subject, provider_groups };
    if known.is_none_or(|known| known.name != name || known.credential != Credential::Oidc(oidc.clone())) {
        let command = AccessCommand::SeenAtProvider { id: id.id.clone(), name, oidc, at: clock::now() };
        service.tasks.propose(Command::Access(command)).await?;
    }
    Ok(id)
}

#[cfg(test)]
mod tests;
