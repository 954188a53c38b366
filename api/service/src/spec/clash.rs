//! Refuses clashes that arise from profiles: two devices of a container with the same mount path or interface name.
//!
//! Two disks at one path do not keep the container from starting: one hides the other. Such a clash is therefore
//! accepted, with a warning, in a container that is copied or restored.

use std::collections::BTreeMap;
use std::fmt;

use basalt_model::device::Device;
use basalt_model::instance::{Instance, Kind, Spec};
use basalt_model::keys::nic;
use basalt_model::profile::Profile;
use basalt_model::{ClusterState, ProjectName};
use basalt_types::Devices;

use super::exclusive_setting;
use crate::error::Error;

/// Two devices with the same `exclusive_setting`: a key and value that must be unique, such as a path or an interface
/// name.
struct Clash {
    key: &'static str,
    value: String,
    devices: [String; 2],
}

impl Clash {
    /// Whether the clash prevents the container from starting.
    fn is_fatal(&self) -> bool {
        self.key == nic::NAME.name()
    }
}

impl fmt::Display for Clash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Clash { key, value, devices: [first_device, second_device] } = self;
        write!(f, "the devices {first_device} and {second_device} would both have {key}={value}")
    }
}

/// Removes from `devices` each disk inherited from a profile whose path is also used by a disk in `local_devices`, the
/// devices that the instance defines itself.
pub(super) fn without_hidden_disks(devices: Vec<(String, Device)>, local_devices: &Devices) -> Vec<(String, Device)> {
    let mount_path_of = |device: &Device| {
        matches!(device, Device::Mount(_) | Device::Volume(_)).then(|| exclusive_setting(device.clone())).flatten()
    };
    let is_local = |name: &String| local_devices.contains_key(name);
    let local_paths: Vec<_> =
        devices.iter().filter(|(name, _)| is_local(name)).filter_map(|(_, disk)| mount_path_of(disk)).collect();
    let is_visible = |(name, device): &(String, Device)| {
        is_local(name) || mount_path_of(device).is_none_or(|mount_path| !local_paths.contains(&mount_path))
    };
    devices.into_iter().filter(is_visible).collect()
}

/// Checks the interface names of a container, if its profiles or devices differ from those in `current_spec`.
///
/// # Errors
/// Two interfaces have the same name, and did not before. The error names both.
pub(super) fn check_interface_names(
    state: &ClusterState,
    project: &ProjectName,
    spec: &Spec,
    current_spec: Option<&Spec>,
) -> Result<(), Error> {
    match new_clashes_of_spec(state, project, spec, current_spec).into_iter().find(Clash::is_fatal) {
        Some(clash) => Err(Error::invalid("profiles", clash)),
        None => Ok(()),
    }
}

/// Checks the mount paths of a container. `previous_instance` is the container before the change, or the source of the
/// copy; it is `None` for a new container.
///
/// # Errors
/// Two disks have the same path, and do not in `previous_instance`. The error names both.
pub(super) fn check_paths(
    state: &ClusterState,
    project: &ProjectName,
    spec: &Spec,
    previous_instance: Option<&Instance>,
) -> Result<(), Error> {
    if spec.kind != Kind::Container {
        return Ok(());
    }
    let old_devices = previous_instance
        .map(|previous_instance| state.parsed_devices(&previous_instance.project, &previous_instance.spec))
        .unwrap_or_default();
    match find_new_clashes(old_devices, state.parsed_devices(project, spec)).into_iter().find(|clash| !clash.is_fatal())
    {
        Some(clash) => {
            let why = format!("{clash}: change one, or give both the same name, so that one replaces the other");
            Err(Error::invalid("devices", why))
        }
        None => Ok(()),
    }
}

/// Returns a warning for a copy or a restored container in which one disk hides another one.
pub(super) fn warning(state: &ClusterState, project: &ProjectName, spec: &Spec) -> Option<String> {
    let clash = new_clashes_of_spec(state, project, spec, None).into_iter().find(|clash| !clash.is_fatal())?;
    Some(format!("{clash}: one hides the other"))
}

fn new_clashes_of_spec(
    state: &ClusterState,
    project: &ProjectName,
    spec: &Spec,
    current_spec: Option<&Spec>,
) -> Vec<Clash> {
    let has_same_devices =
        |current_spec: &Spec| (&current_spec.profiles, &current_spec.devices) == (&spec.profiles, &spec.devices);
    if spec.kind != Kind::Container || current_spec.is_some_and(has_same_devices) {
        return Vec::new();
    }
    let old_devices = current_spec.map(|current_spec| state.parsed_devices(project, current_spec)).unwrap_or_default();
    find_new_clashes(old_devices, state.parsed_devices(project, spec))
}

/// Checks the containers that use `profile`, which gets new `devices`. `can_see_project` indicates whether the caller
/// may see the names of a project's instances in the error.
///
/// # Errors
/// Names the profile's device, and the first container in which it clashes with another device.
pub fn check_profile_users(
    state: &ClusterState,
    profile: &Profile,
    devices: &Devices,
    can_see_project: impl Fn(&ProjectName) -> bool,
) -> Result<(), Error> {
    if *devices == profile.devices {
        return Ok(());
    }
    let mut new_state = state.clone();
    let new_profile = Profile { devices: devices.clone(), ..profile.clone() };
    new_state.profiles.insert((profile.project.clone(), profile.name.clone()), new_profile);
    let users = state.instances_using_profile(&profile.project, &profile.name);
    for user in users.filter(|user| user.spec.kind == Kind::Container) {
        let devices_in = |state: &ClusterState| state.parsed_devices(&user.project, &user.spec);
        if let Some(clash) = find_new_clashes(devices_in(state), devices_in(&new_state)).into_iter().next() {
            let Clash { key, value, devices: [first_device, second_device] } = clash;
            let is_new = |name: &String| devices.get(name) != profile.devices.get(name);
            let (new_device, holding_device) =
                if is_new(&first_device) { (first_device, second_device) } else { (second_device, first_device) };
            let instance_label = if can_see_project(&user.project) {
                format!("instance {}", user.name)
            } else {
                "an instance".to_owned()
            };
            let why = format!("{value:?} is taken by device {holding_device} of {instance_label}");
            return Err(Error::invalid(format!("devices.{new_device}.{key}"), why));
        }
    }
    Ok(())
}

/// Returns the clashes among `new_devices` that do not exist among `old_devices`.
fn find_new_clashes(old_devices: Vec<(String, Device)>, new_devices: Vec<(String, Device)>) -> Vec<Clash> {
    let mut old_setting_counts: BTreeMap<(&str, String), usize> = BTreeMap::new();
    for setting in old_devices.into_iter().filter_map(|(_, device)| exclusive_setting(device)) {
        *old_setting_counts.entry(setting).or_default() += 1;
    }
    let mut device_by_setting = BTreeMap::new();
    let find_clash = |(name, device): (String, Device)| {
        // The path `/` is skipped, because the state machine already ensures that there is only one root disk.
        let new_setting = exclusive_setting(device).filter(|(_, value)| value != "/")?;
        let other_device = device_by_setting.insert(new_setting.clone(), name.clone())?;
        let is_new = old_setting_counts.get(&new_setting).is_none_or(|device_count| *device_count < 2);
        is_new.then_some(Clash { key: new_setting.0, value: new_setting.1, devices: [other_device, name] })
    };
    new_devices.into_iter().filter_map(find_clash).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use basalt_model::testing::{self, map};
    use basalt_model::{StateView, Version};

    use super::super::complete;
    use super::*;

    fn disk(path: &str) -> Devices {
        [("shared".to_owned(), map(&[("type", "disk"), ("source", "/srv"), ("path", path)]))].into()
    }

    fn nic(device: &str, name: &str) -> Devices {
        [(device.to_owned(), map(&[("type", "nic"), ("nictype", "p2p"), ("name", name)]))].into()
    }

    #[test]
    fn a_profile_takes_no_place_from_devices_of_its_users() {
        let mut state = ClusterState::default();
        let mut user = testing::instance("c1");
        let profile = testing::profile("default");
        state.profiles.insert((profile.project.clone(), profile.name.clone()), profile.clone());
        user.spec.devices = nic("own", "eth5");
        user.spec.devices.insert("data".into(), map(&[("type", "disk"), ("source", "/etc"), ("path", "/data")]));
        state.instances.insert(user.id, user);
        let reported = |devices: &Devices, sees: bool| {
            check_profile_users(&state, &profile, devices, |_| sees).map_err(|error| error.to_string())
        };
        let refused = "devices.more.name: \"eth5\" is taken by device own of ";
        assert_eq!(reported(&nic("more", "eth5"), true), Err(format!("{refused}instance c1")));
        assert_eq!(reported(&nic("more", "eth5"), false), Err(format!("{refused}an instance")));
        assert_eq!(reported(&nic("more", "eth6"), true), Ok(()));
        let hidden = "devices.shared.path: \"/data\" is taken by device data of instance c1";
        assert_eq!(reported(&disk("/data"), true), Err(hidden.to_owned()));
        assert_eq!(reported(&disk("/more"), true), Ok(()));
        let held = Profile { devices: nic("more", "eth5"), ..profile.clone() };
        state.profiles.insert((held.project.clone(), held.name.clone()), held.clone());
        let mut edited = held.devices.clone();
        edited.get_mut("more").unwrap().insert("mtu".into(), "1400".into());
        assert!(check_profile_users(&state, &held, &edited, |_| true).is_ok(), "they were there before");
    }

    #[test]
    fn an_instance_gets_no_two_profiles_with_one_place() {
        let mut state = ClusterState::default();
        let mut spec = testing::instance("c1").spec;
        let present = spec.clone();
        for (name, device) in [("default", "a"), ("more", "b")] {
            let nic = map(&[("type", "nic"), ("nictype", "p2p"), ("name", "eth0")]);
            let profile = Profile { devices: [(device.to_owned(), nic)].into(), ..testing::profile(name) };
            spec.profiles = vec![profile.name.clone()];
            state.profiles.insert((profile.project.clone(), profile.name.clone()), profile);
        }
        let check =
            |spec: &Spec, present| check_interface_names(&state, &ProjectName::default_project(), spec, present);
        assert!(check(&spec, Some(&present)).is_ok(), "one replaces the other");
        spec.profiles.extend(present.profiles.clone());
        let refused = check(&spec, Some(&present)).unwrap_err().to_string();
        assert_eq!(refused, "profiles: the devices a and b would both have name=eth0");
        assert!(check(&spec, Some(&spec)).is_ok(), "they were there before");
    }

    #[test]
    fn only_saved_data_has_a_disk_at_the_path_of_a_profile() {
        let mut state = ClusterState::default();
        let before = testing::instance("c1").spec;
        let profile = Profile { devices: disk("/data"), ..testing::profile("default") };
        state.profiles.insert((profile.project.clone(), profile.name.clone()), profile);
        let view = StateView::new(Version(1), Arc::new(state));
        let devices = [("own".to_owned(), disk("/data/").remove("shared").unwrap())].into();
        let spec = Spec { devices, ..before.clone() };
        let project = ProjectName::default_project();
        assert_eq!(complete(&view, &project, spec.clone(), Some(&before)).unwrap(), spec);
        let refused = check_paths(&view, &project, &spec, None).unwrap_err().to_string();
        assert!(refused.starts_with("devices: the devices own and shared would both have path=/data"), "{refused}");
        let reported = warning(&view, &project, &spec).unwrap();
        assert_eq!(reported, "the devices own and shared would both have path=/data: one hides the other");
    }

    #[test]
    fn disks_of_two_profiles_share_a_path_only_if_they_did_before() {
        let mut state = ClusterState::default();
        let mut spec = testing::instance("c1").spec;
        spec.profiles.clear();
        for (name, device) in [("default", "a"), ("more", "b")] {
            let devices = [(device.to_owned(), disk("/data").remove("shared").unwrap())].into();
            let profile = Profile { devices, ..testing::profile(name) };
            spec.profiles.push(profile.name.clone());
            state.profiles.insert((profile.project.clone(), profile.name.clone()), profile);
        }
        let project = ProjectName::default_project();
        let former = Instance { spec: spec.clone(), ..testing::instance("c1") };
        assert!(check_paths(&state, &project, &spec, None).is_err());
        assert!(check_paths(&state, &project, &spec, Some(&former)).is_ok());
    }
}
