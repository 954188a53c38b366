//! Checks an instance's requirements before it starts, including those that its image declares. Without the check, an
//! old guest OS that needs cgroup v1, for example, would hang in its init process with no message.

use basalt_model::instance::{Config, Engine, Instance, Kind};
use basalt_model::keys::instance::{
    HARDWARE_NESTED, IMAGE, SECURITY_NESTING, SECURITY_PRIVILEGED, SECURITY_SECUREBOOT,
};
use basalt_model::keys::parse::{is_false, is_true};
use basalt_model::member::VmCapabilities;
use basalt_model::vm_rules::key_conflicts;
use basalt_model::{ClusterState, microvm};
use basalt_runtime::fs;
use basalt_step::StepError;

/// Exists if the host has control groups of version 1 for systemd.
const SYSTEMD_CGROUP_V1: &str = "/sys/fs/cgroup/systemd";

/// Capabilities of the instance's member.
#[derive(Debug, Clone, Copy)]
struct HostCapabilities {
    has_cgroup_v1: bool,
    /// What the member has announced about its support for VMs.
    vm_capabilities: Option<VmCapabilities>,
    runs_microvms: bool,
}

/// Refuses to start an instance with unmet requirements.
pub(super) fn check(view: &ClusterState, instance: &Instance) -> Result<(), StepError> {
    let config = view.expanded_config(&instance.project, &instance.spec);
    let devices = view.expanded_devices(&instance.project, &instance.spec);
    // The keys and devices that conflict with the instance's `vm.engine`.
    if let Some((field, reason)) = microvm::engine_conflicts(&instance.spec, &config, &devices).into_iter().next() {
        return Err(StepError::Refused(format!("{field}: {reason}")));
    }
    let mut pools = view.volume_disks(&instance.project, &instance.spec).into_iter().map(|(_, disk)| disk.pool);
    let is_microvm = instance.spec.kind == Kind::VirtualMachine && microvm::is_microvm(&config);
    if is_microvm && (view.is_shared_volume(instance.id) || pools.any(|pool| view.is_shared_pool(&pool))) {
        return Err(StepError::Refused(format!("a microVM has no disks in shared pools: {}", microvm::USE_QEMU_HINT)));
    }
    let announcement = instance.placement.owner().and_then(|(owner, _)| Some(&view.members.get(&owner)?.announced));
    let host = HostCapabilities {
        has_cgroup_v1: fs::exists(SYSTEMD_CGROUP_V1),
        vm_capabilities: announcement.and_then(|announcement| announcement.vm_capabilities),
        runs_microvms: announcement
            .is_none_or(|announcement| announcement.engine_versions.contains_key(Engine::Vmm.as_str())),
    };
    unmet_requirement(instance.spec.kind, &config, host).map_or(Ok(()), |message| Err(StepError::Refused(message)))
}

fn unmet_requirement(
    kind: Kind,
    config: &Config,
    HostCapabilities { has_cgroup_v1, vm_capabilities, runs_microvms }: HostCapabilities,
) -> Option<String> {
    let image_requires = |name: &str, value_matches: fn(&str) -> bool| {
        config.get(&IMAGE.key_for(format_args!("requirements.{name}"))).is_some_and(|value| value_matches(value))
    };
    // The first VM key that cannot be combined with another key of the configuration.
    let conflict = key_conflicts(config).into_iter().next();
    match kind {
        // A microVM has no firmware, so the other checks do not apply.
        Kind::VirtualMachine if microvm::is_microvm(config) => (!runs_microvms).then(|| {
            format!(
                "this member cannot run microVMs, which need working KVM and basalt-vmm: {}",
                microvm::USE_QEMU_HINT
            )
        }),
        Kind::VirtualMachine if image_requires("secureboot", is_false) && SECURITY_SECUREBOOT.of(config) => {
            Some(format!("its image does not support secure boot: set {SECURITY_SECUREBOOT}=false"))
        }
        Kind::VirtualMachine if conflict.is_some() => conflict.map(|(field, reason)| format!("{field}: {reason}")),
        Kind::VirtualMachine
            if HARDWARE_NESTED.of(config) && vm_capabilities.is_some_and(|host| !host.supports_nesting) =>
        {
            Some(format!(
                "{HARDWARE_NESTED}: this member has no nested virtualisation: load kvm_intel or kvm_amd with \
                 nested=1, or move the VM"
            ))
        }
        Kind::Container if image_requires("cgroup", |version| version == "v1") && !has_cgroup_v1 => Some(
            "its image requires control groups v1, which this member does not have: use a newer release of the \
             guest OS, or boot the member with systemd.unified_cgroup_hierarchy=0"
                .to_owned(),
        ),
        Kind::Container if image_requires("nesting", is_true) && !SECURITY_NESTING.of(config) => {
            Some(format!("its image needs nesting: set {SECURITY_NESTING}=true"))
        }
        Kind::Container if image_requires("privileged", is_false) && SECURITY_PRIVILEGED.of(config) => {
            Some(format!("its image does not run as a privileged container: unset {SECURITY_PRIVILEGED}"))
        }
        Kind::VirtualMachine | Kind::Container => None,
    }
}

#[cfg(test)]
mod tests {
    use basalt_model::testing::map;

    use super::*;

    #[test]
    fn what_the_image_needs_is_there_or_named() {
        let container = Kind::Container;
        let vm = Kind::VirtualMachine;
        // Each case has two configuration keys and a part of the expected message, which is empty if all is well.
        for (kind, needs, given, reported) in [
            (container, ("image.requirements.cgroup", "v1"), ("user.x", ""), "systemd.unified_cgroup_hierarchy=0"),
            (container, ("image.requirements.nesting", "true"), ("user.x", ""), "set security.nesting=true"),
            (container, ("image.requirements.nesting", "true"), ("security.nesting", "true"), ""),
            (
                container,
                ("image.requirements.privileged", "false"),
                ("security.privileged", "true"),
                "unset security.privileged",
            ),
            (container, ("image.requirements.privileged", "false"), ("user.x", ""), ""),
            (vm, ("image.requirements.secureboot", "false"), ("user.x", ""), "set security.secureboot=false"),
            (vm, ("image.requirements.secureboot", "false"), ("security.secureboot", "false"), ""),
            (vm, ("image.requirements.cgroup", "v1"), ("user.x", ""), ""),
            (vm, ("vm.engine", "micro"), ("user.x", ""), "use vm.engine=qemu"),
            (vm, ("hardware.nested", "true"), ("user.x", ""), "nested=1"),
            (vm, ("security.csm", "true"), ("user.x", ""), "set security.secureboot=false"),
            (vm, ("security.csm", "true"), ("security.secureboot", "false"), ""),
            (vm, ("limits.memory.merge", "true"), ("limits.memory.hugepages", "true"), "cannot merge huge pages"),
            (vm, ("limits.memory.merge", "true"), ("user.x", ""), ""),
            (container, ("image.requirements.secureboot", "false"), ("user.x", ""), ""),
        ] {
            let host = HostCapabilities {
                has_cgroup_v1: false,
                vm_capabilities: Some(VmCapabilities::default()),
                runs_microvms: false,
            };
            let unmet_requirement = unmet_requirement(kind, &map(&[needs, given]), host);
            assert_eq!(unmet_requirement.is_none(), reported.is_empty(), "{needs:?} {given:?}");
            assert!(unmet_requirement.unwrap_or_default().contains(reported), "{needs:?} {given:?}");
        }
        let host = HostCapabilities { has_cgroup_v1: true, vm_capabilities: None, runs_microvms: true };
        assert_eq!(unmet_requirement(vm, &map(&[("vm.engine", "micro"), ("security.csm", "true")]), host), None);
        assert_eq!(unmet_requirement(container, &map(&[("image.requirements.cgroup", "v1")]), host), None);
        assert_eq!(unmet_requirement(vm, &map(&[("hardware.nested", "true")]), host), None);
    }
}
