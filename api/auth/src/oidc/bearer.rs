//! Checks and caches the OpenID Connect access tokens that clients send in the `Authorization` header.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_model::Fingerprint;
use basalt_port::secret::sha256;
use basalt_service::Error;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::account::{Account, Claims};
use super::budget::FailureBudget;
use super::jwt::Jwt;
use super::provider::{Provider, token_refused_error};
use super::settings::Settings;

/// Time after which an accepted token is checked again.
const RECHECK_INTERVAL: Duration = Duration::from_secs(300);
/// Number of accepted tokens that are remembered.
const MAX_CACHED_TOKENS: usize = 4096;
/// Length limit of a token, in bytes.
const MAX_TOKEN_BYTES: usize = 32 << 10;

/// The access tokens that this member has accepted.
#[derive(Default)]
pub(super) struct TokenCache {
    /// Maps the hash of each token to its subject and the time of its next check.
    accepted_tokens: Mutex<BTreeMap<Fingerprint, (String, Instant)>>,
    /// Limits the rate of failed checks of opaque tokens. An opaque token is one that is not a JWT, so that each check
    /// takes a request to the provider.
    opaque_token_budget: FailureBudget,
}

impl TokenCache {
    /// Returns the subject (the claim `sub`) of an accepted token, unless the token is due for its next check.
    pub(super) fn cached_subject(&self, token: &str) -> Option<String> {
        let entry = self.accepted_tokens.lock().get(&sha256(token.as_bytes())).cloned();
        entry.filter(|(_, recheck_at)| Instant::now() < *recheck_at).map(|(subject, _)| subject)
    }

    pub(super) fn remember(&self, token: &str, subject: String, recheck_at: Instant) {
        let mut accepted_tokens = self.accepted_tokens.lock();
        accepted_tokens.insert(sha256(token.as_bytes()), (subject, recheck_at));
        if accepted_tokens.len() > MAX_CACHED_TOKENS
            && let Some(oldest_hash) =
                accepted_tokens.iter().min_by_key(|(_, (_, recheck_at))| *recheck_at).map(|(hash, _)| hash.clone())
        {
            accepted_tokens.remove(&oldest_hash);
        }
    }

    /// Returns the user of a token, and the time of its next check.
    pub(super) async fn verify_token(&self, provider: &Provider, token: &str) -> Result<(Account, Instant), Error> {
        let now = Instant::now();
        if token.is_empty() {
            return Err(Error::Unauthenticated("log in at the OpenID Connect provider".into()));
        }
        if token.len() > MAX_TOKEN_BYTES || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(token_refused_error("it is malformed, or longer than 32 KiB"));
        }
        let Some(jwt) = Jwt::parse(token) else {
            return Ok((self.check_opaque_token(provider, token).await?, now + RECHECK_INTERVAL));
        };
        let remaining_validity = provider.verify(&jwt).await?;
        check_audience(&jwt.claims, &provider.settings).map_err(token_refused_error)?;
        Ok((provider.resolve_account(jwt.claims, token).await?, now + remaining_validity.min(RECHECK_INTERVAL)))
    }

    async fn check_opaque_token(&self, provider: &Provider, token: &str) -> Result<Account, Error> {
        let hash = sha256(token.as_bytes());
        if !provider.settings.allows_opaque_tokens {
            return Err(token_refused_error(
                "it is not a JWT: have the provider issue JWTs, or set oidc.opaque_tokens",
            ));
        }
        let request_userinfo = async {
            provider.fetch_userinfo(token).await?.ok_or_else(|| token_refused_error("the provider does not accept it"))
        };
        // The next check of a previously accepted token does not count against `opaque_token_budget`. Otherwise a flood
        // of invalid tokens could use up the budget, and lock out users who are logged in.
        let was_valid = self.accepted_tokens.lock().remove(&hash).is_some();
        let claims = if was_valid {
            request_userinfo.await
        } else {
            self.opaque_token_budget.run_counted(request_userinfo).await
        }?;
        Account::from_claims(&claims, &provider.settings).map_err(token_refused_error)
    }
}

fn check_audience(claims: &Claims, settings: &Settings) -> Result<(), String> {
    let has_claim = |claim, expected_value: &str| claims.texts(claim).any(|value| value == expected_value);
    let is_for_client = |client: &str| ["aud", "azp", "client_id"].into_iter().any(|claim| has_claim(claim, client));
    match &settings.audience {
        Some(audience) if has_claim("aud", audience) => Ok(()),
        Some(audience) => Err(format!("its audience is not {audience}")),
        None if is_for_client(&settings.client_id) || is_for_client(&settings.device_client_id) => Ok(()),
        None => Err(format!("its audience is not the client {}", settings.device_client_id)),
    }
}
