//! What in the configuration of a virtual machine keeps it from being moved while it runs.

use crate::ClusterState;
use crate::device::{self, Device, DiskBus, DiskIo, NicBus};
use crate::instance::{Instance, Kind};

impl ClusterState {
    /// Says why an instance cannot take its memory to another member. This is for plans: the move itself goes by the
    /// hardware that the machine was started with, which only its member knows.
    pub fn live_move_obstacle(&self, instance: &Instance) -> Option<String> {
        if instance.spec.kind != Kind::VirtualMachine {
            return None;
        }
        self.expanded_devices(&instance.project, &instance.spec).into_iter().find_map(|(name, properties)| {
            let what = match () {
                () if DiskIo::of(&properties).bus == DiskBus::Nvme => "a disk on nvme",
                () if NicBus::of(&properties) == NicBus::Usb => "an interface on usb",
                () if device::parse(&properties).is_ok_and(|device| device == Device::Tpm) => "a TPM",
                () => return None,
            };
            Some(format!("device {name} is {what}, which cannot be moved while the machine runs"))
        })
    }
}
