//! Configuration keys of devices of type `usb`.
//!
//! The table begins with its name, its title and its introduction for the manual. Each entry then has the form
//! `CONSTANT: type = "key", accepted values, "default", "help", flags;`. The flag `since` gives the feature level from
//! which the key exists, and `live` means that a change takes effect without a restart. `LINE` accepts one line of
//! text, and a `Family` stands for all keys that match a pattern.

use super::check::{BOOL, HARDWARE_ID, LINE, TEXT, number, one_of};
use super::{Family, Key, OptionalKey, table};
use crate::hardware::HardwareId;
use crate::level::LEVEL_9;

table! {
    "device-usb", "USB devices",
    "Devices of type usb: `basalt config device set INSTANCE DEVICE`. Passes a host USB device through to a \
     running VM. At most one device may match the keys.";

    BUSNUM: OptionalKey<u16> = "busnum", number(1, 999), "any", "Bus number, as shown by lsusb.", since(LEVEL_9);
    DEVNUM: OptionalKey<u16> = "devnum", number(1, 999), "any",
        "Device number on that bus; it changes each time the device is plugged in.", since(LEVEL_9);
    PRODUCTID: OptionalKey<HardwareId> = "productid", HARDWARE_ID, "any", "Product ID, as shown by lsusb.", since(LEVEL_9);
    REQUIRED: Key<bool> = "required", BOOL, "false",
        "Whether the device must be present for the VM to start. If not, it is attached when it is plugged in.",
        since(LEVEL_9);
    SERIAL: OptionalKey<String> = "serial", LINE, "any", "Serial number of the device.", since(LEVEL_9);
    TYPE: OptionalKey<&'static str> = "type", one_of(&["usb"]), "", "Identifies the device as a USB device.", since(LEVEL_9);
    USER: Family = "user.*", TEXT, "", "For your own use.", live, since(LEVEL_9);
    VENDORID: OptionalKey<HardwareId> = "vendorid", HARDWARE_ID, "any", "Vendor ID, as shown by lsusb.", since(LEVEL_9);
}
