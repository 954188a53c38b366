//! Commands for the devices of instances and profiles. A device's parent is the instance or profile that has it.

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
        parent_name: String,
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
        parent_name: String,
    },
    /// Print devices as YAML
    Show {
        #[arg(value_name = "INSTANCE")]
        parent_name: String,
    },
    /// Print the value of a device key
    Get {
        #[arg(value_name = "INSTANCE")]
        parent_name: String,
        name: String,
        key: String,
    },
    /// Set device keys
    Set {
        #[arg(value_name = "INSTANCE")]
        parent_name: String,
        name: String,
        #[arg(required = true, value_name = "KEY=VALUE")]
        pairs: Vec<String>,
    },
    /// Unset a device key
    Unset {
        #[arg(value_name = "INSTANCE")]
        parent_name: String,
        name: String,
        key: String,
    },
    /// Remove devices
    #[command(visible_alias = "rm")]
    Remove {
        #[arg(value_name = "INSTANCE")]
        parent_name: String,
        #[arg(required = true)]
        names: Vec<String>,
    },
    /// Copy a profile device into an instance and override its keys
    Override {
        #[arg(value_name = "INSTANCE")]
        parent_name: String,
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
    let is_parent_name = argument.get_id().as_str() == "parent_name";
    if is_parent_name { argument.value_name("PROFILE") } else { argument }
}

pub(crate) async fn run(context: &Context, command: Command, parent_kind: DeviceParent) -> Result<()> {
    let client = context.client()?;
    match command {
        Command::List { parent_name } => {
            let devices = read(&client, parent_kind, &parent_name).await?;
            devices.keys().try_for_each(output::print_line)
        }
        Command::Show { parent_name } => {
            output::print(&output::to_yaml(&read(&client, parent_kind, &parent_name).await?)?)
        }
        Command::Get { parent_name, name, key } => {
            let devices = read(&client, parent_kind, &parent_name).await?;
            output::print_line(find(&devices, &name)?.get(&key).map_or("", String::as_str))
        }
        Command::Add { parent_name, name, kind, pairs } => {
            let mut device = pairs::parse(&pairs)?;
            device.insert("type".to_owned(), kind);
            change(&client, parent_kind, &parent_name, |devices| {
                if devices.contains_key(&name) {
                    bail!("device {name} already exists");
                }
                devices.insert(name, device);
                Ok(())
            })
            .await
        }
        Command::Set { parent_name, name, pairs } => {
            let pairs = pairs::parse_set_arguments(&pairs)?;
            change(&client, parent_kind, &parent_name, |devices| {
                find_mut(devices, &name)?.extend(pairs);
                Ok(())
            })
            .await
        }
        Command::Unset { parent_name, name, key } => {
            change(&client, parent_kind, &parent_name, |devices| {
                let old_value = find_mut(devices, &name)?.remove(&key);
                old_value.map(drop).with_context(|| format!("device {name} has no key {key}"))
            })
            .await
        }
        Command::Remove { parent_name, names } => {
            change(&client, parent_kind, &parent_name, |devices| {
                names.iter().try_for_each(|name| {
                    devices.remove(name).map(drop).with_context(|| format!("there is no device {name}"))
                })
            })
            .await
        }
        Command::Override { parent_name, name, pairs } => {
            override_device(&client, parent_kind, &parent_name, name, pairs::parse(&pairs)?).await
        }
    }
}

async fn override_device(
    client: &Client,
    parent_kind: DeviceParent,
    parent_name: &str,
    name: String,
    pairs: Map,
) -> Result<()> {
    if parent_kind == DeviceParent::Profile {
        bail!("only instances can override devices from profiles");
    }
    let expanded_devices = client
        .instance(parent_name)
        .await
        .map_err(state::add_name_to_not_found_error(parent_name))?
        .value
        .expanded_devices;
    let mut device = find(&expanded_devices, &name)?.clone();
    device.extend(pairs);
    change(client, parent_kind, parent_name, |devices| {
        if devices.contains_key(&name) {
            bail!("{parent_name} already has its own device {name}: use `device set`");
        }
        devices.insert(name, device);
        Ok(())
    })
    .await
}

async fn read(client: &Client, parent_kind: DeviceParent, parent_name: &str) -> Result<Devices> {
    Ok(match parent_kind {
        DeviceParent::Instance => {
            client.instance(parent_name).await.map_err(state::add_name_to_not_found_error(parent_name))?.value.devices
        }
        DeviceParent::Profile => client.object::<Profile>(parent_name).await?.value.devices,
    })
}

/// Changes the devices of an instance or profile. The parent is read with its `ETag` (`tagged_parent`), and the change
/// is repeated if another client has changed the parent in the meantime.
pub(super) async fn change(
    client: &Client,
    parent_kind: DeviceParent,
    parent_name: &str,
    change: impl Clone + FnOnce(&mut Devices) -> Result<()>,
) -> Result<()> {
    retry_on_conflict(async || match parent_kind {
        DeviceParent::Instance => {
            let mut tagged_parent =
                client.instance(parent_name).await.map_err(state::add_name_to_not_found_error(parent_name))?;
            change.clone()(&mut tagged_parent.value.devices)?;
            Ok(client
                .replace_instance(
                    parent_name,
                    &put_instance::writable_fields(tagged_parent.value),
                    tagged_parent.etag.as_deref(),
                )
                .await?)
        }
        DeviceParent::Profile => {
            let tagged_parent = client.object::<Profile>(parent_name).await?;
            let Profile { description, config, mut devices, .. } = tagged_parent.value;
            change.clone()(&mut devices)?;
            let put = profile::Put { description: Some(description), config: Some(config), devices: Some(devices) };
            Ok(client.replace_object::<Profile>(parent_name, &put, tagged_parent.etag.as_deref()).await?)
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
