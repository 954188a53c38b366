//! Starts a login (a browser session) with a one-time link, or with a password and a second factor. A single command
//! stores the login and consumes the link or the code of the second factor.
//!
//! Logins are stored in the replicated state, unless their link was requested on the unix socket while there was no
//! quorum. Such a login is kept only in this member's memory (`LoginStore::Memory`).

use basalt_model::access::identity::LocalCredentials;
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
const MIN_LIFETIME_SECS: u64 = 60;
/// Longest login in a member's memory, in seconds. The other members cannot end it.
const MAX_LIFETIME_IN_MEMORY_SECS: u64 = 3600;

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
    /// Lifetime of the cookie in seconds.
    pub max_age: u64,
}

/// The identity that a request logs in as, and how it authenticates.
struct PendingLogin {
    identity: IdentityId,
    source: Source,
    store: LoginStore,
    link_hash: Option<Fingerprint>,
    /// Upper bound on the expiry of the login, taken from its link.
    latest_expiry: Option<Timestamp>,
}

/// Starts a login, or returns which further step the client must take (a TOTP code, or enrolling TOTP). Fills in
/// `attempt` for the audit log in either case, and also on failure. A login has two secrets: the returned cookie, and a
/// proof, which the client sends in a header. A link is a one-time URL that logs its holder in.
pub async fn start(
    call: &Call,
    auth: &Authenticator,
    body: &LoginPost,
    attempt: &mut AttemptDetails,
) -> Result<(LoginResult, Option<Cookie>), Error> {
    if body.link.is_empty() == body.name.is_empty() {
        return Err(Error::invalid("name", "give either the name of a user or a link"));
    }
    let pending_login = if body.link.is_empty() {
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
            latest_expiry: link.max_login_expiry,
        }
    };
    // The name is untrusted input and is logged, so only valid names are recorded.
    let has_valid_name = pending_login.link_hash.is_some() || check_name(&body.name).is_ok();
    *attempt = AttemptDetails {
        identity: has_valid_name.then(|| pending_login.identity.clone()),
        method: pending_login.source.as_str(),
    };
    if pending_login.source == Source::Password {
        return start_with_password(call, auth, pending_login, body).await;
    }
    if let Some(address) = caller_address(call) {
        token::check_source_address(&call.latest_view(), &pending_login.identity, address)?;
    }
    store_login(call, auth, pending_login, None).await
}

/// Starts a login with a password. With a link, such as an invitation, the password in the request becomes the user's
/// new password.
async fn start_with_password(
    call: &Call,
    auth: &Authenticator,
    pending_login: PendingLogin,
    body: &LoginPost,
) -> Result<(LoginResult, Option<Cookie>), Error> {
    if pending_login.link_hash.is_some() {
        password::check_new_password("password", &body.password)?;
    }
    let view = call.confirmed_view().await?;
    // Failures with a link are counted separately, so that attempts to guess the user's password do not delay the
    // holder of the link.
    let failure_counter_name =
        pending_login.link_hash.as_ref().map_or_else(|| pending_login.identity.to_string(), ToString::to_string);
    let attempt = local::begin_password_attempt(call, auth, &pending_login.identity, &failure_counter_name)?;
    let stored_credentials = local::credentials(&view, &pending_login.identity);
    let (old_credentials, mut new_credentials) = if pending_login.link_hash.is_some() {
        let old_credentials = stored_credentials.ok_or_else(local::wrong_password_error)?.clone();
        let password_hash = Some(auth.hasher.hash(&body.password).await?);
        (old_credentials.clone(), LocalCredentials { password_hash, ..old_credentials })
    } else {
        let old_credentials = local::verify_password(auth, stored_credentials, &body.password).await?;
        (old_credentials.clone(), old_credentials)
    };
    let mut recovery_codes = Vec::new();
    let now = clock::now();
    let require_step =
        |next_step: &str, totp| Ok((LoginResult { next: next_step.into(), totp, ..LoginResult::default() }, None));
    if old_credentials.totp_secret.is_some() {
        if body.code.is_empty() {
            // A request for a further step does not count as a failed attempt.
            attempt.remove_from_failure_counts();
            return require_step("code", None);
        }
        totp::consume_code(&mut new_credentials, &body.code, now)?;
    } else if !body.totp_secret.is_empty() {
        recovery_codes = totp::enrol(&mut new_credentials, &body.totp_secret, &body.code, now)?;
    } else if totp::is_required(&view, &pending_login.identity) {
        attempt.remove_from_failure_counts();
        return require_step("enrol", Some(totp::generate_secret(&pending_login.identity.id)?));
    }
    attempt.record_success();
    let (result, cookie) = store_login(
        call,
        auth,
        pending_login,
        Some(Box::new(CredentialsSwap { before: old_credentials, after: new_credentials })),
    )
    .await?;
    Ok((LoginResult { recovery_codes, ..result }, cookie))
}

/// Stores the login. The same command replaces the user's `credentials` (password hash and second factor), if they have
/// not changed meanwhile.
async fn store_login(
    call: &Call,
    auth: &Authenticator,
    pending_login: PendingLogin,
    credentials: Option<Box<CredentialsSwap>>,
) -> Result<(LoginResult, Option<Cookie>), Error> {
    let id = LoginId(Uuid::new_v4());
    let cookie = random_secret();
    let proof = random_secret();
    let now = clock::now();
    let lifetime_secs = keys::cluster::AUTH_LOGIN_EXPIRY.of(&call.latest_view().config).max(MIN_LIFETIME_SECS);
    let expiry = now.plus_secs(if pending_login.store == LoginStore::Memory {
        lifetime_secs.min(MAX_LIFETIME_IN_MEMORY_SECS)
    } else {
        lifetime_secs
    });
    let login = Login {
        identity: pending_login.identity,
        cookie_hash: hash_secret(&cookie),
        second_secret_hash: hash_secret(&proof),
        source: pending_login.source,
        address: caller_address(call).map(|address| address.to_string()).unwrap_or_default(),
        created_at: now,
        expires_at: pending_login.latest_expiry.map_or(expiry, |latest_expiry| latest_expiry.min(expiry)),
    };
    let command =
        LoginCommand::Start { id, login: Box::new(login.clone()), link: pending_login.link_hash, credentials };
    auth.apply(call, pending_login.store, command).await?;
    let is_current_login = true;
    let result = LoginResult {
        proof: format!("{}.{proof}", id.0),
        login: Some(super::to_wire(&call.latest_view(), id, &login, is_current_login)),
        ..LoginResult::default()
    };
    let max_age = login.expires_at.secs().saturating_sub(now.secs());
    Ok((result, Some(Cookie { login: id, secret: cookie, max_age })))
}
