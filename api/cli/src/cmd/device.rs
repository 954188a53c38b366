//! Commands for devices, shared by instances and profiles.

use anyhow::{Context as _, Result, bail};
use basalt_client::Client;
use basalt_types::profile::{self, Profile};
use basalt_types::{Devices, Map};
use clap::Subcommand;

use super::put_instance;
use crate::cmd::state;
use crate::context::Context;
use crate::retry::retry_on_conflict;
use crate::{output, pairs};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Add a device
    Add {
        #[arg(value_name = "INSTANCE")]
        owner: String,
        name: String,
        /// Type of the device: disk, nic, ... For VMs, pci, gpu and usb are experimental
        #[arg(value_name = "TYPE")]
        kind: String,
        #[arg(value_name = "KEY=VALUE")]
        pairs: Vec<String>,
    },
    /// List device names
    #[command(visible_alias = "ls")]
    List {
        #[arg(value_name = "INSTANCE")]
        owner: String,
    },
    /// Print devices as YAML
    Show {
        #[arg(value_name = "INSTANCE")]
        owner: String,
    },
    /// Print the value of a device key
    Get {
        #[arg(value_name = "INSTANCE")]
        owner: String,
        name: String,
        key: String,
    },
    /// Set device keys
    Set {
        #[arg(value_name = "INSTANCE")]
        owner: String,
        name: String,
        #[arg(required = true, value_name = "KEY=VALUE")]
        pairs: Vec<String>,
    },
    /// Unset a device key
    Unset {
        #[arg(value_name = "INSTANCE")]
        owner: String,
        name: String,
        key: String,
    },
    /// Remove devices
    #[command(visible_alias = "rm")]
    Remove {
        #[arg(value_name = "INSTANCE")]
        owner: String,
        #[arg(required = true)]
        names: Vec<String>,
    },
    /// Copy a profile device into an instance and override its keys
    Override {
        #[arg(value_name = "INSTANCE")]
        owner: String,
        name: String,
        #[arg(value_name = "KEY=VALUE")]
        pairs: Vec<String>,
    },
}

/// Kind of object that has the devices.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DeviceParent {
    Instance,
    Profile,
}

/// Changes the placeholder `INSTANCE` to `PROFILE` in the help of a command.
pub(crate) fn use_profile_placeholder(argument: clap::Arg) -> clap::Arg {
    let is_owner = argument.get_id().as_str() == "owner";
    if is_owner { argument.value_name("PROFILE") } else { argument }
}

pub(crate) async fn run(context: &Context, command: Command, owner: DeviceParent) -> Result<()> {
    let client = context.client()?;
    match command {
        Command::List { owner: owner_name } => {
            let devices = read(&client, owner, &owner_name).await?;
            devices.keys().try_for_each(output::print_line)
        }
        Command::Show { owner: owner_name } => {
            output::print(&output::to_yaml(&read(&client, owner, &owner_name).await?)?)
        }
        Command::Get { owner: owner_name, name, key } => {
            let devices = read(&client, owner, &owner_name).await?;
            output::print_line(find(&devices, &name)?.get(&key).map_or("", String::as_str))
        }
        Command::Add { owner: owner_name, name, kind, pairs } => {
            let mut device = pairs::parse(&pairs)?;
            device.insert("type".to_owned(), kind);
            change(&client, owner, &owner_name, |devices| {
                if devices.contains_key(&name) {
                    bail!("device {name} already exists");
                }
                devices.insert(name, device);
                Ok(())
            })
            .await
        }
        Command::Set { owner: owner_name, name, pairs } => {
            let pairs = pairs::parse_set_arguments(&pairs)?;
            change(&client, owner, &owner_name, |devices| {
                find_mut(devices, &name)?.extend(pairs);
                Ok(())
            })
            .await
        }
        Command::Unset { owner: owner_name, name, key } => {
            change(&client, owner, &owner_name, |devices| {
                let removed = find_mut(devices, &name)?.remove(&key);
                removed.map(drop).with_context(|| format!("device {name} has no key {key}"))
            })
            .await
        }
        Command::Remove { owner: owner_name, names } => {
            change(&client, owner, &owner_name, |devices| {
                names.iter().try_for_each(|name| {
                    devices.remove(name).map(drop).with_context(|| format!("there is no device {name}"))
                })
            })
            .await
        }
        Command::Override { owner: owner_name, name, pairs } => {
            override_device(&client, owner, &owner_name, name, pairs::parse(&pairs)?).await
        }
    }
}

async fn override_device(
    client: &Client,
    owner: DeviceParent,
    owner_name: &str,
    name: String,
    pairs: Map,
) -> Result<()> {
    if owner == DeviceParent::Profile {
        bail!("only instances can override devices from profiles");
    }
    let inherited =
        client.instance(owner_name).await.map_err(state::name_if_not_found(owner_name))?.value.expanded_devices;
    let mut device = find(&inherited, &name)?.clone();
    device.extend(pairs);
    change(client, owner, owner_name, |devices| {
        if devices.contains_key(&name) {
            bail!("{owner_name} already has its own device {name}: use `device set`");
        }
        devices.insert(name, device);
        Ok(())
    })
    .await
}

async fn read(client: &Client, owner: DeviceParent, owner_name: &str) -> Result<Devices> {
    Ok(match owner {
        DeviceParent::Instance => {
            client.instance(owner_name).await.map_err(state::name_if_not_found(owner_name))?.value.devices
        }
        DeviceParent::Profile => client.object::<Profile>(owner_name).await?.value.devices,
    })
}

/// Changes the devices of an instance or profile.
pub(super) async fn change(
    client: &Client,
    owner: DeviceParent,
    owner_name: &str,
    change: impl Clone + FnOnce(&mut Devices) -> Result<()>,
) -> Result<()> {
    retry_on_conflict(async || match owner {
        DeviceParent::Instance => {
            let mut current = client.instance(owner_name).await.map_err(state::name_if_not_found(owner_name))?;
            change.clone()(&mut current.value.devices)?;
            Ok(client
                .replace_instance(owner_name, &put_instance::writable_fields(current.value), current.etag.as_deref())
                .await?)
        }
        DeviceParent::Profile => {
            let current = client.object::<Profile>(owner_name).await?;
            let Profile { description, config, mut devices, .. } = current.value;
            change.clone()(&mut devices)?;
            let put = profile::Put { description: Some(description), config: Some(config), devices: Some(devices) };
            Ok(client.replace_object::<Profile>(owner_name, &put, current.etag.as_deref()).await?)
        }
    })
    .await
}

fn find<'a>(devices: &'a Devices, name: &str) -> Result<&'a Map> {
    devices.get(name).with_context(|| format!("there is no device {name}"))
}

fn find_mut<'a>(devices: &'a mut Devices, name: &str) -> Result<&'a mut Map> {
    devices
        .get_mut(name)
        .with_context(|| format!("there is no device {name}; use `device override` for a device from a profile"))
}
