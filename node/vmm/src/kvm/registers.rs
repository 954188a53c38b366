//! Sets the registers of a virtual CPU for a reset and for the entry into a Linux kernel, and saves and restores them.

use anyhow::{Context, Result, ensure};
use kvm_bindings::{
    KVM_MAX_MSR_ENTRIES, Msrs, kvm_debugregs, kvm_lapic_state, kvm_mp_state, kvm_msr_entry, kvm_regs, kvm_segment,
    kvm_sregs, kvm_vcpu_events, kvm_xcrs, kvm_xsave,
};
use kvm_ioctls::{Kvm, VcpuFd};
use serde::{Deserialize, Serialize};
use vm_memory::{Bytes, GuestAddress};

use super::cpuid::ARCH_CAPABILITIES;
use crate::layout::{BOOT_PARAMETERS, BOOT_STACK, GDT, PAGE_BYTES, PAGE_TABLES};
use crate::memory::Memory;
use crate::sys;

/// The indexes of model-specific registers (MSRs).
const MISC_ENABLE: u32 = 0x1a0;
const MTRR_DEFAULT_TYPE: u32 = 0x2ff;
const TSC_DEADLINE: u32 = 0x6e0;
/// Offset of the byte in the local APIC's registers whose lowest bit masks LINT0, the input from the 8259 PICs.
const LINT0_MASK_OFFSET: usize = 0x352;

/// The model-specific registers to save, in the order in which they are restored.
pub(super) fn msrs_to_save(kvm: &Kvm) -> Result<Vec<u32>> {
    // Skip the MSRs of VMX, Hyper-V, SVM and performance counters: the guest does not have these features.
    let is_used = |index: &u32| !matches!(index, 0x480..=0x491 | 0x4000_0000..=0x4000_01ff | 0xc000_0104 | 0xc001_0117 | 0x345 | 0x38d..=0x390);
    let mut indexes: Vec<u32> = kvm.get_msr_index_list()?.as_slice().iter().copied().filter(is_used).collect();
    // KVM has MTRRs, but does not list them.
    indexes.extend((0x200..0x210).chain([0x250, 0x258, 0x259]).chain(0x268..0x270).chain([MTRR_DEFAULT_TYPE]));
    // Restore the TSC deadline last: it is compared with the TSC, so the TSC has to be set first.
    indexes.sort_by_key(|index| *index == TSC_DEADLINE);
    Ok(indexes)
}

fn to_kvm_msrs(values: impl Iterator<Item = (u32, u64)>) -> Result<Msrs> {
    let entries = values.take(KVM_MAX_MSR_ENTRIES).map(|(index, data)| kvm_msr_entry { index, data, reserved: 0 });
    Ok(Msrs::from_entries(&entries.collect::<Vec<_>>())?)
}

/// Reads the given MSRs as pairs of index and value, and skips those that the processor lacks. KVM ends a batch at the
/// first unsupported MSR, so the next batch begins after that MSR.
fn read_msrs(vcpu: &VcpuFd, mut indexes: &[u32]) -> Result<Vec<(u32, u64)>> {
    let mut values = Vec::new();
    while !indexes.is_empty() {
        let mut batch = to_kvm_msrs(indexes.iter().take(KVM_MAX_MSR_ENTRIES - 1).map(|index| (*index, 0)))?;
        let count = vcpu.get_msrs(&mut batch)?;
        values.extend(batch.as_slice()[..count].iter().map(|entry| (entry.index, entry.data)));
        indexes = &indexes[batch.as_slice().len().min(count + 1)..];
    }
    Ok(values)
}

fn write_msrs(vcpu: &VcpuFd, mut values: &[(u32, u64)]) -> Result<()> {
    while !values.is_empty() {
        let batch = &values[..values.len().min(KVM_MAX_MSR_ENTRIES - 1)];
        let count = vcpu.set_msrs(&to_kvm_msrs(batch.iter().copied())?)?;
        if let Some(&(index, value)) = batch.get(count) {
            // A rejected MSR is harmless if the guest never set it, or if it already has this value.
            let is_harmless = value == 0 || read_msrs(vcpu, &[index])? == [(index, value)];
            ensure!(is_harmless, "this host's processor rejects {value:#x} in register {index:#x}");
        }
        values = &values[batch.len().min(count + 1)..];
    }
    Ok(())
}

/// Makes the settings that firmware would make: enables caches and fast string instructions, and masks the interrupts
/// of the PICs, because the guest's ACPI tables do not list the PICs. Also sets `IA32_ARCH_CAPABILITIES` to the guest's
/// `capabilities` instead of this host's value, because KVM refuses to change that MSR once the processor has run.
pub(super) fn apply_firmware_settings(vcpu: &VcpuFd, capabilities: u64) -> Result<()> {
    let capability_msrs = read_msrs(vcpu, &[ARCH_CAPABILITIES])?.into_iter().map(|(index, _)| (index, capabilities));
    // Bit 0 of `MISC_ENABLE` enables fast string instructions.
    let misc_enable_msrs = read_msrs(vcpu, &[MISC_ENABLE])?.into_iter().map(|(index, value)| (index, value | 1));
    // Bit 11 of `MTRR_DEFAULT_TYPE` enables the MTRRs, and 6 is the memory type write-back.
    write_msrs(
        vcpu,
        &misc_enable_msrs.chain(capability_msrs).chain([(MTRR_DEFAULT_TYPE, 1 << 11 | 6)]).collect::<Vec<_>>(),
    )?;
    let mut apic = vcpu.get_lapic()?;
    apic.regs[LINT0_MASK_OFFSET] |= 1;
    Ok(vcpu.set_lapic(&apic)?)
}

/// Sets a processor up as the 64-bit boot protocol of Linux wants it (`Documentation/arch/x86/boot.rst`).
pub(super) fn set_up_long_mode_entry(vcpu: &VcpuFd, memory: &Memory, entry: u64) -> Result<()> {
    const PRESENT_AND_WRITABLE: u64 = 0b11;
    const LARGE_PAGE: u64 = 1 << 7;
    let write_entries = |address: u64, entries: &mut dyn Iterator<Item = u64>| {
        memory.write_slice(&entries.flat_map(u64::to_le_bytes).collect::<Vec<_>>(), GuestAddress(address))
    };
    // Identity-map the first 4 GiB in pages of 2 MiB. Table 0 is the PML4, table 1 the page directory pointer table,
    // and tables 2 to 5 are the page directories. Each table has 512 entries.
    let table_address = |number: u64| PAGE_TABLES + number * PAGE_BYTES;
    write_entries(
        table_address(0),
        &mut (0..512).map(|index| if index == 0 { table_address(1) | PRESENT_AND_WRITABLE } else { 0 }),
    )?;
    write_entries(
        table_address(1),
        &mut (0..512).map(|index| if index < 4 { table_address(2 + index) | PRESENT_AND_WRITABLE } else { 0 }),
    )?;
    write_entries(table_address(2), &mut (0..2048).map(|index| index << 21 | LARGE_PAGE | PRESENT_AND_WRITABLE))?;
    // Two null descriptors, then a flat 64-bit code segment and a flat data segment.
    write_entries(GDT, &mut [0, 0, 0x00af_9b00_0000_ffff, 0x00cf_9300_0000_ffff].into_iter())?;

    // The segment registers repeat the descriptors: selector 0x10 is the code segment (type 0xb: executable and
    // readable), and selector 0x18 is the data segment (type 0x3: readable and writable).
    let flat_segment = kvm_segment { limit: u32::MAX, present: 1, s: 1, g: 1, ..kvm_segment::default() };
    let data_segment = kvm_segment { selector: 0x18, type_: 0x3, db: 1, ..flat_segment };
    let mut special_registers = vcpu.get_sregs()?;
    special_registers.cs = kvm_segment { selector: 0x10, type_: 0xb, l: 1, ..flat_segment };
    special_registers.ds = data_segment;
    special_registers.es = data_segment;
    special_registers.fs = data_segment;
    special_registers.gs = data_segment;
    special_registers.ss = data_segment;
    special_registers.gdt.base = GDT;
    // The limit is the offset of the last byte of the four 8-byte descriptors.
    special_registers.gdt.limit = 31;
    special_registers.idt.limit = 0;
    // CR0: protected mode and paging. CR4: physical address extension. EFER: long mode.
    special_registers.cr0 = 0x8000_0011;
    special_registers.cr3 = table_address(0);
    special_registers.cr4 = 0x20;
    special_registers.efer = 0x500;
    vcpu.set_sregs(&special_registers)?;
    Ok(vcpu.set_regs(&kvm_regs {
        rip: entry,
        rsp: BOOT_STACK,
        rsi: BOOT_PARAMETERS,
        // Bit 1 is reserved and always set. All flags are clear, so interrupts are disabled.
        rflags: 2,
        ..kvm_regs::default()
    })?)
}

/// All registers of a virtual CPU that is not running.
#[derive(Serialize, Deserialize)]
pub(super) struct Registers {
    run_state: kvm_mp_state,
    general: kvm_regs,
    special: kvm_sregs,
    #[serde(rename = "extended")]
    xsave: Box<kvm_xsave>,
    #[serde(rename = "extended_control")]
    xcrs: kvm_xcrs,
    debug: kvm_debugregs,
    apic: kvm_lapic_state,
    /// The index and value of each model-specific register.
    msrs: Vec<(u32, u64)>,
    events: kvm_vcpu_events,
}

impl Registers {
    pub(super) fn read(vcpu: &VcpuFd, msrs: &[u32]) -> Result<Self> {
        Ok(Registers {
            // Read this first: doing so delivers pending INIT and SIPI signals, which change the other registers.
            run_state: vcpu.get_mp_state()?,
            general: vcpu.get_regs()?,
            special: vcpu.get_sregs()?,
            xsave: Box::new(vcpu.get_xsave()?),
            xcrs: vcpu.get_xcrs()?,
            debug: vcpu.get_debug_regs()?,
            apic: vcpu.get_lapic()?,
            msrs: read_msrs(vcpu, msrs)?,
            events: vcpu.get_vcpu_events()?,
        })
    }

    pub(super) fn write(&self, vcpu: &VcpuFd) -> Result<()> {
        vcpu.set_regs(&self.general).context("set the general registers")?;
        // The special registers are set before the APIC, because they hold the APIC's mode.
        vcpu.set_sregs(&self.special).context("set the special registers")?;
        // The run state is set after the special registers, because setting them can make the boot processor runnable.
        vcpu.set_mp_state(self.run_state).context("set the run state")?;
        sys::set_xsave(vcpu, &self.xsave).context("set the extended registers")?;
        vcpu.set_xcrs(&self.xcrs).context("set the extended control registers")?;
        vcpu.set_debug_regs(&self.debug).context("set the debug registers")?;
        // The APIC is set before the MSRs, because its timer mode decides whether the TSC deadline MSR is accepted.
        vcpu.set_lapic(&self.apic).context("set the local APIC")?;
        write_msrs(vcpu, &self.msrs)?;
        // The events are set last, because setting the general registers drops a pending exception.
        vcpu.set_vcpu_events(&self.events).context("set the pending events")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kvm::{ProcessorModel, Vm};

    /// The test runs no guest code, so it works on any host that has KVM.
    #[test]
    fn a_guest_from_another_host_keeps_its_capabilities_at_a_reset() {
        let missing = (!std::path::Path::new("/dev/kvm").exists()).then(|| "there is no /dev/kvm".into());
        basalt_facility::require!(missing.or_else(basalt_facility::missing_root));
        let vcpu_count = 2;
        let vm = Vm::new(crate::memory::reserve(2 << 20).unwrap(), vcpu_count).unwrap();
        // `IA32_ARCH_CAPABILITIES` of the most vulnerable processor: it has the weaknesses RSBA (bit 2) and RRSBA
        // (bit 19), and reports no immunity, so the guest needs every mitigation.
        let capabilities = 1 << 2 | 1 << 19;
        let reset =
            vm.apply_model(&ProcessorModel { arch_capabilities: capabilities, ..vm.host_model.clone() }).unwrap();
        let found = reset.registers.iter().map(|each| each.msrs.contains(&(ARCH_CAPABILITIES, capabilities)));
        assert_eq!(found.collect::<Vec<_>>(), [true; 2]);
    }
}
