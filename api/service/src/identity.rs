//! Callers and their rights.

pub mod lease;

use std::net::SocketAddr;
use std::sync::Arc;

use basalt_model::identity::{Certificate, CertificateKind};
use basalt_model::{Fingerprint, ProjectName, StateView};
use basalt_port::secret::sha256;
use basalt_types::event::Requestor;
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::token;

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
    pub fn as_str(self) -> &'static str {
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
pub struct Identity {
    pub seen: ForwardedIdentity,
    /// Whether another member sent the request, for itself or for its caller. If so, answer for this member alone.
    pub from_member: bool,
    /// Certificate of a TLS caller connected directly to this member.
    pub certificate: Option<Arc<PeerCertificate>>,
}

impl Identity {
    /// Returns a caller with these rights and no other details.
    pub fn with(trust: Trust) -> Self {
        Identity {
            seen: seen(trust, Protocol::Tls, String::new(), String::new()),
            from_member: false,
            certificate: None,
        }
    }

    pub fn trusted(&self) -> bool {
        matches!(self.seen.access, Trust::Full | Trust::Projects(_))
    }

    pub fn full(&self) -> bool {
        self.seen.access == Trust::Full
    }

    /// Whether the caller's rights come from a certificate, which may be withdrawn without this member knowing yet.
    pub fn is_revocable(&self) -> bool {
        match self.seen.protocol {
            Protocol::Tls => self.seen.access != Trust::Untrusted,
            Protocol::Unix | Protocol::Cluster => false,
        }
    }

    /// Checks that a newer state still grants the rights that the caller was admitted with.
    ///
    /// # Errors
    /// The certificate was removed or restricted.
    pub fn check_again(&self, newer: &StateView) -> Result<(), Error> {
        if self.is_revocable() && !self.seen.granted(newer).includes(&self.seen.access) {
            Err(Error::NotTrusted)
        } else {
            Ok(())
        }
    }

    /// Whether the caller may see a project.
    pub fn sees(&self, project: &ProjectName) -> bool {
        match &self.seen.access {
            Trust::Full => true,
            Trust::Projects(projects) => projects.contains(project),
            // Public images are in the default project.
            Trust::Metrics | Trust::Untrusted => *project == ProjectName::default_project(),
        }
    }

    /// Returns the projects that the caller's certificate is restricted to, also if it is one for metrics.
    pub fn restriction<'a>(&'a self, view: &'a StateView) -> Option<&'a std::collections::BTreeSet<ProjectName>> {
        match &self.seen.access {
            Trust::Projects(projects) => Some(projects),
            Trust::Metrics => self.seen.certificate(view).filter(|known| known.restricted).map(|known| &known.projects),
            Trust::Full | Trust::Untrusted => None,
        }
    }

    /// Returns the error for a request that the caller has no right to.
    pub fn refusal(&self) -> Error {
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
    pub fn is(&self, owner: &Requestor) -> bool {
        let host = |address: &str| address.parse::<SocketAddr>().ok().map(|address| address.ip());
        if self.seen.username.is_empty() {
            host(&self.seen.address).is_some_and(|here| host(&owner.address) == Some(here))
        } else {
            self.trusted() && self.seen.protocol.as_str() == owner.protocol && self.seen.username == owner.username
        }
    }

    pub fn requestor(&self) -> Requestor {
        Requestor {
            username: self.seen.username.clone(),
            protocol: self.seen.protocol.as_str().into(),
            address: self.seen.address.clone(),
        }
    }

    /// Returns the header value that identifies this caller to another member.
    pub fn encode(&self) -> String {
        token::encode(&self.seen)
    }
}

pub fn seen(access: Trust, protocol: Protocol, username: String, address: String) -> ForwardedIdentity {
    ForwardedIdentity { access, protocol, username, address }
}

pub fn granted(known: Option<&Certificate>) -> Trust {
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
pub fn check_certificate(der: &[u8]) -> Result<(), String> {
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
