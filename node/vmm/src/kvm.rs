//! The parts of a VM that KVM provides: processors, interrupt chips and a clock.

pub(crate) mod cpuid;
mod registers;
mod vcpu;

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use kvm_bindings::{CpuId, kvm_clock_data, kvm_cpuid_entry2, kvm_irqchip, kvm_msi};
use kvm_ioctls::{Cap, IoEventAddress, Kvm, NoDatamatch, VcpuFd, VmFd};
use serde::{Deserialize, Serialize};
use vm_memory::{GuestMemoryBackend, GuestMemoryRegion};
use vmm_sys_util::eventfd::EventFd;

use crate::device::Interrupts;
use crate::layout::TASK_STATE;
use crate::memory::{Memory, PageBitmap};
use crate::protocol::Processor;
use crate::sys;
use registers::Registers;
pub(crate) use vcpu::Vcpus;

/// How much the guest's and the host's TSC frequency may differ without scaling, in parts per million. NTP in the guest
/// can correct a frequency error of twice this size.
const TSC_TOLERANCE_PPM: u64 = 250;

pub(crate) fn open() -> Result<Kvm> {
    let kvm = Kvm::new().context("cannot open /dev/kvm")?;
    for capability in [Cap::Irqchip, Cap::Ioeventfd, Cap::SignalMsi, Cap::ImmediateExit, Cap::Xsave] {
        ensure!(kvm.check_extension(capability), "this kernel's KVM does not support {capability:?}");
    }
    Ok(kvm)
}

impl Interrupts for VmFd {
    fn pulse_line(&self, line: u32) {
        let _ = self.set_irq_line(line, true).and_then(|()| self.set_irq_line(line, false));
    }

    fn send_msi(&self, address: u64, data: u32) {
        let address_lo = address as u32;
        let address_hi = (address >> 32) as u32;
        // This fails if the guest's MSI address matches no processor.
        let _ = self.signal_msi(kvm_msi { address_lo, address_hi, data, ..kvm_msi::default() });
    }
}

/// The KVM state of a paused VM.
#[derive(Serialize, Deserialize)]
pub(crate) struct KvmState {
    registers: Vec<Registers>,
    #[serde(rename = "chips")]
    interrupt_controllers: Vec<kvm_irqchip>,
    /// The value of the guest's kvmclock, in nanoseconds.
    #[serde(rename = "clock")]
    clock_ns: u64,
}

/// A guest's processor model. It stays the same wherever the guest resumes.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ProcessorModel {
    cpuid: Vec<kvm_cpuid_entry2>,
    /// `IA32_ARCH_CAPABILITIES`.
    #[serde(rename = "capabilities")]
    arch_capabilities: u64,
    tsc_khz: u32,
}

impl ProcessorModel {
    pub(crate) fn describe(&self) -> Processor {
        cpuid::describe(&self.cpuid, self.arch_capabilities)
    }
}

/// A KVM VM. Its state may be read and changed only while its processors are halted.
pub(crate) struct Vm {
    fd: Arc<VmFd>,
    memory: &'static Memory,
    pub(crate) vcpus: Arc<Vcpus>,
    /// The processor model of a guest that boots on this host.
    pub(crate) host_model: ProcessorModel,
    /// The model-specific registers that are saved and restored with each processor.
    msr_indexes: Vec<u32>,
}

impl Vm {
    pub(crate) fn new(memory: &'static Memory, processors: u32) -> Result<Self> {
        let kvm = open()?;
        let fd = kvm.create_vm().context("KVM cannot create a VM")?;
        // The address of the task state segment, which KVM needs on Intel's processors.
        fd.set_tss_address(TASK_STATE)?;
        let logs_dirty_pages = false;
        sys::register_guest_memory(&fd, memory, logs_dirty_pages).context("KVM refuses the memory")?;
        fd.create_irq_chip()?;
        let vcpus: Result<Vec<VcpuFd>, _> = (0..processors).map(|id| fd.create_vcpu(id.into())).collect();
        let vcpus = vcpus.context("KVM cannot create a vCPU")?;
        // The frequency is unknown if the host's TSC is unstable.
        let tsc_khz = vcpus[0].get_tsc_khz().unwrap_or(0);
        let host_model = ProcessorModel {
            cpuid: cpuid::entries_for_host(&kvm)?,
            arch_capabilities: cpuid::read_arch_capabilities(&kvm)?,
            tsc_khz,
        };
        Ok(Vm {
            fd: Arc::new(fd),
            memory,
            vcpus: Arc::new(Vcpus::new(vcpus)),
            host_model,
            msr_indexes: registers::msrs_to_save(&kvm)?,
        })
    }

    pub(crate) fn interrupts(&self) -> Arc<dyn Interrupts> {
        self.fd.clone()
    }

    /// Registers an ioeventfd: guest writes to this address signal `event`, without an exit to the vCPU's thread.
    pub(crate) fn register_ioeventfd(&self, address: u64, event: &EventFd) -> Result<()> {
        Ok(self.fd.register_ioevent(event, &IoEventAddress::Mmio(address), NoDatamatch)?)
    }

    /// Sets the CPUID and the TSC frequency of the processors, which must not have run yet, according to `model`.
    /// Returns the resulting initial state, which is also the state after a reset of the guest.
    pub(crate) fn apply_model(&self, model: &ProcessorModel) -> Result<KvmState> {
        if let Some(reason) = model.describe().describe_missing_features(&self.host_model.describe()) {
            anyhow::bail!("this host cannot run the guest: {reason}");
        }
        let guest_khz = u64::from(model.tsc_khz);
        let host_khz = u64::from(self.host_model.tsc_khz);
        for (id, vcpu) in (0..).zip(self.vcpus.lock_each()) {
            vcpu.set_cpuid2(&CpuId::from_entries(&cpuid::entries_for_vcpu(&model.cpuid, id))?).context("set CPUID")?;
            if guest_khz != 0 && guest_khz.abs_diff(host_khz) * 1_000_000 > host_khz * TSC_TOLERANCE_PPM {
                let describe_error = || {
                    format!(
                        "the guest's TSC runs at {guest_khz} kHz, and this host cannot scale its {host_khz} kHz to match"
                    )
                };
                vcpu.set_tsc_khz(model.tsc_khz).with_context(describe_error)?;
            }
            registers::apply_firmware_settings(&vcpu, model.arch_capabilities)?;
        }
        self.save()
    }

    /// Sets up the first processor to start executing at the address `entry`, in long mode.
    pub(crate) fn set_entry_point(&self, entry: u64) -> Result<()> {
        self.vcpus.lock_each().take(1).try_for_each(|vcpu| registers::set_up_long_mode_entry(&vcpu, self.memory, entry))
    }

    pub(crate) fn save(&self) -> Result<KvmState> {
        let registers =
            self.vcpus.lock_each().map(|vcpu| Registers::read(&vcpu, &self.msr_indexes)).collect::<Result<_>>()?;
        let read_chip = |chip_id| {
            let mut chip = kvm_irqchip { chip_id, ..kvm_irqchip::default() };
            self.fd.get_irqchip(&mut chip).map(|()| chip)
        };
        // The chip ids 0 to 2 are the two PICs and the I/O APIC.
        Ok(KvmState {
            registers,
            interrupt_controllers: (0..3).map(read_chip).collect::<Result<_, _>>()?,
            clock_ns: self.fd.get_clock()?.clock,
        })
    }

    pub(crate) fn restore(&self, state: &KvmState) -> Result<()> {
        ensure!(state.registers.len() == self.vcpus.lock_each().count(), "it had a different number of processors");
        self.vcpus.lock_each().zip(&state.registers).try_for_each(|(vcpu, registers)| registers.write(&vcpu))?;
        state
            .interrupt_controllers
            .iter()
            .try_for_each(|chip| self.fd.set_irqchip(chip))
            .context("set the interrupt chips")?;
        self.fd
            .set_clock(&kvm_clock_data { clock: state.clock_ns, ..kvm_clock_data::default() })
            .context("set the clock")
    }

    /// Enables or disables the logging of dirty pages.
    pub(crate) fn set_dirty_logging(&self, is_enabled: bool) -> Result<()> {
        sys::register_guest_memory(&self.fd, self.memory, is_enabled).context("set up the dirty log")
    }

    /// The pages that have changed since the last call.
    pub(crate) fn take_dirty_pages(&self) -> Result<PageBitmap> {
        let mut pages = PageBitmap::default();
        for (slot, region) in (0..).zip(self.memory.iter()) {
            pages.0.extend(self.fd.get_dirty_log(slot, region.len() as usize).context("read the dirty log")?);
        }
        pages.merge(&PageBitmap::take_written_by_devices(self.memory));
        Ok(pages)
    }
}
