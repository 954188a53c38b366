//! Groups, which hold permissions, and the mappings from the groups of an identity provider to them.

use std::collections::BTreeSet;

use crate::rejected::{Outcome, already_exists, invalid, next_generation, not_found};
use crate::table::Table;
use basalt_schema::generation::{Expect, Generation};
use basalt_schema::id::ProjectName;
use serde::{Deserialize, Serialize};

use crate::access::identity::{check_text, update_matching};
use crate::access::{Access, AuthGroupName, ClusterFacts, Permission};

const PROVIDER_GROUP: &str = "identity provider group";

/// Maximum length of a description, in bytes.
const MAX_DESCRIPTION_BYTES: usize = 4096;

/// A group of identities, and the permissions that they get from it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    pub description: String,
    pub permissions: BTreeSet<Permission>,
    pub generation: Generation,
}

/// Mapping of a group at the identity provider to the local groups that its users belong to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProviderGroup {
    pub groups: BTreeSet<AuthGroupName>,
    pub generation: Generation,
}

fn rename<K: Ord + Clone + std::fmt::Display, V: Clone>(
    table: &mut Table<K, V>,
    object_type: &str,
    name: &K,
    to: &K,
) -> Outcome {
    let record = table.get(name).cloned().ok_or_else(|| not_found(object_type, name))?;
    if table.contains_key(to) {
        return Err(already_exists(object_type, to));
    }
    table.remove(name);
    table.insert(to.clone(), record);
    Ok(())
}

impl Access {
    pub(crate) fn check_groups(&self, groups: &BTreeSet<AuthGroupName>) -> Outcome {
        groups.iter().find(|name| !self.groups.contains_key(*name)).map_or(Ok(()), |name| Err(not_found("group", name)))
    }

    /// Creates or replaces a group. `expect` says whether the group must be absent or present, and in which generation.
    pub(crate) fn put_group(
        &mut self,
        name: &AuthGroupName,
        expect: Expect,
        description: &str,
        permissions: &BTreeSet<Permission>,
        facts: &dyn ClusterFacts,
    ) -> Outcome {
        let generation = next_generation("group", name, self.groups.get(name).map(|group| group.generation), expect)?;
        if description.len() > MAX_DESCRIPTION_BYTES {
            return Err(invalid("description", format!("is longer than {MAX_DESCRIPTION_BYTES} bytes")));
        }
        for Permission { project, role } in permissions {
            if !Permission::grantable_roles(project.as_ref()).contains(role) {
                return Err(invalid("permissions", format!("{} cannot be granted there", role.as_str())));
            }
            if let Some(project) = project.as_ref().filter(|project| !facts.has_project(project)) {
                return Err(not_found("project", project));
            }
        }
        let group = Group { description: description.into(), permissions: permissions.clone(), generation };
        self.groups.insert(name.clone(), group);
        Ok(())
    }

    /// Renames a group, or removes it if `to` is `None`. The identities and mappings that refer to the group are
    /// updated, so that they do not belong to a later group with the old name.
    pub(crate) fn rename_or_remove_group(&mut self, name: &AuthGroupName, to: Option<&AuthGroupName>) -> Outcome {
        match to {
            Some(to) => rename(&mut self.groups, "group", name, to)?,
            None if self.groups.remove(name) => {}
            None => return Err(not_found("group", name)),
        }
        let replace_group = |groups: &mut BTreeSet<AuthGroupName>, generation: &mut Generation| {
            groups.remove(name);
            groups.extend(to.cloned());
            *generation = generation.next();
        };
        update_matching(
            &mut self.identities,
            |identity| identity.groups.contains(name),
            |identity| replace_group(&mut identity.groups, &mut identity.generation),
        );
        update_matching(
            &mut self.provider_groups,
            |mapping| mapping.groups.contains(name),
            |mapping| replace_group(&mut mapping.groups, &mut mapping.generation),
        );
        Ok(())
    }

    /// Moves the permissions on a project to its new name `to`, or removes them if `to` is `None`.
    pub fn replace_project(&mut self, name: &ProjectName, to: Option<&ProjectName>) {
        let is_on_project = |permission: &Permission| permission.project.as_ref() == Some(name);
        let rename_or_drop = |permission: &Permission| match is_on_project(permission) {
            true => to.map(|to| Permission { project: Some(to.clone()), role: permission.role }),
            false => Some(permission.clone()),
        };
        let update_group = |group: &mut Group| {
            group.permissions = group.permissions.iter().filter_map(rename_or_drop).collect();
            group.generation = group.generation.next();
        };
        update_matching(&mut self.groups, |group| group.permissions.iter().any(is_on_project), update_group);
    }

    pub(crate) fn put_provider_group(
        &mut self,
        name: &str,
        expect: Expect,
        groups: &BTreeSet<AuthGroupName>,
    ) -> Outcome {
        // Checks the length, and that there are no control characters.
        check_text("name", name)?;
        let old_generation = self.provider_groups.get(name).map(|mapping| mapping.generation);
        let generation = next_generation(PROVIDER_GROUP, name, old_generation, expect)?;
        self.check_groups(groups)?;
        self.provider_groups.insert(name.into(), ProviderGroup { groups: groups.clone(), generation });
        Ok(())
    }

    pub(crate) fn rename_provider_group(&mut self, name: &str, to: &str) -> Outcome {
        check_text("name", to)?;
        rename(&mut self.provider_groups, PROVIDER_GROUP, &name.to_owned(), &to.to_owned())
    }

    pub(crate) fn remove_provider_group(&mut self, name: &str) -> Outcome {
        if self.provider_groups.remove(name) { Ok(()) } else { Err(not_found(PROVIDER_GROUP, name)) }
    }
}
