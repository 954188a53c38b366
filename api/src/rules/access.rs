//! Authorization of routes: which kinds of callers may use a route. A trusted caller has a credential that the cluster
//! accepts. A metrics certificate is a credential that allows only reading `/1.0/metrics`.

use basalt_model::access::Need;
use basalt_service::identity::{Identity, Trust};

/// Kind of object for which a project can have a namespace of its own. Without that feature, the project shares the
/// objects of the default project.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProjectFeature {
    Images,
    /// Networks, with access control lists and address sets.
    Networks,
    Profiles,
    /// Storage volumes that users create.
    Volumes,
}

/// Callers that may use a route. A restricted client has the route's required permission (`Need`) only in some
/// projects, and sees only the objects in those. Handlers enforce this by finding objects through `Call::project`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// All callers, even without a certificate. The handler shows untrusted callers only public objects and those that
    /// their secret unlocks.
    Public,
    /// Trusted clients and metrics certificates; all callers if `core.metrics_authentication` is off.
    Metrics,
    /// Trusted clients, including restricted ones.
    Trusted,
    /// [`Access::Trusted`], and untrusted callers with a secret, which the handler checks.
    TrustedOrSecret,
    /// Unrestricted clients, and restricted ones whose project owns objects of this kind instead of sharing those of
    /// the default project.
    ProjectWithOwn(ProjectFeature),
    /// Unrestricted clients. If the route needs `Need::ManageTenants`, also clients that have this right in some
    /// projects. The handler limits them to those projects.
    Unrestricted,
    /// [`Access::Unrestricted`], and untrusted callers with a token, which the handler checks.
    UnrestrictedOrToken,
}

impl Access {
    /// Whether a caller reaches the handler. [`Access::ProjectWithOwn`] also depends on the request's project, which
    /// [`crate::call::HttpCall`] checks.
    pub(crate) fn permits(self, identity: &Identity, are_metrics_public: bool) -> bool {
        // `trust` says where the caller has the right that the route requires: everywhere (`Full`), in some projects
        // (`Projects`), only for the metrics (`Metrics`), or nowhere (`Untrusted`).
        match (&identity.principal.trust, self) {
            (Trust::Full, _) | (_, Access::Public) => true,
            (Trust::Projects(_), Access::Metrics) if identity.rights.can_view_metrics || are_metrics_public => true,
            (Trust::Projects(_), Access::Unrestricted | Access::UnrestrictedOrToken)
                if identity.required_right != Need::ManageTenants =>
            {
                false
            }
            (Trust::Projects(_), _) => identity.rights.has_anywhere(identity.required_right),
            (Trust::Metrics, Access::Metrics) => true,
            (Trust::Untrusted, Access::Metrics) => are_metrics_public,
            (Trust::Metrics | Trust::Untrusted, access) => {
                matches!(access, Access::TrustedOrSecret | Access::UnrestrictedOrToken)
            }
        }
    }

    /// Returns the name of the rule in the OpenAPI document.
    #[cfg(test)]
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Access::Public => "public",
            Access::Metrics => "metrics",
            Access::Trusted => "projects",
            Access::TrustedOrSecret => "projects-or-secret",
            Access::ProjectWithOwn(ProjectFeature::Images) => "owner-of-images",
            Access::ProjectWithOwn(ProjectFeature::Networks) => "owner-of-networks",
            Access::ProjectWithOwn(ProjectFeature::Profiles) => "owner-of-profiles",
            Access::ProjectWithOwn(ProjectFeature::Volumes) => "owner-of-volumes",
            Access::Unrestricted => "admin",
            Access::UnrestrictedOrToken => "admin-or-token",
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn callers_that_reach_a_handler() {
        let callers = [Trust::Untrusted, Trust::Metrics, Trust::Projects(BTreeSet::new()), Trust::Full];
        for (access, permitted) in [
            (Access::Public, [true, true, true, true]),
            (Access::Metrics, [false, true, true, true]),
            (Access::Trusted, [false, false, true, true]),
            (Access::TrustedOrSecret, [true, true, true, true]),
            (Access::ProjectWithOwn(ProjectFeature::Images), [false, false, true, true]),
            (Access::Unrestricted, [false, false, false, true]),
            (Access::UnrestrictedOrToken, [true, true, false, true]),
        ] {
            let found = callers.each_ref().map(|trust| access.permits(&Identity::with_trust(trust.clone()), false));
            assert_eq!(found, permitted, "{access:?}: untrusted, metrics, restricted, full");
        }
        assert!(Access::Metrics.permits(&Identity::with_trust(Trust::Untrusted), true));
    }
}
