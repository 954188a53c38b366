//! Rules for the configuration of a VM that the API, the scheduler and the agent all check. They may change between
//! releases, so apply must not use them.

use crate::ClusterState;
use crate::device::{self, Device, DiskBus, DiskIo, NicBus};
use crate::instance::{Config, Instance, Kind};
use crate::keys::instance::{
    LIMITS_MEMORY_HUGEPAGES, LIMITS_MEMORY_MERGE, SECURITY_CSM, SECURITY_SECUREBOOT, VOLATILE_VM_MIGRATES_PAUSED,
};
use crate::microvm::{self, Fault};

/// Why a paused VM cannot be migrated if its vsock device is provided by the helper program `vhost-device-vsock`
/// instead of the kernel.
pub const VSOCK_NEEDS_RUNNING_GUEST: &str = "only a running guest can release the device of vhost-device-vsock";

/// Returns the refusal to move a paused VM that cannot be migrated because of `obstacle`.
pub fn paused_move_refusal(obstacle: &str) -> String {
    format!("it is paused, and a move would discard its memory ({obstacle}): resume or stop it first")
}

/// Returns the keys that contradict another key, each as the path of its field and a message.
pub fn key_conflicts(config: &Config) -> Vec<Fault> {
    let mut faults = Vec::new();
    if SECURITY_CSM.of(config) && SECURITY_SECUREBOOT.of(config) && !microvm::is_microvm(config) {
        let why = format!("a BIOS has no secure boot: set {SECURITY_SECUREBOOT}=false, too");
        faults.push((format!("config.{SECURITY_CSM}"), why));
    }
    if LIMITS_MEMORY_MERGE.of(config) && LIMITS_MEMORY_HUGEPAGES.of(config) {
        let why = format!("a member cannot merge huge pages: unset this or {LIMITS_MEMORY_HUGEPAGES}");
        faults.push((format!("config.{LIMITS_MEMORY_MERGE}"), why));
    }
    faults
}

/// A device whose state cannot be saved. It blocks live migration, stateful stops and stateful snapshots.
#[derive(Debug, Clone, Copy)]
pub struct UnsavableDevice {
    pub description: &'static str,
    pub remedy: &'static str,
}

impl UnsavableDevice {
    pub const TPM: Self = Self { description: "a TPM", remedy: "remove the TPM" };

    /// Returns `None` if the state of the device can be saved.
    pub fn of(device_config: &Config) -> Option<Self> {
        let tpm = device::parse(device_config).is_ok_and(|device| device == Device::Tpm).then_some(Self::TPM);
        Self::for_disk_bus(DiskIo::of(device_config).bus).or(Self::for_nic_bus(NicBus::of(device_config))).or(tpm)
    }

    pub fn for_disk_bus(bus: DiskBus) -> Option<Self> {
        (bus == DiskBus::Nvme).then_some(Self { description: "a disk on nvme", remedy: "choose another io.bus" })
    }

    pub fn for_nic_bus(bus: NicBus) -> Option<Self> {
        (bus == NicBus::Usb).then_some(Self { description: "an interface on usb", remedy: "choose another io.bus" })
    }

    /// Returns the reason to give for the device `name`.
    pub fn reason(self, name: &str) -> String {
        format!("device {name} is {}, whose state cannot be saved or migrated: {}", self.description, self.remedy)
    }
}

impl ClusterState {
    /// Returns why a paused VM must stay on its member; `None` if it can be moved, and for other instances. The plan of
    /// a move and the move itself both use this check.
    pub fn paused_migration_blocker(&self, instance: &Instance) -> Option<String> {
        // `can_move_paused` checks only that this is a settled VM that its user has paused, and that the feature level
        // supports moving such VMs.
        if !self.can_move_paused(instance) {
            return None;
        }
        // The key records whether the VM could be migrated without being resumed, when it was last paused.
        let obstacle = match VOLATILE_VM_MIGRATES_PAUSED.of(&instance.spec.config) {
            Some(true) => self.live_migration_blocker(instance)?,
            Some(false) => VSOCK_NEEDS_RUNNING_GUEST.to_owned(),
            None => "it was paused before the cluster was upgraded".to_owned(),
        };
        Some(paused_move_refusal(&obstacle))
    }

    /// Returns why a VM cannot be migrated live, judged by its configuration. This is for planning: the migration
    /// itself checks the hardware that the VM was started with, which only its member knows.
    pub fn live_migration_blocker(&self, instance: &Instance) -> Option<String> {
        if instance.spec.kind != Kind::VirtualMachine {
            return None;
        }
        let devices = self.expanded_devices(&instance.project, &instance.spec);
        devices.into_iter().find_map(|(name, device_config)| Some(UnsavableDevice::of(&device_config)?.reason(&name)))
    }
}
