//! Identities, groups and logins, and the rights that follow from them: a part of the replicated state.
//!
//! ```text
//!   login --> identity --> groups --> permissions (a role on the server or a project) --> needs of routes
//!                '--> groups at its provider --^
//! ```
//!
//! **Invariants.** Pure, like the rest of the state. Identities refer only to existing groups, and groups only to
//! existing projects. There is no deny rule: rights are the union of what is granted.
//!
//! A need is a right that an API route requires. The provider is the OpenID Connect identity provider.
//!
//! **Failure.** A refused command changes nothing.

mod command;
pub mod group;
pub mod identity;
pub mod login;
pub mod need;
pub mod rights;
pub mod role;

use crate::table::Table;
use basalt_schema::id::ProjectName;
use serde::{Deserialize, Serialize};

pub use basalt_schema::id::AuthGroupName;
pub use command::AccessCommand;
pub use group::{Group, ProviderGroup};
pub use identity::{Credential, Identity, IdentityId, Method};
pub use need::{Need, Needs};
pub use rights::Rights;
pub use role::{Permission, Role};

/// The groups, identities and logins of the cluster.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Access {
    pub groups: Table<AuthGroupName, Group>,
    /// Indexed by the group name that the identity provider uses.
    pub provider_groups: Table<String, ProviderGroup>,
    pub identities: Table<IdentityId, Identity>,
    pub logins: login::Logins,
}

impl Access {
    pub fn is_empty(&self) -> bool {
        self.groups.is_empty()
            && self.provider_groups.is_empty()
            && self.identities.is_empty()
            && self.logins.is_empty()
    }

    /// Describes every invariant that is violated.
    pub fn violations(&self, facts: &dyn ClusterFacts) -> Vec<String> {
        let identity_groups = self.identities.values().flat_map(|identity| &identity.groups);
        let referenced_groups =
            identity_groups.chain(self.provider_groups.values().flat_map(|mapping| &mapping.groups));
        let missing_groups =
            referenced_groups.filter(|name| !self.groups.contains_key(*name)).map(|name| format!("no group {name}"));
        let referenced_projects =
            self.groups.values().flat_map(|group| &group.permissions).filter_map(|p| p.project.as_ref());
        let missing_projects =
            referenced_projects.filter(|name| !facts.has_project(name)).map(|name| format!("no project {name}"));
        let missing_creators =
            self.identities.values().filter_map(Identity::creator).filter(|id| !self.has_identity(id, facts));
        missing_groups.chain(missing_projects).chain(missing_creators.map(|id| format!("no identity {id}"))).collect()
    }
}

/// The queries that access control makes about the rest of the cluster state.
pub trait ClusterFacts {
    fn has_project(&self, name: &ProjectName) -> bool;

    /// Returns the restricted projects, except the default project. The server-wide role of project manager grants
    /// rights on these projects.
    fn tenant_projects(&self) -> Vec<ProjectName>;

    /// Returns the permissions that a certificate has without any group; `None` if it is not trusted.
    fn certificate_permissions(&self, fingerprint: &str) -> Option<Vec<Permission>>;

    /// Whether a token for adding a certificate has this id.
    fn has_trust_token(&self, id: &str) -> bool;

    /// Whether `issuer` is the issuer of the configured identity provider.
    fn is_issuer(&self, issuer: &str) -> bool;
}

#[cfg(test)]
mod tests;
