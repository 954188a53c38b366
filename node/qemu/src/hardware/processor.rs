//! Processors as VMs see them.
//!
//! With KVM, a VM sees the processor of its host. On another host, it keeps the model that it was first started on, and
//! sees no features beyond that model's. So the license of its operating system stays activated, and the VM can be
//! live-migrated back. The module `features` chooses among those features at each boot.
//!
//! A `Processor` is stored with each VM as the record of its model. "Features" are CPU capabilities by QEMU's names,
//! and "flags" are those in `/proc/cpuinfo`. For a VM or saved memory without recorded features, the flags are the only
//! description of its processor.

use std::collections::BTreeSet;

use basalt_model::cpu::CpuModel;
use basalt_runtime::fs;
use serde::{Deserialize, Serialize};

/// Flags that a VM may see even if its recorded processor lacks them. KVM provides some of them on every host. The
/// others are security mitigations that come with microcode updates.
const COMMON_FLAGS: [&str; 14] = [
    "amd_psfd",
    "arat",
    "arch_capabilities",
    "flush_l1d",
    "hypervisor",
    "ibpb",
    "ibrs",
    "md_clear",
    "ssbd",
    "stibp",
    "tsc_adjust",
    "umip",
    "virt_ssbd",
    "x2apic",
];

/// A host's processor, or the one that a VM has recorded as its own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Processor {
    vendor: String,
    /// The flags in `/proc/cpuinfo`.
    flags: BTreeSet<String>,
    /// The width of physical addresses. It matters because the firmware places devices at the end of the address space.
    /// It is 0 in records of earlier releases.
    #[serde(default)]
    address_bits: u32,
    /// `None` in records of earlier releases.
    #[serde(default)]
    model: Option<Model>,
    /// The features that QEMU offered on this model, by QEMU's names. `None` in records of earlier releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    features: Option<BTreeSet<String>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Model {
    family: u32,
    number: u32,
    stepping: u32,
    name: String,
}

impl Processor {
    pub(crate) fn of_host() -> Self {
        Processor::parse(&fs::read_to_string("/proc/cpuinfo").unwrap_or_default())
    }

    pub(crate) fn parse(cpuinfo: &str) -> Self {
        let text_field = |key: &str| {
            let mut lines = cpuinfo.lines().filter_map(|line| line.split_once(':'));
            lines.find(|(name, _)| name.trim() == key).map(|(_, value)| value.trim().to_owned()).unwrap_or_default()
        };
        let numeric_field = |key: &str| text_field(key).parse::<u32>().ok();
        let parse_model = || {
            let family = numeric_field("cpu family")?;
            let stepping = numeric_field("stepping")?;
            Some(Model { family, number: numeric_field("model")?, stepping, name: text_field("model name") })
        };
        Processor {
            vendor: text_field("vendor_id"),
            flags: text_field("flags").split_whitespace().map(str::to_owned).collect(),
            // As in "46 bits physical, 48 bits virtual".
            address_bits: text_field("address sizes").split(' ').next().and_then(|bits| bits.parse().ok()).unwrap_or(0),
            model: parse_model(),
            features: None,
        }
    }

    /// Returns the processor of a VM that starts on a host with the processor `host`: its previous processor, unless
    /// the vendor differs. `None` if the VM was always emulated.
    pub(crate) fn at_next_start(previous_processor: Option<Self>, host: Option<Self>) -> Option<Self> {
        match (previous_processor, host) {
            (Some(previous_processor), Some(host)) if previous_processor.vendor != host.vendor => Some(host),
            (previous_processor, host) => previous_processor.or(host),
        }
    }

    /// Returns a CPU model with this processor's vendor and address width, and these `features`.
    pub(crate) fn to_cpu_model(&self, features: BTreeSet<String>) -> CpuModel {
        CpuModel { vendor: self.vendor.clone(), address_bits: self.address_bits, features }
    }

    /// Describes the kernel flags of `self` that `other` lacks. Ignores flags that are not in `qemu_flag_names`: they
    /// never reach a VM, and vary with the kernel and the firmware.
    pub(crate) fn describe_missing_flags(&self, other: &Self, qemu_flag_names: &BTreeSet<String>) -> Option<String> {
        let known_flags: BTreeSet<String> = qemu_flag_names.iter().map(|name| normalized_flag(name)).collect();
        let visible_flags =
            self.flags.iter().filter(|flag| known_flags.contains(&normalized_flag(flag))).cloned().collect();
        self.to_cpu_model(visible_flags).incompatibility_with(&other.to_cpu_model(other.flags.clone()))
    }

    /// Records the features of a VM that boots on the processor `host`, for which QEMU offers `offered_features`. If
    /// the host has the VM's own model, the VM gets all of them, because updates of microcode and kernel add
    /// mitigations. On another model, the VM keeps its recorded features, unless they lack `required_feature`, such as
    /// the feature for nested virtualization.
    pub(crate) fn with_recorded_features(
        self,
        host: &Self,
        offered_features: &BTreeSet<String>,
        required_feature: Option<&str>,
    ) -> Self {
        if self.model == host.model {
            return Processor { features: Some(offered_features.clone()), ..host.clone() };
        }
        if self
            .features
            .as_ref()
            .is_some_and(|recorded_features| required_feature.is_none_or(|name| recorded_features.contains(name)))
        {
            return self;
        }
        let hidden_flags = self.hidden_flags(host);
        let features =
            offered_features.iter().filter(|name| !hidden_flags.contains(&normalized_flag(name))).cloned().collect();
        Processor { features: Some(features), ..self }
    }

    /// Whether a VM with this processor may have a feature, by QEMU's name.
    pub(crate) fn has_feature(&self, name: &str) -> bool {
        self.features.as_ref().is_none_or(|recorded_features| recorded_features.contains(name))
            || COMMON_FLAGS.iter().any(|flag| normalized_flag(flag) == normalized_flag(name))
    }

    /// Returns this processor, limited to the flags and the address width of the `host` processor.
    pub(crate) fn limited_to_host(&self, host: &Self) -> Self {
        let flags = host.flags.iter().filter(|flag| self.exposes_flag(flag)).cloned().collect();
        let address_bits = match self.address_bits {
            0 => host.address_bits,
            recorded_bits => recorded_bits.min(host.address_bits),
        };
        Processor { flags, address_bits, ..self.clone() }
    }

    /// The width of physical addresses; 0 if unknown.
    pub(crate) fn address_bits(&self) -> u32 {
        self.address_bits
    }

    /// Whether a VM with this processor sees a flag of its host.
    fn exposes_flag(&self, flag: &str) -> bool {
        // An empty set means that the host's flags could not be read.
        self.flags.is_empty() || self.flags.contains(flag) || COMMON_FLAGS.contains(&flag)
    }

    /// The [`normalized_flag`] of each flag of the `host` processor that a VM with this one must not see.
    fn hidden_flags(&self, host: &Self) -> BTreeSet<String> {
        host.flags.iter().filter(|flag| !self.exposes_flag(flag)).map(|flag| normalized_flag(flag)).collect()
    }

    /// Options for QEMU that give the processor `host` the model of this one.
    pub(crate) fn model_options(&self, host: &Self) -> String {
        if self.model == host.model {
            return String::new();
        }
        let Some(Model { family, number, stepping, name }) = &self.model else {
            return String::new();
        };
        let mut options = format!(",family={family},model={number},stepping={stepping}");
        // A comma would end the option's value, and cannot be escaped.
        if !name.is_empty() && !name.contains(',') {
            options += &format!(",model-id={name}");
        }
        options
    }

    /// Returns the `-cpu` options that turn the `host` processor into this one, for a VM that an earlier release
    /// booted. A VM sees no flags other than `qemu_flag_names`.
    pub(crate) fn legacy_cpu_options(&self, host: &Self, qemu_flag_names: &BTreeSet<String>) -> String {
        let mut options = self.model_options(host);
        if (1..host.address_bits).contains(&self.address_bits) {
            options += &format!(",host-phys-bits-limit={}", self.address_bits);
        }
        let hidden_flags = self.hidden_flags(host);
        for name in qemu_flag_names.iter().filter(|name| hidden_flags.contains(&normalized_flag(name))) {
            options += &format!(",{name}=off");
        }
        options
    }
}

/// Returns a flag's name without punctuation, because QEMU and the kernel punctuate names differently, as in `sse4.1`
/// and `sse4_1`.
pub(super) fn normalized_flag(flag: &str) -> String {
    flag.chars().filter(char::is_ascii_alphanumeric).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn processor(vendor: &str, model: u32, flags: &str, bits: u32) -> Processor {
        Processor::parse(&format!(
            "processor\t: 0\nvendor_id\t: {vendor}\ncpu family\t: 25\nmodel\t\t: {model}\nmodel name\t: EPYC {model}\n\
             stepping\t: 2\nflags\t\t: {flags}\naddress sizes\t: {bits} bits physical, 48 bits virtual\n"
        ))
    }

    #[test]
    fn a_vm_keeps_its_processor_on_a_newer_host() {
        let old = processor("AMD", 1, "sse4_1 avx sha_ni", 40);
        let new = processor("AMD", 17, "sse4_1 avx avx512_vnni x2apic ssbd unheard_of", 48);
        let names = ["avx", "avx512vnni", "sse4.1", "ssbd", "x2apic"].map(str::to_owned).into();
        assert_eq!(old.legacy_cpu_options(&old, &names), "", "on its first host, nothing is changed");
        let options = ",family=25,model=1,stepping=2,model-id=EPYC 1,host-phys-bits-limit=40,avx512vnni=off";
        assert_eq!(old.legacy_cpu_options(&new, &names), options);

        let seen = old.limited_to_host(&new);
        assert_eq!(seen.flags, ["avx", "sse4_1", "ssbd", "x2apic"].map(str::to_owned).into());
        assert_eq!((seen.address_bits, &seen.model), (40, &old.model));
        assert!(
            new.describe_missing_flags(&old, &names).is_some(),
            "one that was first started there cannot go to the old host"
        );
    }

    #[test]
    fn flags_of_the_kernel_itself_are_not_compared() {
        let names = ["avx", "sse4.1"].map(str::to_owned).into();
        let before = processor("AMD", 1, "avx sse4_1 invpcid_single hwp", 48);
        assert_eq!(before.describe_missing_flags(&processor("AMD", 1, "avx sse4_1 user_shstk", 48), &names), None);
        assert!(
            before.describe_missing_flags(&processor("AMD", 1, "avx", 48), &names).unwrap().ends_with("support sse4_1")
        );
    }

    #[test]
    fn nothing_is_changed_for_what_is_not_known() {
        let here = processor("AMD", 1, "avx", 48);
        // As members of an earlier release describe theirs.
        let earlier: Processor = serde_json::from_str(r#"{"vendor":"AMD","flags":["avx"]}"#).unwrap();
        assert_eq!(earlier.legacy_cpu_options(&here, &BTreeSet::new()), "");
        assert_eq!(
            (
                earlier.describe_missing_flags(&here, &["avx".to_owned()].into()),
                earlier.limited_to_host(&here).address_bits
            ),
            (None, 48)
        );
        let unread = Processor::parse("");
        assert!(unread.legacy_cpu_options(&here, &["avx".to_owned()].into()).is_empty());
        let forged = Processor {
            model: here.model.clone().map(|model| Model { name: "a,b=c".into(), ..model }),
            ..here.clone()
        };
        assert!(!forged.legacy_cpu_options(&here, &BTreeSet::new()).contains("b=c"));
    }

    #[test]
    fn a_processor_of_another_maker_replaces_it() {
        let [amd, intel] = ["AMD", "Intel"].map(|vendor| processor(vendor, 1, "avx", 48));
        let next = |before: Option<&Processor>, here: Option<&Processor>| {
            Processor::at_next_start(before.cloned(), here.cloned())
        };
        assert_eq!(next(Some(&amd), Some(&intel)), Some(intel.clone()));
        let newer = processor("AMD", 17, "avx avx2", 48);
        assert_eq!(next(Some(&amd), Some(&newer)), Some(amd.clone()));
        assert_eq!((next(Some(&amd), None), next(None, Some(&amd))), (Some(amd.clone()), Some(amd)));
    }
}
