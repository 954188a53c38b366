//! Refuses devices of profiles that would have the same path or interface name as another device of a container. Two
//! disks at one path do not keep the container from starting, so they are accepted in restored data.

use std::collections::BTreeMap;
use std::fmt;

use basalt_model::device::Device;
use basalt_model::instance::{Instance, Kind, Spec};
use basalt_model::keys::nic;
use basalt_model::profile::Profile;
use basalt_model::{ClusterState, ProjectName};
use basalt_types::Devices;

use super::exclusive_claim;
use crate::error::Error;

/// Two devices with the same path or interface name.
struct Clash {
    key: &'static str,
    value: String,
    devices: [String; 2],
}

impl Clash {
    /// Whether a container with both does not start.
    fn is_fatal(&self) -> bool {
        self.key == nic::NAME.name()
    }
}

impl fmt::Display for Clash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Clash { key, value, devices: [one, other] } = self;
        write!(f, "the devices {one} and {other} would both have {key}={value}")
    }
}

/// Returns the devices of an instance without the disks of its profiles whose path one of its `own` disks has.
pub(super) fn without_hidden_disks(devices: Vec<(String, Device)>, own: &Devices) -> Vec<(String, Device)> {
    let path = |device: &Device| {
        matches!(device, Device::Mount(_) | Device::Volume(_)).then(|| exclusive_claim(device.clone())).flatten()
    };
    let is_own = |name: &String| own.contains_key(name);
    let taken: Vec<_> = devices.iter().filter(|(name, _)| is_own(name)).filter_map(|(_, disk)| path(disk)).collect();
    let stays = |(name, device): &(String, Device)| is_own(name) || path(device).is_none_or(|at| !taken.contains(&at));
    devices.into_iter().filter(stays).collect()
}

/// Checks a container that gets other profiles or devices than the `current` ones.
///
/// # Errors
/// Names two interfaces that clash, unless two had that name before.
pub(super) fn check_interface_names(
    state: &ClusterState,
    project: &ProjectName,
    spec: &Spec,
    current: Option<&Spec>,
) -> Result<(), Error> {
    match new_clashes_of_spec(state, project, spec, current).into_iter().find(Clash::is_fatal) {
        Some(clash) => Err(Error::invalid("profiles", clash)),
        None => Ok(()),
    }
}

/// Checks a container that is new, or that is a change or a copy of `previous`.
///
/// # Errors
/// Names two disks at one path, unless `previous` has two there.
pub(super) fn check_paths(
    state: &ClusterState,
    project: &ProjectName,
    spec: &Spec,
    previous: Option<&Instance>,
) -> Result<(), Error> {
    if spec.kind != Kind::Container {
        return Ok(());
    }
    let before = previous.map(|previous| state.parsed_devices(&previous.project, &previous.spec)).unwrap_or_default();
    match find_new_clashes(before, state.parsed_devices(project, spec)).into_iter().find(|clash| !clash.is_fatal()) {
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

fn new_clashes_of_spec(state: &ClusterState, project: &ProjectName, spec: &Spec, current: Option<&Spec>) -> Vec<Clash> {
    let is_same = |current: &Spec| (&current.profiles, &current.devices) == (&spec.profiles, &spec.devices);
    if spec.kind != Kind::Container || current.is_some_and(is_same) {
        return Vec::new();
    }
    let before = current.map(|current| state.parsed_devices(project, current)).unwrap_or_default();
    find_new_clashes(before, state.parsed_devices(project, spec))
}

/// Checks the containers that use `profile`, which gets new `devices`. `can_see_project` indicates whether the caller
/// may see those in a project.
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
    let mut after = state.clone();
    let changed = Profile { devices: devices.clone(), ..profile.clone() };
    after.profiles.insert((profile.project.clone(), profile.name.clone()), changed);
    let users = state.profile_users(&profile.project, &profile.name);
    for user in users.filter(|user| user.spec.kind == Kind::Container) {
        let parsed = |state: &ClusterState| state.parsed_devices(&user.project, &user.spec);
        if let Some(clash) = find_new_clashes(parsed(state), parsed(&after)).into_iter().next() {
            let Clash { key, value, devices: [one, other] } = clash;
            let is_new = |name: &String| devices.get(name) != profile.devices.get(name);
            let (new_device, holder) = if is_new(&one) { (one, other) } else { (other, one) };
            let instance_label = if can_see_project(&user.project) {
                format!("instance {}", user.name)
            } else {
                "an instance".to_owned()
            };
            let why = format!("{value:?} is taken by device {holder} of {instance_label}");
            return Err(Error::invalid(format!("devices.{new_device}.{key}"), why));
        }
    }
    Ok(())
}

/// Returns the clashes that exist `after` a change and did not exist `before`.
fn find_new_clashes(before: Vec<(String, Device)>, after: Vec<(String, Device)>) -> Vec<Clash> {
    let mut claim_counts: BTreeMap<(&str, String), usize> = BTreeMap::new();
    for claim in before.into_iter().filter_map(|(_, device)| exclusive_claim(device)) {
        *claim_counts.entry(claim).or_default() += 1;
    }
    let mut taken = BTreeMap::new();
    let clash = |(name, device): (String, Device)| {
        // The state machine ensures that there is only one root disk.
        let new_claim = exclusive_claim(device).filter(|(_, value)| value != "/")?;
        let other = taken.insert(new_claim.clone(), name.clone())?;
        let is_new = claim_counts.get(&new_claim).is_none_or(|devices| *devices < 2);
        is_new.then_some(Clash { key: new_claim.0, value: new_claim.1, devices: [other, name] })
    };
    after.into_iter().filter_map(clash).collect()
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
