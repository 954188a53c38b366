//! Queries on the cluster state, and `StateView`, the immutable copy of the state that readers hold.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;

use crate::acl::{Acl, Subject};
use crate::device::{self, Device, Reference, Root};
use crate::instance::{Config, Devices, Instance, Intent, Spec};
use crate::level::LEVEL_9;
use crate::member::{DEFAULT_GROUP, Health, Member};
use crate::network::nic::fixed;
use crate::network::{Network, NetworkKind};
use crate::volume::CustomVolume;
use crate::{
    AclKey, AliasKey, AliasName, ClusterState, ImageKey, InstanceName, MemberName, NetworkKey, NetworkName, NodeId,
    PeerName, PoolName, ProjectName, SetKey, Version, VolumeId, keys,
};

/// An immutable copy of the state at one version. It is cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct StateView {
    pub version: Version,
    state: Arc<ClusterState>,
}

impl StateView {
    /// Wraps a state as it was at `version`.
    pub fn new(version: Version, state: Arc<ClusterState>) -> Self {
        StateView { version, state }
    }
}

impl Deref for StateView {
    type Target = ClusterState;
    fn deref(&self) -> &ClusterState {
        &self.state
    }
}

fn network_url(network: &Network) -> String {
    format!("/1.0/networks/{}{}", network.name, network.project.query_suffix())
}

fn acl_url(acl: &Acl) -> String {
    format!("/1.0/network-acls/{}{}", acl.name, acl.project.query_suffix())
}

impl ClusterState {
    /// Whether [`crate::command::ClusterCommand::Init`] has been applied.
    pub fn is_initialised(&self) -> bool {
        !self.cluster_id.is_nil()
    }

    /// Returns the instance with this name.
    pub fn instance(&self, project: &ProjectName, name: &InstanceName) -> Option<&Instance> {
        // The key of the index is an owned pair, so the lookup has to clone both names, which are short.
        let id = self.instance_names.get(&(project.clone(), name.clone()))?;
        self.instances.get(id)
    }

    /// Returns the instances that `node` owns.
    pub fn instances_owned_by(&self, node: NodeId) -> impl Iterator<Item = &Instance> {
        self.instances_on_or_moving_to(node)
            .filter(move |i| i.placement.owner().is_some_and(|(owner, _)| owner == node))
    }

    /// Returns the instances that `node` has to handle: those placed on it and those moving to it.
    pub fn instances_on_or_moving_to(&self, node: NodeId) -> impl Iterator<Item = &Instance> {
        self.instances.on_or_moving_to(node)
    }

    /// Returns the project of a storage volume, or of the instance whose root volume this is.
    pub(crate) fn owning_project(&self, id: VolumeId) -> Option<&ProjectName> {
        Some(self.volume(id)?.project())
    }

    /// Returns the member with this name.
    pub fn member_named(&self, name: &MemberName) -> Option<&Member> {
        self.members.values().find(|m| m.name == *name)
    }

    /// Whether `group` is the default cluster group (a group of members) and has no stored record yet. Such a group
    /// implicitly contains every member.
    pub fn is_implicit_default_group(&self, group: &str) -> bool {
        group == DEFAULT_GROUP && !self.cluster_groups.keys().any(|name| name.as_str() == DEFAULT_GROUP)
    }

    /// Whether the health controller considers `node` to be online.
    pub fn is_online(&self, node: NodeId) -> bool {
        self.members.get(&node).is_some_and(|m| m.health == Health::Online)
    }

    /// Returns the members other than `excluded_node` that are online, in the order of their ids.
    pub fn online_members_except(&self, excluded_node: NodeId) -> Vec<NodeId> {
        self.members.keys().copied().filter(|node| *node != excluded_node && self.is_online(*node)).collect()
    }

    /// Returns the instance's configuration, merged over that of its profiles.
    pub fn expanded_config(&self, project: &ProjectName, spec: &Spec) -> Config {
        merge_maps(self.profiles_of(project, spec).map(|profile| &profile.config).chain([&spec.config]))
    }

    /// Returns the devices that the guest gets: the configured ones, with the limits and filters that its project imposes.
    pub fn expanded_devices(&self, project: &ProjectName, spec: &Spec) -> Devices {
        let mut devices = self.configured_devices(project, spec);
        self.impose_project_limits(project, &mut devices);
        devices
    }

    /// Returns the instance's devices, merged over those of its profiles. A device replaces one of the same name
    /// entirely.
    pub fn configured_devices(&self, project: &ProjectName, spec: &Spec) -> Devices {
        merge_maps(self.profiles_of(project, spec).map(|profile| &profile.devices).chain([&spec.devices]))
    }

    /// Whether a device of an instance or of its profiles has one of these keys. This is much faster than parsing the
    /// devices.
    pub fn has_device_key(&self, instance: &Instance, keys: &[&str]) -> bool {
        let profile_devices = self.profiles_of(&instance.project, &instance.spec).map(|profile| &profile.devices);
        let mut devices = profile_devices.chain([&instance.spec.devices]).flat_map(BTreeMap::values);
        devices.any(|device| keys.iter().any(|key| device.contains_key(*key)))
    }

    /// Returns one value of the expanded configuration.
    pub fn config_value<'a>(&'a self, project: &ProjectName, spec: &'a Spec, key: &str) -> Option<&'a str> {
        let instance_value = spec.config.get(key);
        let value = instance_value.or_else(|| {
            let profile_project = self.profile_project(project);
            let keys = spec.profiles.iter().rev().map(|name| (profile_project.clone(), name.clone()));
            keys.filter_map(|key| self.profiles.get(&key)).find_map(|profile| profile.config.get(key))
        });
        value.map(String::as_str)
    }

    /// Whether the expanded configuration protects the instance from deletion.
    pub fn is_delete_protected(&self, instance: &Instance) -> bool {
        let key = keys::instance::SECURITY_PROTECTION_DELETE;
        key.read(self.config_value(&instance.project, &instance.spec, key.name()))
    }

    fn profiles_of(&self, project: &ProjectName, spec: &Spec) -> impl Iterator<Item = &crate::profile::Profile> {
        let profile_project = self.profile_project(project);
        spec.profiles.iter().filter_map(move |name| self.profiles.get(&(profile_project.clone(), name.clone())))
    }

    /// Returns the expanded devices, parsed. Devices that do not parse are omitted (apply refuses them).
    pub fn parsed_devices(&self, project: &ProjectName, spec: &Spec) -> Vec<(String, Device)> {
        let devices = self.expanded_devices(project, spec);
        devices
            .into_iter()
            .filter_map(|(name, config)| device::parse(&config).ok().map(|parsed| (name, parsed)))
            .collect()
    }

    /// Returns the names of the devices that are network interfaces.
    pub fn interface_names(&self, project: &ProjectName, spec: &Spec) -> BTreeSet<String> {
        let devices = self.parsed_devices(project, spec).into_iter();
        devices.filter(|(_, device)| device.nic().is_some()).map(|(name, _)| name).collect()
    }

    /// Returns the instance's root disk.
    pub fn root_disk(&self, project: &ProjectName, spec: &Spec) -> Option<Root> {
        // This runs several times for each change of an instance, so it copies no devices and only parses disks at `/`.
        let device_maps = self.profiles_of(project, spec).map(|profile| &profile.devices).chain([&spec.devices]);
        let devices: BTreeMap<&String, &Config> = device_maps.flatten().collect();
        let mut disks = devices.into_values().filter(|device_config| keys::disk::PATH.text(device_config) == Some("/"));
        disks.find_map(|device_config| device::parse(device_config).ok()?.root().cloned())
    }

    /// Returns the name and configuration of the instance's root disk, as written by the user.
    pub fn root_device(&self, project: &ProjectName, spec: &Spec) -> Option<(String, Config)> {
        self.configured_devices(project, spec).into_iter().find(|(_, device_config)| device::is_root(device_config))
    }

    /// Returns the pool of the instance's root disk.
    pub fn root_pool(&self, project: &ProjectName, spec: &Spec) -> Option<PoolName> {
        self.root_disk(project, spec).map(|root| root.pool)
    }

    /// Whether the object exists that a device of the project refers to. Parts of a host (bridges, interfaces, the
    /// member's own network, paths and hardware) count as existing, because only their member can check them.
    pub(crate) fn has_referenced_object(&self, project: &ProjectName, reference: Reference<'_>) -> bool {
        match reference {
            Reference::Pool(pool) => self.pools.contains_key(pool),
            Reference::Volume(pool, volume) => self.volumes_named(pool, project, volume).any(CustomVolume::is_ready),
            Reference::Network(network) => self.find_network(project, network).is_some(),
            Reference::Acl(acl) => self.acls.contains_key(&self.resolve_network_name(project, acl)),
            Reference::Bridge(_)
            | Reference::Interface(_)
            | Reference::Member
            | Reference::Path(_)
            | Reference::Hardware => true,
        }
    }

    /// Returns the URLs of objects that use a network: instances, profiles, and networks that have it as their uplink.
    pub fn network_user_urls(&self, network: &NetworkKey) -> Vec<String> {
        // Below feature level 9, an interface that names a managed bridge as its `parent` does not count as a user.
        // Earlier releases do not count it, and all members must agree on whether a network may be removed.
        let counts_parent_bridges = self.feature_level >= LEVEL_9;
        let mut users = self.device_user_urls(|project, device| {
            let nic = device.nic().filter(|nic| counts_parent_bridges || nic.network().is_some());
            nic.and_then(|nic| self.network_of_nic(project, nic)).is_some_and(|nic_network| nic_network.has_id(network))
        });
        users.extend(self.networks.values().filter(|n| n.uplink().as_ref() == Some(network)).map(network_url));
        users
    }

    /// Returns the URLs of instances and profiles with a fixed address that does not fit this managed bridge. DHCP
    /// assigns them other addresses.
    pub fn users_with_unusable_address(&self, network: &NetworkKey) -> Vec<String> {
        self.device_user_urls(|project, device| fixed::has_unusable_address(self, project, device, network))
    }

    /// Returns the URLs of objects that use an access control list: networks, instances, profiles, and other lists
    /// whose rules refer to it.
    pub fn acl_user_urls(&self, acl: &AclKey) -> Vec<String> {
        let networks = self.networks.values().filter(|network| {
            let (network_acls, _defaults) = network.acls();
            network_acls.contains(acl)
        });
        let mut users: Vec<String> = networks.map(network_url).collect();
        let reference = Reference::Acl(&acl.name);
        users.extend(self.device_user_urls(|project, device| *project == acl.project && device.refers_to(reference)));
        let names_acl = |subject: &Subject| matches!(subject, Subject::Acl(name) if *name == acl.name);
        users.extend(self.acls_with(&acl.project, names_acl).filter(|other| other.name != acl.name).map(acl_url));
        users
    }

    /// Returns a bridge network with the access control list, on the network itself or on one of its interfaces.
    pub(crate) fn find_bridge_with_acl(&self, acl: &AclKey) -> Option<&NetworkName> {
        let has_network_and_acl = |device: &Device, network: &NetworkName| {
            device.refers_to(Reference::Network(network)) && device.refers_to(Reference::Acl(&acl.name))
        };
        let is_on_interface = |network: &Network| {
            !self
                .device_user_urls(|project, device| {
                    *project == network.project && has_network_and_acl(device, &network.name)
                })
                .is_empty()
        };
        let bridges = self.networks.values().filter(|n| n.kind == NetworkKind::Bridge && n.project == acl.project);
        let mut bridges = bridges.map(|network| {
            let (network_acls, _defaults) = network.acls();
            (network, network_acls.contains(acl))
        });
        bridges
            .find(|(network, is_on_network)| *is_on_network || is_on_interface(network))
            .map(|(network, _)| &network.name)
    }

    /// Returns the URLs of access control lists whose rules refer to a peering of the network: `peer`, or any peering
    /// if `None`.
    pub fn acl_urls_naming_peer(&self, network: &NetworkKey, peer: Option<&PeerName>) -> Vec<String> {
        let is_match = |network_name: &NetworkName, name: &PeerName| {
            *network_name == network.name && peer.is_none_or(|peer| peer == name)
        };
        let names_peer =
            |subject: &Subject| matches!(subject, Subject::Peer(network_name, name) if is_match(network_name, name));
        self.acls_with(&network.project, names_peer).map(acl_url).collect()
    }

    /// Returns the URLs of access control lists whose rules refer to an address set.
    pub fn urls_of_acls_using_set(&self, set: &SetKey) -> Vec<String> {
        self.acls_using_set(set).map(acl_url).collect()
    }

    /// Returns the access control lists whose rules refer to an address set.
    pub fn acls_using_set(&self, set: &SetKey) -> impl Iterator<Item = &Acl> {
        let names_set = |subject: &Subject| matches!(subject, Subject::Set(name) if *name == set.name);
        self.acls_with(&set.project, names_set)
    }

    /// Returns the access control lists of a project that have a rule with a subject (a source or destination) that
    /// `matches_subject` accepts. Names in rules resolve in the list's own project.
    fn acls_with(
        &self,
        project: &ProjectName,
        matches_subject: impl Fn(&Subject) -> bool,
    ) -> impl Iterator<Item = &Acl> {
        let has_matching_rule =
            move |acl: &&Acl| acl.project == *project && acl.subjects().iter().any(&matches_subject);
        self.acls.values().filter(has_matching_rule)
    }

    /// Returns the URLs of objects that use a pool: instances, profiles and storage volumes.
    pub fn urls_of_objects_using_pool(&self, pool: &PoolName) -> Vec<String> {
        let mut users = self.device_user_urls(|_, device| device.refers_to(Reference::Pool(pool)));
        // A volume that is being deleted is hidden from API clients, so it does not count.
        users.extend(
            self.volumes.values().filter(|v| v.pool == *pool && v.is_not_being_deleted()).map(CustomVolume::url),
        );
        users
    }

    /// Returns the URLs of instances and profiles with a device that `matches_device` accepts. Its first argument is
    /// the project whose networks the device uses.
    fn device_user_urls(&self, matches_device: impl Fn(&ProjectName, &Device) -> bool) -> Vec<String> {
        let has_matching_device = |project: &ProjectName, devices: &Devices| {
            let project = self.network_project(project);
            devices.values().any(|config| device::parse(config).is_ok_and(|parsed| matches_device(&project, &parsed)))
        };
        let instances = self
            .instances
            .values()
            .filter(|i| has_matching_device(&i.project, &self.expanded_devices(&i.project, &i.spec)))
            .map(|i| format!("/1.0/instances/{}{}", i.name, i.project.query_suffix()));
        let profiles = self
            .profiles
            .values()
            .filter(|p| has_matching_device(&p.project, &p.devices))
            .map(|p| format!("/1.0/profiles/{}{}", p.name, p.project.query_suffix()));
        instances.chain(profiles).collect()
    }

    /// Finds the image that `text` refers to in a project: an alias, a fingerprint, or a prefix that matches a single
    /// fingerprint.
    pub fn find_image(&self, project: &ProjectName, text: &str) -> Option<ImageKey> {
        let project = self.image_project(project);
        let alias_key = AliasName::new(text).ok().map(|name| AliasKey { project: project.clone(), name });
        if let Some(alias) = alias_key.and_then(|name| self.image_aliases.get(&name)) {
            return Some(alias.image());
        }
        if text.is_empty() {
            return None;
        }
        let mut matching_images =
            self.images.keys().filter(|id| id.project == project && id.name.as_str().starts_with(text));
        match (matching_images.next(), matching_images.next()) {
            (Some(key), None) => Some(key.clone()),
            (Some(_), Some(_)) | (None, _) => None,
        }
    }

    /// Returns the instances on `node` that are not being deleted.
    pub fn undeleted_instances_on(&self, node: NodeId) -> impl Iterator<Item = &Instance> {
        self.instances_owned_by(node).filter(|i| i.desired_run.intent != Intent::Deleted)
    }
}

/// Merges maps into one. An entry of a later map replaces that of an earlier one.
fn merge_maps<'a, V: Clone + 'a>(maps: impl Iterator<Item = &'a BTreeMap<String, V>>) -> BTreeMap<String, V> {
    let mut maps = maps.filter(|map| !map.is_empty());
    // Cloning a whole map is faster than inserting its entries, and most instances have only one that is not empty.
    let mut merged = maps.next().cloned().unwrap_or_default();
    merged.extend(maps.flatten().map(|(key, value)| (key.clone(), value.clone())));
    merged
}
