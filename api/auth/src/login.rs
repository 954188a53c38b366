//! Logins. Each has two secrets: a cookie, which scripts cannot read, and a proof, which browsers do not send by themselves.

pub mod start;
pub mod ticket;

use std::net::SocketAddr;

use basalt_model::StateView;
use basalt_model::access::Rights;
use basalt_model::access::login::{Login, LoginCommand, LoginId};
use basalt_port::clock;
use basalt_service::identity::local_login::LocalLogin;
use basalt_service::identity::{self, Identity, Protocol, Trust, new_forwarded_identity};
use basalt_service::token::{hash_secret, pem_to_der};
use basalt_service::{Call, Error, Service};
use basalt_types::login as wire;

use crate::authenticator::{Authenticator, LoginStore, find_or_ask_quorum};
use crate::{reach, token};

/// The login credentials that a request presents.
#[derive(Debug)]
pub struct LoginCredentials<'a> {
    pub id: LoginId,
    /// Empty if the cookie is missing.
    pub cookie: &'a str,
    pub second_secret: SecondSecret<'a>,
}

/// The secret that comes with the cookie.
#[derive(Debug)]
pub enum SecondSecret<'a> {
    Proof(&'a str),
    /// A ticket, and the path and query that it came with.
    Ticket {
        ticket: &'a str,
        url: &'a str,
    },
}

/// Splits a proof or a ticket into the id of its login and its secret part.
pub fn split_login_id(text: &str) -> Option<(LoginId, &str)> {
    let (id, secret) = text.split_once('.')?;
    Some((LoginId(id.parse().ok()?), secret))
}

/// Returns the caller that a login stands for.
///
/// # Errors
/// [`Error::Unauthenticated`] if the login has ended, or a secret is wrong.
pub async fn identify(
    service: &Service,
    auth: &Authenticator,
    presented: &LoginCredentials<'_>,
    remote: SocketAddr,
) -> Result<Identity, Error> {
    let found =
        find_or_ask_quorum(service, |view| auth.find(view, |logins| logins.open.get(&presented.id).cloned())).await?;
    let view = service.latest_view();
    let now = clock::now();
    let valid = |(_, login): &(LoginStore, Login)| {
        let second = match presented.second_secret {
            SecondSecret::Proof(proof) => hash_secret(proof) == login.proof_hash,
            SecondSecret::Ticket { ticket, url } => ticket::is_valid(login, ticket, url, now),
        };
        second && hash_secret(presented.cookie) == login.cookie_hash && now < login.expires_at
    };
    let (store, login) = found.filter(valid).ok_or_else(login_ended_error)?;
    let certificate = identity::certificate(&view, &login.identity).and_then(|known| pem_to_der(&known.certificate));
    if certificate.is_some_and(|der| identity::check_certificate(&der).is_err()) {
        return Err(login_ended_error());
    }
    token::check_source_address(&view, &login.identity, remote.ip())?;
    Ok(match store {
        LoginStore::Cluster => Identity::authenticated(&login.identity, Some(presented.id), remote.to_string()),
        // The state does not know this login, which therefore counts as the unix socket itself, until it expires.
        LoginStore::Memory => Identity {
            rights: Rights::admin().with_expiry(login.expires_at, now).ok_or_else(login_ended_error)?.into(),
            local_login: Some(LocalLogin {
                end_signal: auth.watch_memory_login(presented.id).ok_or_else(login_ended_error)?,
                expires_at: login.expires_at,
            }),
            ..Identity::new(new_forwarded_identity(Trust::Full, Protocol::Unix, login.identity.id, remote.to_string()))
        },
    })
}

pub fn login_ended_error() -> Error {
    Error::Unauthenticated("the login has ended: log in again".into())
}

fn to_wire(view: &StateView, id: LoginId, login: &Login, is_current: bool) -> wire::Login {
    wire::Login {
        id: id.0.to_string(),
        identity: login.identity.to_string(),
        name: identity::display_name(view, &login.identity),
        method: login.source.as_str().into(),
        address: login.address.clone(),
        created_at: clock::text(login.created_at),
        expires_at: clock::text(login.expires_at),
        current: is_current,
    }
}

fn is_own(call: &Call, login: &Login) -> bool {
    call.caller.id().as_ref() == Some(&login.identity)
}

/// Lists the caller's logins, oldest first; with `includes_managed`, also those of the identities that it manages.
pub fn list(
    call: &Call,
    auth: &Authenticator,
    includes_managed: bool,
    current_login: Option<LoginId>,
) -> Vec<(String, wire::Login)> {
    let stores = auth.logins_by_store(&call.view);
    let now = clock::now();
    let is_listed = |login: &Login| is_own(call, login) || includes_managed && reach::may_manage(call, &login.identity);
    let open = stores.iter().flat_map(|(_, logins)| logins.open.iter());
    let mut found: Vec<_> = open.filter(|(_, login)| now < login.expires_at && is_listed(login)).collect();
    found.sort_by_key(|(_, login)| login.created_at);
    let entry = |(id, login): (&LoginId, &Login)| {
        (format!("/1.0/auth/logins/{}", id.0), to_wire(&call.view, *id, login, Some(*id) == current_login))
    };
    found.into_iter().map(entry).collect()
}

/// Ends a login of the caller, or of an identity that it manages.
pub async fn end(call: &mut Call, auth: &Authenticator, id: LoginId) -> Result<(), Error> {
    let find = |view: &StateView| auth.find(view, |logins| logins.open.get(&id).cloned());
    if !matches!(find(&call.view), Some((LoginStore::Memory, _))) {
        call.refresh_with_quorum().await?;
        call.caller.revalidate(&call.view)?;
    }
    let may_end = |(_, login): &(LoginStore, Login)| is_own(call, login) || reach::may_manage(call, &login.identity);
    let (store, _) = find(&call.view).filter(may_end).ok_or_else(|| Error::NotFound("Login".into()))?;
    auth.apply(call, store, LoginCommand::End(id)).await
}
