//! Message-signalled interrupts (MSI-X) of a PCI function (PCI 3.0, section 6.8.2).

use serde::{Deserialize, Serialize};

use crate::device::virtio::{Interrupts, little_endian_number};

/// Bits in the upper byte of the message control register.
const ENABLED: u8 = 0x80;
const ALL_MASKED: u8 = 0x40;
/// A table entry has the message address (8 bytes), the message data (4 bytes) and the vector control (4 bytes).
const ENTRY_BYTES: usize = 16;
/// The offset of the vector control in an entry. Its lowest bit masks the entry's interrupt.
const MASK_OFFSET: usize = 12;

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Msix {
    /// The upper byte of the message control register.
    control: u8,
    /// Each entry, and whether it has an interrupt that waits until it is unmasked.
    entries: Vec<([u8; ENTRY_BYTES], bool)>,
}

impl Msix {
    pub(super) fn new(vector_count: usize) -> Self {
        let mut masked_entry = [0; ENTRY_BYTES];
        masked_entry[MASK_OFFSET] = 1;
        Msix { control: 0, entries: vec![(masked_entry, false); vector_count] }
    }

    /// Returns the message control register, whose lower byte is the number of entries minus one.
    pub(super) fn message_control(&self) -> u16 {
        u16::from_le_bytes([self.entries.len().saturating_sub(1) as u8, self.control])
    }

    pub(super) fn table_bytes(&self) -> Vec<u8> {
        self.entries.iter().flat_map(|(entry, _)| *entry).collect()
    }

    pub(super) fn pending_bits(&self) -> [u8; 8] {
        self.entries.iter().rev().fold(0u64, |bits, (_, is_pending)| bits << 1 | u64::from(*is_pending)).to_le_bytes()
    }

    pub(super) fn set_control(&mut self, control: u8, interrupts: &dyn Interrupts) {
        self.control = control & (ENABLED | ALL_MASKED);
        self.deliver_pending(interrupts);
    }

    /// Writes `data` to the table at `offset`, and delivers the pending interrupts that the write unmasks.
    pub(super) fn write(&mut self, offset: u64, data: &[u8], interrupts: &dyn Interrupts) {
        let table = self.entries.iter_mut().flat_map(|(entry, _)| entry);
        table.skip(offset as usize).zip(data).for_each(|(byte, new_byte)| *byte = *new_byte);
        self.deliver_pending(interrupts);
    }

    /// Raises an interrupt. Does nothing if the table has no such vector.
    pub(super) fn send(&mut self, vector: u16, interrupts: &dyn Interrupts) {
        if let Some((_, is_pending)) = self.entries.get_mut(usize::from(vector)) {
            *is_pending = true;
            self.deliver_pending(interrupts);
        }
    }

    fn deliver_pending(&mut self, interrupts: &dyn Interrupts) {
        for (entry, is_pending) in &mut self.entries {
            if self.control == ENABLED && entry[MASK_OFFSET] & 1 == 0 && std::mem::take(is_pending) {
                interrupts
                    .send_msi(little_endian_number(&entry[..8]), little_endian_number(&entry[8..MASK_OFFSET]) as u32);
            }
        }
    }
}
