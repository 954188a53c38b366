//! `basalt network attach` and `basalt network detach`, which add and remove a NIC device. The parent of a device is
//! the instance or profile that it belongs to.

use anyhow::{Result, bail};
use basalt_client::Client;
use basalt_types::{Devices, Map};
use clap::Args;

use crate::cmd::device::{self, DeviceParent};

#[derive(Debug, Args)]
pub(crate) struct Attach {
    network: String,
    /// Name of the instance or profile
    #[arg(value_name = "INSTANCE")]
    parent_name: String,
    /// Name of the new device [default: the name of the network]
    device: Option<String>,
    /// Name of the interface in the guest [default: the next free one]
    interface: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Detach {
    network: String,
    /// Name of the instance or profile
    #[arg(value_name = "INSTANCE")]
    parent_name: String,
    /// Name of the device [default: the only one on this network]
    device: Option<String>,
}

pub(super) async fn attach(client: &Client, args: Attach, parent_kind: DeviceParent) -> Result<()> {
    let name = args.device.unwrap_or_else(|| args.network.clone());
    let mut nic = Map::from([("type".to_owned(), "nic".to_owned()), ("network".to_owned(), args.network)]);
    nic.extend(args.interface.map(|interface| ("name".to_owned(), interface)));
    device::change(client, parent_kind, &args.parent_name, |devices| {
        if devices.contains_key(&name) {
            bail!("{} already has a device {name}: choose a different name for the new one", args.parent_name);
        }
        devices.insert(name, nic);
        Ok(())
    })
    .await
}

pub(super) async fn detach(client: &Client, args: Detach, parent_kind: DeviceParent) -> Result<()> {
    device::change(client, parent_kind, &args.parent_name, |devices| {
        let name = find_device_name(devices, &args)?;
        devices.remove(&name);
        Ok(())
    })
    .await
}

fn find_device_name(devices: &Devices, args: &Detach) -> Result<String> {
    let Detach { network, parent_name, device } = args;
    let matching_devices = devices.iter().filter(|(name, keys)| {
        keys.get("network") == Some(network) && device.as_ref().is_none_or(|device| device == *name)
    });
    let names: Vec<&String> = matching_devices.map(|(name, _)| name).collect();
    match names[..] {
        [only_name] => Ok(only_name.clone()),
        [] => bail!("{parent_name} has no such device of its own on network {network}"),
        _ => bail!("{parent_name} has several devices on network {network}: specify one"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_only_device_on_a_network_needs_no_name() {
        let nic = |network: &str| Map::from([("network".to_owned(), network.to_owned())]);
        let devices = Devices::from([("a".into(), nic("lan")), ("b".into(), nic("wan")), ("c".into(), nic("wan"))]);
        let found = |network: &str, device: Option<&str>| {
            let wanted =
                Detach { network: network.into(), parent_name: "c1".into(), device: device.map(str::to_owned) };
            find_device_name(&devices, &wanted).ok()
        };
        assert_eq!(found("lan", None).as_deref(), Some("a"));
        assert_eq!(found("wan", Some("c")).as_deref(), Some("c"));
        assert_eq!([found("wan", None), found("lan", Some("b")), found("dmz", None)], [None, None, None]);
    }
}
