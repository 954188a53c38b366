//! Modes of `ipvlan` interfaces. The kernel has one mode per parent interface, so a new interface with another mode
//! would disconnect running guests.

use basalt_driver::host::list_stamps;
use basalt_driver::{Error, State};
use basalt_model::InstanceId;
use basalt_runtime::fs;

use super::LxcDriver;
use crate::device::{ConfigParts, Device, DeviceEntry};

/// An ipvlan interface.
#[derive(Debug)]
struct IpvlanInterface {
    /// The name of the instance's device.
    device: String,
    /// The parent interface on the host.
    link: String,
    mode: String,
}

impl LxcDriver {
    /// Refuses to start a guest whose LXC configuration, `config`, would change the mode of interfaces in use.
    pub(super) async fn check_ipvlan_modes(&self, id: InstanceId, config: &str) -> Result<(), Error> {
        let requested_interfaces = ipvlan_interfaces(config);
        if requested_interfaces.is_empty() {
            return Ok(());
        }
        let refuse = |reason| Err(Error::Host(reason));
        if let Some(reason) = find_conflict(&requested_interfaces, &requested_interfaces) {
            return refuse(reason);
        }
        let wait_for_transition = false;
        // Each guest on this host has a stamp, so this loop visits all other guests.
        for other_stamp in
            list_stamps(&self.lxc_path, &self.locks)?.into_iter().filter(|other_stamp| other_stamp.id != id)
        {
            let config = fs::read_to_string(self.directory(other_stamp.id).file("config")).unwrap_or_default();
            if let Some(reason) = find_conflict(&requested_interfaces, &ipvlan_interfaces(&config))
                && self
                    .status(&other_stamp, wait_for_transition)
                    .await
                    .is_ok_and(|other_status| other_status.state != State::Stopped)
            {
                return refuse(reason);
            }
        }
        Ok(())
    }
}

fn ipvlan_interfaces(config: &str) -> Vec<IpvlanInterface> {
    let parse_entry = |entry: &DeviceEntry| {
        let Device::Interface(interface) = &entry.device else { return None };
        let mode = interface.ipvlan_mode()?.to_owned();
        Some(IpvlanInterface { device: entry.id().into_owned(), link: interface.link.clone()?, mode })
    };
    ConfigParts::parse(config).devices.iter().filter_map(parse_entry).collect()
}

/// Describes the first of `requested_interfaces` whose mode conflicts with one of `existing_interfaces`.
fn find_conflict(requested_interfaces: &[IpvlanInterface], existing_interfaces: &[IpvlanInterface]) -> Option<String> {
    requested_interfaces.iter().find_map(|new_interface| {
        let old_interface = existing_interfaces.iter().find(|old_interface| {
            old_interface.link == new_interface.link && old_interface.mode != new_interface.mode
        })?;
        let IpvlanInterface { device, link, mode } = new_interface;
        Some(format!(
            "device {device}: mode={mode} does not work while others share {link} with mode={}",
            old_interface.mode
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interfaces_on_one_parent_must_have_the_same_mode() {
        let interfaces_on = |link: &str, mode: &str| {
            ipvlan_interfaces(&format!(
                "# device = nic\nlxc.net.0.type = ipvlan\nlxc.net.0.ipvlan.mode = {mode}\nlxc.net.0.link = {link}\n\
                 lxc.net.0.name = eth0\nlxc.net.1.type = macvlan\nlxc.net.1.link = {link}\nlxc.net.1.name = eth1\n"
            ))
        };
        let existing = interfaces_on("up0", "l3s");
        assert_eq!(existing.len(), 1);
        for (link, mode) in [("up0", "l3s"), ("up1", "l2")] {
            assert_eq!(find_conflict(&interfaces_on(link, mode), &existing), None);
        }
        let why = "device nic: mode=l2 does not work while others share up0 with mode=l3s";
        assert_eq!(find_conflict(&interfaces_on("up0", "l2"), &existing).as_deref(), Some(why));
    }
}
