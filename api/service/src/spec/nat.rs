//! Validates proxy devices with `nat=true`.

use basalt_model::device::Device;
use basalt_model::instance::Spec;
use basalt_model::network::nat;
use basalt_model::{ClusterState, ProjectName};
use basalt_types::Devices;

use super::invalid_device_error;
use crate::error::Error;

/// Checks that the `connect` address of each NAT proxy is the fixed address of one of the instance's interfaces.
///
/// Proxies that are unchanged from `current_devices` are skipped: the interface may have lost its address since they
/// were added, and that must not block other changes. Proxies of profiles are skipped too; the member checks them when
/// it starts the instance.
pub(super) fn check(
    state: &ClusterState,
    project: &ProjectName,
    spec: &Spec,
    current_devices: &Devices,
) -> Result<(), Error> {
    let parsed_devices = state.parsed_devices(project, spec);
    for (name, device) in parsed_devices.iter().filter(|(name, _)| spec.devices.get(name) != current_devices.get(name))
    {
        if let Device::Proxy(proxy) = device {
            // `nat::target` looks up the interface with that address, and fails if there is none.
            nat::target(state, project, &parsed_devices, proxy)
                .map_err(|invalid_key| invalid_device_error(name, invalid_key))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use basalt_model::testing::{self, map};

    use super::*;

    #[test]
    fn a_new_proxy_leads_to_an_interface_of_the_instance() {
        let state = ClusterState::default();
        let mut spec = testing::instance("c1").spec;
        let listen = ("listen", "tcp:192.0.2.1:80");
        let connect = ("connect", "tcp:10.0.0.5:80");
        spec.devices.insert("web".into(), map(&[("type", "proxy"), ("nat", "true"), listen, connect]));
        let check = |spec: &Spec, current_devices: &Devices| {
            check(&state, &ProjectName::default_project(), spec, current_devices)
        };
        let refused = check(&spec, &Devices::new()).unwrap_err().to_string();
        assert!(refused.starts_with("devices.web.connect: "), "{refused}");
        assert!(check(&spec, &spec.devices).is_ok(), "it was there before");
        let nic = [("type", "nic"), ("nictype", "bridged"), ("parent", "br7"), ("ipv4.address", "10.0.0.5")];
        spec.devices.insert("eth0".into(), map(&nic));
        assert!(check(&spec, &Devices::new()).is_ok());
    }
}
