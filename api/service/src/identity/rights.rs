//! Derives a caller's rights from its identity, the replicated state, and the right that its request needs.

use std::sync::Arc;

use basalt_model::access::{IdentityId, Method, Need, Rights};
use basalt_model::identity::{Certificate, CertificateKind};
use basalt_model::{ProjectName, StateView};
use basalt_port::clock;

use super::{Identity, Principal, Protocol, Trust};
use crate::error::Error;

impl Trust {
    /// Returns where `rights` grant `need`. Without a need, only administrators are fully trusted.
    fn from_rights(rights: &Rights, need: Need, view: &StateView) -> Self {
        let (need_for_full_trust, need) =
            if need == Need::Nothing { (Need::Cluster, Need::View) } else { (need, need) };
        if rights.has_on_server(need_for_full_trust) {
            Trust::Full
        } else if rights.has_on_server(need) {
            Trust::Projects(view.projects.keys().cloned().collect())
        } else {
            Trust::Projects(
                rights.projects.keys().filter(|project| rights.has_in_project(need, project)).cloned().collect(),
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

    /// Whether this trust includes all of `earlier`, apart from the projects that are `is_deleted`.
    pub(super) fn includes(&self, earlier: &Trust, is_deleted: impl Fn(&ProjectName) -> bool) -> bool {
        match (self, earlier) {
            (Trust::Full, _) | (_, Trust::Untrusted) => true,
            (Trust::Projects(now), Trust::Projects(then)) => then.difference(now).all(is_deleted),
            (Trust::Projects(_) | Trust::Metrics | Trust::Untrusted, _) => self == earlier,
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
        super::certificate(view, &self.id()?)
    }

    /// Returns the rights that the state grants the caller now; `None` if it is no longer authenticated. Its
    /// certificate may have expired.
    pub fn rights(&self, view: &StateView) -> Option<Rights> {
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
        let is_metrics_certificate = self.certificate(view).is_some_and(|known| known.kind == CertificateKind::Metrics);
        match self.rights(view) {
            None => (Trust::Untrusted, Rights::default()),
            Some(_) if is_metrics_certificate => (Trust::Metrics, Rights::default()),
            Some(rights) => (Trust::from_rights(&rights, need, view), rights),
        }
    }

    /// Whether `current` includes the trust that the caller was admitted with. A project manager reaches all tenants, and
    /// its requests must survive the deletion of any of them.
    pub(super) fn keeps_trust(&self, current: &Trust, view: &StateView) -> bool {
        current.includes(&self.access, |project| self.checked_at.is_some() && !view.projects.contains_key(project))
    }
}

impl Identity {
    /// Returns the caller with the rights that it has in `view`, and its trust for `need`.
    #[must_use]
    pub fn with_rights_for(mut self, need: Need, view: &StateView) -> Self {
        self.required_right = need;
        let seen = &mut self.principal;
        // Rights are read from the state only for callers whose trust does not describe them fully.
        let has_record = !self.is_from_member && seen.id().is_some_and(|id| view.access.identities.contains_key(&id));
        let is_described_by_trust =
            matches!(seen.protocol, Protocol::Unix | Protocol::Tls | Protocol::Cluster) && seen.login.is_none();
        if seen.checked_at.is_some() || seen.access != Trust::Untrusted && (has_record || !is_described_by_trust) {
            let (trust, rights) = seen.trust_and_rights(need, view);
            seen.checked_at = (trust != Trust::Untrusted).then_some(view.version);
            seen.access = trust;
            self.rights = Arc::new(rights);
        }
        self
    }

    /// Checks that a newer state still grants the rights that the caller was admitted with, and adopts its rights.
    ///
    /// # Errors
    /// The caller has lost a right, or is no longer authenticated.
    pub fn revalidate(&mut self, newer: &StateView) -> Result<(), Error> {
        if !self.is_revocable() {
            return Ok(());
        }
        let (trust, rights) = self.principal.trust_and_rights(self.required_right, newer);
        if !self.principal.keeps_trust(&trust, newer) {
            return Err(Error::NotTrusted);
        }
        if self.principal.checked_at.is_some() {
            if self.rights.has_anywhere(self.required_right) && !rights.has_anywhere(self.required_right) {
                return Err(Error::NotTrusted);
            }
            self.principal.access = trust;
            self.principal.checked_at = Some(newer.version);
            self.rights = Arc::new(rights);
        }
        Ok(())
    }
}
