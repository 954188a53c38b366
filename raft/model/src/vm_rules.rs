//! Rules for the configuration of a VM that the API, the scheduler and the agent all check. They may change between
//! releases, so apply must not use them.

use crate::ClusterState;
use crate::device::{self, Device, DiskBus, DiskIo, NicBus};
use crate::instance::{Config, Instance, Kind};
use crate::keys::instance::{LIMITS_MEMORY_HUGEPAGES, LIMITS_MEMORY_MERGE, SECURITY_CSM, SECURITY_SECUREBOOT};
use crate::microvm::{self, Fault};

/// Returns the keys that contradict another key.
pub fn key_conflicts(config: &Config) -> Vec<Fault> {
    let mut faults = Vec::new();
    if SECURITY_CSM.of(config) && SECURITY_SECUREBOOT.of(config) && !microvm::is_chosen(config) {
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
    /// Returns `None` if the state of the device can be saved.
    pub fn of(properties: &Config) -> Option<Self> {
        let (description, remedy) = if DiskIo::of(properties).bus == DiskBus::Nvme {
            ("a disk on nvme", "choose another io.bus")
        } else if NicBus::of(properties) == NicBus::Usb {
            ("an interface on usb", "choose another io.bus")
        } else if device::parse(properties).is_ok_and(|device| device == Device::Tpm) {
            ("a TPM", "remove the TPM")
        } else {
            return None;
        };
        Some(UnsavableDevice { description, remedy })
    }
}

impl ClusterState {
    /// Returns why a VM cannot be migrated live. This is for plans: the migration itself checks the hardware that the
    /// VM was started with, which only its member knows.
    pub fn live_migration_blocker(&self, instance: &Instance) -> Option<String> {
        if instance.spec.kind != Kind::VirtualMachine {
            return None;
        }
        self.expanded_devices(&instance.project, &instance.spec).into_iter().find_map(|(name, properties)| {
            let what = UnsavableDevice::of(&properties)?.description;
            Some(format!("device {name} is {what}, which does not support live migration"))
        })
    }
}
