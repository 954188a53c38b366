//! The network adapter that a virtual machine sees.

use basalt_schema::keys::nic::{IO_BUS, TYPE};
use serde::{Deserialize, Serialize};

use crate::device::Properties;

/// The kind of adapter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum NicBus {
    #[default]
    Virtio,
    Usb,
    /// Intel's 82540EM, for which the oldest systems have a driver.
    E1000,
    /// Intel's 82574L, for which newer systems have a driver.
    E1000e,
}

impl NicBus {
    /// Reads the key `io.bus` from the configuration of a device. Returns the default if the device is not a network
    /// interface: `TYPE.of` returns `None` unless the device's type is `nic`.
    pub fn of(device_config: &Properties) -> Self {
        match TYPE.of(device_config).map(|_| IO_BUS.of(device_config)) {
            Some("usb") => NicBus::Usb,
            Some("e1000") => NicBus::E1000,
            Some("e1000e") => NicBus::E1000e,
            Some(_) | None => NicBus::Virtio,
        }
    }
}
