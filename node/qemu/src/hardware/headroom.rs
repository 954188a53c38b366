//! What a running VM can gain besides devices: processors and memory.
//!
//! ```text
//!   processors   the VM starts with empty slots for them
//!   memory       a virtio-mem device, from which the guest takes small blocks, and to which it returns them
//! ```
//! Memory modules would need slots, could only be removed whole, and would count towards the balloon before the guest
//! uses them. The device is also the same on every owner of a VM, however much the guest has taken.
//!
//! Emulated VMs have no headroom. When their memory is migrated or saved, QEMU 10 looks for dirty pages of the
//! additional memory in the wrong place, and exits.
//!
//! VMs whose hardware was recorded without headroom have none.

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::Setup;
use super::arguments::{Arguments, memory_backend};

/// The device for more memory, and the memory behind it.
pub(crate) const MORE_MEMORY: &str = "more-memory";
/// Guests take and return memory in multiples of this.
const BLOCK: u64 = 2 << 20;
/// Linux manages memory in multiples of this.
const SECTION: u64 = 128 << 20;
/// VMs with less memory get no more while they run: Linux would reserve 64 MiB for devices that cannot address it.
const LEAST_MEMORY: u64 = 1 << 30;
/// How much a VM can get, as a multiple of what it starts with. What Linux needs to manage new memory, it takes from that.
const GROWTH: u64 = 3;
/// Addresses that are left for devices, and for gaps before them.
const DEVICES: u64 = 64 << 30;
/// The most slots for processors that a VM gets by itself.
const PROCESSORS: u32 = 64;

/// The limits within which a running VM can grow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Headroom {
    /// The most processors that it can have.
    pub(crate) processors: u32,
    /// The most memory that it can have besides that of its start, in bytes.
    pub(crate) memory: u64,
}

/// How many slots for processors a VM gets on this host.
pub(crate) fn processor_slots_here() -> u32 {
    let processors = basalt_runtime::block_in_place(std::thread::available_parallelism).map_or(1, |count| count.get());
    u32::try_from(processors).unwrap_or(u32::MAX).min(PROCESSORS)
}

/// How many slots for processors a VM starts with if it had `before`. More than any VM gets by itself come from its
/// limit at that time. With hundreds, firmware takes minutes, so they do not outlast that limit.
pub(crate) fn processor_slots(before: u32, processors: u32) -> u32 {
    let kept = if before > PROCESSORS { processor_slots_here() } else { before };
    kept.max(processors)
}

impl Headroom {
    /// That of a VM that has `processors` slots, and starts with `memory` bytes. Its physical addresses have
    /// `address_bits`; `None` if it is emulated.
    pub(crate) fn at_start(processors: u32, memory: u64, address_bits: Option<u32>) -> Self {
        let Some(address_bits) = address_bits else { return Headroom { processors, memory: 0 } };
        let addresses = 1_u64.checked_shl(address_bits).unwrap_or(u64::MAX);
        let free = addresses.saturating_sub(DEVICES).saturating_sub(memory);
        let more = if memory < LEAST_MEMORY { 0 } else { memory.saturating_mul(GROWTH).min(free) };
        Headroom { processors, memory: more / SECTION * SECTION }
    }

    /// How much of the requested additional memory the VM gets.
    pub(crate) fn grants(self, wanted: u64) -> u64 {
        wanted.min(self.memory) / BLOCK * BLOCK
    }

    /// Adds the device for more memory.
    pub(super) fn add(self, out: &mut Arguments, setup: &Setup<'_>) {
        if self.memory == 0 {
            return;
        }
        let mut backend = memory_backend(MORE_MEMORY, self.memory, setup);
        if !setup.devices.shares_memory() {
            // The kernel would count all of it as in use, and refuse more than the host has.
            backend["reserve"] = false.into();
        }
        out.option("-object", backend.to_string());
        let device =
            json!({ "driver": "virtio-mem-pci", "id": MORE_MEMORY, "memdev": MORE_MEMORY, "block-size": BLOCK });
        out.function(0, 7, device);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_stay_unless_they_are_far_too_many() {
        assert_eq!([processor_slots(16, 2), processor_slots(2, 4)], [16, 4]);
        assert_eq!([processor_slots(500, 500), processor_slots(500, 1)], [500, processor_slots_here()]);
    }

    #[test]
    fn memory_grows_within_the_addresses_of_the_processor() {
        let more = |memory: u64, bits| Headroom::at_start(2, memory << 20, Some(bits)).memory >> 20;
        assert_eq!([more(1024, 46), more(1500, 46)], [3072, 4480]);
        assert_eq!(more(1023, 46), 0, "it would miss what Linux sets aside");
        let gib = |memory: u64, bits| more(memory << 10, bits) >> 10;
        assert_eq!([gib(100, 39), gib(200, 39), gib(8, 36), gib(500, 40)], [300, 248, 0, 460]);
        // What is not known, and what only a forged record holds.
        assert_eq!([gib(8, 0), gib(8, 200)], [0, 24]);
        assert_eq!(Headroom::at_start(2, 8 << 30, None), Headroom { processors: 2, memory: 0 }, "it is emulated");
        let headroom = Headroom { processors: 2, memory: 1 << 30 };
        assert_eq!([5 << 20, 2 << 30].map(|wanted| headroom.grants(wanted)), [4 << 20, 1 << 30]);
    }
}
