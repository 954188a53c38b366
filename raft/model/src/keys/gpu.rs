//! Keys of devices of type `gpu`.

use super::check::{HARDWARE_ID, PCI_ADDRESS, TEXT, one_of};
use super::{Family, Key, OptionalKey, table};
use crate::hardware::{HardwareId, PciAddress};
use crate::level::LEVEL_9;

table! {
    "device-gpu", "Graphics cards",
    "Devices of type gpu: `basalt config device set INSTANCE DEVICE`. A virtual machine takes a graphics card of its member \
     while it runs, with its other functions, such as sound. Exactly one card must match the keys.";

    GPUTYPE: Key<&'static str> = "gputype", one_of(&["physical"]), "physical", "The machine gets the whole card.",
        since(LEVEL_9);
    PCI: OptionalKey<PciAddress> = "pci", PCI_ADDRESS, "any", "The card, as lspci names it.", since(LEVEL_9);
    PRODUCTID: OptionalKey<HardwareId> = "productid", HARDWARE_ID, "any", "Its product, as in lspci -n.",
        since(LEVEL_9);
    TYPE: OptionalKey<&'static str> = "type", one_of(&["gpu"]), "", "Says that the device is a graphics card.",
        since(LEVEL_9);
    USER: Family = "user.*", TEXT, "", "For your own use.", live, since(LEVEL_9);
    VENDORID: OptionalKey<HardwareId> = "vendorid", HARDWARE_ID, "any", "Its vendor, as in lspci -n.",
        since(LEVEL_9);
}
