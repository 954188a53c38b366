//! Queries the host's CPU, and chooses the CPU features of the VMs that start on this host.
//!
//! A `Processor` describes a host's CPU. It is recorded with a VM at its first start, and limits the VM's features
//! on later hosts. The features are also limited by the baseline of the VM's cluster group: a CPU model and flags that
//! are common to the group's members. A `CpuModel` lists the resulting features, which the VM sees. See
//! `hardware::features`.

use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use basalt_driver::{Error, GuestSpec};
use basalt_model::cpu::CpuModel;
use basalt_runtime::fs;
use tokio::sync::Mutex;

use super::QemuDriver;
use crate::accelerator::Accelerator;
use crate::expansion::{CpuModelExpander, Features};
use crate::hardware::{self, HostCpu, Processor};
use crate::probe;

/// QEMU's model for the host's processor.
const HOST_MODEL: &str = "host";

/// The modification times of QEMU and of `/dev/kvm`. They change with an upgrade, and when the kernel module is loaded
/// again, for example with `nested=1`.
type InstallTimes = [Option<SystemTime>; 2];

/// The host's CPU as QEMU last reported it. Valid until the `InstallTimes` change.
#[derive(Debug, Default)]
pub(super) struct HostCpuCache(Mutex<Option<(InstallTimes, Arc<HostCpu>)>>);

fn cpu_query_error(reason: String) -> Error {
    Error::Host(format!("QEMU does not report the host's CPU: {reason}"))
}

impl QemuDriver {
    /// Returns the tool that asks QEMU which features a CPU model has on this host.
    fn expander<'a>(&'a self, qemu: &'a Path) -> CpuModelExpander<'a> {
        CpuModelExpander { runner: &*self.host.runner, qemu, accelerator: "kvm" }
    }

    /// Returns the host's CPU as it is available to VMs; `None` if VMs are emulated.
    pub(super) async fn cached_host_cpu(&self) -> Result<Option<Arc<HostCpu>>, Error> {
        let (Accelerator::Kvm, Some(qemu)) = (self.accelerator().await, probe::find_qemu()) else { return Ok(None) };
        let install_times =
            [qemu.as_path(), Path::new("/dev/kvm")].map(|path| fs::metadata(path).ok()?.modified().ok());
        let mut cache_entry = self.host_cpu_cache.0.lock().await;
        if cache_entry.as_ref().is_none_or(|(cached_times, _)| *cached_times != install_times) {
            let host_cpu = HostCpu::query(self.expander(&qemu), HOST_MODEL).await.map_err(cpu_query_error)?;
            *cache_entry = Some((install_times, Arc::new(host_cpu)));
        }
        Ok(cache_entry.as_ref().map(|(_, cpu)| Arc::clone(cpu)))
    }

    /// Returns the processor to record for a booting VM in place of `recorded_processor`, and its CPU model. There
    /// is no CPU model if the VM is emulated, or if `raw.qemu` chooses one.
    pub(super) async fn cpu_at_boot(
        &self,
        guest: &GuestSpec,
        recorded_processor: Option<Processor>,
    ) -> Result<(Option<Processor>, Option<CpuModel>), Error> {
        let vm = guest.vm()?;
        let host_cpu = self.cached_host_cpu().await?;
        let vm_processor =
            Processor::at_next_start(recorded_processor, host_cpu.as_ref().map(|host_cpu| host_cpu.processor.clone()));
        let (Some(host_cpu), Some(qemu), Some(initial_processor)) =
            (host_cpu, probe::find_qemu(), vm_processor.clone())
        else {
            return Ok((vm_processor, None));
        };
        let vm_processor = host_cpu.processor_to_record(initial_processor, vm);
        if hardware::replaces_processor(vm)? {
            return Ok((Some(vm_processor), None));
        }
        let baseline = &vm.cpu_baseline;
        let baseline_error = |reason: String| {
            let group = baseline.group.as_ref().map(ToString::to_string).unwrap_or_default();
            Error::Host(format!("the CPU of cluster group {group}: {reason} (`basalt cluster group edit {group}`)"))
        };
        let mut baseline_features = None;
        if baseline.model.is_some() || !baseline.flags.is_empty() {
            // QEMU's named CPU models lack the feature for nested virtualization, so it is enabled with a flag.
            let nesting = if vm.needs_nested_virtualization {
                host_cpu.nesting_feature().map(|name| (name.to_owned(), true))
            } else {
                None
            };
            let flags: Features = nesting.into_iter().chain(baseline.flags.clone()).collect();
            let model = baseline.model.as_deref().unwrap_or(HOST_MODEL);
            baseline_features = Some(self.expander(&qemu).query_features(model, &flags).await.map_err(baseline_error)?);
        }
        let cpu = host_cpu
            .cpu_for_boot(&vm_processor, vm, hardware::boot_memory_bytes(guest), baseline_features.as_ref())
            .map_err(baseline_error)?;
        // QEMU would refuse a feature that depends on another feature that the VM lacks.
        let cpu =
            host_cpu.drop_dependent_features(self.expander(&qemu), HOST_MODEL, cpu).await.map_err(cpu_query_error)?;
        Ok((Some(vm_processor), Some(cpu)))
    }

    /// Returns the `-cpu` options that make the host's processor appear as `vm_processor`. `cpu` is the model with
    /// which the VM booted. It is unknown for a VM that an earlier release booted, which gets the legacy options.
    pub(super) async fn cpu_options(
        &self,
        vm_processor: Option<&Processor>,
        cpu: Option<&CpuModel>,
    ) -> Result<String, Error> {
        Ok(match (self.cached_host_cpu().await?, vm_processor, cpu) {
            (Some(host_cpu), Some(vm_processor), Some(cpu)) => host_cpu.cpu_options(vm_processor, cpu),
            (Some(host_cpu), Some(vm_processor), None) => {
                vm_processor.legacy_cpu_options(&host_cpu.processor, &host_cpu.known_feature_names)
            }
            (None, _, _) | (_, None, _) => String::new(),
        })
    }
}
