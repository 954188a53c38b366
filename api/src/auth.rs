//! Identifies callers and how far to trust them. Routes declare who may use them: see [`crate::route::Access`].
//!
//! ```text
//!  listener --Origin--> Identity::of(view) --Identity--> Access of the route --> handler --> project checks
//! ```
//! Callers on the unix socket are root. A TLS caller is identified by the SHA-256 of its certificate, which is looked
//! up in the replicated state. A request forwarded by another member includes the identity that this member
//! established, in [`FORWARDED`]. The header is honoured only on the cluster listener, which accepts only members.

mod lease;

use std::net::SocketAddr;
use std::sync::Arc;

use basalt_model::identity::{Certificate, CertificateKind};
use basalt_model::{Fingerprint, ProjectName, StateView};
use basalt_port::secret::sha256;
use basalt_types::event::Requestor;
use http::HeaderMap;
pub(crate) use lease::Lease;
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::token;

/// Header that passes the original caller between members.
pub const FORWARDED: &str = "x-basalt-forwarded";

/// Certificate presented by a TLS peer, with its signature verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerCertificate {
    pub fingerprint: Fingerprint,
    pub der: Vec<u8>,
}

impl PeerCertificate {
    /// Hashes a certificate.
    pub fn new(der: &[u8]) -> Self {
        PeerCertificate { fingerprint: sha256(der), der: der.to_vec() }
    }
}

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

/// Rights of a caller.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Trust {
    Full,
    /// Only these projects.
    Projects(std::collections::BTreeSet<ProjectName>),
    /// Only `/1.0/metrics`.
    Metrics,
    /// No certificate that the cluster trusts.
    Untrusted,
}

impl Trust {
    /// Whether these rights include all of `earlier`.
    fn includes(&self, earlier: &Trust) -> bool {
        match (self, earlier) {
            (Trust::Full, _) | (_, Trust::Untrusted) => true,
            (Trust::Projects(now), Trust::Projects(then)) => now.is_superset(then),
            (Trust::Projects(_) | Trust::Metrics | Trust::Untrusted, _) => self == earlier,
        }
    }
}

/// Caller of a request, as passed between members (JSON in base64).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardedIdentity {
    pub access: Trust,
    pub protocol: Protocol,
    /// User name or fingerprint.
    pub username: String,
    /// Address of the caller.
    pub address: String,
}

/// How a caller was authenticated. A forwarded identity with any other protocol cannot be parsed, and is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Protocol {
    Unix,
    Tls,
    /// Another member, for itself.
    Cluster,
}

impl Protocol {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Protocol::Unix => "unix",
            Protocol::Tls => "tls",
            Protocol::Cluster => "cluster",
        }
    }
}

impl ForwardedIdentity {
    /// Returns the trusted certificate of a TLS caller.
    fn certificate<'a>(&self, view: &'a StateView) -> Option<&'a Certificate> {
        match self.protocol {
            Protocol::Tls => view.certificates.get(&Fingerprint::new(self.username.as_str()).ok()?),
            Protocol::Unix | Protocol::Cluster => None,
        }
    }

    /// Returns the rights that the state grants the caller. Its certificate may have expired.
    fn granted(&self, view: &StateView) -> Trust {
        match self.protocol {
            Protocol::Unix => Trust::Full,
            Protocol::Tls => granted(self.certificate(view)),
            Protocol::Cluster if view.members.values().any(|m| m.certificate.as_str() == self.username) => Trust::Full,
            Protocol::Cluster => Trust::Untrusted,
        }
    }
}

/// Caller of a request.
#[derive(Debug, Clone)]
pub(crate) struct Identity {
    pub(crate) seen: ForwardedIdentity,
    /// Whether another member sent the request, for itself or for its caller. If so, answer for this member alone.
    pub(crate) from_member: bool,
    /// Certificate of a TLS caller connected directly to this member.
    pub(crate) certificate: Option<Arc<PeerCertificate>>,
}

impl Identity {
    /// Identifies the caller.
    ///
    /// # Errors
    /// The peer on the cluster port is not (or no longer) a member, or the forwarded identity cannot be parsed.
    pub(crate) fn of(origin: Option<&Origin>, headers: &HeaderMap, view: &StateView) -> Result<Self, Error> {
        match origin {
            None => Err(Error::NotTrusted),
            Some(Origin::Unix { user }) => Ok(Identity {
                seen: seen(Trust::Full, Protocol::Unix, user.to_string(), "@".into()),
                from_member: false,
                certificate: None,
            }),
            Some(Origin::Tls { certificate, remote }) => Ok(tls(certificate.as_ref(), *remote, view)),
            Some(Origin::Cluster { certificate, remote }) => {
                let known = view.members.values().any(|m| m.certificate == certificate.fingerprint);
                if !known {
                    return Err(Error::NotTrusted);
                }
                let seen = match headers.get(FORWARDED) {
                    None => {
                        seen(Trust::Full, Protocol::Cluster, certificate.fingerprint.to_string(), remote.to_string())
                    }
                    Some(value) => {
                        let text = value.to_str().map_err(|_| Error::NotTrusted)?;
                        token::decode(text).ok_or(Error::NotTrusted)?
                    }
                };
                Ok(Identity { seen, from_member: true, certificate: None })
            }
        }
    }

    /// Returns a caller with these rights and no other details.
    #[cfg(test)]
    pub(crate) fn with(trust: Trust) -> Self {
        Identity {
            seen: seen(trust, Protocol::Tls, String::new(), String::new()),
            from_member: false,
            certificate: None,
        }
    }

    pub(crate) fn trusted(&self) -> bool {
        matches!(self.seen.access, Trust::Full | Trust::Projects(_))
    }

    pub(crate) fn full(&self) -> bool {
        self.seen.access == Trust::Full
    }

    /// Whether the caller's rights come from a certificate, which may be withdrawn without this member knowing yet.
    pub(crate) fn is_revocable(&self) -> bool {
        match self.seen.protocol {
            Protocol::Tls => self.seen.access != Trust::Untrusted,
            Protocol::Unix | Protocol::Cluster => false,
        }
    }

    /// Checks that a newer state still grants the rights that the caller was admitted with.
    ///
    /// # Errors
    /// The certificate was removed or restricted.
    pub(crate) fn check_again(&self, newer: &StateView) -> Result<(), Error> {
        if self.is_revocable() && !self.seen.granted(newer).includes(&self.seen.access) {
            Err(Error::NotTrusted)
        } else {
            Ok(())
        }
    }

    /// Whether the caller may see a project.
    pub(crate) fn sees(&self, project: &ProjectName) -> bool {
        match &self.seen.access {
            Trust::Full => true,
            Trust::Projects(projects) => projects.contains(project),
            // Public images are in the default project.
            Trust::Metrics | Trust::Untrusted => *project == ProjectName::default_project(),
        }
    }

    /// Returns the projects that the caller's certificate is restricted to, also if it is one for metrics.
    pub(crate) fn restriction<'a>(
        &'a self,
        view: &'a StateView,
    ) -> Option<&'a std::collections::BTreeSet<ProjectName>> {
        match &self.seen.access {
            Trust::Projects(projects) => Some(projects),
            Trust::Metrics => self.seen.certificate(view).filter(|known| known.restricted).map(|known| &known.projects),
            Trust::Full | Trust::Untrusted => None,
        }
    }

    /// Returns the error for a request that the caller has no right to.
    pub(crate) fn refusal(&self) -> Error {
        match &self.seen.access {
            Trust::Projects(projects) => {
                let names: Vec<&str> = projects.iter().map(ProjectName::as_str).collect();
                let own = match names[..] {
                    [] => "no project".to_owned(),
                    [one] => format!("project {one}"),
                    _ => format!("projects {}", names.join(", ")),
                };
                Error::Forbidden(format!("this certificate is restricted to {own}: use one without restrictions"))
            }
            Trust::Full | Trust::Metrics | Trust::Untrusted => Error::NotTrusted,
        }
    }

    /// Whether this is the caller that an operation belongs to. Some client libraries open streams without their
    /// certificate: for them, the address decides.
    pub(crate) fn is(&self, owner: &Requestor) -> bool {
        let host = |address: &str| address.parse::<SocketAddr>().ok().map(|address| address.ip());
        if self.seen.username.is_empty() {
            host(&self.seen.address).is_some_and(|here| host(&owner.address) == Some(here))
        } else {
            self.trusted() && self.seen.protocol.as_str() == owner.protocol && self.seen.username == owner.username
        }
    }

    pub(crate) fn requestor(&self) -> Requestor {
        Requestor {
            username: self.seen.username.clone(),
            protocol: self.seen.protocol.as_str().into(),
            address: self.seen.address.clone(),
        }
    }

    /// Returns the header value that identifies this caller to another member.
    pub(crate) fn encode(&self) -> String {
        token::encode(&self.seen)
    }
}

fn seen(access: Trust, protocol: Protocol, username: String, address: String) -> ForwardedIdentity {
    ForwardedIdentity { access, protocol, username, address }
}

impl Origin {
    /// Returns the origin of a caller on the unix socket. Reads files to find the user name.
    pub(crate) fn unix(uid: u32) -> Self {
        let user = nix::unistd::User::from_uid(nix::unistd::Uid::from_raw(uid)).ok().flatten();
        Origin::Unix { user: user.map_or_else(|| uid.to_string(), |u| u.name).into() }
    }
}

fn tls(certificate: Option<&Arc<PeerCertificate>>, remote: SocketAddr, view: &StateView) -> Identity {
    let known = certificate.and_then(|c| view.certificates.get(&c.fingerprint));
    // Checked with every request: a certificate may expire while the cluster still trusts it.
    let valid = certificate.is_some_and(|c| check_certificate(&c.der).is_ok());
    let access = granted(known.filter(|_| valid));
    let username = certificate.map(|c| c.fingerprint.to_string()).unwrap_or_default();
    Identity {
        seen: seen(access, Protocol::Tls, username, remote.to_string()),
        from_member: false,
        certificate: certificate.cloned(),
    }
}

fn granted(known: Option<&Certificate>) -> Trust {
    let Some(known) = known else { return Trust::Untrusted };
    match known.kind {
        CertificateKind::Metrics => Trust::Metrics,
        CertificateKind::Client if known.restricted => Trust::Projects(known.projects.clone()),
        CertificateKind::Client => Trust::Full,
    }
}

/// Checks that a client certificate may be trusted: readable, currently valid, and not a short RSA key.
///
/// # Errors
/// The certificate fails a check; the text says which.
pub(crate) fn check_certificate(der: &[u8]) -> Result<(), String> {
    use x509_parser::prelude::{FromDer, X509Certificate};
    use x509_parser::public_key::PublicKey;
    let (_, certificate) = X509Certificate::from_der(der).map_err(|_| "is not an X.509 certificate".to_owned())?;
    if !certificate.validity().is_valid() {
        return Err("has expired or is not valid yet".into());
    }
    match certificate.public_key().parsed() {
        Ok(PublicKey::RSA(key)) if key.key_size() < 2048 => Err("has an RSA key of less than 2048 bits".into()),
        Ok(_) => Ok(()),
        Err(_) => Err("has a public key that cannot be read".into()),
    }
}

#[cfg(test)]
mod tests;
