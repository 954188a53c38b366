//! Headroom: the processors and memory that can be added to a running VM.
//!
//! ```text
//!   processors   the VM starts with empty slots for them
//!   memory       a virtio-mem device, from which the guest takes small blocks, and to which it returns them
//! ```
//! Memory modules (DIMMs) would need slots, could only be removed whole, and would count towards the balloon before the
//! guest uses them. Also, the virtio-mem device is configured identically on every host that the VM migrates to,
//! however much memory the guest has taken from it.
//!
//! Emulated VMs have no memory headroom. When their memory is migrated or saved, QEMU 10 looks for dirty pages of the
//! additional memory at the wrong address, and exits.
//!
//! A VM keeps the hardware layout that was recorded for it. If that record has no headroom, the VM gets none.

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::LaunchSettings;
use super::arguments::{Arguments, memory_backend};

/// The id of the virtio-mem device and of its memory backend.
pub(crate) const VIRTIO_MEM_ID: &str = "more-memory";
/// Guests take and return memory in multiples of this.
const BLOCK_BYTES: u64 = 2 << 20;
/// Linux manages memory in multiples of this.
const SECTION_BYTES: u64 = 128 << 20;
/// VMs with less memory get no memory headroom. Linux would reserve 64 MiB of their memory as bounce buffers, for
/// devices that cannot address the additional memory.
const MIN_MEMORY_FOR_GROWTH: u64 = 1 << 30;
/// Maximum additional memory, as a multiple of the boot memory. It is limited because Linux allocates the metadata for
/// added pages from the boot memory.
const MAX_GROWTH_FACTOR: u64 = 3;
/// Bytes of physical address space that are left for devices, and for the gaps before them.
const DEVICE_ADDRESS_SPACE: u64 = 64 << 30;
/// Maximum number of CPU slots, unless `limits.cpu` asks for more.
const MAX_DEFAULT_SLOTS: u32 = 64;

/// The limits within which a running VM can grow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Headroom {
    /// Maximum number of CPUs.
    #[serde(rename = "processors")]
    pub(crate) max_vcpu_count: u32,
    /// Maximum memory in addition to the boot memory, in bytes.
    #[serde(rename = "memory")]
    pub(crate) max_hotplug_bytes: u64,
}

/// How many slots for processors a VM gets on this host.
pub(crate) fn default_processor_slots() -> u32 {
    let processors = basalt_runtime::block_in_place(std::thread::available_parallelism).map_or(1, |count| count.get());
    u32::try_from(processors).unwrap_or(u32::MAX).min(MAX_DEFAULT_SLOTS)
}

/// Returns the number of CPU slots for a VM that had `previous_slots`, and starts with `processors` CPUs. A number of
/// slots above `MAX_DEFAULT_SLOTS` can only come from an earlier value of `limits.cpu`. It is not kept, because the
/// firmware takes minutes to boot with hundreds of slots.
pub(crate) fn next_processor_slots(previous_slots: u32, processors: u32) -> u32 {
    let retained_slots = if previous_slots > MAX_DEFAULT_SLOTS { default_processor_slots() } else { previous_slots };
    retained_slots.max(processors)
}

impl Headroom {
    /// Returns the headroom of a VM with `processors` slots and `memory` bytes of boot memory. `address_bits` is the
    /// width of its physical addresses; `None` if it is emulated.
    pub(crate) fn at_start(processors: u32, memory: u64, address_bits: Option<u32>) -> Self {
        let Some(address_bits) = address_bits else {
            return Headroom { max_vcpu_count: processors, max_hotplug_bytes: 0 };
        };
        let address_space_bytes = 1_u64.checked_shl(address_bits).unwrap_or(u64::MAX);
        let free_bytes = address_space_bytes.saturating_sub(DEVICE_ADDRESS_SPACE).saturating_sub(memory);
        let extra_memory =
            if memory < MIN_MEMORY_FOR_GROWTH { 0 } else { memory.saturating_mul(MAX_GROWTH_FACTOR).min(free_bytes) };
        Headroom { max_vcpu_count: processors, max_hotplug_bytes: extra_memory / SECTION_BYTES * SECTION_BYTES }
    }

    /// How much of the requested additional memory the VM gets.
    pub(crate) fn grantable_bytes(self, requested_bytes: u64) -> u64 {
        requested_bytes.min(self.max_hotplug_bytes) / BLOCK_BYTES * BLOCK_BYTES
    }

    /// Adds the virtio-mem device and its backend, if there is memory headroom.
    pub(super) fn add_virtio_mem(self, arguments: &mut Arguments, settings: &LaunchSettings<'_>) {
        if self.max_hotplug_bytes == 0 {
            return;
        }
        let mut backend = memory_backend(VIRTIO_MEM_ID, self.max_hotplug_bytes, settings);
        if !settings.devices.shares_memory() {
            // Otherwise the kernel would count the whole headroom as committed, and refuse more than the host has.
            backend["reserve"] = false.into();
        }
        arguments.option("-object", backend.to_string());
        let device = json!({ "driver": "virtio-mem-pci", "id": VIRTIO_MEM_ID, "memdev": VIRTIO_MEM_ID, "block-size": BLOCK_BYTES });
        // The other built-in devices, such as the balloon, are the functions 0 to 6 on the same PCIe port.
        let port = 0;
        let function = 7;
        arguments.pci_function(port, function, device);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_stay_unless_they_are_far_too_many() {
        assert_eq!([next_processor_slots(16, 2), next_processor_slots(2, 4)], [16, 4]);
        assert_eq!([next_processor_slots(500, 500), next_processor_slots(500, 1)], [500, default_processor_slots()]);
    }

    #[test]
    fn memory_headroom_fits_into_the_physical_address_space() {
        let headroom_mib = |memory_mib: u64, address_bits| {
            Headroom::at_start(2, memory_mib << 20, Some(address_bits)).max_hotplug_bytes >> 20
        };
        assert_eq!([headroom_mib(1024, 46), headroom_mib(1500, 46)], [3072, 4480]);
        assert_eq!(headroom_mib(1023, 46), 0, "it would miss what Linux sets aside");
        let headroom_gib = |memory_gib: u64, address_bits| headroom_mib(memory_gib << 10, address_bits) >> 10;
        assert_eq!(
            [headroom_gib(100, 39), headroom_gib(200, 39), headroom_gib(8, 36), headroom_gib(500, 40)],
            [300, 248, 0, 460]
        );
        // An unknown address width (0), and an impossible one (200), which only a forged record can have.
        assert_eq!([headroom_gib(8, 0), headroom_gib(8, 200)], [0, 24]);
        assert_eq!(
            Headroom::at_start(2, 8 << 30, None),
            Headroom { max_vcpu_count: 2, max_hotplug_bytes: 0 },
            "it is emulated"
        );
        let headroom = Headroom { max_vcpu_count: 2, max_hotplug_bytes: 1 << 30 };
        assert_eq!([5 << 20, 2 << 30].map(|wanted| headroom.grantable_bytes(wanted)), [4 << 20, 1 << 30]);
    }
}
