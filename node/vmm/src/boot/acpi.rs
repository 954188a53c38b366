//! The tables that describe the VM, a hardware-reduced ACPI 6.5 platform (section 4.1).

use acpi_tables::Aml;
use acpi_tables::aml::{
    AddressSpace, AddressSpaceCacheable, Arg, Device, EISAName, Equal, IO, If, Interrupt, Method, Name, Notify,
    Package, Path, ResourceTemplate,
};
use acpi_tables::fadt::{FADTBuilder, Flags};
use acpi_tables::gas::{self, AccessSize, GAS};
use acpi_tables::madt::{EnabledStatus, IoApic, LocalInterruptController, MADT, ProcessorLocalApic};
use acpi_tables::rsdp::Rsdp;
use acpi_tables::sdt::Sdt;
use acpi_tables::xsdt::XSDT;
use anyhow::Result;
use vm_memory::{Bytes, GuestAddress};

use crate::layout::*;
use crate::memory::Memory;

const OEM: [u8; 6] = *b"BASALT";
const PRODUCT: [u8; 8] = *b"MICROVM ";
/// Bits of `IAPC_BOOT_ARCH`. The bit for a keyboard controller stays clear.
const NO_VGA: u16 = 1 << 2;
const NO_CMOS_CLOCK: u16 = 1 << 5;
/// The `Notify` value for a button press and for a generation ID change.
const CHANGED: u8 = 0x80;

fn bytes(of: &dyn Aml) -> Vec<u8> {
    let mut bytes = Vec::new();
    of.to_aml_bytes(&mut bytes);
    bytes
}

pub(super) fn write(memory: &Memory, processors: u8, interfaces: u8) -> Result<()> {
    // The tables follow the root pointer (RSDP).
    let mut next = ACPI_TABLES + 64;
    let mut place = |table: &dyn Aml| {
        let at = next;
        let bytes = bytes(table);
        next = (at + bytes.len() as u64).next_multiple_of(8);
        memory.write_slice(&bytes, GuestAddress(at)).map(|()| at)
    };
    let mut devices = Sdt::new(*b"DSDT", 36, 6, OEM, PRODUCT, 1);
    devices.append_slice(&board());
    for bus in std::iter::once(0).chain((0..interfaces).map(|number| FIRST_INTERFACE_BUS + number)) {
        devices.append_slice(&host_bridge(bus));
    }

    let port = |port: u16| GAS::new(gas::AddressSpace::SystemIo, 8, 0, AccessSize::ByteAccess, port.into());
    let flags = [Flags::HwReducedAcpi, Flags::ResetRegSup, Flags::PwrButton, Flags::SlpButton];
    let mut fixed =
        flags.into_iter().fold(FADTBuilder::new(OEM, PRODUCT, 1), FADTBuilder::flag).dsdt_64(place(&devices)?);
    fixed.sleep_control_reg = port(SLEEP_CONTROL_PORT);
    fixed.sleep_status_reg = port(SLEEP_STATUS_PORT);
    fixed.reset_reg = port(RESET_PORT);
    fixed.reset_value = 1;
    fixed.iapc_boot_arch = (NO_VGA | NO_CMOS_CLOCK).into();

    let mut interrupts = MADT::new(OEM, PRODUCT, 1, LocalInterruptController::Address(LOCAL_APIC));
    (0..processors).for_each(|id| interrupts.add_structure(ProcessorLocalApic::new(id, id, EnabledStatus::Enabled)));
    interrupts.add_structure(IoApic::new(0, IO_APIC, 0));

    let mut index = XSDT::new(OEM, PRODUCT, 1);
    index.add_entry(place(&fixed.finalize())?);
    index.add_entry(place(&interrupts)?);
    Ok(memory.write_slice(&bytes(&Rsdp::new(OEM, place(&index)?)), GuestAddress(ACPI_TABLES))?)
}

fn name(name: &str, value: &dyn Aml) -> Name {
    Name::new(name.into(), value)
}

fn device(name: &str, parts: Vec<&dyn Aml>) -> Vec<u8> {
    bytes(&Device::new(Path::new(&format!("\\_SB_.{name}")), parts))
}

/// The serial port, the panic port, the power button, the generation ID, and the device that signals events for the
/// last two.
fn board() -> Vec<u8> {
    let edge = |line| Interrupt::new(true, true, false, false, line);
    let ports = IO::new(SERIAL_PORT, SERIAL_PORT, 1, 8);
    let line = edge(SERIAL_LINE);
    let resources = name("_CRS", &ResourceTemplate::new(vec![&ports, &line]));
    let serial = device("COM1", vec![&name("_HID", &EISAName::new("PNP0501")), &name("_UID", &0u8), &resources]);
    // Linux finds the pvpanic device by QEMU's ACPI id.
    let resources = name("_CRS", &ResourceTemplate::new(vec![&IO::new(PANIC_PORT, PANIC_PORT, 1, 1)]));
    let panics = device("PEVT", vec![&name("_HID", &"QEMU0001"), &resources]);
    let button = device("PWRB", vec![&name("_HID", &EISAName::new("PNP0C0C")), &name("_UID", &0u8)]);
    // As specified in Microsoft's "Virtual Machine Generation ID".
    let address = name("ADDR", &Package::new(vec![&(GENERATION_ID as u32), &0u32]));
    let ids = [name("_HID", &"VMGENCTR"), name("_CID", &"VM_Gen_Counter"), name("_DDN", &"VM_Gen_Counter")];
    let generation = device("VGEN", vec![&ids[0], &ids[1], &ids[2], &address]);

    let to_button = Path::new("\\_SB_.PWRB");
    let to_generation = Path::new("\\_SB_.VGEN");
    let pressed = Notify::new(&to_button, &CHANGED);
    let renewed = Notify::new(&to_generation, &CHANGED);
    let is_pressed = Equal::new(&Arg(0), &POWER_BUTTON_LINE);
    let is_renewed = Equal::new(&Arg(0), &GENERATION_LINE);
    let on_press = If::new(&is_pressed, vec![&pressed]);
    let on_renewal = If::new(&is_renewed, vec![&renewed]);
    let handler = Method::new("_EVT".into(), 1, true, vec![&on_press, &on_renewal]);
    let lines = name("_CRS", &ResourceTemplate::new(vec![&edge(POWER_BUTTON_LINE), &edge(GENERATION_LINE)]));
    let events = device("GED_", vec![&name("_HID", &"ACPI0013"), &name("_UID", &0u8), &lines, &handler]);
    [serial, panics, button, generation, events, bytes(&name("_S5_", &Package::new(vec![&POWER_OFF])))].concat()
}

fn host_bridge(bus: u8) -> Vec<u8> {
    // The window begins at the first device: after a rescan, Linux assigns the lowest free address, and BARs cannot
    // move.
    let first = Slot { bus, device: u8::from(bus == 0) }.address();
    let last = Slot { bus, device: 0 }.address() + BUS_WINDOW - 1;
    let window = AddressSpace::new_memory(AddressSpaceCacheable::NotCacheable, true, first, last, None);
    let buses = AddressSpace::new_bus_number(u16::from(bus), u16::from(bus));
    let resources = name("_CRS", &ResourceTemplate::new(vec![&buses, &window]));
    let kind = name("_HID", &EISAName::new("PNP0A03"));
    device(
        &format!("PC{bus:02X}"),
        vec![&kind, &name("_UID", &bus), &name("_SEG", &0u8), &name("_BBN", &bus), &resources],
    )
}
