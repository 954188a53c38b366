//! Authenticates, lists and ends logins (browser sessions). Each login has two secrets: a cookie, which scripts cannot
//! read, and a proof, a token that the page sends in a header. Browsers never send the proof by themselves, which
//! prevents cross-site request forgery.
//!
//! Logins are stored in the replicated state (`LoginStore::Cluster`). The exception is a login from a link that was
//! requested on the unix socket while there was no quorum: it is kept in this member's memory (`LoginStore::Memory`).

pub mod start;
pub mod ticket;

use std::net::SocketAddr;

use basalt_model::StateView;
use basalt_model::access::Rights;
use basalt_model::access::login::{Login, LoginCommand, LoginId};
use basalt_port::clock;
use basalt_service::identity::local_login::LocalLogin;
use basalt_service::identity::{self, Identity, Protocol, Trust, new_principal};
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
    /// A signature that replaces the proof in a download URL. `url` is the path and query that `ticket` signs.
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
    credentials: &LoginCredentials<'_>,
    client_address: SocketAddr,
) -> Result<Identity, Error> {
    let stored_login =
        find_or_ask_quorum(service, |view| auth.find(view, |logins| logins.active.get(&credentials.id).cloned()))
            .await?;
    let view = service.latest_view();
    let now = clock::now();
    let is_valid = |(_, login): &(LoginStore, Login)| {
        let has_second_secret = match credentials.second_secret {
            SecondSecret::Proof(proof) => hash_secret(proof) == login.second_secret_hash,
            SecondSecret::Ticket { ticket, url } => ticket::is_valid(login, ticket, url, now),
        };
        has_second_secret && hash_secret(credentials.cookie) == login.cookie_hash && now < login.expires_at
    };
    let (store, login) = stored_login.filter(is_valid).ok_or_else(login_ended_error)?;
    let certificate =
        identity::trusted_certificate(&view, &login.identity).and_then(|record| pem_to_der(&record.certificate));
    if certificate.is_some_and(|der| identity::check_certificate(&der).is_err()) {
        return Err(login_ended_error());
    }
    // A login that was made with an API token is limited to that token's subnets.
    token::check_source_address(&view, &login.identity, client_address.ip())?;
    Ok(match store {
        LoginStore::Cluster => {
            Identity::authenticated(&login.identity, Some(credentials.id), client_address.to_string())
        }
        // The replicated state does not contain this login, so until it expires it is treated as a caller on the unix
        // socket.
        LoginStore::Memory => Identity {
            rights: Rights::admin().with_expiry(login.expires_at, now).ok_or_else(login_ended_error)?.into(),
            local_login: Some(LocalLogin {
                end_signal: auth.watch_memory_login(credentials.id).ok_or_else(login_ended_error)?,
                expires_at: login.expires_at,
            }),
            ..Identity::new(new_principal(Trust::Full, Protocol::Unix, login.identity.id, client_address.to_string()))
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
        created_at: clock::to_rfc3339(login.created_at),
        expires_at: clock::to_rfc3339(login.expires_at),
        current: is_current,
    }
}

fn is_caller_login(call: &Call, login: &Login) -> bool {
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
    let is_listed =
        |login: &Login| is_caller_login(call, login) || includes_managed && reach::may_manage(call, &login.identity);
    let open_logins = stores.iter().flat_map(|(_, logins)| logins.active.iter());
    let mut listed_logins: Vec<_> =
        open_logins.filter(|(_, login)| now < login.expires_at && is_listed(login)).collect();
    listed_logins.sort_by_key(|(_, login)| login.created_at);
    let to_list_entry = |(id, login): (&LoginId, &Login)| {
        (format!("/1.0/auth/logins/{}", id.0), to_wire(&call.view, *id, login, Some(*id) == current_login))
    };
    listed_logins.into_iter().map(to_list_entry).collect()
}

/// Ends a login of the caller, or of an identity that it manages.
pub async fn end(call: &mut Call, auth: &Authenticator, id: LoginId) -> Result<(), Error> {
    let find_login = |view: &StateView| auth.find(view, |logins| logins.active.get(&id).cloned());
    if !matches!(find_login(&call.view), Some((LoginStore::Memory, _))) {
        call.refresh_with_quorum().await?;
        call.caller.revalidate(&call.view)?;
    }
    let may_end =
        |(_, login): &(LoginStore, Login)| is_caller_login(call, login) || reach::may_manage(call, &login.identity);
    let (store, _) = find_login(&call.view).filter(may_end).ok_or_else(|| Error::NotFound("Login".into()))?;
    auth.apply(call, store, LoginCommand::End(id)).await
}
