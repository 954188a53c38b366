//! Dispatches the port I/O and MMIO accesses of the vCPUs to the devices. Without a device, reads return all ones, and
//! writes are ignored.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::sync::mpsc::Sender;

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};

use super::pci::{FunctionState, PciFunction};
use super::serial::{Serial, SerialState};
use super::virtio::{Event, little_endian_number};
use crate::layout::*;
use crate::sys;

const LAST_SERIAL_PORT: u16 = SERIAL_PORT + 7;
const LAST_PCI_DATA_PORT: u16 = PCI_DATA_PORT + 3;
/// The reset command of a PC's keyboard controller.
const KEYBOARD_RESET: u8 = 0xfe;
/// The event "guest has panicked", the only one that [`PANIC_PORT`] supports: see `docs/specs/pvpanic.rst` of QEMU.
const PANICKED: u8 = 1;
/// The bit `SLP_EN` of the ACPI sleep control register. The sleep type is in bits 2 to 4.
const SLEEP_ENABLE: u8 = 1 << 5;
/// The start of the configuration space of the host bridge at 00:00.0. Linux uses PCI only if it finds a host bridge.
/// The bytes are the vendor ID 0x1b36, the device ID 0x0008 and, at the end, the class code 0x06 (bridge).
const HOST_BRIDGE: [u8; 12] = [0x36, 0x1b, 0x08, 0x00, 0, 0, 0, 0, 0, 0, 0, 0x06];

pub(crate) struct Bus {
    serial: Arc<Serial>,
    functions: Vec<Arc<PciFunction>>,
    /// What the guest has last written to [`PCI_ADDRESS_PORT`].
    pci_config_address: AtomicU32,
    /// Whether the guest has reported a panic since it booted.
    pub(crate) has_panicked: AtomicBool,
}

/// The devices of a paused VM.
#[derive(Serialize, Deserialize)]
pub(crate) struct BusState {
    serial: SerialState,
    functions: Vec<FunctionState>,
    /// The value of the PCI configuration address register.
    #[serde(rename = "selected")]
    pci_config_address: u32,
    has_panicked: bool,
}

impl Bus {
    pub(crate) fn new(serial: Serial, functions: Vec<Arc<PciFunction>>) -> Self {
        Bus { serial: Arc::new(serial), functions, pci_config_address: AtomicU32::new(0), has_panicked: false.into() }
    }

    pub(crate) fn spawn_threads(&self, events: &Sender<Event>) -> Result<()> {
        self.serial.spawn_thread()?;
        self.functions.iter().try_for_each(|function| function.spawn_thread(events))
    }

    /// Returns the slot, and the offset in its configuration space, that an access to a PCI data port addresses.
    fn selected_config_register(&self, port: u16) -> Option<(Slot, u64)> {
        let [register, device, bus, flags] = self.pci_config_address.load(SeqCst).to_le_bytes();
        let offset = u64::from(register & 0xfc) + u64::from(port - PCI_DATA_PORT);
        // 0x80 is the enable bit. The low 3 bits of `device` select the PCI function, and only function 0 exists.
        (flags == 0x80 && device & 7 == 0).then_some((Slot { bus, device: device >> 3 }, offset))
    }

    fn function_in_slot(&self, slot: Slot) -> Option<&Arc<PciFunction>> {
        self.functions.iter().find(|function| function.slot == slot)
    }

    pub(crate) fn read_port(&self, port: u16, data: &mut [u8]) {
        data.fill(0xff);
        match (port, &mut *data) {
            (SERIAL_PORT..=LAST_SERIAL_PORT, [byte]) => *byte = self.serial.read((port - SERIAL_PORT) as u8),
            (PANIC_PORT, [byte]) => *byte = PANICKED,
            (SLEEP_STATUS_PORT, [byte]) => *byte = 0,
            (PCI_ADDRESS_PORT, [_, _, _, _]) => {
                data.copy_from_slice(&self.pci_config_address.load(SeqCst).to_le_bytes())
            }
            (PCI_DATA_PORT..=LAST_PCI_DATA_PORT, _) => match self.selected_config_register(port) {
                Some((Slot { bus: 0, device: 0 }, offset)) => {
                    (offset as usize..)
                        .zip(data)
                        .for_each(|(index, byte)| *byte = HOST_BRIDGE.get(index).copied().unwrap_or(0));
                }
                Some((slot, offset)) => {
                    self.function_in_slot(slot).into_iter().for_each(|function| function.read_config(offset, data))
                }
                None => {}
            },
            _ => {}
        }
    }

    pub(crate) fn write_port(&self, port: u16, data: &[u8]) -> Option<Event> {
        match (port, data) {
            // A string instruction (`rep outsb`) writes many bytes at once.
            (SERIAL_PORT..=LAST_SERIAL_PORT, _) => {
                data.iter().for_each(|byte| self.serial.write((port - SERIAL_PORT) as u8, *byte))
            }
            (SLEEP_CONTROL_PORT, [byte]) if *byte == SLEEP_TYPE_POWER_OFF << 2 | SLEEP_ENABLE => {
                return Some(Event::PowerOff);
            }
            // 1 is the value that requests a reset through the ACPI reset register.
            (RESET_PORT, [1]) | (KEYBOARD_PORT, [KEYBOARD_RESET]) => return Some(Event::Reset),
            // A panic is reported only once per boot, so that a guest cannot fill the queue of events.
            (PANIC_PORT, [PANICKED]) if !self.has_panicked.swap(true, SeqCst) => return Some(Event::Panic),
            (PCI_ADDRESS_PORT, [_, _, _, _]) => {
                self.pci_config_address.store(little_endian_number(data) as u32, SeqCst)
            }
            (PCI_DATA_PORT..=LAST_PCI_DATA_PORT, _) => {
                let (slot, offset) = self.selected_config_register(port)?;
                self.function_in_slot(slot)?.write_config(offset, data);
            }
            _ => {}
        }
        None
    }

    /// Returns the function whose BAR contains `address`, and the offset in that BAR.
    fn function_at_address(&self, address: u64) -> Option<(&Arc<PciFunction>, u64)> {
        self.functions.iter().find_map(|function| {
            let offset = address.checked_sub(function.slot.bar_address().into())?;
            // `DEVICE_WINDOW` is the size of a BAR.
            (offset < DEVICE_WINDOW.into()).then_some((function, offset))
        })
    }

    /// Handles an MMIO read.
    pub(crate) fn read(&self, address: u64, data: &mut [u8]) {
        match self.function_at_address(address) {
            Some((function, offset)) => function.read(offset, data),
            None => data.fill(0xff),
        }
    }

    /// Handles an MMIO write.
    pub(crate) fn write(&self, address: u64, data: &[u8]) {
        if let Some(Err(error)) =
            self.function_at_address(address).map(|(function, offset)| function.write(offset, data))
        {
            sys::exit_with_error(format_args!("{error:#}"));
        }
    }

    pub(crate) fn resume(&self) {
        self.serial.resume();
        self.functions.iter().for_each(|function| function.resume());
    }

    /// Pauses all devices. When this returns, no device writes to the guest's memory or raises an interrupt.
    pub(crate) fn halt(&self) {
        self.serial.halt();
        self.functions.iter().for_each(|function| function.halt());
    }

    pub(crate) fn reset(&self) {
        self.has_panicked.store(false, SeqCst);
        self.serial.reset();
        self.functions.iter().for_each(|function| function.reset());
    }

    pub(crate) fn notify_config_change(&self) {
        self.functions.iter().for_each(|function| function.notify_config_change());
    }

    pub(crate) fn save(&self) -> Result<BusState> {
        let functions = self.functions.iter().map(|function| function.save()).collect::<Result<_>>()?;
        let pci_config_address = self.pci_config_address.load(SeqCst);
        let has_panicked = self.has_panicked.load(SeqCst);
        Ok(BusState { serial: self.serial.save(), functions, pci_config_address, has_panicked })
    }

    pub(crate) fn restore(&self, state: BusState) -> Result<()> {
        ensure!(state.functions.len() == self.functions.len(), "it had a different number of devices");
        self.pci_config_address.store(state.pci_config_address, SeqCst);
        self.has_panicked.store(state.has_panicked, SeqCst);
        self.serial.restore(state.serial)?;
        self.functions
            .iter()
            .zip(state.functions)
            .try_for_each(|(function, function_state)| function.restore(function_state))
    }
}
