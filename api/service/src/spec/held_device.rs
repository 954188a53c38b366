//! Disks and interfaces that a microVM holds until it stops.
//!
//! Its member refuses to take them away, and the change of an instance is then undone. That of a profile is not, so it must be
//! refused here: the volume would count as unused, and could be deleted or restored under the guest.

use basalt_model::device::{self, Device};
use basalt_model::instance::Instance;
use basalt_model::{ClusterState, microvm};
use basalt_types::Map;

use crate::error::Error;

/// Checks a VM whose profiles differ `after` a change.
///
/// # Errors
/// Names a device that it would lose.
pub(super) fn check_user(before: &ClusterState, after: &ClusterState, user: &Instance) -> Result<(), Error> {
    if !user.may_run() || !microvm::is_chosen(&before.expanded_config(&user.project, &user.spec)) {
        return Ok(());
    }
    let [has, wanted] = [before, after].map(|state| state.expanded_devices(&user.project, &user.spec));
    match has.iter().find(|(name, properties)| is_lost(properties, wanted.get(*name))) {
        None => Ok(()),
        Some((name, _)) => {
            Err(Error::invalid(format!("devices.{name}"), "a microVM cannot lose it while it runs: stop it first"))
        }
    }
}

/// Whether a guest gives up what the `present` device stands for, if it has the `wanted` one in its place.
fn is_lost(present: &Map, wanted: Option<&Map>) -> bool {
    let Ok(present) = device::parse(present) else { return false };
    match (present, wanted.and_then(|properties| device::parse(properties).ok())) {
        (Device::Drive(has), Some(Device::Drive(wanted))) => has.source != wanted.source,
        (Device::Volume(has), Some(Device::Volume(wanted))) => (has.pool, has.volume) != (wanted.pool, wanted.volume),
        (Device::Nic(_), Some(Device::Nic(_))) => false,
        (present, _) => matches!(present, Device::Drive(_) | Device::Volume(_) | Device::Nic(_)),
    }
}

#[cfg(test)]
mod tests {
    use basalt_model::instance::{Intent, Kind};
    use basalt_model::profile::Profile;
    use basalt_model::testing::{self, map};

    use super::*;
    use crate::spec::vm::check_users;

    type Pairs<'a> = &'a [(&'a str, &'a str)];

    const VOLUME: Pairs<'_> = &[("type", "disk"), ("pool", "p"), ("source", "data")];
    const DRIVE: Pairs<'_> = &[("type", "disk"), ("source", "/dev/sdb")];
    const NIC: Pairs<'_> = &[("type", "nic"), ("network", "net")];

    /// Why a VM's profile cannot change from one device to another. No keys means no device.
    fn refusal(engine: &str, intent: Intent, [from, to]: [Pairs<'_>; 2]) -> String {
        let [present, changed] = [from, to].map(|keys| Profile {
            config: map(&[("vm.engine", engine)]),
            devices: (!keys.is_empty()).then(|| ("d".to_owned(), map(keys))).into_iter().collect(),
            ..testing::profile("default")
        });
        let (mut state, mut user) = (ClusterState::default(), testing::instance("v1"));
        (user.spec.kind, user.run.intent) = (Kind::VirtualMachine, intent);
        state.instances.insert(user.id, user);
        state.profiles.insert((present.project.clone(), present.name.clone()), present.clone());
        check_users(&state, &present, &changed).err().map(|error| error.to_string()).unwrap_or_default()
    }

    #[test]
    fn a_profile_takes_no_disk_or_interface_from_a_running_microvm() {
        let other = [VOLUME, &[("source", "other")]].concat();
        for change in
            [[VOLUME, &[]], [DRIVE, &[]], [NIC, &[]], [VOLUME, &other], [VOLUME, DRIVE], [NIC, &[("type", "none")]]]
        {
            assert_eq!(
                refusal("micro", Intent::Running, change),
                "devices.d: a microVM cannot lose it while it runs: stop it first (instance v1)"
            );
            assert_eq!(refusal("micro", Intent::Stopped, change), "");
            assert_eq!(refusal("qemu", Intent::Running, change), "");
        }
    }

    #[test]
    fn a_profile_may_add_devices_and_change_their_limits() {
        let limited = [VOLUME, &[("limits.read", "10MB")]].concat();
        let directory: Pairs<'_> = &[("type", "disk"), ("source", "/srv"), ("path", "/srv")];
        for change in [[&[], VOLUME], [VOLUME, &limited], [NIC, NIC], [directory, &[]]] {
            assert_eq!(refusal("micro", Intent::Running, change), "");
        }
    }
}
