//! The configuration space of a PCI function (PCI 3.0, chapter 6). It has one BAR, which reports its size but cannot be
//! relocated.

use serde::{Deserialize, Serialize};

use crate::device::virtio::DeviceKind;
use crate::layout::{DEVICE_WINDOW, Slot};

/// Offsets in the BAR.
pub(super) const COMMON_CONFIG_OFFSET: u64 = 0;
pub(super) const ISR_OFFSET: u64 = 0x100;
pub(super) const DEVICE_CONFIG_OFFSET: u64 = 0x200;
pub(super) const NOTIFY_OFFSET: u64 = 0x1000;
pub(super) const MSIX_TABLE: u64 = 0x2000;
pub(super) const MSIX_PENDING: u64 = 0x3000;

const VIRTIO_VENDOR_ID: u32 = 0x1af4;
/// Offsets in the configuration space.
const COMMAND_REGISTER: u64 = 0x04;
const BAR_REGISTER: u64 = 0x10;
const FIRST_CAPABILITY: u32 = 0x40;
const MSIX_CAPABILITY: u32 = 0x90;
/// The Capabilities List bit of the status register, within the word that also holds the command register.
const HAS_CAPABILITIES: u32 = 1 << 20;

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct ConfigSpace {
    command: u16,
    /// Whether the guest has asked for the size of the BAR.
    #[serde(rename = "is_sizing")]
    is_sizing_bar: bool,
}

impl ConfigSpace {
    /// Returns the configuration space: the header, in the first 16 words, followed by the capabilities.
    pub(super) fn to_bytes(&self, kind: DeviceKind, slot: Slot, msix_control: u16) -> Vec<u8> {
        let mut words = vec![0; FIRST_CAPABILITY as usize / 4];
        // The vendor ID and the device ID, which for virtio is 0x1040 plus the device type.
        words[0] = VIRTIO_VENDOR_ID | (0x1040 + u32::from(kind.id)) << 16;
        words[1] = u32::from(self.command) | HAS_CAPABILITIES;
        // Revision 1, and the class code.
        words[2] = 1 | u32::from(kind.class) << 16;
        // BAR 0, whose size is `DEVICE_WINDOW`.
        words[4] = if self.is_sizing_bar { !(DEVICE_WINDOW - 1) } else { slot.bar_address() };
        // The subsystem vendor ID and the subsystem ID.
        words[11] = VIRTIO_VENDOR_ID | 0x1100 << 16;
        words[13] = FIRST_CAPABILITY;
        // The virtio capabilities, of 20 bytes each. The first word holds the capability ID (0x09, vendor-specific),
        // the offset of the next capability, the length, and the type of the virtio structure. The next words hold the
        // BAR number (0), and the offset and length (0x100) of the structure in the BAR. The last word is the
        // notification multiplier, which is 0 because all queues have the same notification address.
        for (structure_type, offset) in
            [(1, COMMON_CONFIG_OFFSET), (2, NOTIFY_OFFSET), (3, ISR_OFFSET), (4, DEVICE_CONFIG_OFFSET)]
        {
            let next_capability = FIRST_CAPABILITY + 20 * structure_type;
            words.extend([0x09 | next_capability << 8 | 20 << 16 | structure_type << 24, 0, offset as u32, 0x100, 0]);
        }
        // The MSI-X capability (ID 0x11), with the offsets of its table and its pending bits in BAR 0.
        words.extend([0x11 | u32::from(msix_control) << 16, MSIX_TABLE as u32, MSIX_PENDING as u32]);
        words.into_iter().flat_map(u32::to_le_bytes).collect()
    }

    /// Handles a write by the guest. Returns the upper byte of MSI-X's message control register, if `data` covers it.
    pub(super) fn write(&mut self, offset: u64, data: &[u8]) -> Option<u8> {
        match (offset, data) {
            (COMMAND_REGISTER, [low, high, ..]) => self.command = u16::from_le_bytes([*low, *high]),
            // The guest asks for the size of a BAR by writing ones to its address bits.
            (BAR_REGISTER, [_, _, 0xff, 0xff]) => self.is_sizing_bar = true,
            (BAR_REGISTER, _) => self.is_sizing_bar = false,
            _ => {}
        }
        data.get((u64::from(MSIX_CAPABILITY) + 3).checked_sub(offset)? as usize).copied()
    }
}
