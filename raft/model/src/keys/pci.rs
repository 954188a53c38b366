//! Keys of devices of type `pci`.

use super::check::{PCI_ADDRESS, TEXT, one_of};
use super::{Family, OptionalKey, table};
use crate::hardware::PciAddress;
use crate::level::LEVEL_9;

table! {
    "device-pci", "PCI devices",
    "Devices of type pci: `basalt config device set INSTANCE DEVICE`. A virtual machine takes a PCI device of its member \
     while it runs.";

    ADDRESS: OptionalKey<PciAddress> = "address", PCI_ADDRESS, "", "The device, as lspci names it.", since(LEVEL_9);
    TYPE: OptionalKey<&'static str> = "type", one_of(&["pci"]), "", "Says that it is a PCI device.", since(LEVEL_9);
    USER: Family = "user.*", TEXT, "", "For your own use.", live, since(LEVEL_9);
}
