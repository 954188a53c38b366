//! The rights of an identity at one moment.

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
    pub server: Needs,
    /// Further needs in single projects.
    pub projects: BTreeMap<ProjectName, Needs>,
    /// Union of the needs of all roles, including roles that do not apply to any project yet.
    of_any_role: Needs,
    /// Whether the metrics of all projects may be read.
    pub metrics: bool,
    /// Time at which a token or a login expires.
    pub until: Option<Timestamp>,
}

impl Rights {
    pub fn admin() -> Self {
        let all = Role::Admin.needs();
        Rights { server: all, of_any_role: all, metrics: true, ..Rights::default() }
    }

    /// Returns the rights of a restricted certificate.
    pub fn operator(projects: &BTreeSet<ProjectName>) -> Self {
        let needs = Role::Operator.needs();
        let projects = projects.iter().map(|project| (project.clone(), needs)).collect();
        Rights { projects, of_any_role: needs, ..Rights::default() }
    }

    /// Returns the union of the rights that the permissions grant.
    pub fn of(permissions: &BTreeSet<Permission>, facts: &dyn ClusterFacts) -> Self {
        let mut rights = Rights::default();
        for Permission { project, role } in permissions {
            let mut needs = role.needs();
            match (project, role) {
                (Some(project), _) => rights.add(project.clone(), needs),
                (None, Role::ProjectManager) => {
                    facts.tenant_projects().into_iter().for_each(|name| rights.add(name, needs))
                }
                (None, _) => {
                    needs = needs | Needs::from_iter((*role == Role::Viewer).then_some(Need::Inspect));
                    rights.server = rights.server | needs;
                    rights.metrics = true;
                }
            }
            rights.of_any_role = rights.of_any_role | needs;
        }
        rights
    }

    fn add(&mut self, project: ProjectName, needs: Needs) {
        let held = self.projects.entry(project).or_default();
        *held = *held | needs;
    }

    pub fn in_project(&self, project: &ProjectName) -> Needs {
        self.server | self.projects.get(project).copied().unwrap_or_default()
    }

    pub fn has_in_project(&self, need: Need, project: &ProjectName) -> bool {
        self.in_project(project).has(need)
    }

    pub fn has_on_server(&self, need: Need) -> bool {
        self.server.has(need)
    }

    /// Whether one of the identity's roles grants the need.
    pub fn has_anywhere(&self, need: Need) -> bool {
        self.of_any_role.has(need)
    }

    /// Returns these rights, ending at `expiry` at the latest; `None` if that has passed.
    pub fn with_expiry(mut self, expiry: Timestamp, now: Timestamp) -> Option<Self> {
        if expiry != Timestamp::NEVER {
            self.until = Some(self.until.map_or(expiry, |until| until.min(expiry)));
        }
        self.until.is_none_or(|until| now < until).then_some(self)
    }

    /// Returns the intersection of these rights with `limit`.
    fn intersect(&self, limit: &Rights) -> Self {
        let common = |name: &ProjectName| (name.clone(), self.in_project(name) & limit.in_project(name));
        let projects: BTreeMap<_, _> = self.projects.keys().chain(limit.projects.keys()).map(common).collect();
        let server = self.server & limit.server;
        let manages = self.has_anywhere(Need::Tenancy) && limit.has_anywhere(Need::Tenancy);
        let of_any_role = if manages { server | Role::ProjectManager.needs() } else { server };
        let of_any_role = projects.values().fold(of_any_role, |of_any_role, needs| of_any_role | *needs);
        Rights { server, projects, of_any_role, metrics: self.metrics && limit.metrics, until: limit.until }
    }
}

impl Access {
    /// Returns the groups of an identity, including those that its groups at the provider are mapped to.
    pub fn groups_of(&self, id: &IdentityId) -> BTreeSet<AuthGroupName> {
        let Some(identity) = self.identities.get(id) else { return BTreeSet::new() };
        let mut groups = identity.groups.clone();
        if let Credential::Oidc(oidc) = &identity.credential {
            let mapped = oidc.provider_groups.iter().filter_map(|name| self.provider_groups.get(name));
            groups.extend(mapped.flat_map(|mapping| mapping.groups.iter().cloned()));
        }
        groups
    }

    /// Returns the permissions of an identity, even if it is disabled or has expired.
    pub fn permissions(&self, id: &IdentityId, facts: &dyn ClusterFacts) -> BTreeSet<Permission> {
        let own = match id.method {
            Method::Unix => vec![Permission::ADMIN],
            Method::Tls => facts.certificate_permissions(&id.id).unwrap_or_default(),
            Method::Oidc | Method::Local | Method::Bearer => Vec::new(),
        };
        let groups = self.groups_of(id);
        let granted = groups.iter().filter_map(|name| self.groups.get(name)).flat_map(|group| &group.permissions);
        granted.cloned().chain(own).collect()
    }

    /// Returns the rights of an identity. Returns `None` if the identity is unknown, is disabled, has expired or
    /// belongs to a former provider, and for a token whose creator has no rights or that [awaits a
    /// login](Access::awaits_login).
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
        match &token.maker {
            // The provider does not report that it has removed a user or changed its groups. Only a login shows that.
            Some(maker) if maker.method == Method::Oidc => {
                rights.intersect(&self.rights(maker, facts, now)?).with_expiry(self.logins.last_expiry(maker)?, now)?
            }
            Some(maker) => rights.intersect(&self.rights(maker, facts, now)?),
            None => rights,
        }
        .with_expiry(token.expires_at, now)
    }

    /// Whether a token is refused only because it descends from a user of the identity provider who is not logged in.
    pub fn awaits_login(&self, id: &IdentityId, facts: &dyn ClusterFacts, now: Timestamp) -> bool {
        let Some(identity) = self.identities.get(id) else { return false };
        let Credential::Bearer(token) = &identity.credential else { return false };
        let Some(maker) = &token.maker else { return false };
        let has_expired = token.expires_at != Timestamp::NEVER && token.expires_at <= now;
        if identity.disabled || has_expired {
            return false;
        }
        if maker.method != Method::Oidc {
            return self.awaits_login(maker, facts, now);
        }
        self.rights(maker, facts, now).is_some() && self.logins.last_expiry(maker).is_none_or(|expiry| expiry <= now)
    }
}
