//! The authorization code flow with PKCE (RFC 7636), for browsers.
//!
//! No member stores anything about a login in progress. The browser's cookie holds an expiry, in microseconds since
//! 1970, and random bytes. The OAuth parameters `state`, `nonce` and `code_verifier` are HMACs of the cookie under a
//! key of the cluster, so every member can compute them, and a matching `state` proves that this cluster issued the
//! cookie.

use basalt_model::ClusterState;
use basalt_model::keys::cluster::CORE_WEB_URL;
use basalt_port::clock;
use basalt_port::secret::{random_secret, sha256};
use basalt_service::Error;
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use form_urlencoded::Serializer;
use http::Request;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use ring::{digest, hmac};
use serde::Deserialize;

use super::account::Account;
use super::jwt::Jwt;
use super::provider::{Provider, parse_json_response, provider_unavailable_error, token_refused_error};

/// Path to which the provider sends the browser back.
pub const CALLBACK_PATH: &str = "/oidc/callback";
/// Seconds that a user has to log in at the provider.
pub const LOGIN_TIMEOUT_SECONDS: u64 = 600;
/// Number of characters of the provider's error that are shown.
const MAX_REASON_CHARS: usize = 300;

/// Returns the public URL of the web console, or an error if `core.web_url` is not set.
pub fn web_url(state: &ClusterState) -> Result<String, Error> {
    let not_set_error =
        || Error::Refused("logins through the provider need the URL of the console: set core.web_url".into());
    CORE_WEB_URL.of(&state.config).ok_or_else(not_set_error)
}

#[derive(Deserialize)]
struct TokenResponse {
    id_token: String,
    access_token: String,
}

#[derive(Deserialize)]
struct ErrorResponse {
    error: String,
    error_description: Option<String>,
}

/// A login in progress.
pub(super) struct BrowserFlow {
    pub(super) cookie: String,
    key: hmac::Key,
    redirect_uri: String,
}

impl BrowserFlow {
    fn from_cookie(state: &ClusterState, cookie: String) -> Result<Self, Error> {
        let key = hmac::Key::new(hmac::HMAC_SHA256, state.secrets.ca_key.as_bytes());
        Ok(BrowserFlow { cookie, key, redirect_uri: web_url(state)? + CALLBACK_PATH })
    }

    pub(super) fn begin(state: &ClusterState) -> Result<Self, Error> {
        BrowserFlow::from_cookie(
            state,
            format!("{}.{}", clock::now().0 + LOGIN_TIMEOUT_SECONDS * 1_000_000, random_secret()),
        )
    }

    /// Continues the login that `cookie` belongs to. Fails if the cookie has expired, or if `returned_state`, which the
    /// provider has sent back, is not the OAuth `state` of this cookie.
    pub(super) fn resume(state: &ClusterState, cookie: &str, returned_state: &str) -> Result<Self, Error> {
        let flow = BrowserFlow::from_cookie(state, cookie.to_owned())?;
        let expiry = cookie.split('.').next().and_then(|expiry| expiry.parse::<u64>().ok());
        // Compare hashes instead of the values, so that the duration of the comparison reveals nothing about the
        // expected value.
        let has_matching_state = sha256(returned_state.as_bytes()) == sha256(flow.derive_secret("state").as_bytes());
        if has_matching_state && expiry.is_some_and(|expiry| clock::now().0 < expiry) {
            return Ok(flow);
        }
        Err(Error::Refused("the login took more than 10 minutes, or was not begun in this browser: try again".into()))
    }

    fn derive_secret(&self, purpose: &str) -> String {
        URL_SAFE_NO_PAD.encode(hmac::sign(&self.key, format!("oidc {purpose} {}", self.cookie).as_bytes()))
    }

    /// Returns the URL of the provider's login page.
    pub(super) async fn authorization_url(&self, provider: &Provider) -> Result<String, Error> {
        let metadata = provider.get_or_fetch_metadata(None).await?;
        let settings = &provider.settings;
        let endpoint = &metadata.endpoints.authorization_endpoint;
        if !endpoint.starts_with("https://") {
            return Err(provider_unavailable_error("its authorization_endpoint is not an https URL"));
        }
        // Basalt keeps no token of the provider, so it does not request a refresh token.
        let scopes: Vec<&str> = settings.scopes.iter().map(String::as_str).filter(|s| *s != "offline_access").collect();
        let challenge =
            URL_SAFE_NO_PAD.encode(digest::digest(&digest::SHA256, self.derive_secret("verifier").as_bytes()));
        let query = Serializer::new(String::new())
            .append_pair("response_type", "code")
            .append_pair("client_id", &settings.client_id)
            .append_pair("redirect_uri", &self.redirect_uri)
            .append_pair("scope", &scopes.join(" "))
            .append_pair("state", &self.derive_secret("state"))
            .append_pair("nonce", &self.derive_secret("nonce"))
            .append_pair("code_challenge", &challenge)
            .append_pair("code_challenge_method", "S256")
            .extend_pairs(settings.audience.iter().map(|audience| ("audience", audience)))
            .finish();
        Ok(format!("{endpoint}{}{query}", if endpoint.contains('?') { '&' } else { '?' }))
    }

    /// Returns the user for whom the provider has issued `code`.
    pub(super) async fn authenticate(&self, provider: &Provider, code: &str) -> Result<Account, Error> {
        let tokens = self.exchange_code(provider, code).await?;
        let jwt = Jwt::parse(&tokens.id_token).ok_or_else(|| token_refused_error("it is not a signed JWT"))?;
        provider.verify(&jwt).await?;
        let claims = jwt.claims;
        let client = provider.settings.client_id.as_str();
        if !claims.texts("aud").any(|audience| audience == client)
            || claims.text("azp").is_some_and(|azp| azp != client)
        {
            return Err(token_refused_error(format!("its audience is not the client {client}")));
        }
        if claims.text("nonce") != Some(&self.derive_secret("nonce")) {
            return Err(token_refused_error("it belongs to another login"));
        }
        provider.resolve_account(claims, &tokens.access_token).await
    }

    async fn exchange_code(&self, provider: &Provider, code: &str) -> Result<TokenResponse, Error> {
        let metadata = provider.get_or_fetch_metadata(None).await?;
        let settings = &provider.settings;
        let url = &metadata.endpoints.token_endpoint;
        let verifier = self.derive_secret("verifier");
        let mut request = Request::post(url).header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        let mut form = vec![
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", &self.redirect_uri),
            ("code_verifier", &verifier),
            ("client_id", &settings.client_id),
        ];
        let methods = metadata.endpoints.token_endpoint_auth_methods_supported.as_ref();
        match &settings.client_secret {
            Some(secret)
                if methods.is_none_or(|supported_methods| {
                    supported_methods.iter().any(|method| method == "client_secret_basic")
                }) =>
            {
                let url_encode = |text: &str| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
                let basic_credentials =
                    STANDARD.encode(format!("{}:{}", url_encode(&settings.client_id), url_encode(secret)));
                request = request.header(AUTHORIZATION, format!("Basic {basic_credentials}"));
            }
            Some(secret) => form.push(("client_secret", secret)),
            None => {}
        }
        let body = Serializer::new(String::new()).extend_pairs(form).finish();
        let response = provider.send(request, body).await?;
        match serde_json::from_slice::<ErrorResponse>(response.body()) {
            Ok(refusal) => Err(login_declined_error(&refusal.error, refusal.error_description.as_deref())),
            Err(_) => parse_json_response(url, &response),
        }
    }
}

/// Returns the error for the fields `error` and `error_description` of the provider.
pub fn login_declined_error(error: &str, description: Option<&str>) -> Error {
    let reason = description.map_or_else(|| error.to_owned(), |description| format!("{error}: {description}"));
    let reason: String = reason.chars().take(MAX_REASON_CHARS).collect();
    Error::Refused(format!("the provider refused the login: {reason}"))
}
