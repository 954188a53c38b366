//! Keys of devices of type `usb`.

use super::check::{BOOL, HARDWARE_ID, LINE, TEXT, number, one_of};
use super::{Family, Key, OptionalKey, table};
use crate::hardware::HardwareId;
use crate::level::HARDWARE_LEVEL;

table! {
    "device-usb", "USB devices",
    "Devices of type usb: `basalt config device set INSTANCE DEVICE`. A virtual machine takes a USB device of its member \
     while it runs. At most one device may match the keys.";

    BUSNUM: OptionalKey<u16> = "busnum", number(1, 999), "any", "Its bus, as in lsusb.", since(HARDWARE_LEVEL);
    DEVNUM: OptionalKey<u16> = "devnum", number(1, 999), "any",
        "Its number on that bus, which changes each time that it is plugged in.", since(HARDWARE_LEVEL);
    PRODUCTID: OptionalKey<HardwareId> = "productid", HARDWARE_ID, "any", "Its product, as in lsusb.", since(HARDWARE_LEVEL);
    REQUIRED: Key<bool> = "required", BOOL, "false",
        "Whether the machine needs the device to start. If not, it gets the device when that is plugged in.",
        since(HARDWARE_LEVEL);
    SERIAL: OptionalKey<String> = "serial", LINE, "any", "Its serial number.", since(HARDWARE_LEVEL);
    TYPE: OptionalKey<&'static str> = "type", one_of(&["usb"]), "", "Says that it is a USB device.", since(HARDWARE_LEVEL);
    USER: Family = "user.*", TEXT, "", "For your own use.", live, since(HARDWARE_LEVEL);
    VENDORID: OptionalKey<HardwareId> = "vendorid", HARDWARE_ID, "any", "Its vendor, as in lsusb.", since(HARDWARE_LEVEL);
}
