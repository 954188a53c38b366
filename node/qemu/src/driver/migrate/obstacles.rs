//! Explains what prevents a running VM from resuming on another member, and how to fix it.
//!
//! In the messages of `resume_obstacle`, "it" is the target member. A VM is "emulated" if it runs without KVM. Its
//! vsock is provided by the host's kernel, by the vsock helper, or not at all.

use super::{HELPER_VSOCK, KERNEL_VSOCK, VmDescription};
use crate::hardware::HostCpu;
use crate::vsock::INSTALL_COMMAND;

/// Rewrites one of QEMU's migration blockers as a message for users.
pub(super) fn explain_blocker(blocker: String) -> String {
    // For Windows guests, QEMU's message advises changing a CPU flag such as 'hv-passthrough'. Users only need to
    // stop the VM and start it again.
    if blocker.contains("'hv-") {
        "an earlier release started it with Hyper-V enlightenments that cannot be migrated: stop it and start it again"
            .into()
    } else {
        blocker
    }
}

/// Whether a VM has more memory than it was started with, and whether it uses KVM.
#[derive(Debug, Clone, Copy)]
pub(super) struct MemoryGrowth {
    pub(super) uses_kvm: bool,
    pub(super) has_grown: bool,
}

impl MemoryGrowth {
    /// Returns why a VM that started with `boot_bytes` of memory cannot migrate, although QEMU reports no blocker. In
    /// an emulated VM, QEMU 10 looks for dirty pages of the added memory at the wrong address, and exits.
    pub(super) fn migration_obstacle(self, boot_bytes: u64) -> Option<String> {
        (self.has_grown && !self.uses_kvm).then(|| {
            let boot_mib = boot_bytes >> 20;
            format!(
                "it is emulated, and has more memory than it started with: restart it, or set limits.memory={boot_mib}MiB"
            )
        })
    }
}

/// Explains why this host cannot resume a VM; `None` if it can. `source_description` describes the running VM, whose
/// `processor` is `None` if it is emulated. `local_description` has this host's QEMU version and vsock provider.
/// `host_cpu` is `None` without KVM.
pub(super) fn resume_obstacle(
    source_description: &VmDescription,
    local_description: &VmDescription,
    host_cpu: Option<&HostCpu>,
) -> Option<String> {
    let version_parts = source_description.machine_type.trim_start_matches("pc-q35-").split_once('.');
    let machine_version =
        version_parts.and_then(|(major, minor)| Some((major.parse::<u32>().ok()?, minor.parse::<u32>().ok()?)));
    if machine_version.is_none_or(|machine_version| machine_version > local_description.qemu_version) {
        let (major, minor) = local_description.qemu_version;
        let machine_type = &source_description.machine_type;
        return Some(format!("its QEMU {major}.{minor} does not know the machine type {machine_type}: upgrade it"));
    }
    if source_description.vsock_provider != local_description.vsock_provider {
        return Some(vsock_mismatch_message(&source_description.vsock_provider, &local_description.vsock_provider));
    }
    match (&source_description.processor, host_cpu) {
        (Some(vm_processor), Some(host_cpu)) => match &source_description.vm_record.cpu {
            Some(cpu) => cpu.incompatibility_with(&host_cpu.model),
            None => vm_processor.describe_missing_flags(&host_cpu.processor, &host_cpu.known_feature_names),
        },
        (None, None) if source_description.qemu_version != local_description.qemu_version => {
            let (major, minor) = source_description.qemu_version;
            Some(format!("the VM is emulated, which needs the same QEMU on both members ({major}.{minor})"))
        }
        (None, None) => None,
        (Some(_), None) => Some("it has no KVM".into()),
        (None, Some(_)) => Some("it has KVM, and the VM is emulated".into()),
    }
}

/// Explains why a host whose vsock differs from the VM's cannot resume it.
fn vsock_mismatch_message(source_provider: &str, local_provider: &str) -> String {
    match (source_provider, local_provider) {
        (KERNEL_VSOCK, _) => "it has no /dev/vhost-vsock, which the VM uses: modprobe vhost_vsock".to_owned(),
        (_, KERNEL_VSOCK) => {
            let reason = "it has /dev/vhost-vsock, which the VM was started without";
            format!("{reason}: modprobe -r vhost_vsock, or load it on both members, then stop and start the VM")
        }
        (HELPER_VSOCK, _) => format!("it has no vhost-device-vsock, which the VM uses: {INSTALL_COMMAND}"),
        (_, _) => {
            let reason = "it has vhost-device-vsock, which the VM was started without";
            format!("{reason}: install that on both members, then stop and start the VM")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::vm_record::VmRecord;
    use crate::hardware::Processor;

    fn processor(vendor: &str, flags: &str, address_bits: u32) -> Processor {
        Processor::parse(&format!(
            "processor\t: 0\nvendor_id\t: {vendor}\nflags\t\t: {flags}\n\
             address sizes\t: {address_bits} bits physical, 48 bits virtual\n"
        ))
    }

    /// Returns the obstacle on a target host whose QEMU offers the features `avx` and `sse` if its processor has them.
    fn resume_obstacle(source: &VmDescription, target: &VmDescription) -> Option<String> {
        let host = target.processor.clone().map(|processor| {
            let flags = serde_json::to_value(&processor).unwrap()["flags"].clone();
            let has = |name: &str| (name.to_owned(), flags.as_array().unwrap().contains(&name.into()));
            HostCpu::new(processor, &["avx", "sse"].map(has).into(), &Default::default())
        });
        super::resume_obstacle(source, target, host.as_ref())
    }

    #[test]
    fn only_the_features_that_a_vm_has_are_needed() {
        let description = |flags: &str, features: &[&str]| {
            let processor = processor("AMD", flags, 43);
            let cpu = Some(processor.to_cpu_model(features.iter().map(|name| (*name).to_owned()).collect()));
            let machine_type = "pc-q35-9.1".into();
            let vm = VmRecord { cpu, ..VmRecord::default() };
            VmDescription {
                machine_type,
                qemu_version: (9, 1),
                processor: Some(processor),
                vsock_provider: KERNEL_VSOCK.into(),
                vm_record: vm,
            }
        };
        let older = description("sse", &[]);
        assert_eq!(resume_obstacle(&description("sse avx", &["sse"]), &older), None);
        let refused = resume_obstacle(&description("sse", &["sse", "hv-time", "mds-no"]), &older).unwrap();
        assert_eq!(refused, "its processor does not support hv-time, mds-no");
    }

    #[test]
    fn a_vm_resumes_only_on_a_compatible_host() {
        let vm = VmRecord::default();
        let source = VmDescription {
            machine_type: "pc-q35-9.1".into(),
            qemu_version: (9, 1),
            processor: Some(processor("AMD", "sse avx", 43)),
            vsock_provider: "kernel".into(),
            vm_record: vm,
        };
        assert_eq!(resume_obstacle(&source, &source), None);
        let newer = VmDescription {
            qemu_version: (10, 0),
            processor: Some(processor("AMD", "avx sse avx2", 48)),
            ..source.clone()
        };
        assert_eq!(resume_obstacle(&source, &newer), None);
        let emulated = VmDescription { processor: None, ..source.clone() };
        let emulated_on_newer_qemu = VmDescription { processor: None, ..newer.clone() };
        for (target, why) in [
            (VmDescription { qemu_version: (8, 2), ..source.clone() }, "does not know the machine type pc-q35-9.1"),
            (VmDescription { vsock_provider: "none".into(), ..source.clone() }, "vsock"),
            (VmDescription { processor: Some(processor("AMD", "sse", 43)), ..source.clone() }, "does not support avx"),
            (
                VmDescription { processor: Some(processor("AMD", "sse avx", 39)), ..source.clone() },
                "of 39 bits, not of 43",
            ),
            (VmDescription { processor: Some(processor("Intel", "sse avx", 43)), ..source.clone() }, "made by Intel"),
            (emulated.clone(), "no KVM"),
        ] {
            let reported = resume_obstacle(&source, &target).unwrap_or_default();
            assert!(reported.contains(why), "{reported}");
        }
        assert_eq!(resume_obstacle(&emulated, &emulated), None);
        assert!(resume_obstacle(&emulated, &emulated_on_newer_qemu).unwrap().contains("the same QEMU"));
        assert!(resume_obstacle(&emulated, &source).unwrap().contains("it has KVM"));
    }

    /// If such a VM were migrated, QEMU would exit, and the VM's memory would be lost.
    #[test]
    fn an_emulated_vm_with_added_memory_cannot_migrate() {
        let reported = |uses_kvm, has_grown| MemoryGrowth { uses_kvm, has_grown }.migration_obstacle(1 << 30);
        assert_eq!([reported(true, true), reported(true, false), reported(false, false)], [None, None, None]);
        assert!(reported(false, true).unwrap().ends_with("restart it, or set limits.memory=1024MiB"));
    }

    #[test]
    fn a_vsock_mismatch_names_its_remedy() {
        for (source, target, remedy) in [
            (KERNEL_VSOCK, HELPER_VSOCK, ": modprobe vhost_vsock"),
            (HELPER_VSOCK, KERNEL_VSOCK, ": modprobe -r vhost_vsock"),
            (HELPER_VSOCK, "none", INSTALL_COMMAND),
            ("none", HELPER_VSOCK, ": install that on both"),
        ] {
            let reported = vsock_mismatch_message(source, target);
            assert!(reported.contains(remedy), "{reported}");
        }
    }

    #[test]
    fn a_hyper_v_blocker_advises_a_restart() {
        // This is QEMU's exact message.
        let why = "'hv-passthrough' CPU flag prevents migration, use explicit set of hv-* flags instead";
        let reported = explain_blocker(why.into());
        assert!(reported.contains("cannot be migrated: stop it and start it again"), "{reported}");
        assert_eq!(explain_blocker("State blocked".into()), "State blocked");
    }
}
