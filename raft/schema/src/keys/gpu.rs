//! Keys of devices of type `gpu`.

use super::check::{HARDWARE_ID, PCI_ADDRESS, TEXT, one_of};
use super::{Family, Key, OptionalKey, table};
use crate::hardware::{HardwareId, PciAddress};
use crate::level::LEVEL_9;

// The table begins with its id, its title and its introduction in the reference manual. Each key then has the form
// `CONSTANT: type = name, accepted values, default, help text, flags`. A `Family` is all keys that match a name with
// `*`. The flag `live` marks a key whose changes take effect without a restart, and `since` gives the feature level
// that introduced the key.
table! {
    "device-gpu", "Graphics cards",
    "Devices of type gpu: `basalt config device set INSTANCE DEVICE`. Passes a host graphics card, including its \
     other functions such as audio, through to a running VM. Exactly one card must match the keys.";

    GPUTYPE: Key<&'static str> = "gputype", one_of(&["physical"]), "physical", "The whole card is passed through to the VM.",
        since(LEVEL_9);
    PCI: OptionalKey<PciAddress> = "pci", PCI_ADDRESS, "any", "PCI address of the card, as shown by lspci.", since(LEVEL_9);
    PRODUCTID: OptionalKey<HardwareId> = "productid", HARDWARE_ID, "any", "Product ID, as shown by lspci -n.",
        since(LEVEL_9);
    TYPE: OptionalKey<&'static str> = "type", one_of(&["gpu"]), "", "Identifies the device as a graphics card.",
        since(LEVEL_9);
    USER: Family = "user.*", TEXT, "", "For your own use.", live, since(LEVEL_9);
    VENDORID: OptionalKey<HardwareId> = "vendorid", HARDWARE_ID, "any", "Vendor ID, as shown by lspci -n.",
        since(LEVEL_9);
}
