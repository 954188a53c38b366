//! Reads an instance's effective configuration without copying it. The layers are the instance's own configuration and,
//! below it, those of its profiles. Building an expanded map for each of fifty thousand instances would be too slow.

use std::collections::BTreeMap;

use basalt_model::device::{self, Root};
use basalt_model::instance::{Devices, Instance};
use basalt_model::profile::Profile;
use basalt_model::{ClusterState, ProfileName, ProjectName};

/// The profiles that each project can use, by project and name: its own, or those of the default project.
pub(crate) struct Profiles<'a>(BTreeMap<(&'a ProjectName, &'a ProfileName), Layer<'a>>);

/// A profile with its root disks, which are parsed only once for all instances.
#[derive(Clone)]
struct Layer<'a> {
    profile: &'a Profile,
    roots: Vec<(&'a str, Root)>,
}

impl<'a> Profiles<'a> {
    pub(crate) fn of(view: &'a ClusterState) -> Self {
        let to_layer = |profile: &'a Profile| Layer { profile, roots: roots(&profile.devices).collect() };
        let mut layers: BTreeMap<_, _> = view.profiles.values().map(|p| ((&p.project, &p.name), to_layer(p))).collect();
        let has_own_profiles = |project: &ProjectName| view.profile_project(project) == *project;
        for project in view.projects.keys().filter(|project| !has_own_profiles(project)) {
            let default_profiles = view.profiles.values().filter(|p| p.project.is_default());
            layers.extend(default_profiles.map(|p| ((project, &p.name), to_layer(p))));
        }
        Profiles(layers)
    }

    pub(crate) fn layers<'b>(&'b self, instance: &'b Instance) -> Layers<'b> {
        let profile_names = instance.spec.profiles.iter().rev();
        let profiles = profile_names.filter_map(|name| self.0.get(&(&instance.project, name))).collect();
        Layers { instance, own_roots: roots(&instance.spec.devices).collect(), profiles }
    }
}

/// Returns the root disks among `devices`, with their device names.
fn roots(devices: &Devices) -> impl Iterator<Item = (&str, Root)> {
    let roots = devices.iter().filter(|(_, p)| p.get("path").is_some_and(|path| path == "/"));
    roots.filter_map(|(name, p)| Some((name.as_str(), device::parse(p).ok()?.root()?.clone())))
}

/// One instance and its profiles, highest precedence first.
pub(crate) struct Layers<'a> {
    instance: &'a Instance,
    /// The root disks among the instance's own devices.
    own_roots: Vec<(&'a str, Root)>,
    profiles: Vec<&'a Layer<'a>>,
}

impl<'a> Layers<'a> {
    /// Returns the value in effect for `key`. An empty value means "unset" and hides those of lower layers.
    pub(crate) fn value(&self, key: &str) -> Option<&'a str> {
        let instance_value = self.instance.spec.config.get(key);
        let value = instance_value.or_else(|| self.profiles.iter().find_map(|layer| layer.profile.config.get(key)))?;
        (!value.is_empty()).then_some(value.as_str())
    }

    /// Returns the name and the configuration of each device that no higher layer hides.
    pub(crate) fn devices(&self) -> impl Iterator<Item = (&'a str, &'a BTreeMap<String, String>)> {
        let own_devices: &'a Devices = &self.instance.spec.devices;
        let profile_devices = self.profiles.iter().enumerate().flat_map(move |(index, layer)| {
            layer.profile.devices.iter().filter(move |(name, _)| !self.is_overridden(index, name))
        });
        own_devices.iter().chain(profile_devices).map(|(name, device_config)| (name.as_str(), device_config))
    }

    /// Whether a device of the profile at `profile_index` is hidden by a device of the same name in a higher layer.
    fn is_overridden(&self, profile_index: usize, name: &str) -> bool {
        let is_in_higher_profile =
            self.profiles[..profile_index].iter().any(|layer| layer.profile.devices.contains_key(name));
        is_in_higher_profile || self.instance.spec.devices.contains_key(name)
    }

    /// Returns the root disk. If there are several, the first by device name counts, as in the rest of the code.
    pub(crate) fn root(&self) -> Option<&Root> {
        let profile_roots = self.profiles.iter().enumerate().flat_map(move |(index, layer)| {
            layer.roots.iter().filter(move |(name, _)| !self.is_overridden(index, name))
        });
        self.own_roots.iter().chain(profile_roots).min_by_key(|(name, _)| *name).map(|(_, root)| root)
    }
}
