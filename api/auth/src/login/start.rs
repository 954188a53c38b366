//! Starts a login with a link, or with a password and a second factor. A single command stores the login and consumes
//! the link or code.

use basalt_model::access::identity::Local;
use basalt_model::access::login::{CredentialsSwap, Login, LoginCommand, LoginId, Source};
use basalt_model::access::{IdentityId, Method};
use basalt_model::{Fingerprint, Timestamp, keys};
use basalt_port::clock;
use basalt_port::secret::random_secret;
use basalt_service::token::hash_secret;
use basalt_service::{Call, Error};
use basalt_types::login::{LoginPost, LoginResult};
use uuid::Uuid;

use crate::authenticator::{Authenticator, LoginStore, caller_address, password};
use crate::local::{self, totp};
use crate::name::check_name;
use crate::{link, token};

/// Shortest login, in seconds: a mistyped `auth.login_expiry` must leave time to correct it.
const MIN_LIFETIME: u64 = 60;
/// Longest login in a member's memory, in seconds. The other members cannot end it.
const MAX_LIFETIME_IN_MEMORY: u64 = 3600;

/// The identity and method of a login attempt, as far as they are known from the request.
#[derive(Debug, Default)]
pub struct AttemptDetails {
    pub identity: Option<IdentityId>,
    pub method: &'static str,
}

/// The secret of a new login that goes into a cookie.
#[derive(Debug)]
pub struct Cookie {
    pub login: LoginId,
    pub secret: String,
    pub max_age: u64,
}

/// The identity that a request logs in as, and how it authenticates.
struct PendingLogin {
    identity: IdentityId,
    source: Source,
    store: LoginStore,
    link_hash: Option<Fingerprint>,
    latest_expiry: Option<Timestamp>,
}

/// Starts a login, or says what else the request needs. Fills in `attempt` in either case, and on failure.
pub async fn start(
    call: &Call,
    auth: &Authenticator,
    body: &LoginPost,
    attempt: &mut AttemptDetails,
) -> Result<(LoginResult, Option<Cookie>), Error> {
    if body.link.is_empty() == body.name.is_empty() {
        return Err(Error::invalid("name", "give either the name of a user or a link"));
    }
    let grant = if body.link.is_empty() {
        let identity = IdentityId::new(Method::Local, &body.name);
        PendingLogin {
            identity,
            source: Source::Password,
            store: LoginStore::Cluster,
            link_hash: None,
            latest_expiry: None,
        }
    } else {
        attempt.method = Source::Link.as_str();
        let hash = hash_secret(&body.link);
        let (store, link) = link::find(call, auth, &hash, clock::now()).await?;
        PendingLogin {
            identity: link.identity,
            source: link.source,
            store,
            link_hash: Some(hash),
            latest_expiry: link.login_until,
        }
    };
    // The name is untrusted input and is logged, so only valid names are recorded.
    let has_valid_name = grant.link_hash.is_some() || check_name(&body.name).is_ok();
    *attempt =
        AttemptDetails { identity: has_valid_name.then(|| grant.identity.clone()), method: grant.source.as_str() };
    if grant.source == Source::Password {
        return start_with_password(call, auth, grant, body).await;
    }
    if let Some(address) = caller_address(call) {
        token::check_source_address(&call.latest_view(), &grant.identity, address)?;
    }
    store_login(call, auth, grant, None).await
}

async fn start_with_password(
    call: &Call,
    auth: &Authenticator,
    grant: PendingLogin,
    body: &LoginPost,
) -> Result<(LoginResult, Option<Cookie>), Error> {
    if grant.link_hash.is_some() {
        password::check_new_password("password", &body.password)?;
    }
    let view = call.confirmed_view().await?;
    // The holder of a link is not delayed by those who guess the user's password.
    let subject = grant.link_hash.as_ref().map_or_else(|| grant.identity.to_string(), ToString::to_string);
    let trial = local::begin_password_attempt(call, auth, &grant.identity, &subject)?;
    let stored_credentials = local::credentials(&view, &grant.identity);
    let (before, mut after) = if grant.link_hash.is_some() {
        let before = stored_credentials.ok_or_else(local::wrong_password_error)?.clone();
        let password_hash = Some(auth.hasher.hash(&body.password).await?);
        (before.clone(), Local { password_hash, ..before })
    } else {
        let before = local::verify_password(auth, stored_credentials, &body.password).await?;
        (before.clone(), before)
    };
    let mut recovery_codes = Vec::new();
    let now = clock::now();
    let incomplete = |next: &str, totp| Ok((LoginResult { next: next.into(), totp, ..LoginResult::default() }, None));
    if before.totp_secret.is_some() {
        if body.code.is_empty() {
            trial.uncount();
            return incomplete("code", None);
        }
        totp::consume_code(&mut after, &body.code, now)?;
    } else if !body.totp_secret.is_empty() {
        recovery_codes = totp::enrol(&mut after, &body.totp_secret, &body.code, now)?;
    } else if totp::is_required(&view, &grant.identity) {
        trial.uncount();
        return incomplete("enrol", Some(totp::generate_secret(&grant.identity.id)?));
    }
    trial.record_success();
    let (result, cookie) = store_login(call, auth, grant, Some(Box::new(CredentialsSwap { before, after }))).await?;
    Ok((LoginResult { recovery_codes, ..result }, cookie))
}

async fn store_login(
    call: &Call,
    auth: &Authenticator,
    grant: PendingLogin,
    credentials: Option<Box<CredentialsSwap>>,
) -> Result<(LoginResult, Option<Cookie>), Error> {
    let id = LoginId(Uuid::new_v4());
    let cookie = random_secret();
    let proof = random_secret();
    let now = clock::now();
    let lifetime_secs = keys::cluster::AUTH_LOGIN_EXPIRY.of(&call.latest_view().config).max(MIN_LIFETIME);
    let expiry = now.plus_secs(if grant.store == LoginStore::Memory {
        lifetime_secs.min(MAX_LIFETIME_IN_MEMORY)
    } else {
        lifetime_secs
    });
    let login = Login {
        identity: grant.identity,
        cookie_hash: hash_secret(&cookie),
        proof_hash: hash_secret(&proof),
        source: grant.source,
        address: caller_address(call).map(|address| address.to_string()).unwrap_or_default(),
        created_at: now,
        expires_at: grant.latest_expiry.map_or(expiry, |until| until.min(expiry)),
    };
    let command = LoginCommand::Start { id, login: Box::new(login.clone()), link: grant.link_hash, credentials };
    auth.apply(call, grant.store, command).await?;
    let result = LoginResult {
        proof: format!("{}.{proof}", id.0),
        login: Some(super::to_wire(&call.latest_view(), id, &login, true)),
        ..LoginResult::default()
    };
    let max_age = login.expires_at.secs().saturating_sub(now.secs());
    Ok((result, Some(Cookie { login: id, secret: cookie, max_age })))
}
