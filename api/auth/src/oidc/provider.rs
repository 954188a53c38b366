//! Requests to the OpenID Connect provider, and the cache of its endpoints and signing keys.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use basalt_port::clock;
use basalt_port::https::Https;
use basalt_service::Error;
use http::header::{ACCEPT, AUTHORIZATION};
use http::request::Builder;
use http::{Request, Response};
use parking_lot::Mutex;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::account::{Account, Claims};
use super::jwt::{Jwt, Key};
use super::settings::Settings;

/// Age at which the keys are fetched again.
const KEY_REFRESH_INTERVAL: Duration = Duration::from_secs(3600);
/// Minimum time between two fetches that are caused by tokens with unknown signing keys. It is also the delay after a
/// failed attempt to refresh keys that are older than [`KEY_REFRESH_INTERVAL`].
const MIN_FETCH_INTERVAL: Duration = Duration::from_secs(60);
/// Minimum time after a failed fetch before the next one, for requests that cannot use the cached keys.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The discovery document.
#[derive(Deserialize)]
pub(super) struct Endpoints {
    issuer: String,
    jwks_uri: String,
    userinfo_endpoint: Option<String>,
    pub(super) authorization_endpoint: String,
    pub(super) token_endpoint: String,
    pub(super) token_endpoint_auth_methods_supported: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct KeySet {
    keys: Vec<Key>,
}

/// The provider's endpoints and signing keys.
pub(super) struct ProviderMetadata {
    pub(super) endpoints: Endpoints,
    keys: Vec<Key>,
    fetched_at: Instant,
}

#[derive(Default)]
struct FetchHistory {
    /// The time and the error of the last fetch; `None` if that fetch succeeded.
    last_failure: Option<(Instant, Error)>,
    /// The last fetch that a token caused because its signing key was not in the cache.
    last_unknown_key_fetch: Option<Instant>,
}

impl FetchHistory {
    fn failure_within(&self, interval: Duration) -> Option<Error> {
        self.last_failure
            .as_ref()
            .filter(|(failed_at, _)| failed_at.elapsed() < interval)
            .map(|(_, error)| error.clone())
    }
}

/// The client of the provider for one set of `oidc.*` settings.
pub(super) struct Provider {
    pub(super) settings: Settings,
    https: Arc<dyn Https>,
    cached_metadata: Mutex<Option<Arc<ProviderMetadata>>>,
    /// Locked during a fetch.
    fetch_history: tokio::sync::Mutex<FetchHistory>,
}

/// Returns the error for a token that is not valid.
pub(super) fn token_refused_error(why: impl Display) -> Error {
    Error::Unauthenticated(format!("the OpenID Connect token is refused: {why}"))
}

/// Returns the error for a fault of the provider. It must not be a 401, which makes clients start a new login.
pub(super) fn provider_unavailable_error(why: impl Display) -> Error {
    Error::Unavailable(format!("the OpenID Connect provider is unavailable: {why}"))
}

/// Parses the body of a successful response from `url`.
pub(super) fn parse_json_response<T: DeserializeOwned>(url: &str, response: &Response<Vec<u8>>) -> Result<T, Error> {
    if !response.status().is_success() {
        return Err(provider_unavailable_error(format!("{url} answered {}", response.status())));
    }
    serde_json::from_slice(response.body())
        .map_err(|error| provider_unavailable_error(format!("{url} sent bad JSON: {error}")))
}

impl Provider {
    pub(super) fn new(settings: Settings, https: Arc<dyn Https>) -> Self {
        Provider { settings, https, cached_metadata: Mutex::default(), fetch_history: tokio::sync::Mutex::default() }
    }

    pub(super) async fn send(&self, request: Builder, body: String) -> Result<Response<Vec<u8>>, Error> {
        let request =
            request.header(ACCEPT, "application/json").body(body.into_bytes()).map_err(provider_unavailable_error)?;
        self.https.send(request).await.map_err(provider_unavailable_error)
    }

    /// Checks everything about a token but its audience. Returns how long it is still valid.
    pub(super) async fn verify(&self, jwt: &Jwt<'_>) -> Result<Duration, Error> {
        let now = Duration::from_micros(clock::now().0).as_secs_f64();
        let remaining_secs = jwt.check_claims_and_algorithm(&self.settings.issuer, now).map_err(token_refused_error)?;
        if !jwt.is_signed_by(&self.get_or_fetch_metadata(Some(jwt)).await?.keys) {
            return Err(token_refused_error("it is not signed by a key of the provider"));
        }
        Ok(Duration::try_from_secs_f64(remaining_secs).unwrap_or(Duration::MAX))
    }

    /// Returns the user that the verified `claims` describe. Missing claims are requested from the `userinfo` endpoint
    /// with the access token `token`.
    pub(super) async fn resolve_account(&self, mut claims: Claims, token: &str) -> Result<Account, Error> {
        // The `userinfo` endpoint may refuse a valid token that was issued for another audience. In that case, only the
        // claims in the token are used.
        if !claims.has_name_and_groups(&self.settings)
            && let Some(userinfo) = self.fetch_userinfo(token).await?
        {
            claims.merge_userinfo(userinfo).map_err(token_refused_error)?;
        }
        Account::from_claims(&claims, &self.settings).map_err(token_refused_error)
    }

    /// Returns the claims of the user of an access token; `None` if the provider refuses the token or has no
    /// `userinfo` endpoint.
    pub(super) async fn fetch_userinfo(&self, token: &str) -> Result<Option<Claims>, Error> {
        let metadata = self.get_or_fetch_metadata(None).await?;
        let Some(url) = &metadata.endpoints.userinfo_endpoint else { return Ok(None) };
        let response = self.send(Request::get(url).header(AUTHORIZATION, format!("Bearer {token}")), String::new());
        match response.await? {
            response if matches!(response.status().as_u16(), 400 | 401 | 403) => Ok(None),
            response => parse_json_response(url, &response).map(Some),
        }
    }

    /// Returns the provider's endpoints and keys. They are fetched again if they are old, or if `token` is signed with
    /// a key that is not in the cache.
    pub(super) async fn get_or_fetch_metadata(&self, token: Option<&Jwt<'_>>) -> Result<Arc<ProviderMetadata>, Error> {
        let read_cache = || self.cached_metadata.lock().clone();
        let is_usable = |metadata: &Arc<ProviderMetadata>| token.is_none_or(|token| token.has_key_in(&metadata.keys));
        if let Some(old_metadata) = read_cache().filter(is_usable) {
            // One request waits for the new keys. Concurrent requests use the old keys, as all requests do while the
            // provider is down.
            if old_metadata.fetched_at.elapsed() >= KEY_REFRESH_INTERVAL
                && let Ok(mut history) = self.fetch_history.try_lock()
                && history.failure_within(MIN_FETCH_INTERVAL).is_none()
            {
                return Ok(self.refresh_metadata(&mut history).await.unwrap_or(old_metadata));
            }
            return Ok(old_metadata);
        }
        let mut history = self.fetch_history.lock().await;
        let is_rate_limited =
            history.last_unknown_key_fetch.is_some_and(|fetched_at| fetched_at.elapsed() < MIN_FETCH_INTERVAL);
        let old_metadata = read_cache();
        if let Some(old_metadata) =
            old_metadata.clone().filter(|old_metadata| is_rate_limited || is_usable(old_metadata))
        {
            return Ok(old_metadata);
        }
        if let Some(error) = history.failure_within(RETRY_INTERVAL) {
            return Err(error);
        }
        let new_metadata = self.refresh_metadata(&mut history).await?;
        history.last_unknown_key_fetch = old_metadata.map(|_| Instant::now());
        Ok(new_metadata)
    }

    async fn refresh_metadata(&self, history: &mut FetchHistory) -> Result<Arc<ProviderMetadata>, Error> {
        // Record a failure in advance. If the API client disconnects, this future is dropped, and the attempt must then
        // count as failed.
        history.last_failure =
            Some((Instant::now(), provider_unavailable_error("the request for its keys was interrupted; try again")));
        let result = self.fetch_metadata().await.map(Arc::new);
        history.last_failure = result.as_ref().err().map(|error| (Instant::now(), error.clone()));
        match &result {
            Ok(metadata) => *self.cached_metadata.lock() = Some(metadata.clone()),
            Err(error) => tracing::warn!(%error, "cannot fetch the keys of the OpenID Connect provider"),
        }
        result
    }

    async fn fetch_metadata(&self) -> Result<ProviderMetadata, Error> {
        let issuer = &self.settings.issuer;
        let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
        let endpoints: Endpoints = parse_json_response(&url, &self.send(Request::get(&url), String::new()).await?)?;
        if endpoints.issuer != *issuer {
            return Err(provider_unavailable_error(format!(
                "its issuer is {:?}, but oidc.issuer is {issuer:?}",
                endpoints.issuer
            )));
        }
        let url = &endpoints.jwks_uri;
        let KeySet { keys } = parse_json_response(url, &self.send(Request::get(url), String::new()).await?)?;
        Ok(ProviderMetadata { endpoints, keys, fetched_at: Instant::now() })
    }
}
