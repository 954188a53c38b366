//! Translates the configuration of an instance from another server into one that is valid in this cluster. The module
//! `set_aside` removes or disables the devices that are not valid here.

use basalt_model::instance::{Devices, Kind, Origin, Spec};
use basalt_model::keys::{self, InvalidKey, disk, instance};
use basalt_model::{Mac, PoolName, ProfileName, ProjectName, StateView, device};
use basalt_types::Map;
use uuid::Uuid;

use crate::instance::{adapt, address, protection, set_aside, volatile};
use crate::spec;

/// Configuration in a backup file, of the instance or of a snapshot.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ForeignSpec<'a> {
    pub(crate) architecture: &'a str,
    pub(crate) description: &'a str,
    pub(crate) ephemeral: bool,
    pub(crate) config: &'a Map,
    pub(crate) expanded_config: &'a Map,
    pub(crate) devices: &'a Devices,
    pub(crate) expanded_devices: &'a Devices,
    pub(crate) profiles: &'a [String],
}

/// The result of the translation.
#[derive(Debug)]
pub(crate) struct Translated {
    pub(crate) spec: Spec,
    /// Settings that were dropped because this cluster does not support them, or lacks the objects that they refer to.
    pub(crate) omissions: Vec<String>,
}

/// The project and pool that the instance is imported into.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ImportDestination<'a> {
    pub(crate) view: &'a StateView,
    pub(crate) project: &'a ProjectName,
    pub(crate) pool: &'a PoolName,
    pub(crate) kind: Kind,
}

impl ImportDestination<'_> {
    pub(crate) fn translate(&self, foreign_spec: &ForeignSpec<'_>) -> Translated {
        let mut omissions = Vec::new();
        let mut spec = Spec {
            kind: self.kind,
            // An unknown architecture is refused when the instance starts.
            architecture: spec::parse_architecture(foreign_spec.architecture)
                .unwrap_or_else(|_| foreign_spec.architecture.to_owned()),
            origin: Origin::External,
            description: foreign_spec.description.to_owned(),
            ephemeral: foreign_spec.ephemeral,
            config: self.accepted_config(foreign_spec.config, &mut omissions),
            devices: Devices::new(),
            profiles: self.existing_profiles(foreign_spec.profiles, &mut omissions),
        };
        for (name, device_config) in
            foreign_spec.devices.iter().filter(|(_, device_config)| !is_root_disk(device_config))
        {
            let single_device = Devices::from([(name.clone(), device_config.clone())]);
            let why = match spec::validate_devices(self.view, single_device, &Devices::new()) {
                Err(why) => why.to_string(),
                Ok(validated_devices) => match engine_rejection(&spec, &validated_devices) {
                    Some(why) => format!("devices.{name}.{}: {}", why.key, why.why),
                    None => {
                        spec.devices.extend(validated_devices);
                        continue;
                    }
                },
            };
            omissions.push(why);
            set_aside::disconnect_or_detach(self.view, self.project, &mut spec, name, device_config);
        }
        self.keep_security_settings(&mut spec, foreign_spec, &mut omissions);
        let broken_devices = adapt::devices_with_missing_references(self.view, self.project, &spec);
        set_aside::disable_own_devices(self.view, self.project, &mut spec, broken_devices.keys());
        // The list of omitted profiles is empty, because `existing_profiles` has already described them.
        omissions.extend(adapt::describe_omissions(&[], &broken_devices));
        self.add_root_disk(&mut spec, foreign_spec, &mut omissions);
        Translated { spec, omissions }
    }

    /// Copies into `spec` the security settings that the instance had from its profiles, and would lose with the
    /// profiles of this cluster.
    fn keep_security_settings(&self, spec: &mut Spec, foreign_spec: &ForeignSpec<'_>, omissions: &mut Vec<String>) {
        let original_devices = spec.devices.clone();
        protection::keep_traffic_filters(self.view, self.project, spec, foreign_spec.expanded_devices);
        protection::keep_security_keys(self.view, self.project, spec, foreign_spec.expanded_config);
        let mut added_devices = spec.devices.clone();
        added_devices.retain(|name, _| !original_devices.contains_key(name));
        for (name, device_config) in added_devices {
            if let Err(why) =
                spec::validate_devices(self.view, [(name.clone(), device_config.clone())].into(), &Devices::new())
            {
                omissions.push(why.to_string());
                set_aside::disconnect_or_detach(self.view, self.project, spec, &name, &device_config);
            }
        }
    }

    /// Returns the keys that all members accept. Volatile keys belong to the other server and are dropped, except for
    /// the base image.
    fn accepted_config(&self, foreign_config: &Map, omissions: &mut Vec<String>) -> Map {
        let mut config = foreign_config.clone();
        config.retain(|key, value| {
            let is_portable =
                instance::VOLATILE.wildcard_part(key).is_none() || key == instance::VOLATILE_BASE_IMAGE.name();
            is_portable && !value.is_empty()
        });
        config.retain(|key, value| {
            let single_key = Map::from([(key.clone(), value.clone())]);
            let rejection = spec::validate_config(self.view, single_key.clone()).err().map(|why| why.to_string());
            let rejection =
                rejection.or_else(|| Some(keys::check_kind(&single_key, self.kind).err()?.first()?.to_string()));
            let is_accepted = rejection.is_none();
            omissions.extend(rejection);
            is_accepted
        });
        config
    }

    fn existing_profiles(&self, foreign_names: &[String], omissions: &mut Vec<String>) -> Vec<ProfileName> {
        let mut profiles: Vec<ProfileName> = Vec::new();
        for text in foreign_names {
            let valid_name = ProfileName::new(text.as_str()).ok();
            match valid_name.filter(|name| self.view.profile_of(self.project, name).is_some()) {
                Some(name) if profiles.contains(&name) => {}
                Some(name) => profiles.push(name),
                None => omissions.push(format!("profile {text:?}")),
            }
        }
        profiles
    }

    /// Gives the instance its root disk in the destination pool, unless a profile has an identical root disk.
    fn add_root_disk(&self, spec: &mut Spec, foreign_spec: &ForeignSpec<'_>, omissions: &mut Vec<String>) {
        let mut devices = foreign_spec.devices.iter().chain(foreign_spec.expanded_devices);
        let (name, mut root_device) = match devices.find(|(_, device_config)| is_root_disk(device_config)) {
            Some((name, device_config)) => (name.clone(), device_config.clone()),
            None => ("root".to_owned(), Map::new()),
        };
        let required_keys =
            [(disk::TYPE.name(), "disk"), (disk::PATH.name(), "/"), (disk::POOL.name(), self.pool.as_str())];
        let required_keys = required_keys.map(|(key, value)| (key.to_owned(), value.to_owned()));
        root_device.extend(required_keys.clone());
        root_device.retain(|_, value| !value.is_empty());
        if let Err(why) =
            spec::validate_devices(self.view, [(name.clone(), root_device.clone())].into(), &Devices::new())
        {
            omissions.push(why.to_string());
            root_device = required_keys.into();
        }
        let inherited_root = self.view.root_device(self.project, spec);
        if inherited_root.as_ref().is_none_or(|(_, profile_root)| *profile_root != root_device) {
            // Use the name of the profile's root disk to override it, because an instance has only one root disk.
            let name = inherited_root.map_or(name, |(name, _)| name);
            spec.devices.insert(name, root_device);
        }
    }

    /// Keeps the UUIDs and MAC addresses from `foreign_spec`, or generates new ones if the instance is renamed or the
    /// original is still in the cluster. Keeps the fixed addresses that are free, and returns descriptions of the
    /// fixed addresses that it removes.
    pub(crate) fn assign_identity(
        &self,
        spec: &mut Spec,
        foreign_spec: &ForeignSpec<'_>,
        is_renamed: bool,
    ) -> Vec<String> {
        let foreign_value = |key: &str| foreign_spec.config.get(key).map(String::as_str).unwrap_or_default();
        let [uuid_key, cloud_init_key] =
            [instance::VOLATILE_UUID.name(), instance::VOLATILE_CLOUD_INIT_INSTANCE_ID.name()];
        volatile::generate_identity(&mut spec.config);
        let unavailable_addresses = address::unavailable_addresses(self.view, self.project, &spec.devices);
        // Remove the unavailable addresses. The instance is new, so it has no current devices to take others from.
        address::remove_source_addresses(&mut spec.devices, &unavailable_addresses, &Devices::new());
        if is_renamed || exists_in_cluster(self.view, foreign_spec.config) {
            return address::describe_unavailable(&unavailable_addresses);
        }
        for key in [uuid_key, cloud_init_key].into_iter().filter(|key| Uuid::parse_str(foreign_value(key)).is_ok()) {
            spec.config.insert(key.to_owned(), foreign_value(key).to_owned());
        }
        spec.config.extend(generated_macs(foreign_spec.config).map(|(key, mac)| (key.clone(), mac.to_string())));
        address::describe_unavailable(&unavailable_addresses)
    }
}

/// Whether the instance with this configuration is in the cluster, under whatever name.
pub(crate) fn exists_in_cluster(view: &StateView, config: &Map) -> bool {
    let key = instance::VOLATILE_UUID.name();
    let has_uuid = |uuid: &String| view.instances.values().any(|instance| instance.spec.config.get(key) == Some(uuid));
    config.get(key).is_some_and(has_uuid) || generated_macs(config).any(|(_, mac)| view.instances.has_mac(mac))
}

/// Returns the hardware addresses that were generated for an instance, with their keys.
fn generated_macs(config: &Map) -> impl Iterator<Item = (&String, Mac)> {
    let macs = config.iter().filter(|(key, _)| instance::VOLATILE_HWADDR.wildcard_part(key).is_some());
    macs.filter_map(|(key, mac)| Some((key, mac.parse().ok()?)))
}

/// Whether a device is the root disk of another server, whatever its pool is called.
pub(super) fn is_root_disk(device_config: &Map) -> bool {
    disk::TYPE.text(device_config) == Some("disk") && disk::PATH.text(device_config) == Some("/")
}

/// Returns why the instance's engine does not support the device, if it does not. `devices` holds that one device.
fn engine_rejection(spec: &Spec, devices: &Devices) -> Option<InvalidKey> {
    let parsed_device = devices.values().find_map(|device_config| device::parse(device_config).ok())?;
    parsed_device.check_engine(spec.default_engine()).err()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use basalt_model::level::FEATURE_LEVEL;
    use basalt_model::testing::{self, map};
    use basalt_model::{ClusterState, Version};

    use super::*;

    fn view() -> StateView {
        let mut state = ClusterState { feature_level: FEATURE_LEVEL, ..ClusterState::default() };
        for pool in [testing::pool("default"), testing::pool("fast")] {
            state.pools.insert(pool.name.clone(), pool);
        }
        let mut profile = testing::profile("default");
        profile.devices = testing::root_disk("default");
        state.profiles.insert((profile.project.clone(), profile.name.clone()), profile);
        StateView::new(Version(1), Arc::new(state))
    }

    fn translated(pool: &str, foreign: &ForeignSpec<'_>) -> Translated {
        let view = view();
        let pool = PoolName::new(pool).unwrap();
        let project = ProjectName::default_project();
        let place = ImportDestination { view: &view, project: &project, pool: &pool, kind: Kind::Container };
        let mut translated = place.translate(foreign);
        place.assign_identity(&mut translated.spec, foreign, false);
        translated
    }

    #[test]
    fn what_this_cluster_lacks_is_left_out() {
        let config = map(&[
            ("limits.memory", "64MiB"),
            ("nonsense", "1"),
            ("snapshots.schedule", "@Daily, 0 6 * * MON-FRI"),
            ("volatile.last_state.idmap", "[]"),
            ("volatile.uuid", "84dbfe1b-6d38-4488-b896-0be6d13335d8"),
            ("volatile.eth0.hwaddr", "00:16:3e:00:00:01"),
        ]);
        let devices = Devices::from([
            ("root".to_owned(), map(&[("type", "disk"), ("path", "/"), ("pool", "an other/pool"), ("size", "1GiB")])),
            ("data".to_owned(), map(&[("type", "disk"), ("path", "/data"), ("pool", "default"), ("source", "lost")])),
            ("odd".to_owned(), map(&[("type", "wheel")])),
            ("none".to_owned(), map(&[("type", "none")])),
        ]);
        let profiles = ["default".to_owned(), "lost".to_owned(), "default".to_owned()];
        let foreign = ForeignSpec {
            architecture: "amd64",
            description: "d",
            ephemeral: false,
            config: &config,
            expanded_config: &config,
            devices: &devices,
            expanded_devices: &Devices::new(),
            profiles: &profiles,
        };
        let Translated { spec, omissions: left_out } = translated("fast", &foreign);
        assert_eq!(left_out.len(), 4, "{left_out:?}");
        assert_eq!(spec.architecture, "x86_64");
        assert_eq!(spec.profiles, [ProfileName::default_profile()]);
        let root = map(&[("type", "disk"), ("path", "/"), ("pool", "fast"), ("size", "1GiB")]);
        assert_eq!(
            spec.devices,
            Devices::from([("root".to_owned(), root), ("none".to_owned(), map(&[("type", "none")]))])
        );
        for kept in ["snapshots.schedule", "volatile.uuid", "volatile.eth0.hwaddr"] {
            assert_eq!(spec.config.get(kept), config.get(kept), "{kept}");
        }
        assert!(!spec.config.contains_key("volatile.last_state.idmap") && !spec.config.contains_key("nonsense"));
    }

    #[test]
    fn a_renamed_instance_loses_only_the_addresses_that_are_taken() {
        let nic = |mac: &str| map(&[("type", "nic"), ("nictype", "p2p"), ("hwaddr", mac)]);
        let taken = nic("00:16:3e:00:00:01");
        let free = nic("00:16:3e:00:00:02");
        let mut state = ClusterState::clone(&view());
        let mut other = testing::profile("other");
        other.devices.insert("eth0".into(), taken.clone());
        state.profiles.insert((other.project.clone(), other.name.clone()), other);
        let view = StateView::new(Version(1), Arc::new(state));
        let pool = PoolName::new("default").unwrap();
        let place = ImportDestination {
            view: &view,
            project: &ProjectName::default_project(),
            pool: &pool,
            kind: Kind::Container,
        };
        let devices = Devices::from([("eth0".to_owned(), taken), ("eth1".to_owned(), free.clone())]);
        let found = basalt_types::instance::Instance { devices, ..Default::default() };
        let mut spec = place.translate(&ForeignSpec::from(&found)).spec;
        let left_out = place.assign_identity(&mut spec, &ForeignSpec::from(&found), true);
        assert_eq!(left_out, ["devices.eth0.hwaddr: 00:16:3e:00:00:01 is not available on its network"]);
        assert_eq!((spec.devices["eth0"].get("hwaddr"), &spec.devices["eth1"]), (None, &free));
    }

    #[test]
    fn the_root_disk_stays_in_the_profile() {
        let none = Map::new();
        let devices = testing::root_disk("dir0");
        let profiles = ["default".to_owned()];
        let foreign = ForeignSpec {
            architecture: "x86_64",
            description: "",
            ephemeral: false,
            config: &none,
            expanded_config: &none,
            devices: &Devices::new(),
            expanded_devices: &devices,
            profiles: &profiles,
        };
        assert!(translated("default", &foreign).spec.devices.is_empty());
        assert_eq!(translated("fast", &foreign).spec.devices, testing::root_disk("fast"));
        let alone = ForeignSpec { profiles: &[], ..foreign };
        assert_eq!(translated("default", &alone).spec.devices, testing::root_disk("default"));
    }
}
