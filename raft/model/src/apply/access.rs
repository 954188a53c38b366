//! Applies the commands for user groups, identities and logins, whose records `crate::access` defines.

use crate::access::{AccessCommand, ClusterFacts, Permission, Role};

use super::Outcome;
use crate::change::{Change, ProjectObject};
use crate::identity::{CertificateKind, Grant};
use crate::keys::cluster::OIDC_ISSUER;
use crate::level::LEVEL_10;
use crate::{ClusterState, Fingerprint, ProjectName, restriction};

impl Change for AccessCommand {
    fn apply(&self, state: &mut ClusterState) -> Outcome {
        let mut access = state.access.clone();
        AccessCommand::apply(self, &mut access, state)?;
        state.access = access;
        Ok(())
    }

    fn feature_level(&self) -> u32 {
        LEVEL_10
    }

    fn project_objects(_: &ClusterState, _: &ProjectName) -> Vec<ProjectObject<Self>> {
        Vec::new()
    }

    fn check_invariants(state: &ClusterState, violations: &mut Vec<String>) {
        violations.extend(state.access.violations(state));
    }
}

impl ClusterFacts for ClusterState {
    fn has_project(&self, name: &ProjectName) -> bool {
        self.projects.contains_key(name)
    }

    fn tenant_projects(&self) -> Vec<ProjectName> {
        // The default project is excluded even if it is restricted, because other projects use its objects.
        let tenants = self.projects.values().filter(|p| restriction::is_restricted(p) && !p.name.is_default());
        tenants.map(|project| project.name.clone()).collect()
    }

    fn certificate_permissions(&self, fingerprint: &str) -> Option<Vec<Permission>> {
        let certificate = self.certificates.get(&Fingerprint::new(fingerprint).ok()?)?;
        let operator_permission =
            |project: &ProjectName| Permission { project: Some(project.clone()), role: Role::Operator };
        Some(match certificate.kind {
            CertificateKind::Metrics => vec![Permission { project: None, role: Role::CanViewMetrics }],
            CertificateKind::Client if certificate.restricted => {
                certificate.projects.iter().map(operator_permission).collect()
            }
            CertificateKind::Client => vec![Permission::ADMIN],
        })
    }

    /// Whether `id` is that of a one-time token with which a client can have its certificate trusted.
    fn has_trust_token(&self, id: &str) -> bool {
        let token = id.parse().ok().and_then(|id: crate::TokenId| self.tokens.get(&id));
        token.is_some_and(|token| matches!(token.grant, Grant::Trust { .. }))
    }

    fn is_issuer(&self, issuer: &str) -> bool {
        OIDC_ISSUER.of(&self.config).as_deref() == Some(issuer)
    }
}
