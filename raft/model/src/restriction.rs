//! Restrictions on projects: `restricted` and `restricted.*`.
//!
//! **Purpose.** A project with `restricted=true` is for users who must not reach the hosts or other projects. Each
//! feature that would give them such access is blocked, unless the `restricted.*` key for that feature permits it.
//! Apply checks instances and profiles after every change that could introduce something forbidden, so there is no way
//! around the restrictions. The API checks who may choose the member or cluster group for an instance, because that
//! depends on the caller; the scheduler respects [`allowed_groups`].

pub mod confinement;
mod devices;
// Finds the values of ordinary keys that would let a tenant's container escape its project or its limits.
mod escapes;
// The shared networks that a restricted project may use if its configuration lists none.
mod given_networks;
// Finds the settings that give an instance of an unrestricted project access to its host.
mod host;
// The host IDs that containers may map with `raw.idmap`.
mod ids;
// The rate limits and address filters that a project imposes on its instances' devices.
mod imposed;
mod networks;
// Advice for a refused user: who can allow the request, and with which key.
mod remedy;

use std::collections::BTreeSet;

use crate::instance::{Config, Devices};
use crate::keys::{self, Key, instance, project};
use crate::level::LEVEL_9;
use crate::network::Network;
use crate::profile::Profile;
use crate::project::Project;
use crate::rejected::{Outcome, invalid};
use crate::{ClusterState, GroupName, NetworkName, NodeId, ProfileName, ProjectName};

pub use given_networks::set_default_network_access;
pub(crate) use given_networks::set_default_network_access_for_all;
pub use networks::parse_uplink_subnet;
pub use remedy::{remedy, remedy_for_field};

const NETWORKS_KEY: &str = project::RESTRICTED_NETWORKS_ACCESS.name();
const UPLINKS_KEY: &str = project::RESTRICTED_NETWORKS_UPLINKS.name();
const DISK_PATHS_KEY: &str = project::RESTRICTED_DEVICES_DISK_PATHS.name();
const BACKUP_TARGETS_KEY: &str = project::RESTRICTED_BACKUPS_TARGETS.name();

/// Low-level container keys, which give control over the host beyond what Basalt itself sets up.
const LOWLEVEL_KEYS: &[&str] = &[
    instance::BOOT_HOST_SHUTDOWN_ACTION.name(),
    instance::BOOT_HOST_SHUTDOWN_TIMEOUT.name(),
    instance::LINUX_KERNEL_MODULES.name(),
    instance::RAW_APPARMOR.name(),
    instance::RAW_IDMAP.name(),
    instance::RAW_LXC.name(),
    instance::RAW_SECCOMP.name(),
    instance::SECURITY_IDMAP_BASE.name(),
    instance::SECURITY_IDMAP_SIZE.name(),
];

/// Whether a key of `config` gives low-level access. The VM keys count only from feature level 9, because members of an
/// earlier release do not know them, and apply must refuse the same keys on all members.
fn is_lowlevel_key(state: &ClusterState, config: &Config, key: &str) -> bool {
    let isolation_key = instance::SECURITY_IDMAP_ISOLATED;
    LOWLEVEL_KEYS.contains(&key)
        // Without isolation, the container shares its host IDs with containers of other projects.
        || (key == isolation_key.name() && !isolation_key.of(config))
        || (state.feature_level >= LEVEL_9 && key == instance::RAW_QEMU.name())
        // These keys name files of the host.
        || (state.feature_level >= LEVEL_9 && [instance::VM_KERNEL.name(), instance::VM_INITRD.name()].contains(&key))
}

/// Whether the project is restricted at all.
pub fn is_restricted(project: &Project) -> bool {
    project::RESTRICTED.of(&project.config)
}

/// Returns the value in effect for a key of a restricted project: the configured one, or the default of the key table.
fn effective_value<'a>(project: &'a Project, key: &str) -> &'a str {
    match project.config.get(key).filter(|v| !v.is_empty()) {
        Some(value) => value,
        None => keys::find(project::TABLE, key).map_or("block", |k| k.default),
    }
}

/// Whether the project blocks what `key` controls.
pub fn is_blocked_by_restriction(project: &Project, key: &Key<&'static str>) -> bool {
    is_restricted(project) && effective_value(project, key.name()) == "block"
}

/// Checks that virtual machines of a project may share directories of their member. The guest's root user acts as the
/// host's root in such a directory, and could leave setuid programs there.
pub fn check_vms_may_mount_host_directories(state: &ClusterState, project: &ProjectName) -> Result<(), String> {
    let Some(project) = state.projects.get(project) else { return Ok(()) };
    match devices::restriction_on_host_user_ids(project) {
        Some(key) => {
            Err(format!("{key} keeps virtual machines of this project from folders of their member; {}", remedy(key)))
        }
        None => Ok(()),
    }
}

/// Splits a list such as `a,b`; `None` if the project is not restricted or does not set the key.
fn allow_list<'a>(project: &'a Project, key: &str) -> Option<impl Iterator<Item = &'a str>> {
    let value = project.config.get(key).filter(|v| !v.is_empty() && is_restricted(project))?;
    Some(value.split(',').map(str::trim).filter(|word| !word.is_empty()))
}

/// Returns the only cluster groups whose members may run instances of the project; `None` for all.
pub fn allowed_groups(project: &Project) -> Option<BTreeSet<GroupName>> {
    Some(
        allow_list(project, project::RESTRICTED_CLUSTER_GROUPS.name())?
            .filter_map(|name| GroupName::new(name).ok())
            .collect(),
    )
}

/// Returns the only servers from which the project may download images; `None` for all.
pub fn allowed_image_servers(project: &Project) -> Option<BTreeSet<String>> {
    Some(allow_list(project, project::RESTRICTED_IMAGES_SERVERS.name())?.map(str::to_owned).collect())
}

/// Whether the project may use a network, or a bridge of the host.
pub fn allows_network(project: &Project, network: &str) -> bool {
    allow_list(project, NETWORKS_KEY).is_none_or(|mut allowed_names| allowed_names.any(|name| name == network))
}

/// Whether the project may use interfaces of the host that are not managed networks.
pub fn allows_host_interfaces(project: &Project) -> bool {
    !is_restricted(project) || effective_value(project, project::RESTRICTED_DEVICES_NIC.name()) == "allow"
}

impl ClusterState {
    /// Whether a project may use a network: it must be among the networks that the project uses, and the project's
    /// restrictions must allow it.
    pub fn may_use_network(&self, project: &ProjectName, network: &Network) -> bool {
        let is_allowed_by = |record: &Project| {
            allows_network(record, network.name.as_str())
                && !is_blocked_by_restriction(record, &project::RESTRICTED_DEVICES_NIC)
        };
        self.network_project(project) == network.project && self.projects.get(project).is_none_or(is_allowed_by)
    }

    /// Whether instances and storage volumes of a project may be on a member.
    pub fn project_may_use_member(&self, project: &ProjectName, node: NodeId) -> bool {
        let groups = self.projects.get(project).and_then(allowed_groups);
        groups.is_none_or(|groups| self.members.get(&node).is_some_and(|member| !groups.is_disjoint(&member.groups)))
    }

    /// Whether networks of a project may use an uplink.
    pub fn may_use_uplink(&self, project: &ProjectName, uplink: &NetworkName) -> bool {
        project.is_default() || self.projects.get(project).is_none_or(|p| allows_uplink(p, uplink.as_str()))
    }

    /// Returns the host directories to which disks of a project are confined; `None` for any.
    pub fn allowed_disk_paths(&self, project: &ProjectName) -> Option<Vec<String>> {
        let project = self.projects.get(project)?;
        Some(allow_list(project, DISK_PATHS_KEY)?.map(str::to_owned).collect())
    }
}

/// Whether the project's restrictions allow its networks to use an uplink.
fn allows_uplink(project: &Project, uplink: &str) -> bool {
    let is_listed = || effective_value(project, UPLINKS_KEY).split(',').any(|name| name.trim() == uplink);
    !is_restricted(project) || is_listed()
}

/// Checks the instances, profiles, volumes and networks of a project against its restrictions. Networks of the default
/// project are exempt: they belong to the cluster's operators. An error names the restriction, and the object that
/// violates it.
pub(crate) fn check(state: &ClusterState, project: &Project) -> Outcome {
    // Refuse interfaces that would bypass the project's traffic limit, even if the project is not restricted.
    imposed::check_traffic_is_metered(state, project)?;
    if !is_restricted(project) {
        return Ok(());
    }
    confinement::check(state, project)?;
    for profile in profiles(state, project) {
        check_config_and_devices(
            state,
            project,
            &format!("profile {:?}", profile.name.as_str()),
            &profile.config,
            &profile.devices,
        )?;
    }
    for instance in state.instances.values().filter(|i| i.project == project.name) {
        // Profiles were checked above; this checks what the instance adds to them.
        let description = format!("instance {:?}", instance.name.as_str());
        check_config_and_devices(state, project, &description, &instance.spec.config, &instance.spec.devices)?;
        imposed::check(state, project, instance)?;
        networks::check_routes(state, project, instance)?;
    }
    for volume in state.volumes.values().filter(|v| v.project == project.name && v.is_not_being_deleted()) {
        check_backup_target(project, &format!("storage volume {:?}", volume.name.as_str()), &volume.config)?;
    }
    for network in state.networks.values().filter(|n| n.project == project.name) {
        if let Some(uplink) = network.uplink().filter(|uplink| !state.may_use_uplink(&project.name, &uplink.name)) {
            let project_name = project.name.as_str();
            let network = network.name.as_str();
            let why = format!(
                "project {project_name:?} does not allow uplink {:?} of network {network:?}",
                uplink.name.as_str()
            );
            return Err(invalid(UPLINKS_KEY, why));
        }
    }
    if project.name.is_default() { Ok(()) } else { networks::check(state, project) }
}

/// Returns the profiles that a project is responsible for: its own, or those of the default project that its instances
/// use.
fn profiles<'a>(state: &'a ClusterState, project: &Project) -> Vec<&'a Profile> {
    if state.profile_project(&project.name) == project.name {
        return state.profiles.values().filter(|profile| profile.project == project.name).collect();
    }
    let instances = state.instances.values().filter(|i| i.project == project.name);
    let profile_names: BTreeSet<&ProfileName> = instances.flat_map(|i| &i.spec.profiles).collect();
    profile_names.into_iter().filter_map(|name| state.profile_of(&project.name, name)).collect()
}

fn check_config_and_devices(
    state: &ClusterState,
    project: &Project,
    object_description: &str,
    config: &Config,
    devices: &Devices,
) -> Outcome {
    let refuse = |key: &str, setting: String| {
        let why = format!("project {:?} does not allow {setting} of {object_description}", project.name.as_str());
        Err(invalid(key, why))
    };
    let nesting_key = project::RESTRICTED_CONTAINERS_NESTING;
    let privilege_key = project::RESTRICTED_CONTAINERS_PRIVILEGE;
    if instance::SECURITY_NESTING.of(config) && is_blocked_by_restriction(project, &nesting_key) {
        return refuse(nesting_key.name(), instance::SECURITY_NESTING.name().into());
    }
    if instance::SECURITY_PRIVILEGED.of(config) && privilege_key.of(&project.config) != "allow" {
        return refuse(privilege_key.name(), instance::SECURITY_PRIVILEGED.name().into());
    }
    let lowlevel_key = project::RESTRICTED_CONTAINERS_LOWLEVEL;
    if is_blocked_by_restriction(project, &lowlevel_key) {
        // `raw.idmap` is exempt if the project lists the IDs that may be mapped.
        let exempt_key =
            ids::check_idmap_exemption(project, object_description, config)?.then(|| instance::RAW_IDMAP.name());
        if let Some(key) =
            config.keys().find(|key| is_lowlevel_key(state, config, key) && Some(key.as_str()) != exempt_key)
        {
            return refuse(lowlevel_key.name(), key.clone());
        }
    }
    for (name, device_config) in devices {
        if let Err(restriction_key) = devices::check(project, device_config) {
            return refuse(&restriction_key, format!("device {name:?}"));
        }
    }
    // `REPLICATION_TARGETS` is the number of standby copies.
    if instance::REPLICATION_TARGETS.of(config) > 0
        && is_blocked_by_restriction(project, &project::RESTRICTED_REPLICATION)
    {
        return refuse(project::RESTRICTED_REPLICATION.name(), instance::REPLICATION_TARGETS.name().into());
    }
    check_backup_target(project, object_description, config)
}

/// Whether a project may use the backup target of this name.
pub fn allows_backup_target(project: &Project, target: &str) -> bool {
    allow_list(project, BACKUP_TARGETS_KEY).is_none_or(|mut allowed_targets| allowed_targets.any(|name| name == target))
}

/// Checks `backups.target`, a key of instances, profiles and volumes.
fn check_backup_target(project: &Project, object_description: &str, config: &Config) -> Outcome {
    let key = instance::BACKUPS_TARGET;
    let Some(target) = key.text(config).filter(|target| !allows_backup_target(project, target)) else { return Ok(()) };
    let name = project.name.as_str();
    let allowed_targets = effective_value(project, BACKUP_TARGETS_KEY);
    Err(invalid(
        BACKUP_TARGETS_KEY,
        format!("project {name:?} does not allow {key}={target} of {object_description}: use one of {allowed_targets}"),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{self, map};

    fn project(pairs: &[(&str, &str)]) -> Project {
        Project { config: map(pairs), ..testing::project("p") }
    }

    #[test]
    fn blocks_unless_allowed() {
        let nic = map(&[("type", "nic"), ("nictype", "bridged"), ("parent", "br7")]);
        let p2p = map(&[("type", "nic"), ("nictype", "p2p")]);
        let macvlan = map(&[("type", "nic"), ("nictype", "macvlan"), ("parent", "eth0")]);
        let managed = map(&[("type", "nic"), ("network", "br0")]);
        let disk = map(&[("type", "disk"), ("path", "/mnt"), ("source", "/srv/a/b")]);
        let shifted = map(&[("type", "disk"), ("path", "/mnt"), ("source", "/srv/a/b"), ("shift", "true")]);
        let root = map(&[("type", "disk"), ("path", "/"), ("pool", "p")]);
        let volume = map(&[("type", "disk"), ("path", "/mnt"), ("pool", "p"), ("source", "data/sub")]);
        let gpu = map(&[("type", "gpu")]);
        let serial = map(&[("type", "unix-char"), ("source", "/dev/ttyS0")]);
        let [inward, outward] = ["host", "instance"].map(|bind| {
            map(&[("type", "proxy"), ("bind", bind), ("listen", "tcp:[::]:80"), ("connect", "unix:/run/web.sock")])
        });
        for (keys, device_, verdict) in [
            (&[][..], &nic, Some("restricted.devices.nic")),
            (&[], &p2p, Some("restricted.devices.nic")),
            (&[], &macvlan, Some("restricted.devices.nic")),
            (&[("restricted.devices.nic", "allow")], &macvlan, None),
            (
                &[("restricted.devices.nic", "allow"), ("restricted.networks.access", "br0")],
                &macvlan,
                Some("restricted.networks.access"),
            ),
            (&[], &managed, None),
            (&[], &disk, Some("restricted.devices.disk")),
            (&[], &root, None),
            (&[], &volume, None),
            (&[("restricted.devices.disk", "block")], &volume, Some("restricted.devices.disk")),
            (&[("restricted.devices.disk", "allow"), ("restricted.devices.disk.paths", "/srv/a")], &volume, None),
            (&[], &gpu, Some("restricted.devices.gpu")),
            (&[], &serial, Some("restricted.devices.unix-char")),
            (&[("restricted.devices.unix-block", "allow")], &serial, Some("restricted.devices.unix-char")),
            (&[("restricted.devices.unix-char", "allow"), ("restricted.devices.disk.paths", "/srv/a")], &serial, None),
            (&[], &inward, Some("restricted.devices.proxy")),
            (&[("restricted.devices.proxy", "allow")], &inward, None),
            (&[("restricted.devices.proxy", "allow")], &outward, Some("restricted.containers.lowlevel")),
            (&[("restricted.devices.proxy", "allow"), ("restricted.containers.lowlevel", "allow")], &outward, None),
            (&[("restricted.devices.nic", "block")], &managed, Some("restricted.devices.nic")),
            (&[("restricted.devices.nic", "allow")], &nic, None),
            (&[("restricted.devices.disk", "block")], &root, None),
            (&[("restricted.devices.disk", "allow")], &disk, None),
            (&[("restricted.devices.disk", "allow"), ("restricted.devices.disk.paths", "/srv/a")], &disk, None),
            (
                &[("restricted.devices.disk", "allow"), ("restricted.devices.disk.paths", "/srv/b,/srv/a/bc")],
                &disk,
                Some("restricted.devices.disk.paths"),
            ),
            (&[("restricted.devices.disk", "allow")], &shifted, Some("restricted.containers.lowlevel")),
            (&[("restricted.devices.disk", "allow"), ("restricted.containers.lowlevel", "allow")], &shifted, None),
            (
                &[("restricted.devices.disk", "allow"), ("restricted.devices.disk.paths", "/srv/a")],
                &shifted,
                Some("restricted.devices.disk.paths"),
            ),
            (&[("restricted.networks.access", "br1, br0")], &managed, None),
            (&[("restricted.networks.access", "br1")], &managed, Some("restricted.networks.access")),
        ] {
            let mut pairs = vec![("restricted", "true")];
            pairs.extend(keys);
            assert_eq!(devices::check(&project(&pairs), device_).err().as_deref(), verdict, "{keys:?}");
        }
    }

    #[test]
    fn instance_keys_are_blocked_unless_allowed() {
        let state = ClusterState { feature_level: LEVEL_9, ..ClusterState::default() };
        let verdict = |keys: &[(&str, &str)], config: &[(&str, &str)]| {
            check_config_and_devices(&state, &project(keys), "it", &map(config), &Devices::new()).is_ok()
        };
        for (key, allow, config) in [
            ("restricted.containers.nesting", "allow", ("security.nesting", "true")),
            ("restricted.containers.privilege", "allow", ("security.privileged", "1")),
            ("restricted.containers.lowlevel", "allow", ("raw.lxc", "x")),
            ("restricted.containers.lowlevel", "allow", ("vm.kernel", "/boot/vmlinuz")),
            ("restricted.containers.lowlevel", "allow", ("vm.initrd", "/etc/shadow")),
            ("restricted.containers.lowlevel", "allow", ("raw.idmap", "both 1000 1000")),
            ("restricted.containers.lowlevel", "allow", ("security.idmap.base", "2000000")),
            ("restricted.containers.lowlevel", "allow", ("security.idmap.isolated", "false")),
            ("restricted.idmap.uid", "7,1000-1010", ("raw.idmap", "uid 1000-1010 0-10")),
            ("restricted.idmap.gid", "1000", ("raw.idmap", "gid 1000 5")),
        ] {
            assert!(!verdict(&[("restricted", "true")], &[config]), "{key}");
            assert!(verdict(&[("restricted", "true"), (key, allow)], &[config]), "{key}");
        }
        let harmless = [("security.nesting", "false"), ("security.idmap.isolated", "true"), ("limits.cpu", "1")];
        assert!(verdict(&[("restricted", "true")], &harmless));
    }

    #[test]
    fn only_listed_host_ids_may_be_mapped() {
        let refused = |keys: &[(&str, &str)], ids: &str| {
            let config = map(&[("raw.idmap", ids)]);
            let checked =
                check_config_and_devices(&ClusterState::default(), &project(keys), "it", &config, &Devices::new());
            checked.unwrap_err().to_string()
        };
        let users = [("restricted", "true"), ("restricted.idmap.uid", "7,1000-1010")];
        for (beyond, why) in [
            ("uid 1005-1011 0-6", "restricted.idmap.uid: project \"p\" allows users 7,1000-1010 of the host"),
            ("uid 1005-1011 0-6", "raw.idmap of it has 1005-1011"),
            ("uid 999 999", "raw.idmap of it has 999"),
            ("both 1000 1000", "restricted.idmap.gid: project \"p\" allows no groups of the host"),
            ("uid 1000 0\ngid 1000 0", "restricted.idmap.gid: "),
        ] {
            let refused = refused(&users, beyond);
            assert!(refused.contains(why), "{beyond:?}: {refused}");
        }
        assert!(refused(&[("restricted", "true")], "uid 999 999").starts_with("restricted.containers.lowlevel: "));
    }

    #[test]
    fn unrestricted_projects_ignore_restriction_keys() {
        assert!(allows_network(&project(&[("restricted.networks.access", "br1")]), "br0"));
        assert_eq!(allowed_groups(&project(&[("restricted.cluster.groups", "g")])), None);
        assert!(!is_blocked_by_restriction(&project(&[]), &project::RESTRICTED_BACKUPS));
        assert!(is_blocked_by_restriction(&project(&[("restricted", "true")]), &project::RESTRICTED_BACKUPS));
    }
}
