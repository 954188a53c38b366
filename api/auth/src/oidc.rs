//! OpenID Connect: turns access tokens and logins at the provider into identities.
//!
//! ```text
//!   incus, lxc --access token--> bearer  --+
//!                                          +--> provider (keys, userinfo) --> account --> record of the identity
//!   browser ----code-----------> browser --+
//! ```
//!
//! **Invariants.** No token of the provider is stored. An issuer and a subject together determine an identity. The
//! identity's record in the replicated state has the user name and the groups from the token that was checked last, and
//! is written only when they change.
//!
//! **Failure.** A bad token is [`Error::Unauthenticated`], and a fault of the provider is [`Error::Unavailable`].

// The user that a token or login describes.
mod account;
mod bearer;
mod browser;
// Limits the failed requests to the provider.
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
use bearer::TokenCache;
use browser::BrowserFlow;
pub use browser::{CALLBACK_PATH, LOGIN_TIMEOUT_SECONDS, login_declined_error, web_url};
use budget::FailureBudget;
use provider::Provider;
use settings::Settings;
pub use settings::{challenge_headers, is_configured};

/// This member's cache of data from the provider.
#[derive(Default)]
pub struct Oidc(Mutex<Option<Arc<Caches>>>);

/// The caches for one provider configuration. They are replaced when the configuration changes.
struct Caches {
    provider: Provider,
    tokens: TokenCache,
    /// Limits the failed attempts to exchange a browser's authorization code for tokens.
    code_exchange_budget: FailureBudget,
}

impl Oidc {
    fn caches(&self, service: &Service) -> Result<Arc<Caches>, Error> {
        let not_configured_message =
            "OpenID Connect is not configured: use a certificate, or a token from `basalt auth token create`";
        let settings = Settings::from_state(&service.latest_view())
            .ok_or_else(|| Error::Unauthenticated(not_configured_message.into()))?;
        let mut caches = self.0.lock();
        caches.take_if(|caches| caches.provider.settings != settings);
        let new_caches = || {
            let provider = Provider::new(settings, service.ports.https.clone());
            Arc::new(Caches { provider, tokens: TokenCache::default(), code_exchange_budget: FailureBudget::default() })
        };
        Ok(caches.get_or_insert_with(new_caches).clone())
    }

    /// Returns the identity of an access token, after making sure that this member's state has a record of that
    /// identity.
    ///
    /// # Errors
    /// The token is refused, the provider is unavailable, or the record has to be written without a quorum.
    pub async fn identify(&self, service: &Service, token: &str) -> Result<IdentityId, Error> {
        let caches = self.caches(service)?;
        let Caches { provider, tokens, .. } = &*caches;
        let cached_id =
            tokens.cached_subject(token).map(|subject| identity_id_for(&provider.settings.issuer, &subject));
        if let Some(id) = cached_id.filter(|id| service.latest_view().access.identities.contains_key(id)) {
            return Ok(id);
        }
        let (account, recheck_at) = tokens.verify_token(provider, token).await?;
        let id = store_identity(service, &provider.settings.issuer, &account).await?;
        tokens.remember(token, account.subject, recheck_at);
        Ok(id)
    }

    /// Begins the login of a browser. Returns the provider's URL to which the browser is redirected, and the value of
    /// the cookie that the browser must present to `finish_browser_login`.
    ///
    /// # Errors
    /// The configuration is incomplete, or the provider is unavailable.
    pub async fn begin_browser_login(&self, service: &Service) -> Result<(String, String), Error> {
        let flow = BrowserFlow::begin(&service.latest_view())?;
        Ok((flow.authorization_url(&self.caches(service)?.provider).await?, flow.cookie))
    }

    /// Completes the login of a browser with the provider's code or refusal. `state` is the OAuth parameter of that
    /// name. Returns the secret of a one-time link with which the browser then logs in to Basalt.
    ///
    /// # Errors
    /// The cookie does not match `state`, or the provider refuses or is unavailable.
    pub async fn finish_browser_login(
        &self,
        service: &Service,
        cookie: &str,
        state: &str,
        code: Result<&str, Error>,
    ) -> Result<String, Error> {
        let flow = BrowserFlow::resume(&service.latest_view(), cookie, state)?;
        let caches = self.caches(service)?;
        let account = caches.code_exchange_budget.run_counted(flow.authenticate(&caches.provider, code?)).await?;
        let id = store_identity(service, &caches.provider.settings.issuer, &account).await?;
        crate::link::create_for_provider_user(service, id).await
    }
}

impl std::fmt::Debug for Oidc {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Oidc").finish_non_exhaustive()
    }
}

/// Derives an identity's id from its issuer and subject. An issuer contains no space, so different pairs never hash the
/// same text.
fn identity_id_for(issuer: &str, subject: &str) -> IdentityId {
    IdentityId::new(Method::Oidc, sha256(format!("{issuer} {subject}").as_bytes()))
}

/// Writes the record of an identity if it is missing or differs.
async fn store_identity(service: &Service, issuer: &str, account: &Account) -> Result<IdentityId, Error> {
    let id = identity_id_for(issuer, &account.subject);
    let view = service.latest_view();
    let stored_identity = view.access.identities.get(&id);
    let name = account
        .name
        .as_ref()
        .or(stored_identity.map(|stored_identity| &stored_identity.name))
        .unwrap_or(&account.subject)
        .clone();
    let subject = account.subject.clone();
    let provider_groups = account.groups.clone();
    let oidc = identity::Oidc { issuer: issuer.to_owned(), subject, provider_groups };
    if stored_identity.is_none_or(|stored_identity| {
        stored_identity.name != name || stored_identity.credential != Credential::Oidc(oidc.clone())
    }) {
        let command = AccessCommand::RecordOidcUser { id: id.id.clone(), name, oidc, at: clock::now() };
        service.tasks.propose(Command::Access(command)).await?;
    }
    Ok(id)
}

#[cfg(test)]
mod tests;
