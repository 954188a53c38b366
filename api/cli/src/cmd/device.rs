//! Commands for devices, shared by instances and profiles.

use anyhow::{Context as _, Result, bail};
use basalt_client::Client;
use basalt_types::profile::{self, Profile};
use basalt_types::{Devices, Map};
use clap::Subcommand;

use super::put_instance;
use crate::cmd::state;
use crate::context::Context;
use crate::retry::retried;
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
pub(crate) enum Owner {
    Instance,
    Profile,
}

/// Says in the help of a command that the owner is a profile.
pub(crate) fn of_profile(argument: clap::Arg) -> clap::Arg {
    let is_owner = argument.get_id().as_str() == "owner";
    if is_owner { argument.value_name("PROFILE") } else { argument }
}

pub(crate) async fn run(context: &Context, command: Command, owner: Owner) -> Result<()> {
    let client = context.client()?;
    match command {
        Command::List { owner: of } => {
            let devices = read(&client, owner, &of).await?;
            devices.keys().try_for_each(output::line)
        }
        Command::Show { owner: of } => output::print(&output::yaml(&read(&client, owner, &of).await?)?),
        Command::Get { owner: of, name, key } => {
            let devices = read(&client, owner, &of).await?;
            output::line(find(&devices, &name)?.get(&key).map_or("", String::as_str))
        }
        Command::Add { owner: of, name, kind, pairs } => {
            let mut device = pairs::map(&pairs)?;
            device.insert("type".to_owned(), kind);
            change(&client, owner, &of, |devices| {
                if devices.contains_key(&name) {
                    bail!("device {name} already exists");
                }
                devices.insert(name, device);
                Ok(())
            })
            .await
        }
        Command::Set { owner: of, name, pairs } => {
            let pairs = pairs::settings(&pairs)?;
            change(&client, owner, &of, |devices| {
                find_mut(devices, &name)?.extend(pairs);
                Ok(())
            })
            .await
        }
        Command::Unset { owner: of, name, key } => {
            change(&client, owner, &of, |devices| {
                let removed = find_mut(devices, &name)?.remove(&key);
                removed.map(drop).with_context(|| format!("device {name} has no key {key}"))
            })
            .await
        }
        Command::Remove { owner: of, names } => {
            change(&client, owner, &of, |devices| {
                names.iter().try_for_each(|name| {
                    devices.remove(name).map(drop).with_context(|| format!("there is no device {name}"))
                })
            })
            .await
        }
        Command::Override { owner: of, name, pairs } => {
            override_device(&client, owner, &of, name, pairs::map(&pairs)?).await
        }
    }
}

async fn override_device(client: &Client, owner: Owner, of: &str, name: String, pairs: Map) -> Result<()> {
    if owner == Owner::Profile {
        bail!("only instances can override devices from profiles");
    }
    let inherited = client.instance(of).await.map_err(state::named(of))?.value.expanded_devices;
    let mut device = find(&inherited, &name)?.clone();
    device.extend(pairs);
    change(client, owner, of, |devices| {
        if devices.contains_key(&name) {
            bail!("{of} already has its own device {name}: use `device set`");
        }
        devices.insert(name, device);
        Ok(())
    })
    .await
}

async fn read(client: &Client, owner: Owner, of: &str) -> Result<Devices> {
    Ok(match owner {
        Owner::Instance => client.instance(of).await.map_err(state::named(of))?.value.devices,
        Owner::Profile => client.object::<Profile>(of).await?.value.devices,
    })
}

/// Changes the devices of an instance or profile.
pub(super) async fn change(
    client: &Client,
    owner: Owner,
    of: &str,
    change: impl Clone + FnOnce(&mut Devices) -> Result<()>,
) -> Result<()> {
    retried(async || match owner {
        Owner::Instance => {
            let mut now = client.instance(of).await.map_err(state::named(of))?;
            change.clone()(&mut now.value.devices)?;
            Ok(client.replace_instance(of, &put_instance::put(now.value), now.etag.as_deref()).await?)
        }
        Owner::Profile => {
            let now = client.object::<Profile>(of).await?;
            let Profile { description, config, mut devices, .. } = now.value;
            change.clone()(&mut devices)?;
            let put = profile::Put { description: Some(description), config: Some(config), devices: Some(devices) };
            Ok(client.replace_object::<Profile>(of, &put, now.etag.as_deref()).await?)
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
