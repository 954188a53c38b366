//! The ACPI tables that describe the VM, a hardware-reduced ACPI 6.5 platform (section 4.1).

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

const OEM_ID: [u8; 6] = *b"BASALT";
const OEM_TABLE_ID: [u8; 8] = *b"MICROVM ";
const OEM_REVISION: u32 = 1;
/// Size of the header that every system description table begins with.
const TABLE_HEADER_BYTES: u32 = 36;
const DSDT_REVISION: u8 = 6;
/// Bits of the FADT's field `IAPC_BOOT_ARCH`. The bit for a keyboard controller stays clear.
const NO_VGA: u16 = 1 << 2;
const NO_CMOS_CLOCK: u16 = 1 << 5;
/// The `Notify` value for a button press and for a generation ID change.
const NOTIFY_CHANGED: u8 = 0x80;

fn encode_aml(object: &dyn Aml) -> Vec<u8> {
    let mut bytes = Vec::new();
    object.to_aml_bytes(&mut bytes);
    bytes
}

/// Writes the tables into the guest's memory. Each of the `interface_count` network cards gets a PCI bus of its own.
pub(super) fn write(memory: &Memory, processor_count: u8, interface_count: u8) -> Result<()> {
    // The first 64 bytes at the guest address `ACPI_TABLES` are left for the root pointer (RSDP). The tables follow.
    let mut next_address = ACPI_TABLES + 64;
    let mut append_table = |table: &dyn Aml| {
        let table_address = next_address;
        let bytes = encode_aml(table);
        next_address = (table_address + bytes.len() as u64).next_multiple_of(8);
        memory.write_slice(&bytes, GuestAddress(table_address)).map(|()| table_address)
    };
    let mut dsdt = Sdt::new(*b"DSDT", TABLE_HEADER_BYTES, DSDT_REVISION, OEM_ID, OEM_TABLE_ID, OEM_REVISION);
    dsdt.append_slice(&platform_devices());
    for bus in std::iter::once(0).chain((0..interface_count).map(|number| FIRST_INTERFACE_BUS + number)) {
        dsdt.append_slice(&host_bridge(bus));
    }

    // A register that is 8 bits wide, at bit offset 0 of an I/O port.
    let io_register = |port: u16| GAS::new(gas::AddressSpace::SystemIo, 8, 0, AccessSize::ByteAccess, port.into());
    let flags = [Flags::HwReducedAcpi, Flags::ResetRegSup, Flags::PwrButton, Flags::SlpButton];
    let mut fadt = flags
        .into_iter()
        .fold(FADTBuilder::new(OEM_ID, OEM_TABLE_ID, OEM_REVISION), FADTBuilder::flag)
        .dsdt_64(append_table(&dsdt)?);
    fadt.sleep_control_reg = io_register(SLEEP_CONTROL_PORT);
    fadt.sleep_status_reg = io_register(SLEEP_STATUS_PORT);
    fadt.reset_reg = io_register(RESET_PORT);
    fadt.reset_value = 1;
    fadt.iapc_boot_arch = (NO_VGA | NO_CMOS_CLOCK).into();

    let mut madt = MADT::new(OEM_ID, OEM_TABLE_ID, OEM_REVISION, LocalInterruptController::Address(LOCAL_APIC));
    (0..processor_count).for_each(|id| madt.add_structure(ProcessorLocalApic::new(id, id, EnabledStatus::Enabled)));
    // The only I/O APIC has the id 0, and its first input is global system interrupt 0.
    madt.add_structure(IoApic::new(0, IO_APIC, 0));

    let mut xsdt = XSDT::new(OEM_ID, OEM_TABLE_ID, OEM_REVISION);
    xsdt.add_entry(append_table(&fadt.finalize())?);
    xsdt.add_entry(append_table(&madt)?);
    Ok(memory.write_slice(&encode_aml(&Rsdp::new(OEM_ID, append_table(&xsdt)?)), GuestAddress(ACPI_TABLES))?)
}

fn aml_name(name: &str, value: &dyn Aml) -> Name {
    Name::new(name.into(), value)
}

fn aml_device(name: &str, parts: Vec<&dyn Aml>) -> Vec<u8> {
    encode_aml(&Device::new(Path::new(&format!("\\_SB_.{name}")), parts))
}

/// Returns the AML of the serial port, the pvpanic port, the power button, the VM generation ID, and the Generic Event
/// Device, which signals button presses and changes of the generation ID.
fn platform_devices() -> Vec<u8> {
    let is_consumer = true;
    let is_edge_triggered = true;
    let is_active_low = false;
    let is_shared = false;
    let edge_interrupt = |line| Interrupt::new(is_consumer, is_edge_triggered, is_active_low, is_shared, line);
    // `IO::new` takes the lowest and the highest base port, the alignment, and the number of ports.
    let ports = IO::new(SERIAL_PORT, SERIAL_PORT, 1, 8);
    let line = edge_interrupt(SERIAL_LINE);
    let resources = aml_name("_CRS", &ResourceTemplate::new(vec![&ports, &line]));
    let serial =
        aml_device("COM1", vec![&aml_name("_HID", &EISAName::new("PNP0501")), &aml_name("_UID", &0u8), &resources]);
    // Linux finds the pvpanic device by QEMU's ACPI id.
    let resources = aml_name("_CRS", &ResourceTemplate::new(vec![&IO::new(PANIC_PORT, PANIC_PORT, 1, 1)]));
    let pvpanic = aml_device("PEVT", vec![&aml_name("_HID", &"QEMU0001"), &resources]);
    let button = aml_device("PWRB", vec![&aml_name("_HID", &EISAName::new("PNP0C0C")), &aml_name("_UID", &0u8)]);
    // This device follows Microsoft's specification "Virtual Machine Generation ID". `ADDR` holds the low and the high
    // 32 bits of `GENERATION_ID`, the guest address at which the ID is stored.
    let address = aml_name("ADDR", &Package::new(vec![&(GENERATION_ID as u32), &0u32]));
    let ids = [aml_name("_HID", &"VMGENCTR"), aml_name("_CID", &"VM_Gen_Counter"), aml_name("_DDN", &"VM_Gen_Counter")];
    let generation = aml_device("VGEN", vec![&ids[0], &ids[1], &ids[2], &address]);

    let button_path = Path::new("\\_SB_.PWRB");
    let generation_path = Path::new("\\_SB_.VGEN");
    let notify_button = Notify::new(&button_path, &NOTIFY_CHANGED);
    let notify_generation = Notify::new(&generation_path, &NOTIFY_CHANGED);
    let is_button_event = Equal::new(&Arg(0), &POWER_BUTTON_LINE);
    let is_generation_event = Equal::new(&Arg(0), &GENERATION_LINE);
    let on_press = If::new(&is_button_event, vec![&notify_button]);
    let on_generation_change = If::new(&is_generation_event, vec![&notify_generation]);
    // `_EVT` takes one argument, the number of the interrupt. `true` declares the method as serialized.
    let handler = Method::new("_EVT".into(), 1, true, vec![&on_press, &on_generation_change]);
    let lines = aml_name(
        "_CRS",
        &ResourceTemplate::new(vec![&edge_interrupt(POWER_BUTTON_LINE), &edge_interrupt(GENERATION_LINE)]),
    );
    let events = aml_device("GED_", vec![&aml_name("_HID", &"ACPI0013"), &aml_name("_UID", &0u8), &lines, &handler]);
    [
        serial,
        pvpanic,
        button,
        generation,
        events,
        encode_aml(&aml_name("_S5_", &Package::new(vec![&SLEEP_TYPE_POWER_OFF]))),
    ]
    .concat()
}

/// Returns the AML of the PCI host bridge of a bus, with its window: the `BUS_WINDOW` bytes of addresses for its BARs.
fn host_bridge(bus: u8) -> Vec<u8> {
    // The BAR of each slot has a fixed address, but after a rescan, Linux assigns the lowest free address of the
    // window. So the window must begin at the BAR of the first device. On bus 0 that is device 1, since device 0 is the
    // bridge.
    let first_address = Slot { bus, device: u8::from(bus == 0) }.bar_address();
    let last_address = Slot { bus, device: 0 }.bar_address() + BUS_WINDOW - 1;
    let is_writable = true;
    let window =
        AddressSpace::new_memory(AddressSpaceCacheable::NotCacheable, is_writable, first_address, last_address, None);
    let buses = AddressSpace::new_bus_number(u16::from(bus), u16::from(bus));
    let resources = aml_name("_CRS", &ResourceTemplate::new(vec![&buses, &window]));
    let hardware_id = aml_name("_HID", &EISAName::new("PNP0A03"));
    aml_device(
        &format!("PC{bus:02X}"),
        vec![&hardware_id, &aml_name("_UID", &bus), &aml_name("_SEG", &0u8), &aml_name("_BBN", &bus), &resources],
    )
}
