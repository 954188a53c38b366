//! An instance's configuration merged over that of its profiles, read without copying: sums over fifty thousand
//! instances cannot afford to build an expanded map for each.

use std::collections::BTreeMap;

use basalt_model::device::{self, Root};
use basalt_model::instance::{Devices, Instance};
use basalt_model::profile::Profile;
use basalt_model::{ClusterState, ProfileName, ProjectName};

/// All profiles by borrowed key: each project's own, and those of the default project that it uses.
pub(crate) struct Profiles<'a>(BTreeMap<(&'a ProjectName, &'a ProfileName), Layer<'a>>);

/// A profile with its root disks, which are parsed only once for all instances.
#[derive(Clone)]
struct Layer<'a> {
    profile: &'a Profile,
    roots: Vec<(&'a str, Root)>,
}

impl<'a> Profiles<'a> {
    pub(crate) fn of(view: &'a ClusterState) -> Self {
        let layer = |profile: &'a Profile| Layer { profile, roots: roots(&profile.devices).collect() };
        let mut known: BTreeMap<_, _> = view.profiles.values().map(|p| ((&p.project, &p.name), layer(p))).collect();
        let own = |project: &ProjectName| view.profile_project(project) == *project;
        for project in view.projects.keys().filter(|project| !own(project)) {
            let shared = view.profiles.values().filter(|p| p.project.is_default());
            known.extend(shared.map(|p| ((project, &p.name), layer(p))));
        }
        Profiles(known)
    }

    pub(crate) fn layers<'b>(&'b self, instance: &'b Instance) -> Layers<'b> {
        let wanted = instance.spec.profiles.iter().rev();
        let profiles = wanted.filter_map(|name| self.0.get(&(&instance.project, name))).collect();
        Layers { instance, own_roots: roots(&instance.spec.devices).collect(), profiles }
    }
}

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
        let own = self.instance.spec.config.get(key);
        let found = own.or_else(|| self.profiles.iter().find_map(|layer| layer.profile.config.get(key)))?;
        (!found.is_empty()).then_some(found.as_str())
    }

    /// Returns the devices that no higher layer hides, with their properties.
    pub(crate) fn devices(&self) -> impl Iterator<Item = (&'a str, &'a BTreeMap<String, String>)> {
        let own: &'a Devices = &self.instance.spec.devices;
        let below = self.profiles.iter().enumerate().flat_map(move |(at, layer)| {
            layer.profile.devices.iter().filter(move |(name, _)| !self.is_overridden(at, name))
        });
        own.iter().chain(below).map(|(name, properties)| (name.as_str(), properties))
    }

    /// Whether a device of the profile at `at` is hidden by one of the same name.
    fn is_overridden(&self, at: usize, name: &str) -> bool {
        let above = self.profiles[..at].iter().any(|layer| layer.profile.devices.contains_key(name));
        above || self.instance.spec.devices.contains_key(name)
    }

    /// Returns the root disk: the first by device name, as everywhere else.
    pub(crate) fn root(&self) -> Option<&Root> {
        let below = self
            .profiles
            .iter()
            .enumerate()
            .flat_map(move |(at, layer)| layer.roots.iter().filter(move |(name, _)| !self.is_overridden(at, name)));
        self.own_roots.iter().chain(below).min_by_key(|(name, _)| *name).map(|(_, root)| root)
    }
}
