//! The guest's hardware layout: physical addresses, I/O ports, interrupt lines and PCI slots.

pub(crate) const PAGE_BYTES: u64 = 4096;

// The constants from `GDT` to `HIGH_MEMORY` are physical addresses in the guest.
pub(crate) const GDT: u64 = 0x500;
pub(crate) const BOOT_PARAMETERS: u64 = 0x7000;
pub(crate) const BOOT_STACK: u64 = 0x8ff0;
/// The page tables with which the guest boots. They occupy six pages.
pub(crate) const PAGE_TABLES: u64 = 0x9000;
pub(crate) const COMMAND_LINE: u64 = 0x2_0000;
/// The memory from here to [`KERNEL_START`] is reserved: the guest must not use it as RAM.
pub(crate) const RESERVED_START: u64 = 0x9_fc00;
/// The VM generation ID (vmgenid).
pub(crate) const GENERATION_ID: u64 = 0xd_f000;
pub(crate) const ACPI_TABLES: u64 = 0xe_0000;
pub(crate) const RESET_VECTOR: u64 = 0xf_fff0;
pub(crate) const KERNEL_START: u64 = 0x10_0000;
/// The MMIO window for devices extends from here to [`HIGH_MEMORY`], where the rest of the RAM follows.
pub(crate) const MMIO_START: u64 = 0xc000_0000;
pub(crate) const IO_APIC: u32 = 0xfec0_0000;
pub(crate) const LOCAL_APIC: u32 = 0xfee0_0000;
/// Three pages for the task state segment, which KVM needs on Intel's processors.
pub(crate) const TASK_STATE: usize = 0xfffb_d000;
pub(crate) const HIGH_MEMORY: u64 = 1 << 32;

pub(crate) const KEYBOARD_PORT: u16 = 0x64;
pub(crate) const SERIAL_PORT: u16 = 0x3f8;
/// The port of the pvpanic device, through which the guest reports a kernel panic.
pub(crate) const PANIC_PORT: u16 = 0x505;
pub(crate) const SLEEP_CONTROL_PORT: u16 = 0x600;
pub(crate) const SLEEP_STATUS_PORT: u16 = 0x601;
pub(crate) const RESET_PORT: u16 = 0x602;
pub(crate) const PCI_ADDRESS_PORT: u16 = 0xcf8;
pub(crate) const PCI_DATA_PORT: u16 = 0xcfc;
/// The ACPI sleep type that powers off the VM.
pub(crate) const SLEEP_TYPE_POWER_OFF: u8 = 5;

// Interrupt lines.
pub(crate) const SERIAL_LINE: u32 = 4;
pub(crate) const POWER_BUTTON_LINE: u32 = 5;
/// Notifies the guest that its VM generation ID has changed.
pub(crate) const GENERATION_LINE: u32 = 6;

/// The PCI bus of the first network card; each further card gets the next bus. Linux therefore names the first card
/// `enp5s0`, which is the name that images expect.
pub(crate) const FIRST_INTERFACE_BUS: u8 = 5;
/// Size in bytes of the address window of each bus, and of each device on it.
pub(crate) const BUS_WINDOW: u32 = 1 << 20;
pub(crate) const DEVICE_WINDOW: u32 = 0x4000;

/// A slot on a PCI bus.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Slot {
    pub(crate) bus: u8,
    pub(crate) device: u8,
}

impl Slot {
    /// The address of the BAR of the device in this slot. A guest cannot move it.
    pub(crate) fn bar_address(self) -> u32 {
        MMIO_START as u32 + u32::from(self.bus) * BUS_WINDOW + u32::from(self.device) * DEVICE_WINDOW
    }
}
