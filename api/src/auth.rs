//! Identifies callers. Routes declare who may use them: see [`crate::route::Access`].
//!
//! ```text
//!  listener --Origin--> identify --Identity--> Access of the route --> handler --> project checks
//! ```
//! Callers on the unix socket have full access. Over TLS, only one credential is used: a bearer token, else a login (a
//! browser's session in the web console), else the client certificate. A browser sends login cookies and certificates
//! automatically, so both are ignored in cross-origin requests.
//!
//! A request forwarded by another member includes the identity that the forwarding member established, in
//! `FORWARDED_IDENTITY_HEADER`. The header is honoured only on the cluster listener, which accepts only members.

pub(crate) mod browser;

use std::net::SocketAddr;
use std::sync::Arc;

use basalt_auth::{login, token as api_token};
use basalt_model::StateView;
use basalt_runtime::block_in_place;
use basalt_service::identity::{
    Identity, PeerCertificate, Protocol, Trust, certificate_trust, check_certificate, new_principal,
};
use basalt_service::members::FORWARDED_IDENTITY_HEADER;
use basalt_service::token;
use http::HeaderMap;
use http::header::AUTHORIZATION;
use http::request::Parts;

use crate::api::Api;
use crate::error::Error;
use crate::route::{Access, Need};

/// Source of a request, set by the listener as a request extension.
#[derive(Debug, Clone)]
pub enum Origin {
    /// The unix socket.
    Unix { user: Arc<str> },
    /// The public API.
    Tls { certificate: Option<Arc<PeerCertificate>>, remote: SocketAddr },
    /// Another member, on the cluster port. Its certificate is signed by the cluster's CA.
    Cluster { certificate: Arc<PeerCertificate>, remote: SocketAddr },
}

impl Origin {
    /// Returns the origin of a caller on the unix socket. Reads files to find the user name.
    pub(crate) fn unix(uid: u32) -> Self {
        let user = block_in_place(|| nix::unistd::User::from_uid(nix::unistd::Uid::from_raw(uid))).ok().flatten();
        Origin::Unix { user: user.map_or_else(|| uid.to_string(), |u| u.name).into() }
    }
}

fn identify_by_certificate(
    certificate: Option<&Arc<PeerCertificate>>,
    client_address: SocketAddr,
    view: &StateView,
) -> Identity {
    let stored_certificate = certificate.and_then(|c| view.certificates.get(&c.fingerprint));
    // Checked with every request: a certificate may expire while the cluster still trusts it.
    let is_valid = certificate.is_some_and(|c| check_certificate(&c.der).is_ok());
    let trust = certificate_trust(if is_valid { stored_certificate } else { None });
    let username = certificate.map(|c| c.fingerprint.to_string()).unwrap_or_default();
    Identity {
        certificate: certificate.cloned(),
        ..Identity::new(new_principal(trust, Protocol::Tls, username, client_address.to_string()))
    }
}

/// Identifies the caller of a route with this `access`.
///
/// # Errors
/// A token or a login is not valid, or cannot be checked; or see [`identify_by_connection`].
pub(crate) async fn identify(api: &Api, request: &Parts, access: Access) -> Result<Identity, Error> {
    let origin = request.extensions.get::<Origin>();
    let headers = &request.headers;
    if let Some(Origin::Tls { remote: client_address, .. }) = origin {
        if let Some(token) = bearer_token(headers) {
            return Box::pin(identify_by_token(api, token, *client_address)).await;
        }
        let untrusted_identity = || identify_by_certificate(None, *client_address, &api.latest_view());
        if browser::is_cross_origin(headers, &api.latest_view()) {
            return Ok(untrusted_identity());
        }
        if let Some(credentials) = browser::presented_login(request) {
            let login_identity = Box::pin(async {
                let identity = login::identify(api, &api.authenticator, &credentials?, *client_address).await?;
                require_enabled(api, identity, login::login_ended_error)
            });
            // On public routes, an invalid login counts as an untrusted caller, so that the user can log in again.
            return login_identity
                .await
                .or_else(|error| if access == Access::Public { Ok(untrusted_identity()) } else { Err(error) });
        }
    }
    identify_by_connection(origin, headers, &api.latest_view())
}

/// Returns the bearer token. LXD and Incus clients send an empty one before they log in. Other schemes are ignored.
fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let value = headers.get(AUTHORIZATION)?.to_str().ok()?;
    let (scheme, token) = value.split_once(' ').unwrap_or((value, ""));
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

async fn identify_by_token(api: &Api, token: &str, client_address: SocketAddr) -> Result<Identity, Error> {
    // A token that claims to be issued by Basalt is checked here. Any other token is checked by OpenID Connect.
    if let Some(id) = api_token::unverified_subject(token) {
        return require_enabled(
            api,
            api_token::identify(api, &id, token, client_address).await?,
            api_token::invalid_token_error,
        );
    }
    let identity = Identity::authenticated(&api.oidc.identify(api, token).await?, None, client_address.to_string());
    // The status is 403, because after a 401 the client would log in at the identity provider again.
    require_enabled(api, identity, || Error::Forbidden("this identity is disabled: ask an administrator".into()))
}

/// Returns the caller unless its identity is disabled or has expired.
fn require_enabled(api: &Api, identity: Identity, refusal_error: fn() -> Error) -> Result<Identity, Error> {
    // Look up the identity's current rights. `Need::Nothing` asks for no particular right.
    if identity.clone().with_rights_for(Need::Nothing, &api.latest_view()).is_trusted() {
        Ok(identity)
    } else {
        Err(refusal_error())
    }
}

/// Identifies the caller by its connection.
///
/// # Errors
/// The peer on the cluster port is not a current member, or the forwarded identity cannot be parsed.
fn identify_by_connection(origin: Option<&Origin>, headers: &HeaderMap, view: &StateView) -> Result<Identity, Error> {
    match origin {
        None => Err(Error::NotTrusted),
        Some(Origin::Unix { user }) => {
            let unix_socket_address = "@".into();
            Ok(Identity::new(new_principal(Trust::Full, Protocol::Unix, user.to_string(), unix_socket_address)))
        }
        Some(Origin::Tls { certificate, remote: client_address }) => {
            Ok(identify_by_certificate(certificate.as_ref(), *client_address, view))
        }
        Some(Origin::Cluster { certificate, remote: client_address }) => {
            if view.member_with_certificate(certificate.fingerprint.as_str()).is_none() {
                return Err(Error::NotTrusted);
            }
            let principal = match headers.get(FORWARDED_IDENTITY_HEADER) {
                None => new_principal(
                    Trust::Full,
                    Protocol::Cluster,
                    certificate.fingerprint.to_string(),
                    client_address.to_string(),
                ),
                Some(value) => {
                    let text = value.to_str().map_err(|_| Error::NotTrusted)?;
                    // The header is JSON in base64, the same encoding as that of join tokens.
                    token::decode(text).ok_or(Error::NotTrusted)?
                }
            };
            Ok(Identity { is_from_member: true, ..Identity::new(principal) })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forwarded_identity_is_believed_from_members_only() {
        let forged = Identity::with_trust(Trust::Full).to_header_value();
        let mut headers = HeaderMap::new();
        headers.insert(FORWARDED_IDENTITY_HEADER, forged.parse().unwrap());
        let view = StateView::default();
        let remote = "127.0.0.1:1".parse().unwrap();
        let outside = Origin::Tls { certificate: None, remote };
        assert!(!identify_by_connection(Some(&outside), &headers, &view).unwrap().is_trusted());
        let untrusted = Origin::Cluster { certificate: Arc::new(PeerCertificate::new(b"x")), remote };
        assert!(identify_by_connection(Some(&untrusted), &headers, &view).is_err());
        assert!(identify_by_connection(None, &headers, &view).is_err());
    }
}
