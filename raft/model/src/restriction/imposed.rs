//! Rate limits and address filters that a restricted or throttled project imposes on the devices of its instances.
//!
//! The limits and filters are added when devices are expanded, that is, merged with those of the instance's profiles.
//! Every engine and network therefore enforces them like a device's own keys, and they are not stored anywhere that a
//! tenant can edit.

use super::is_restricted;
use crate::device::{self, Parent};
use crate::instance::{Config, Devices, Instance, Kind};
use crate::keys::project::{
    LIMITS_TRAFFIC, LIMITS_TRAFFIC_RATE, RESTRICTED_DEVICES_DISK_LIMIT, RESTRICTED_DEVICES_NIC_FILTERING,
    RESTRICTED_DEVICES_NIC_LIMIT,
};
use crate::keys::{disk, nic};
use crate::level::LEVEL_11;
use crate::limit::{DiskRate, parse_disk_rate, parse_rate};
use crate::network::{Network, NetworkKind};
use crate::project::Project;
use crate::rejected::{Outcome, invalid};
use crate::{ClusterState, ProjectName, traffic};

/// A function that changes the configuration of a device as one project key requires.
type Rule = fn(&ClusterState, &Project, &mut Config);

/// The project keys that impose something on devices, each with its rule.
const RULES: [(&str, Rule); 3] = [
    (RESTRICTED_DEVICES_DISK_LIMIT.name(), limit_disk),
    (RESTRICTED_DEVICES_NIC_LIMIT.name(), limit_nic),
    (RESTRICTED_DEVICES_NIC_FILTERING.name(), filter_nic),
];

/// Returns the entries of `RULES` that apply to a project.
fn rules(state: &ClusterState, project: &Project) -> impl Iterator<Item = (&'static str, Rule)> {
    let is_filtered = filtering_mode(state, project) != "optional";
    let applies = move |key: &str| {
        project.config.contains_key(key) || (is_filtered && key == RESTRICTED_DEVICES_NIC_FILTERING.name())
    };
    RULES.into_iter().filter(move |(key, _)| applies(key) && is_restricted(project))
}

/// Returns the value of `restricted.devices.nic.filtering` that is in effect. Its default was `optional` before
/// [`LEVEL_11`].
pub(super) fn filtering_mode(state: &ClusterState, project: &Project) -> &'static str {
    if state.feature_level < LEVEL_11 && RESTRICTED_DEVICES_NIC_FILTERING.text(&project.config).is_none() {
        return "optional";
    }
    RESTRICTED_DEVICES_NIC_FILTERING.of(&project.config)
}

impl ClusterState {
    /// Adds the limits and filters of a project to the devices of one of its instances.
    pub(crate) fn impose_project_limits(&self, project: &ProjectName, devices: &mut Devices) {
        let Some(project) = self.projects.get(project) else { return };
        for (_, rule) in rules(self, project) {
            devices.values_mut().for_each(|device_config| rule(self, project, device_config));
        }
        // `over_limit_action` returns the value of `limits.traffic.action` only while the project is over its limit.
        if traffic::over_limit_action(project) == Some("throttle") {
            let rate = LIMITS_TRAFFIC_RATE.text(&project.config).unwrap_or(LIMITS_TRAFFIC_RATE.entry.default);
            let is_metered_nic = |device_config: &&mut Config| is_metered(device_config) == Some(true);
            devices.values_mut().filter(is_metered_nic).for_each(|device_config| cap_nic(device_config, rate));
        }
    }
}

/// Refuses devices on which a limit or a filter cannot be enforced.
pub(super) fn check(state: &ClusterState, project: &Project, instance: &Instance) -> Outcome {
    for (key, rule) in rules(state, project) {
        for (name, mut device_config) in state.configured_devices(&project.name, &instance.spec) {
            rule(state, project, &mut device_config);
            let why = match device::parse(&device_config) {
                Err(error) => format!("{} {}: use another kind of device", error.key, error.why),
                Ok(device) if device.nic().is_some_and(|nic| lacks_address(state, project, nic)) => {
                    format!("a bridge filters only fixed addresses: set {}", nic::IPV4_ADDRESS)
                }
                Ok(device)
                    if key == RESTRICTED_DEVICES_DISK_LIMIT.name() && cannot_limit_io(state, instance, &device) =>
                {
                    "ZFS cannot limit the I/O of a container: use another pool, or a VM".to_owned()
                }
                Ok(_) => continue,
            };
            let instance = instance.name.as_str();
            return Err(invalid(key, format!("cannot be enforced on device {name:?} of instance {instance:?}: {why}")));
        }
    }
    Ok(())
}

/// Whether the traffic of an interface can be counted, throttled and blocked; `None` for other devices.
fn is_metered(device_config: &Config) -> Option<bool> {
    Some(matches!(device::parse(device_config).ok()?.nic()?.parent, Parent::Network(_) | Parent::Bridge(_)))
}

/// Refuses interfaces that would escape the traffic limit of a project.
pub(super) fn check_traffic_is_metered(state: &ClusterState, project: &Project) -> Outcome {
    if LIMITS_TRAFFIC.text(&project.config).is_none() {
        return Ok(());
    }
    for instance in state.instances.values().filter(|instance| instance.project == project.name) {
        let devices = state.configured_devices(&project.name, &instance.spec);
        if let Some((name, _)) = devices.iter().find(|(_, device_config)| is_metered(device_config) == Some(false)) {
            let instance = instance.name.as_str();
            let why =
                format!("cannot be enforced on device {name:?} of instance {instance:?}: use a network or a bridge");
            return Err(invalid(LIMITS_TRAFFIC.name(), why));
        }
    }
    Ok(())
}

fn cannot_limit_io(state: &ClusterState, instance: &Instance, device: &device::Device) -> bool {
    let pool = device.root().map(|root| &root.pool).or_else(|| device.volume().map(|disk| &disk.pool));
    let pool = pool.and_then(|name| state.pools.get(name));
    instance.spec.kind == Kind::Container && pool.is_some_and(|pool| !pool.kind.can_limit_container_io())
}

/// Whether an interface has IPv4 filtering but no address for the filter to allow: `ipv4.address` is not set, and its
/// network may have IPv4 addresses that Basalt does not assign. The filter would drop all of its IPv4 traffic.
fn lacks_address(state: &ClusterState, project: &Project, nic: &device::Nic) -> bool {
    let has_unknown_addresses = |network: &Network| network.subnet4().is_some() && !network.assigns_ipv4();
    let may_have_unknown_addresses = || state.network_of_nic(&project.name, nic).is_none_or(has_unknown_addresses);
    nic.filter.filters_ipv4 && !nic.has_ipv4_setting() && may_have_unknown_addresses()
}

fn limit_disk(_: &ClusterState, project: &Project, device_config: &mut Config) {
    let Some(ceiling) = RESTRICTED_DEVICES_DISK_LIMIT.text(&project.config) else { return };
    if disk::TYPE.of(device_config).is_none() {
        return;
    }
    let keys = [disk::LIMITS_MAX.name(), disk::LIMITS_READ.name(), disk::LIMITS_WRITE.name()];
    cap_limits(device_config, keys, ceiling, |device_limit| {
        match (parse_disk_rate(device_limit), parse_disk_rate(ceiling)) {
            (Ok(DiskRate::Bytes(device_limit)), Ok(DiskRate::Bytes(max_limit)))
            | (Ok(DiskRate::Requests(device_limit)), Ok(DiskRate::Requests(max_limit))) => device_limit <= max_limit,
            // A limit in bytes per second cannot be compared with a limit in requests per second.
            _ => false,
        }
    });
}

fn limit_nic(_: &ClusterState, project: &Project, device_config: &mut Config) {
    if let Some(ceiling) = RESTRICTED_DEVICES_NIC_LIMIT.text(&project.config)
        && nic::TYPE.of(device_config).is_some()
    {
        cap_nic(device_config, ceiling);
    }
}

fn cap_nic(device_config: &mut Config, ceiling: &str) {
    let keys = [nic::LIMITS_MAX.name(), nic::LIMITS_INGRESS.name(), nic::LIMITS_EGRESS.name()];
    cap_limits(
        device_config,
        keys,
        ceiling,
        |device_limit| matches!((parse_rate(device_limit), parse_rate(ceiling)), (Ok(device_limit), Ok(max_limit)) if device_limit <= max_limit),
    );
}

/// Lowers each limit in effect to the ceiling, unless it is already within it. `keys` are the key for both directions,
/// which overrides the others, and the keys for each direction.
fn cap_limits(device_config: &mut Config, keys: [&str; 3], ceiling: &str, is_within: impl Fn(&str) -> bool) {
    let [max_key, first_key, second_key] = keys;
    let has_max = device_config.get(max_key).is_some_and(|value| !value.is_empty());
    let keys = if has_max { vec![max_key] } else { vec![first_key, second_key] };
    for key in keys {
        if !device_config.get(key).is_some_and(|limit| is_within(limit)) {
            device_config.insert(key.to_owned(), ceiling.to_owned());
        }
    }
}

/// Whether an interface is on a bridge that assigns its addresses, so that IP filtering blocks no legitimate traffic.
fn has_known_addresses(state: &ClusterState, project: &Project, device_config: &Config) -> bool {
    let Ok(device) = device::parse(device_config) else { return false };
    let untagged_nic = device.nic().filter(|nic| nic.vlans.tagged.is_empty());
    untagged_nic.and_then(|nic| state.network_of_nic(&project.name, nic)).is_some_and(Network::assigns_ipv4)
}

fn filter_nic(state: &ClusterState, project: &Project, device_config: &mut Config) {
    let filtering = filtering_mode(state, project);
    let network = nic::NETWORK.of(device_config).and_then(|name| state.find_network(&project.name, &name));
    let is_required = filtering == "required";
    // The mode `required` refuses interfaces that cannot be filtered. The mode `mac` skips them, because it is the
    // default.
    let can_filter = network.is_some() || nic::NICTYPE.of(device_config) == Some("bridged");
    let applies = is_required || (filtering == "mac" && can_filter);
    if !applies || nic::TYPE.of(device_config).is_none() {
        return;
    }
    let are_addresses_known = has_known_addresses(state, project, device_config);
    let mut enable = |key: &str| device_config.insert(key.to_owned(), true.to_string());
    // On OVN, this key covers IP addresses, too.
    enable(nic::SECURITY_MAC_FILTERING.name());
    if are_addresses_known || (is_required && network.is_none_or(|network| network.kind != NetworkKind::Ovn)) {
        enable(nic::SECURITY_IPV4_FILTERING.name());
        enable(nic::SECURITY_IPV6_FILTERING.name());
    }
}
