//! Value formats that only the configuration keys of VMs use. A `ValueFormat` combines the check of a value's text with
//! the function that parses it; `from_text` parses with `FromStr`.

use std::collections::BTreeMap;

use super::{Check, ValueFormat, from_text, value_format};
use crate::hardware::{HardwareId, NumaNodes, PciAddress};

/// Format of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VmFormat {
    /// The ID of a hardware vendor or product.
    Id,
    /// A set of NUMA nodes, for `limits.cpu.nodes`.
    Nodes,
    PciAddress,
    /// The name of one of QEMU's CPU models.
    CpuModel,
    /// CPU features to turn on and off.
    CpuFlags,
}

pub(in crate::keys) const CPU_FLAGS: ValueFormat<BTreeMap<String, bool>> =
    value_format(Check::Vm(VmFormat::CpuFlags), |_, text| parse_cpu_flags(text).ok());
pub(in crate::keys) const CPU_MODEL: ValueFormat<String> = value_format(Check::Vm(VmFormat::CpuModel), from_text);
pub(in crate::keys) const HARDWARE_ID: ValueFormat<HardwareId> = value_format(Check::Vm(VmFormat::Id), from_text);
pub(in crate::keys) const NODES: ValueFormat<NumaNodes> = value_format(Check::Vm(VmFormat::Nodes), from_text);
pub(in crate::keys) const PCI_ADDRESS: ValueFormat<PciAddress> =
    value_format(Check::Vm(VmFormat::PciAddress), from_text);

impl VmFormat {
    pub(super) fn accepts(self, value: &str) -> Result<(), String> {
        match self {
            VmFormat::Id => value.parse::<HardwareId>().map(drop),
            VmFormat::Nodes => value.parse::<NumaNodes>().map(drop),
            VmFormat::PciAddress => value.parse::<PciAddress>().map(drop),
            VmFormat::CpuModel if is_qemu_name(value) => Ok(()),
            VmFormat::CpuModel => Err(format!("{value:?} is not a CPU model: see `qemu-system-x86_64 -cpu help`")),
            VmFormat::CpuFlags => parse_cpu_flags(value).map(drop),
        }
    }

    pub(super) fn describe(self) -> &'static str {
        match self {
            VmFormat::Id => "four hexadecimal digits (`10de`)",
            VmFormat::Nodes => "a set of NUMA nodes (`0`, `0-1`) or `balanced`",
            VmFormat::PciAddress => "a PCI address (`0000:03:00.0`)",
            VmFormat::CpuModel => "a CPU model of QEMU (`EPYC-Rome`) or `host`",
            VmFormat::CpuFlags => "comma-separated CPU features (`aes,-avx512f`)",
        }
    }
}

/// Whether `name` has the syntax of QEMU's names for CPU models and features.
fn is_qemu_name(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.'))
}

/// Parses a list such as `aes,-avx512f` into a map from each feature's name to whether it is enabled.
fn parse_cpu_flags(text: &str) -> Result<BTreeMap<String, bool>, String> {
    let parse_flag = |word: &str| {
        let name = word.trim_prefix(['+', '-']);
        if is_qemu_name(name) {
            Ok((name.to_ascii_lowercase(), !word.starts_with('-')))
        } else {
            Err(format!("{word:?} is not a CPU feature: write NAME to add one, and -NAME to remove one"))
        }
    };
    text.split(',').map(str::trim).map(parse_flag).collect()
}
