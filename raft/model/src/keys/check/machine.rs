//! Formats that only keys of virtual machines have.

use super::{Check, Takes, takes, whole};
use crate::hardware::{HardwareId, Nodes, PciAddress};

/// Format of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MachineFormat {
    /// The ID of a vendor or a product.
    Id,
    /// `limits.cpu.nodes`.
    Nodes,
    PciAddress,
}

pub(in crate::keys) const HARDWARE_ID: Takes<HardwareId> = takes(Check::Machine(MachineFormat::Id), whole);
pub(in crate::keys) const NODES: Takes<Nodes> = takes(Check::Machine(MachineFormat::Nodes), whole);
pub(in crate::keys) const PCI_ADDRESS: Takes<PciAddress> = takes(Check::Machine(MachineFormat::PciAddress), whole);

impl MachineFormat {
    pub(super) fn accepts(self, value: &str) -> Result<(), String> {
        match self {
            MachineFormat::Id => value.parse::<HardwareId>().map(drop),
            MachineFormat::Nodes => value.parse::<Nodes>().map(drop),
            MachineFormat::PciAddress => value.parse::<PciAddress>().map(drop),
        }
    }

    pub(super) fn describe(self) -> &'static str {
        match self {
            MachineFormat::Id => "four hexadecimal digits (`10de`)",
            MachineFormat::Nodes => "a set of NUMA nodes (`0`, `0-1`) or `balanced`",
            MachineFormat::PciAddress => "a PCI address (`0000:03:00.0`)",
        }
    }
}
