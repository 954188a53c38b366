//! Logins. Each has two secrets: a cookie, which scripts cannot read, and a proof, which browsers do not send by themselves.

pub mod start;
pub mod ticket;

use std::net::SocketAddr;

use basalt_model::StateView;
use basalt_model::access::Rights;
use basalt_model::access::login::{Login, LoginCommand, LoginId};
use basalt_port::clock;
use basalt_service::identity::local_login::LocalLogin;
use basalt_service::identity::{self, Identity, Protocol, Trust, seen};
use basalt_service::token::{hash_secret, pem_der};
use basalt_service::{Call, Error, Service};
use basalt_types::login as wire;

use crate::authenticator::{Authenticator, Store, look_up};
use crate::{reach, token};

/// The login credentials that a request presents.
#[derive(Debug)]
pub struct Presented<'a> {
    pub id: LoginId,
    /// Empty if the cookie is missing.
    pub cookie: &'a str,
    pub second: Second<'a>,
}

/// The secret that comes with the cookie.
#[derive(Debug)]
pub enum Second<'a> {
    Proof(&'a str),
    /// A ticket, and the path and query that it came with.
    Ticket {
        ticket: &'a str,
        url: &'a str,
    },
}

/// Splits a proof or a ticket into the id of its login and its secret part.
pub fn split(text: &str) -> Option<(LoginId, &str)> {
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
    presented: &Presented<'_>,
    remote: SocketAddr,
) -> Result<Identity, Error> {
    let found = look_up(service, |view| auth.find(view, |logins| logins.open.get(&presented.id).cloned())).await?;
    let view = service.latest();
    let now = clock::now();
    let valid = |(_, login): &(Store, Login)| {
        let second = match presented.second {
            Second::Proof(proof) => hash_secret(proof) == login.proof_hash,
            Second::Ticket { ticket, url } => ticket::is_valid(login, ticket, url, now),
        };
        second && hash_secret(presented.cookie) == login.cookie_hash && now < login.expires_at
    };
    let (store, login) = found.filter(valid).ok_or_else(ended)?;
    let certificate = identity::certificate(&view, &login.identity).and_then(|known| pem_der(&known.certificate));
    if certificate.is_some_and(|der| identity::check_certificate(&der).is_err()) {
        return Err(ended());
    }
    token::check_source(&view, &login.identity, remote.ip())?;
    Ok(match store {
        Store::Cluster => Identity::authenticated(&login.identity, Some(presented.id), remote.to_string()),
        // The state does not know this login, which therefore counts as the unix socket itself, until it expires.
        Store::Memory => Identity {
            rights: Rights::admin().expiring(login.expires_at, now).ok_or_else(ended)?.into(),
            local_login: Some(LocalLogin {
                open: auth.watch(presented.id).ok_or_else(ended)?,
                expires_at: login.expires_at,
            }),
            ..Identity::new(seen(Trust::Full, Protocol::Unix, login.identity.id, remote.to_string()))
        },
    })
}

pub fn ended() -> Error {
    Error::Unauthenticated("the login has ended: log in again".into())
}

fn shown(view: &StateView, id: LoginId, login: &Login, current: bool) -> wire::Login {
    wire::Login {
        id: id.0.to_string(),
        identity: login.identity.to_string(),
        name: identity::name(view, &login.identity),
        method: login.source.as_str().into(),
        address: login.address.clone(),
        created_at: clock::text(login.created_at),
        expires_at: clock::text(login.expires_at),
        current,
    }
}

fn is_own(call: &Call, login: &Login) -> bool {
    call.who.id().as_ref() == Some(&login.identity)
}

/// Lists the caller's logins, oldest first; with `all`, also those of the identities that it manages.
pub fn list(call: &Call, auth: &Authenticator, all: bool, current: Option<LoginId>) -> Vec<(String, wire::Login)> {
    let stores = auth.stores(&call.view);
    let now = clock::now();
    let listed = |login: &Login| is_own(call, login) || all && reach::may_manage(call, &login.identity);
    let open = stores.iter().flat_map(|(_, logins)| logins.open.iter());
    let mut found: Vec<_> = open.filter(|(_, login)| now < login.expires_at && listed(login)).collect();
    found.sort_by_key(|(_, login)| login.created_at);
    let entry = |(id, login): (&LoginId, &Login)| {
        (format!("/1.0/auth/logins/{}", id.0), shown(&call.view, *id, login, Some(*id) == current))
    };
    found.into_iter().map(entry).collect()
}

/// Ends a login of the caller, or of an identity that it manages.
pub async fn end(call: &mut Call, auth: &Authenticator, id: LoginId) -> Result<(), Error> {
    let find = |view: &StateView| auth.find(view, |logins| logins.open.get(&id).cloned());
    if !matches!(find(&call.view), Some((Store::Memory, _))) {
        call.confirm().await?;
        call.who.check_again(&call.view)?;
    }
    let reached = |(_, login): &(Store, Login)| is_own(call, login) || reach::may_manage(call, &login.identity);
    let (store, _) = find(&call.view).filter(reached).ok_or_else(|| Error::NotFound("Login".into()))?;
    auth.apply(call, store, LoginCommand::End(id)).await
}
