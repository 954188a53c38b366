//! CPUs of virtual machines with KVM.
//!
//! Each member announces the features that its QEMU can give to a VM. A VM boots with those that all members of its
//! cluster group have, so it can be live-migrated to any of them. The scheduler and the target of a migration apply the
//! same rule, [`CpuModel::incompatibility_with`].

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::GroupName;
use crate::keys::instance::VOLATILE_VM_CPU;

/// Number of missing features that a message names.
const MAX_LISTED_FEATURES: usize = 5;

/// The CPU of a VM, or the best one that a member can give to a VM.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct CpuModel {
    pub vendor: String,
    /// Width of physical addresses; 0 if unknown.
    pub address_bits: u32,
    /// Feature flags, by their QEMU names.
    pub features: BTreeSet<String>,
}

impl CpuModel {
    /// Returns the CPU with which a VM was last started, if its owner has recorded the CPU in the key
    /// `volatile.vm.cpu`.
    pub fn from_volatile_key(config: &BTreeMap<String, String>) -> Option<Self> {
        let (bits, rest) = VOLATILE_VM_CPU.text(config)?.split_once(' ')?;
        let (features, vendor) = rest.split_once(' ')?;
        let features = features.split_terminator(',').map(str::to_owned).collect();
        Some(CpuModel { vendor: vendor.to_owned(), address_bits: bits.parse().ok()?, features })
    }

    /// Explains why a VM that runs with this CPU cannot continue on a member whose CPU is `host`; `None` if it can.
    pub fn incompatibility_with(&self, host: &Self) -> Option<String> {
        if self.vendor != host.vendor {
            return Some(format!("its processor is made by {}, not by {}", host.vendor, self.vendor));
        }
        if self.address_bits > host.address_bits {
            let needed_bits = self.address_bits;
            let host_bits = host.address_bits;
            return Some(format!(
                "its processor has a physical address width of {host_bits} bits, not of {needed_bits}"
            ));
        }
        let missing_features: Vec<&str> =
            self.features.difference(&host.features).take(MAX_LISTED_FEATURES).map(String::as_str).collect();
        (!missing_features.is_empty())
            .then(|| format!("its processor does not support {}", missing_features.join(", ")))
    }

    pub(crate) fn intersect(mut self, other: &Self) -> Self {
        self.features.retain(|feature| other.features.contains(feature));
        CpuModel { address_bits: self.address_bits.min(other.address_bits), ..self }
    }
}

/// Formats the text that [`CpuModel::from_volatile_key`] parses.
impl fmt::Display for CpuModel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let features: Vec<&str> = self.features.iter().map(String::as_str).collect();
        write!(f, "{} {} {}", self.address_bits, features.join(","), self.vendor)
    }
}

/// The limits on the CPU with which a VM boots. The default has none.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Baseline {
    /// The cluster group that defines the limits.
    pub group: Option<GroupName>,
    /// The group's QEMU CPU model.
    pub model: Option<String>,
    /// The features that the group turns on or off.
    pub flags: BTreeMap<String, bool>,
    /// The CPU that all members to which the VM may move can provide. `None` if the group names a model, or the VM
    /// cannot move.
    pub common_cpu: Option<CpuModel>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::map;

    fn cpu(vendor: &str, address_bits: u32, features: &str) -> CpuModel {
        CpuModel { vendor: vendor.into(), address_bits, features: features.split(' ').map(str::to_owned).collect() }
    }

    #[test]
    fn the_recorded_cpu_is_read_back() {
        let read = |text: &str| CpuModel::from_volatile_key(&map(&[(VOLATILE_VM_CPU.name(), text)]));
        for cpu in [cpu("  Shanghai  ", 46, "aes sse4.1"), CpuModel::default()] {
            assert_eq!(read(&cpu.to_string()), Some(cpu));
        }
        assert_eq!([read(""), read("wide aes AMD")], [None, None]);
    }
}
