//! The registers that all virtio devices have (VIRTIO 1.2, section 4.1.4.3). The driver is the guest's virtio driver.

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};
use virtio_queue::{Queue, QueueState, QueueT};

use crate::device::virtio::{DeviceKind, little_endian_number};
use crate::memory::Memory;

/// The feature bit `VIRTIO_F_EVENT_IDX`.
pub(super) const EVENT_INDEX: u64 = 1 << 29;
// Bits of the device status register.
const DRIVER_OK: u8 = 4;
const FEATURES_OK: u8 = 8;
/// The MSI-X vector that disables an interrupt.
const NO_VECTOR: u16 = 0xffff;

// Offsets of the writable registers in `virtio_pci_common_cfg`.
const DEVICE_FEATURE_SELECT_OFFSET: u64 = 0x00;
const DRIVER_FEATURE_SELECT_OFFSET: u64 = 0x08;
const DRIVER_FEATURE_OFFSET: u64 = 0x0c;
const CONFIG_VECTOR_OFFSET: u64 = 0x10;
const STATUS_OFFSET: u64 = 0x14;
const QUEUE_SELECT_OFFSET: u64 = 0x16;
const QUEUE_SIZE_OFFSET: u64 = 0x18;
const QUEUE_VECTOR_OFFSET: u64 = 0x1a;
const QUEUE_ENABLE_OFFSET: u64 = 0x1c;
/// Offset of the addresses of the selected queue.
const QUEUE_ADDRESSES_OFFSET: u64 = 0x20;

/// The settings of a queue, as the driver has written them.
#[derive(Clone, Default, Serialize, Deserialize)]
struct QueueSetup {
    size: u16,
    vector: u16,
    is_enabled: bool,
    /// Addresses of the descriptor table, the available ring and the used ring.
    addresses: [u8; 24],
}

/// The effect of a register write on the device.
pub(super) enum WriteEffect {
    Reset,
    QueueEnabled(usize),
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct CommonConfig {
    /// The feature select registers: the 32-bit half of the device's features that is read, and the half of the
    /// driver's features that is written.
    #[serde(rename = "halves")]
    feature_selectors: [u32; 2],
    #[serde(rename = "features")]
    driver_features: u64,
    config_vector: u16,
    status: u8,
    generation: u8,
    /// The index of the selected queue.
    #[serde(rename = "selected")]
    selected_queue: u16,
    queues: Vec<QueueSetup>,
}

impl CommonConfig {
    pub(super) fn new(kind: DeviceKind) -> Self {
        let queue = QueueSetup { size: kind.queue_size, vector: NO_VECTOR, ..QueueSetup::default() };
        CommonConfig { config_vector: NO_VECTOR, queues: vec![queue; kind.queue_count], ..CommonConfig::default() }
    }

    /// Returns the features that the driver uses; `None` until the driver has finished initializing the device.
    pub(super) fn accepted_features(&self) -> Option<u64> {
        (self.status & (DRIVER_OK | FEATURES_OK) == DRIVER_OK | FEATURES_OK).then_some(self.driver_features)
    }

    pub(super) fn queue_count(&self) -> usize {
        self.queues.len()
    }

    pub(super) fn is_queue_enabled(&self, index: usize) -> bool {
        self.queues[index].is_enabled
    }

    pub(super) fn queue_vector(&self, index: usize) -> u16 {
        self.queues[index].vector
    }

    /// Records a change of the device's configuration. Returns the MSI-X vector with which to notify the driver, or
    /// `None` if the driver has not finished initializing the device.
    pub(super) fn bump_config_generation(&mut self) -> Option<u16> {
        self.generation = self.generation.wrapping_add(1);
        self.accepted_features().map(|_| self.config_vector)
    }

    /// Returns the contents of all registers, in the layout of `virtio_pci_common_cfg`.
    pub(super) fn to_bytes(&self, offered_features: u64) -> Vec<u8> {
        let feature_word = |features: u64, half: u32| if half < 2 { (features >> (32 * half)) as u32 } else { 0 };
        let [device_half, driver_half] = self.feature_selectors;
        let words = [
            device_half,
            feature_word(offered_features, device_half),
            driver_half,
            feature_word(self.driver_features, driver_half),
        ];
        let queue = self.queues.get(usize::from(self.selected_queue)).cloned().unwrap_or_default();
        let status_and_generation = u16::from_le_bytes([self.status, self.generation]);
        let device_fields = [self.config_vector, self.queues.len() as u16, status_and_generation, self.selected_queue];
        let queue_notify_offset = 0;
        let queue_fields = [queue.size, queue.vector, queue.is_enabled.into(), queue_notify_offset];
        words
            .into_iter()
            .flat_map(u32::to_le_bytes)
            .chain(device_fields.into_iter().chain(queue_fields).flat_map(u16::to_le_bytes))
            .chain(queue.addresses)
            .collect()
    }

    /// Handles the driver's write to the register at `offset` in `virtio_pci_common_cfg`.
    pub(super) fn write(&mut self, offset: u64, data: &[u8], offered_features: u64) -> Option<WriteEffect> {
        let value = little_endian_number(data);
        let index = usize::from(self.selected_queue);
        match (offset, self.queues.get_mut(index)) {
            (DEVICE_FEATURE_SELECT_OFFSET, _) => self.feature_selectors[0] = value as u32,
            (DRIVER_FEATURE_SELECT_OFFSET, _) => self.feature_selectors[1] = value as u32,
            (DRIVER_FEATURE_OFFSET, _) if self.feature_selectors[1] < 2 && self.status & FEATURES_OK == 0 => {
                let shift = 32 * self.feature_selectors[1];
                self.driver_features = self.driver_features & !(0xffff_ffff << shift) | (value & 0xffff_ffff) << shift;
            }
            (CONFIG_VECTOR_OFFSET, _) => self.config_vector = value as u16,
            (STATUS_OFFSET, _) if value as u8 == 0 => return Some(WriteEffect::Reset),
            // The driver reads the status back to learn whether its features were accepted.
            (STATUS_OFFSET, _) if self.driver_features & !offered_features != 0 => {
                self.status = value as u8 & !FEATURES_OK
            }
            (STATUS_OFFSET, _) => self.status = value as u8,
            (QUEUE_SELECT_OFFSET, _) => self.selected_queue = value as u16,
            (QUEUE_VECTOR_OFFSET, Some(queue)) => queue.vector = value as u16,
            (_, Some(queue)) if queue.is_enabled => {}
            (QUEUE_SIZE_OFFSET, Some(queue)) => queue.size = value as u16,
            (QUEUE_ENABLE_OFFSET, Some(queue)) if value as u16 == 1 => {
                queue.is_enabled = true;
                return Some(WriteEffect::QueueEnabled(index));
            }
            (QUEUE_ADDRESSES_OFFSET.., Some(queue)) => {
                queue
                    .addresses
                    .iter_mut()
                    .skip((offset - QUEUE_ADDRESSES_OFFSET) as usize)
                    .zip(data)
                    .for_each(|(to, from)| *to = *from);
            }
            _ => {}
        }
        None
    }

    /// Builds a queue from the settings that the driver has written. `next_avail` and `next_used` are the positions at
    /// which the device continues in the available ring and the used ring.
    pub(super) fn build_queue(
        &self,
        index: usize,
        next_avail: u16,
        next_used: u16,
        kind: DeviceKind,
        memory: &Memory,
    ) -> Result<Queue> {
        let QueueSetup { size, addresses, .. } = self.queues[index].clone();
        let max_size = kind.queue_size;
        ensure!(
            size.is_power_of_two() && size <= max_size,
            "the size of queue {index} is {size}, not a power of two up to {max_size}"
        );
        let [desc_table, avail_ring, used_ring] =
            [0, 8, 16].map(|offset| little_endian_number(&addresses[offset..offset + 8]));
        let event_idx_enabled = self.driver_features & EVENT_INDEX != 0;
        let state = QueueState {
            max_size,
            next_avail,
            next_used,
            event_idx_enabled,
            size,
            ready: true,
            desc_table,
            avail_ring,
            used_ring,
        };
        let queue = Queue::try_from(state).ok().filter(|queue| queue.is_valid(memory));
        queue.with_context(|| format!("queue {index} is not aligned, or is outside of the memory"))
    }
}
