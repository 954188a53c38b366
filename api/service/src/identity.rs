//! Identifies the callers of requests, and answers questions about their rights.

// Detects that this member is isolated from the leader, and so does not learn of revoked access.
pub mod isolation;
// Ends a long-running stream when its caller loses its rights.
pub mod lease;
// Logins that exist only in this member's memory.
pub mod local_login;
mod rights;

use std::net::SocketAddr;
use std::sync::Arc;

use basalt_model::access::login::LoginId;
use basalt_model::access::{IdentityId, Method, Need, Rights};
use basalt_model::identity::{Certificate, CertificateKind};
use basalt_model::{Fingerprint, ProjectName, StateView, Version};
use basalt_port::secret::sha256;
use basalt_types::event::Requestor;
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::token;
use local_login::LocalLogin;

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

/// The scope in which a caller has the right that its request needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Trust {
    Full,
    /// Only these projects.
    Projects(std::collections::BTreeSet<ProjectName>),
    /// Only `/1.0/metrics`.
    Metrics,
    /// No credential that the cluster accepts.
    Untrusted,
}

/// Caller of a request, as passed between members (JSON in base64).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Principal {
    #[serde(rename = "access")]
    pub trust: Trust,
    pub protocol: Protocol,
    /// Id of the identity, such as a user name or a fingerprint.
    pub username: String,
    /// Address of the caller.
    pub address: String,
    /// The login session, if the caller is a browser.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub login: Option<LoginId>,
    /// Version of the state that the caller's rights were read from; `None` if `trust` describes them fully. A member
    /// that receives the request waits for this version, and reads the rights again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "checked_at")]
    pub rights_version: Option<Version>,
}

/// How a caller was authenticated. A forwarded identity with any other protocol cannot be parsed, and is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Protocol {
    Unix,
    Tls,
    /// Another member, acting on its own behalf.
    Cluster,
    Oidc,
    /// A user whose password the cluster itself stores.
    Local,
    /// An API token.
    Bearer,
}

impl Protocol {
    pub fn as_str(self) -> &'static str {
        match self {
            Protocol::Unix => "unix",
            Protocol::Tls => "tls",
            Protocol::Cluster => "cluster",
            Protocol::Oidc => "oidc",
            Protocol::Local => "local",
            Protocol::Bearer => "bearer",
        }
    }
}

/// Caller of a request.
#[derive(Debug, Clone)]
pub struct Identity {
    pub principal: Principal,
    /// Whether another member sent the request, for itself or for its caller. If so, the response covers only this
    /// member.
    pub is_from_member: bool,
    /// Certificate of a TLS caller connected directly to this member.
    pub certificate: Option<Arc<PeerCertificate>>,
    /// The right that the request needs. It is `Need::Nothing` if the request needs no particular right.
    pub required_right: Need,
    pub rights: Arc<Rights>,
    /// Set for a login that exists only in this member's memory. Other members treat the caller like a client of the
    /// unix socket, so this member must end the caller's streams when the login ends.
    pub local_login: Option<LocalLogin>,
}

impl Identity {
    /// Returns a caller that is connected to this member, with the rights that `principal.trust` implies.
    pub fn new(principal: Principal) -> Self {
        let rights = Arc::new(principal.trust.rights());
        Identity {
            principal,
            is_from_member: false,
            certificate: None,
            required_right: Need::Nothing,
            rights,
            local_login: None,
        }
    }

    /// Returns a caller with the rights that `trust` implies, and without a name or an address.
    pub fn with_trust(trust: Trust) -> Self {
        Identity::new(new_principal(trust, Protocol::Tls, String::new(), String::new()))
    }

    /// Returns a caller that has authenticated as `id`. It has no rights until [`Identity::with_rights_for`] is called.
    pub fn authenticated(id: &IdentityId, login: Option<LoginId>, address: String) -> Self {
        let protocol = match id.method {
            Method::Tls => Protocol::Tls,
            Method::Oidc => Protocol::Oidc,
            Method::Local => Protocol::Local,
            Method::Bearer => Protocol::Bearer,
            Method::Unix => Protocol::Unix,
        };
        let principal =
            new_principal(Trust::Projects(std::collections::BTreeSet::new()), protocol, id.id.clone(), address);
        Identity { rights: Arc::default(), ..Identity::new(Principal { login, ..principal }) }
    }

    /// Returns who the caller is; `None` if it is untrusted, or is a member.
    pub fn id(&self) -> Option<IdentityId> {
        if self.principal.trust == Trust::Untrusted { None } else { self.principal.id() }
    }

    /// Returns the name to show for the caller.
    pub fn name(&self, view: &StateView) -> String {
        self.id().map_or_else(|| self.principal.username.clone(), |id| display_name(view, &id))
    }

    /// Whether the caller is authenticated, other than by a metrics certificate. It may have no rights at all.
    pub fn is_trusted(&self) -> bool {
        matches!(self.principal.trust, Trust::Full | Trust::Projects(_))
    }

    /// Whether the caller has the right that its request needs on the whole server. The caller need not be an
    /// administrator: for a request that needs only [`Need::View`], the right to view everything is enough.
    pub fn has_full_access(&self) -> bool {
        self.principal.trust == Trust::Full
    }

    pub fn has_right(&self, need: Need, project: &ProjectName) -> bool {
        self.rights.has_in_project(need, project)
    }

    /// Whether the caller's rights come from the replicated state. Such rights can be revoked, and this member may
    /// learn of that late.
    pub fn is_revocable(&self) -> bool {
        let is_permanent =
            matches!(self.principal.protocol, Protocol::Unix | Protocol::Cluster) && self.principal.login.is_none();
        !is_permanent && self.principal.trust != Trust::Untrusted
    }

    /// Whether the caller has the right that its request needs in a project. An untrusted caller, which only reaches
    /// the public routes, is allowed in the default project.
    pub fn is_allowed_in(&self, project: &ProjectName) -> bool {
        match &self.principal.trust {
            Trust::Full => true,
            Trust::Projects(projects) => projects.contains(project),
            // Public images are in the default project.
            Trust::Metrics | Trust::Untrusted => *project == ProjectName::default_project(),
        }
    }

    /// Returns the projects whose metrics the caller is restricted to, or `None` if no such restriction applies.
    /// `rights.can_view_metrics` permits reading the metrics of all projects.
    pub fn metrics_projects<'a>(&'a self, view: &'a StateView) -> Option<&'a std::collections::BTreeSet<ProjectName>> {
        match &self.principal.trust {
            Trust::Projects(projects) => (!self.rights.can_view_metrics).then_some(projects),
            Trust::Metrics => self
                .principal
                .certificate(view)
                .filter(|certificate| certificate.restricted)
                .map(|certificate| &certificate.projects),
            Trust::Full | Trust::Untrusted => None,
        }
    }

    /// Returns the error for a request that the caller has no right to.
    pub fn forbidden_error(&self) -> Error {
        match &self.principal.trust {
            Trust::Projects(_) if self.principal.rights_version.is_some() => {
                self.missing_right_error(self.required_right, None)
            }
            Trust::Projects(projects) => {
                let names: Vec<&str> = projects.iter().map(ProjectName::as_str).collect();
                let allowed_projects = match names[..] {
                    [] => "no project".to_owned(),
                    [name] => format!("project {name}"),
                    _ => format!("projects {}", names.join(", ")),
                };
                Error::Forbidden(format!("this certificate is restricted to {allowed_projects}: ask an administrator"))
            }
            Trust::Full | Trust::Metrics | Trust::Untrusted => Error::NotTrusted,
        }
    }

    /// Returns the error for a caller that lacks the right `need`, in a project or everywhere.
    pub fn missing_right_error(&self, need: Need, project: Option<&ProjectName>) -> Error {
        let project_suffix = project.map(|project| format!(" in project {project}")).unwrap_or_default();
        Error::Forbidden(format!(
            "this request needs the right {:?}{project_suffix}: ask an administrator for a role that includes it",
            need.as_str()
        ))
    }

    /// Whether this caller is the `requestor` of an operation. Some client libraries open streams without their
    /// certificate, so for a caller without a user name, the IP address decides.
    pub fn is_requestor(&self, requestor: &Requestor) -> bool {
        let ip_of = |address: &str| address.parse::<SocketAddr>().ok().map(|address| address.ip());
        if self.principal.username.is_empty() {
            ip_of(&self.principal.address).is_some_and(|caller_ip| ip_of(&requestor.address) == Some(caller_ip))
        } else {
            self.is_trusted()
                && self.principal.protocol.as_str() == requestor.protocol
                && self.principal.username == requestor.username
        }
    }

    pub fn requestor(&self) -> Requestor {
        Requestor {
            username: self.principal.username.clone(),
            protocol: self.principal.protocol.as_str().into(),
            address: self.principal.address.clone(),
        }
    }

    /// Returns the header value that identifies this caller to another member.
    pub fn to_header_value(&self) -> String {
        // `token::encode` produces JSON in base64.
        match self.principal.rights_version {
            // Omit `trust`, which may be too long for a header: the receiver derives it from the state.
            Some(_) => token::encode(&Principal { trust: Trust::Untrusted, ..self.principal.clone() }),
            None => token::encode(&self.principal),
        }
    }
}

pub fn new_principal(trust: Trust, protocol: Protocol, username: String, address: String) -> Principal {
    Principal { trust, protocol, username, address, login: None, rights_version: None }
}

/// Returns all identities, including the trusted certificates that have no identity record.
pub fn all_identity_ids(view: &StateView) -> std::collections::BTreeSet<IdentityId> {
    let certificates = view.certificates.keys().map(|fingerprint| IdentityId::new(Method::Tls, fingerprint));
    view.access.identities.keys().cloned().chain(certificates).collect()
}

/// Returns the trusted certificate of a TLS identity.
pub fn trusted_certificate<'a>(view: &'a StateView, id: &IdentityId) -> Option<&'a Certificate> {
    if id.method != Method::Tls {
        return None;
    }
    view.certificates.get(&Fingerprint::new(id.id.as_str()).ok()?)
}

/// Returns the name to show for an identity.
pub fn display_name(view: &StateView, id: &IdentityId) -> String {
    let certificate_name = trusted_certificate(view, id).map(|record| &record.name);
    certificate_name.or_else(|| Some(&view.access.identities.get(id)?.name)).unwrap_or(&id.id).clone()
}

pub fn certificate_trust(certificate: Option<&Certificate>) -> Trust {
    let Some(certificate) = certificate else { return Trust::Untrusted };
    match certificate.kind {
        CertificateKind::Metrics => Trust::Metrics,
        CertificateKind::Client if certificate.restricted => Trust::Projects(certificate.projects.clone()),
        CertificateKind::Client => Trust::Full,
    }
}

/// Checks that a client certificate may be trusted: readable, currently valid, and not a short RSA key.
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
