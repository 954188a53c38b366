//! Formats that only keys of virtual machines have.

use super::{Check, Takes, takes, whole};
use crate::hardware::{HardwareId, Nodes, PciAddress};

/// Format of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VmFormat {
    /// The ID of a vendor or a product.
    Id,
    /// `limits.cpu.nodes`.
    Nodes,
    PciAddress,
}

pub(in crate::keys) const HARDWARE_ID: Takes<HardwareId> = takes(Check::Vm(VmFormat::Id), whole);
pub(in crate::keys) const NODES: Takes<Nodes> = takes(Check::Vm(VmFormat::Nodes), whole);
pub(in crate::keys) const PCI_ADDRESS: Takes<PciAddress> = takes(Check::Vm(VmFormat::PciAddress), whole);

impl VmFormat {
    pub(super) fn accepts(self, value: &str) -> Result<(), String> {
        match self {
            VmFormat::Id => value.parse::<HardwareId>().map(drop),
            VmFormat::Nodes => value.parse::<Nodes>().map(drop),
            VmFormat::PciAddress => value.parse::<PciAddress>().map(drop),
        }
    }

    pub(super) fn describe(self) -> &'static str {
        match self {
            VmFormat::Id => "four hexadecimal digits (`10de`)",
            VmFormat::Nodes => "a set of NUMA nodes (`0`, `0-1`) or `balanced`",
            VmFormat::PciAddress => "a PCI address (`0000:03:00.0`)",
        }
    }
}
