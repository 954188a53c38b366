//! Message-signalled interrupts of a function (PCI 3.0, section 6.8.2).

use serde::{Deserialize, Serialize};

use crate::device::virtio::{Interrupts, number};

/// In the upper byte of the message control.
const ENABLED: u8 = 0x80;
const ALL_MASKED: u8 = 0x40;
const ENTRY: usize = 16;
/// The byte of an entry whose lowest bit masks it.
const MASK: usize = 12;

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Msix {
    control: u8,
    /// Each entry, and whether it has an interrupt that waits until it is unmasked.
    entries: Vec<([u8; ENTRY], bool)>,
}

impl Msix {
    pub(super) fn new(vectors: usize) -> Self {
        let mut masked = [0; ENTRY];
        masked[MASK] = 1;
        Msix { control: 0, entries: vec![(masked, false); vectors] }
    }

    pub(super) fn control(&self) -> u16 {
        u16::from_le_bytes([self.entries.len().saturating_sub(1) as u8, self.control])
    }

    pub(super) fn table(&self) -> Vec<u8> {
        self.entries.iter().flat_map(|(entry, _)| *entry).collect()
    }

    pub(super) fn pending(&self) -> [u8; 8] {
        self.entries.iter().rev().fold(0u64, |bits, (_, waits)| bits << 1 | u64::from(*waits)).to_le_bytes()
    }

    pub(super) fn set_control(&mut self, control: u8, to: &dyn Interrupts) {
        self.control = control & (ENABLED | ALL_MASKED);
        self.deliver(to);
    }

    pub(super) fn write(&mut self, offset: u64, data: &[u8], to: &dyn Interrupts) {
        let table = self.entries.iter_mut().flat_map(|(entry, _)| entry);
        table.skip(offset as usize).zip(data).for_each(|(byte, new)| *byte = *new);
        self.deliver(to);
    }

    /// Does nothing for a vector that it does not have.
    pub(super) fn send(&mut self, vector: u16, to: &dyn Interrupts) {
        if let Some((_, waits)) = self.entries.get_mut(usize::from(vector)) {
            *waits = true;
            self.deliver(to);
        }
    }

    fn deliver(&mut self, to: &dyn Interrupts) {
        for (entry, waits) in &mut self.entries {
            if self.control == ENABLED && entry[MASK] & 1 == 0 && std::mem::take(waits) {
                to.message(number(&entry[..8]), number(&entry[8..MASK]) as u32);
            }
        }
    }
}
