//! The effective rights of an identity at a given time, computed from its groups and credentials. A need is a right
//! that an API route requires. A permission is a role, which is a set of needs, on one project or on the whole server
//! (the cluster). The provider is the OpenID Connect identity provider.

use std::collections::{BTreeMap, BTreeSet};

use basalt_schema::generation::Timestamp;
use basalt_schema::id::ProjectName;

use crate::access::{
    Access, AuthGroupName, ClusterFacts, Credential, IdentityId, Method, Need, Needs, Permission, Role,
};

/// The needs that are granted to an identity, on the server and per project.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Rights {
    /// Needs on the server, which includes all projects.
    pub server_needs: Needs,
    /// Further needs in single projects.
    pub needs_granted_by_project: BTreeMap<ProjectName, Needs>,
    /// Union of the needs of all roles, including roles that do not apply to any project yet.
    needs_of_all_roles: Needs,
    /// Whether the metrics of all projects may be read.
    pub can_view_metrics: bool,
    /// Time at which a token or a login expires.
    pub expires_at: Option<Timestamp>,
}

impl Rights {
    pub fn admin() -> Self {
        let admin_needs = Role::Admin.needs();
        Rights {
            server_needs: admin_needs,
            needs_of_all_roles: admin_needs,
            can_view_metrics: true,
            ..Rights::default()
        }
    }

    /// Returns the rights of the operator role in `projects`. A client certificate that is restricted to these projects
    /// has these rights.
    pub fn operator(projects: &BTreeSet<ProjectName>) -> Self {
        let needs = Role::Operator.needs();
        let projects = projects.iter().map(|project| (project.clone(), needs)).collect();
        Rights { needs_granted_by_project: projects, needs_of_all_roles: needs, ..Rights::default() }
    }

    /// Returns the union of the rights that the permissions grant. `facts` is the part of the cluster's state that
    /// access rules need.
    pub fn of(permissions: &BTreeSet<Permission>, facts: &dyn ClusterFacts) -> Self {
        let mut rights = Rights::default();
        for Permission { project, role } in permissions {
            let mut needs = role.needs();
            match (project, role) {
                (Some(project), _) => rights.add(project.clone(), needs),
                // This role applies to all restricted projects, except the default project.
                (None, Role::ProjectManager) => {
                    facts.tenant_projects().into_iter().for_each(|name| rights.add(name, needs))
                }
                (None, _) => {
                    // A viewer of the whole server may also read the objects that belong to no project.
                    needs = needs | Needs::from_iter((*role == Role::Viewer).then_some(Need::ViewCluster));
                    rights.server_needs = rights.server_needs | needs;
                    rights.can_view_metrics = true;
                }
            }
            rights.needs_of_all_roles = rights.needs_of_all_roles | needs;
        }
        rights
    }

    fn add(&mut self, project: ProjectName, needs: Needs) {
        let project_needs = self.needs_granted_by_project.entry(project).or_default();
        *project_needs = *project_needs | needs;
    }

    pub fn in_project(&self, project: &ProjectName) -> Needs {
        self.server_needs | self.needs_granted_by_project.get(project).copied().unwrap_or_default()
    }

    pub fn has_in_project(&self, need: Need, project: &ProjectName) -> bool {
        self.in_project(project).has(need)
    }

    pub fn has_on_server(&self, need: Need) -> bool {
        self.server_needs.has(need)
    }

    /// Whether one of the identity's roles grants the need.
    pub fn has_anywhere(&self, need: Need) -> bool {
        self.needs_of_all_roles.has(need)
    }

    /// Returns these rights, ending at `expiry` at the latest; `None` if they have expired by `now`.
    pub fn with_expiry(mut self, expiry: Timestamp, now: Timestamp) -> Option<Self> {
        if expiry != Timestamp::NEVER {
            self.expires_at = Some(self.expires_at.map_or(expiry, |until| until.min(expiry)));
        }
        self.expires_at.is_none_or(|until| now < until).then_some(self)
    }

    /// Returns the intersection of these rights with `limit`.
    fn intersect(&self, limit: &Rights) -> Self {
        let common_needs = |name: &ProjectName| (name.clone(), self.in_project(name) & limit.in_project(name));
        let projects: BTreeMap<_, _> = self
            .needs_granted_by_project
            .keys()
            .chain(limit.needs_granted_by_project.keys())
            .map(common_needs)
            .collect();
        let server = self.server_needs & limit.server_needs;
        let both_manage_projects = self.has_anywhere(Need::ManageTenants) && limit.has_anywhere(Need::ManageTenants);
        let needs_of_all_roles = if both_manage_projects { server | Role::ProjectManager.needs() } else { server };
        let needs_of_all_roles =
            projects.values().fold(needs_of_all_roles, |needs_of_all_roles, needs| needs_of_all_roles | *needs);
        Rights {
            server_needs: server,
            needs_granted_by_project: projects,
            needs_of_all_roles,
            can_view_metrics: self.can_view_metrics && limit.can_view_metrics,
            expires_at: limit.expires_at,
        }
    }
}

impl Access {
    /// Returns the groups of an identity, including those that its groups at the provider are mapped to.
    pub fn groups_of(&self, id: &IdentityId) -> BTreeSet<AuthGroupName> {
        let Some(identity) = self.identities.get(id) else { return BTreeSet::new() };
        let mut groups = identity.groups.clone();
        if let Credential::Oidc(oidc) = &identity.credential {
            let mappings = oidc.provider_groups.iter().filter_map(|name| self.provider_groups.get(name));
            groups.extend(mappings.flat_map(|mapping| mapping.groups.iter().cloned()));
        }
        groups
    }

    /// Returns the permissions of an identity, even if it is disabled or has expired.
    pub fn permissions(&self, id: &IdentityId, facts: &dyn ClusterFacts) -> BTreeSet<Permission> {
        let direct_permissions = match id.method {
            Method::Unix => vec![Permission::ADMIN],
            Method::Tls => facts.certificate_permissions(&id.id).unwrap_or_default(),
            Method::Oidc | Method::Local | Method::Bearer => Vec::new(),
        };
        let groups = self.groups_of(id);
        let group_permissions =
            groups.iter().filter_map(|name| self.groups.get(name)).flat_map(|group| &group.permissions);
        group_permissions.cloned().chain(direct_permissions).collect()
    }

    /// Returns the rights of an identity. Returns `None` if the identity is unknown, is disabled, has expired or
    /// belongs to a provider that is no longer configured. Also returns `None` for a token whose creator has no rights,
    /// and for a token that [awaits a login](Access::awaits_login).
    pub fn rights(&self, id: &IdentityId, facts: &dyn ClusterFacts, now: Timestamp) -> Option<Rights> {
        let record = self.identities.get(id);
        if !self.has_identity(id, facts) || record.is_some_and(|identity| identity.disabled) {
            return None;
        }
        let rights = Rights::of(&self.permissions(id, facts), facts);
        let token = match record.map(|identity| &identity.credential) {
            Some(Credential::Bearer(token)) => token,
            Some(Credential::Oidc(user)) => return facts.is_issuer(&user.issuer).then_some(rights),
            Some(Credential::Tls | Credential::Local(_)) | None => return Some(rights),
        };
        match &token.creator {
            // The identity provider does not report removed users or changed groups. Only a new login reveals them, so
            // the token is valid only while its creator is logged in.
            Some(creator) if creator.method == Method::Oidc => rights
                .intersect(&self.rights(creator, facts, now)?)
                .with_expiry(self.logins.last_expiry(creator)?, now)?,
            Some(creator) => rights.intersect(&self.rights(creator, facts, now)?),
            None => rights,
        }
        .with_expiry(token.expires_at, now)
    }

    /// Whether a token is refused only because it was created, directly or through other tokens, by a user of the
    /// identity provider who is not logged in.
    pub fn awaits_login(&self, id: &IdentityId, facts: &dyn ClusterFacts, now: Timestamp) -> bool {
        let Some(identity) = self.identities.get(id) else { return false };
        let Credential::Bearer(token) = &identity.credential else { return false };
        let Some(creator) = &token.creator else { return false };
        let has_expired = token.expires_at != Timestamp::NEVER && token.expires_at <= now;
        if identity.disabled || has_expired {
            return false;
        }
        if creator.method != Method::Oidc {
            return self.awaits_login(creator, facts, now);
        }
        self.rights(creator, facts, now).is_some()
            && self.logins.last_expiry(creator).is_none_or(|expiry| expiry <= now)
    }
}
