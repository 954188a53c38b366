//! Derives a caller's rights from its identity and the replicated state. A `Need` is the right that a request requires,
//! and a `Trust` is the scope in which the caller has that right: the whole server, or some projects.
//! `Trust::Metrics` is the scope of a certificate that may only read the metrics. A `Principal` is the part of a
//! caller's `Identity` that members send along with a forwarded request.

use std::sync::Arc;

use basalt_model::access::{IdentityId, Method, Need, Rights};
use basalt_model::identity::{Certificate, CertificateKind};
use basalt_model::{ProjectName, StateView};
use basalt_port::clock;

use super::{Identity, Principal, Protocol, Trust};
use crate::error::Error;

impl Trust {
    /// Returns the scope in which `rights` grant `need`. `Need::Nothing` marks a route that requires no right. On such
    /// a route, only administrators, who have `Need::EditCluster`, get `Trust::Full`; other callers get the projects
    /// that they may view.
    fn from_rights(rights: &Rights, need: Need, view: &StateView) -> Self {
        let (need_for_full_trust, need) =
            if need == Need::Nothing { (Need::EditCluster, Need::View) } else { (need, need) };
        if rights.has_on_server(need_for_full_trust) {
            Trust::Full
        } else if rights.has_on_server(need) {
            Trust::Projects(view.projects.keys().cloned().collect())
        } else {
            Trust::Projects(
                rights
                    .needs_granted_by_project
                    .keys()
                    .filter(|project| rights.has_in_project(need, project))
                    .cloned()
                    .collect(),
            )
        }
    }

    /// Returns the rights of a certificate that has this trust and no group.
    pub(super) fn rights(&self) -> Rights {
        match self {
            Trust::Full => Rights::admin(),
            Trust::Projects(projects) => Rights::operator(projects),
            Trust::Metrics | Trust::Untrusted => Rights::default(),
        }
    }

    /// Whether this trust includes all of `earlier_trust`, apart from deleted projects.
    pub(super) fn includes(&self, earlier_trust: &Trust, is_deleted: impl Fn(&ProjectName) -> bool) -> bool {
        match (self, earlier_trust) {
            (Trust::Full, _) | (_, Trust::Untrusted) => true,
            (Trust::Projects(current_projects), Trust::Projects(earlier_projects)) => {
                earlier_projects.difference(current_projects).all(is_deleted)
            }
            (Trust::Projects(_) | Trust::Metrics | Trust::Untrusted, _) => self == earlier_trust,
        }
    }
}

impl Principal {
    pub(super) fn id(&self) -> Option<IdentityId> {
        let method = match self.protocol {
            Protocol::Unix => Method::Unix,
            Protocol::Tls => Method::Tls,
            Protocol::Oidc => Method::Oidc,
            Protocol::Local => Method::Local,
            Protocol::Bearer => Method::Bearer,
            Protocol::Cluster => return None,
        };
        (!self.username.is_empty()).then(|| IdentityId::new(method, &self.username))
    }

    /// Returns the trusted certificate of a TLS caller.
    pub(super) fn certificate<'a>(&self, view: &'a StateView) -> Option<&'a Certificate> {
        super::trusted_certificate(view, &self.id()?)
    }

    /// Returns the rights that the state grants the caller; `None` if the state does not authenticate it. The expiry of
    /// its certificate is not checked.
    pub fn rights(&self, view: &StateView) -> Option<Rights> {
        // A cluster member that calls on its own behalf has no identity, and is recognised by its certificate.
        let Some(id) = self.id() else {
            return view.member_with_certificate(&self.username).map(|_| Rights::admin());
        };
        let now = clock::now();
        let rights = view.access.rights(&id, &**view, now)?;
        match &self.login {
            Some(login) => rights.with_expiry(view.access.logins.expires_at(login, &id)?, now),
            None => Some(rights),
        }
    }

    /// Returns the caller's trust for a need, and its rights.
    pub(super) fn trust_and_rights(&self, need: Need, view: &StateView) -> (Trust, Rights) {
        let is_metrics_certificate =
            self.certificate(view).is_some_and(|certificate| certificate.kind == CertificateKind::Metrics);
        match self.rights(view) {
            None => (Trust::Untrusted, Rights::default()),
            Some(_) if is_metrics_certificate => (Trust::Metrics, Rights::default()),
            Some(rights) => (Trust::from_rights(&rights, need, view), rights),
        }
    }

    /// Whether `current_trust` includes the trust that the caller's request was authorized with. Deleted projects are
    /// ignored: a caller with the role of a project manager has rights on all tenants' projects, and its requests must
    /// survive the deletion of any of them.
    pub(super) fn keeps_trust(&self, current_trust: &Trust, view: &StateView) -> bool {
        // `rights_version` is the version of the state that the caller's rights were read from. It is `None` if they
        // were not read from the state, because they follow from `trust` alone.
        current_trust
            .includes(&self.trust, |project| self.rights_version.is_some() && !view.projects.contains_key(project))
    }
}

impl Identity {
    /// Returns the caller with the rights that it has in `view`, and its trust for `need`.
    #[must_use]
    pub fn with_rights_for(mut self, need: Need, view: &StateView) -> Self {
        self.required_right = need;
        let principal = &mut self.principal;
        // The rights of a caller on the Unix socket, of a certificate and of a member follow from its `Trust` alone,
        // unless it has a login session or a stored identity. All other rights are read from the state.
        let has_stored_identity =
            !self.is_from_member && principal.id().is_some_and(|id| view.access.identities.contains_key(&id));
        let is_described_by_trust = matches!(principal.protocol, Protocol::Unix | Protocol::Tls | Protocol::Cluster)
            && principal.login.is_none();
        if principal.rights_version.is_some()
            || principal.trust != Trust::Untrusted && (has_stored_identity || !is_described_by_trust)
        {
            let (trust, rights) = principal.trust_and_rights(need, view);
            principal.rights_version = (trust != Trust::Untrusted).then_some(view.version);
            principal.trust = trust;
            self.rights = Arc::new(rights);
        }
        self
    }

    /// Checks that a newer state still grants the rights that the request was authorized with, and updates the caller's
    /// rights from that state.
    ///
    /// # Errors
    /// The caller has lost a right, or is no longer authenticated.
    pub fn revalidate(&mut self, newer_view: &StateView) -> Result<(), Error> {
        if !self.is_revocable() {
            return Ok(());
        }
        let (trust, rights) = self.principal.trust_and_rights(self.required_right, newer_view);
        if !self.principal.keeps_trust(&trust, newer_view) {
            return Err(Error::NotTrusted);
        }
        if self.principal.rights_version.is_some() {
            if self.rights.has_anywhere(self.required_right) && !rights.has_anywhere(self.required_right) {
                return Err(Error::NotTrusted);
            }
            self.principal.trust = trust;
            self.principal.rights_version = Some(newer_view.version);
            self.rights = Arc::new(rights);
        }
        Ok(())
    }
}
