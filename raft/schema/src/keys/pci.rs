//! Configuration keys of devices of type `pci`.
//!
//! The table begins with its name, its title and its introduction for the manual. Each entry then has the form
//! `CONSTANT: type = "key", accepted values, "default", "help", flags;`. The flag `since` gives the feature level from
//! which the key exists, and `live` means that a change takes effect without a restart. A `Family` stands for all keys
//! that match a pattern.

use super::check::{PCI_ADDRESS, TEXT, one_of};
use super::{Family, OptionalKey, table};
use crate::hardware::PciAddress;
use crate::level::LEVEL_9;

table! {
    "device-pci", "PCI devices",
    "Devices of type pci: `basalt config device set INSTANCE DEVICE`. Passes a host PCI device through to a \
     running VM.";

    ADDRESS: OptionalKey<PciAddress> = "address", PCI_ADDRESS, "", "PCI address of the device, as shown by lspci.", since(LEVEL_9);
    TYPE: OptionalKey<&'static str> = "type", one_of(&["pci"]), "", "Identifies the device as a PCI device.", since(LEVEL_9);
    USER: Family = "user.*", TEXT, "", "For your own use.", live, since(LEVEL_9);
}
