//! Chooses the CPU features of a VM with KVM. They are limited by the baseline of the VM's cluster group (a CPU model
//! and flags that are common to the group), so that the VM can migrate between the members of that group. They are also
//! limited by the VM's record: the `Processor` that is stored with the VM when it is first started.
//!
//! ```text
//!   boot     host's features, limited by the VM's record and its group's baseline --> -cpu host,enforce,NAME=on|off
//!   resume   the features of its boot, which the host must have -------------------'
//! ```
//! Hyper-V enlightenments and the performance counters count as features, so that they are chosen, recorded and
//! compared in the same way.

use std::collections::BTreeSet;

use basalt_driver::Vm;
use basalt_model::cpu::CpuModel;

use super::processor::{Processor, normalized_flag};
use crate::expansion::{CpuModelExpander, Features};

/// Enlightenments that speed up Windows and can be migrated. They are listed individually, because `hv-passthrough`
/// would also enable the enlightenments that are meant for debugging.
const ENLIGHTENMENTS: [&str; 9] =
    ["hv-ipi", "hv-relaxed", "hv-runtime", "hv-stimer", "hv-synic", "hv-time", "hv-tlbflush", "hv-vapic", "hv-vpindex"];
/// The feature that provides the performance counters.
const PMU: &str = "pmu";
/// The performance counters, and the features that need them.
const PERF_COUNTER_FEATURES: [&str; 6] = [PMU, "arch-lbr", "full-width-write", "pdcm", "perfctr-core", "perfmon-v2"];
/// The features for nested virtualization.
const NESTING_FEATURES: [&str; 2] = ["svm", "vmx"];
/// The smallest physical address space of an x86-64 processor, in bytes.
const MIN_ADDRESS_SPACE: u64 = 1 << 36;

/// The CPU features that this host can give to a VM.
#[derive(Debug, Clone)]
pub(crate) struct HostCpu {
    /// The processor as the kernel describes it.
    pub(crate) processor: Processor,
    /// The features that QEMU and KVM support on this host.
    pub(crate) model: CpuModel,
    /// All features that QEMU knows, supported or not.
    pub(crate) known_feature_names: BTreeSet<String>,
}

fn is_enlightenment(feature: &str) -> bool {
    ENLIGHTENMENTS.contains(&feature)
}

/// Whether a feature is independent of the CPU model.
fn is_model_independent(feature: &str) -> bool {
    feature.starts_with("kvm") || feature == PMU || is_enlightenment(feature)
}

impl HostCpu {
    /// Asks QEMU which features it supports on this host. `model` is QEMU's name for the host's CPU model, such as
    /// `host`.
    pub(crate) async fn query(qemu: CpuModelExpander<'_>, model: &str) -> Result<Self, String> {
        let no_flags = Features::new();
        let (all_features, enlightenments) =
            tokio::join!(qemu.query_features(model, &no_flags), qemu.query_enlightenments(model));
        // A failed query of the enlightenments is ignored, because KVM can be built without Hyper-V support.
        Ok(HostCpu::new(Processor::of_host(), &all_features?, &enlightenments.unwrap_or_default()))
    }

    pub(crate) fn new(processor: Processor, all_features: &Features, enlightenments: &Features) -> Self {
        let candidates = all_features.iter().chain(enlightenments.iter().filter(|(name, _)| is_enlightenment(name)));
        let features = candidates
            .filter(|(_, is_enabled)| **is_enabled)
            .map(|(name, _)| name.clone())
            .chain([PMU.to_owned()])
            .collect();
        HostCpu {
            model: processor.to_cpu_model(features),
            processor,
            known_feature_names: all_features.keys().cloned().collect(),
        }
    }

    /// The feature for nested virtualization, if the host has one.
    pub(crate) fn nesting_feature(&self) -> Option<&'static str> {
        NESTING_FEATURES.into_iter().find(|name| self.model.features.contains(*name))
    }

    /// Returns the processor to record for a VM that boots on this host.
    pub(crate) fn processor_to_record(&self, previous_processor: Processor, vm: &Vm) -> Processor {
        let required_feature = if vm.needs_nested_virtualization { self.nesting_feature() } else { None };
        previous_processor.with_recorded_features(&self.processor, &self.model.features, required_feature)
    }

    /// Returns the CPU of a booting VM. `baseline_features` is the expansion of the CPU model and flags of its cluster
    /// group, if the group has any.
    ///
    /// # Errors
    /// The flags ask for a feature that the VM cannot have.
    pub(crate) fn cpu_for_boot(
        &self,
        vm_processor: &Processor,
        vm: &Vm,
        memory_bytes: u64,
        baseline_features: Option<&Features>,
    ) -> Result<CpuModel, String> {
        let flags = &vm.cpu_baseline.flags;
        // The CPU that all members of the group support.
        let common_cpu = vm.cpu_baseline.common_cpu.as_ref();
        let flag_setting = |name: &str| {
            flags
                .iter()
                .find(|(flag, _)| normalized_flag(flag) == normalized_flag(name))
                .map(|(_, is_enabled)| *is_enabled)
        };
        let is_given_to_vm = |name: &&String| {
            let is_in_baseline =
                baseline_features.is_none_or(|baseline_features| baseline_features.get(*name) == Some(&true));
            let is_wanted = flag_setting(name).unwrap_or(is_model_independent(name) || vm_processor.has_feature(name));
            is_wanted
                && (is_in_baseline || is_model_independent(name))
                && common_cpu.is_none_or(|common_cpu| common_cpu.features.contains(*name))
                && (vm.is_windows || !is_enlightenment(name))
        };
        let mut features: BTreeSet<String> = self.model.features.iter().filter(is_given_to_vm).cloned().collect();
        // A VM with fewer features than the host may move to an older processor, on which QEMU cannot restore this
        // host's performance counters. So such a VM gets the counters only if a flag asks for them.
        let is_limited = self.model.features.difference(&features).any(|name| !is_model_independent(name));
        let wants_counters = PERF_COUNTER_FEATURES.iter().any(|name| flag_setting(name) == Some(true));
        if is_limited && !wants_counters || !features.contains(PMU) {
            features.retain(|name| !PERF_COUNTER_FEATURES.contains(&name.as_str()));
        }
        let normalized_features: BTreeSet<String> = features.iter().map(|name| normalized_flag(name)).collect();
        let is_missing = |name: &str| !normalized_features.contains(&normalized_flag(name)) && !is_enlightenment(name);
        if let Some((name, _)) = flags.iter().find(|(name, is_enabled)| **is_enabled && is_missing(name)) {
            return Err(format!("not all members can give {name} to a VM that may be migrated: remove that flag"));
        }
        // The VM gets the address width that all members of the group support, but at least enough bits for twice its
        // memory. A member with fewer bits could not run the VM anyway.
        let needed_bits = (memory_bytes.saturating_mul(2).max(MIN_ADDRESS_SPACE) - 1).ilog2() + 1;
        let common_bits = common_cpu.map_or(u32::MAX, |common_cpu| common_cpu.address_bits.max(needed_bits));
        Ok(CpuModel {
            features,
            address_bits: vm_processor.limited_to_host(&self.processor).address_bits().min(common_bits),
            ..self.model.clone()
        })
    }

    /// Removes from `cpu` each feature that depends on a feature that `cpu` lacks, because QEMU would refuse it under
    /// `-cpu ...,enforce`. `model` is the model name that was passed to [`HostCpu::query`].
    pub(crate) async fn drop_dependent_features(
        &self,
        qemu: CpuModelExpander<'_>,
        model: &str,
        mut cpu: CpuModel,
    ) -> Result<CpuModel, String> {
        let removed_features =
            self.model.features.difference(&cpu.features).filter(|name| self.known_feature_names.contains(*name));
        let removed_features: Features = removed_features.map(|name| (name.clone(), false)).collect();
        if !removed_features.is_empty() {
            let remaining_features = qemu.query_features(model, &removed_features).await?;
            cpu.features.retain(|name| remaining_features.get(name) != Some(&false));
        }
        Ok(cpu)
    }

    /// Returns the `-cpu` options that give a VM exactly the features of `cpu`, and make its processor identify itself
    /// as the model of `vm_processor`. The options contain only feature names that QEMU has reported, because `cpu` may
    /// come from a saved record, which is not trusted.
    pub(crate) fn cpu_options(&self, vm_processor: &Processor, cpu: &CpuModel) -> String {
        let mut options = format!("{},enforce", vm_processor.model_options(&self.processor));
        if cpu.address_bits > 0 {
            options += &format!(",host-phys-bits-limit={}", cpu.address_bits);
        }
        for name in &self.model.features {
            options += &format!(",{name}={}", if cpu.features.contains(name) { "on" } else { "off" });
        }
        options
    }
}

#[cfg(test)]
mod tests;
