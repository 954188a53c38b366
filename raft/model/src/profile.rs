//! Profiles: configuration and devices shared by instances. A project either has its own profiles, or uses those of the
//! default project. The profiles that an instance lists are looked up in only one of these two projects, with no
//! fallback to the other. The objects that the devices of a shared profile name, such as networks and volumes, are
//! looked up from the project of each instance that uses the profile.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::instance::{Config, Devices, Instance};
use crate::keys::parse::is_true;
use crate::keys::{self, Key};
use crate::{ClusterState, Generation, ProfileName, ProjectName};

/// Project key that enables a project's own profiles; on by default.
pub const OWN_PROFILES_KEY: Key<bool> = keys::project::FEATURES_PROFILES;

/// One profile.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Profile {
    pub project: ProjectName,
    pub name: ProfileName,
    pub description: String,
    pub config: Config,
    pub devices: Devices,
    pub generation: Generation,
}

/// Whether a project with this configuration has its own profiles.
pub(crate) fn has_own_profiles(project: &ProjectName, config: &BTreeMap<String, String>) -> bool {
    // A missing key means true, but an empty value means false. Existing projects may rely on this difference.
    project.is_default() || config.get(OWN_PROFILES_KEY.name()).is_none_or(|value| is_true(value))
}

impl ClusterState {
    /// Returns the project whose profiles `project` uses: itself or the default project.
    pub fn profile_project(&self, project: &ProjectName) -> ProjectName {
        match self.projects.get(project) {
            Some(project_record) if !has_own_profiles(project, &project_record.config) => {
                ProjectName::default_project()
            }
            Some(_) | None => project.clone(),
        }
    }

    /// Returns the profile that `name` refers to in a project.
    pub fn profile_of(&self, project: &ProjectName, name: &ProfileName) -> Option<&Profile> {
        self.profiles.get(&(self.profile_project(project), name.clone()))
    }

    /// Returns the instances that use a profile, in all projects that share it.
    pub fn instances_using_profile(
        &self,
        project: &ProjectName,
        name: &ProfileName,
    ) -> impl Iterator<Item = &Instance> {
        let instances = self.instances.values().filter(move |i| i.spec.profiles.contains(name));
        instances.filter(move |i| self.profile_project(&i.project) == *project)
    }
}
