//! `basalt profile`: manages profiles, and assigns them to instances.

use anyhow::{Result, bail};
use basalt_client::{Client, Path};
use basalt_types::profile::{Profile, Put};
use clap::Subcommand;

use super::put_instance;
use crate::cmd::object;
use crate::cmd::{device, state};
use crate::context::Context;
use crate::retry::retry_on_conflict;
use crate::table::Table;

#[derive(Debug, Subcommand)]
#[command(mut_subcommands(object::set_help_texts("a profile", "Delete a profile")))]
pub(crate) enum Command {
    /// List profiles
    List(object::ListArgs),
    /// Create a profile; reads YAML from standard input if that is not a terminal
    Create {
        name: String,
        #[arg(long)]
        description: Option<String>,
    },
    /// Copy a profile
    #[command(visible_alias = "cp")]
    Copy { name: String, new_name: String },
    // The commands that most kinds of objects share, such as `show`, `edit` and `delete`.
    #[command(flatten)]
    Object(object::Command<object::Name>),
    /// Rename a profile
    Rename(object::RenameArgs),
    /// Add a profile to an instance
    Add { instance: String, name: String },
    /// Remove a profile from an instance
    Remove { instance: String, name: String },
    /// Replace the profiles of an instance
    #[command(visible_alias = "apply")]
    Assign {
        instance: String,
        /// Comma-separated profile names; empty for none
        names: String,
    },
    /// Manage devices of a profile
    #[command(subcommand, mut_subcommands(|command| command.mut_args(device::use_profile_placeholder)))]
    Device(device::Command),
}

pub(crate) async fn run(context: &Context, command: Command) -> Result<()> {
    let client = context.client()?;
    match command {
        Command::List(list) => list.run(&client, Path::of_collection("profiles"), table).await,
        Command::Create { name, description } => create(context, &client, name, description).await,
        Command::Copy { name, new_name } => {
            let original = client.object::<Profile>(&name).await?.value;
            let copy = Profile { name: new_name, used_by: Vec::new(), ..original };
            Ok(client.create::<Profile>(&copy).await?)
        }
        Command::Object(command) => {
            command.run::<Profile>(context, |id| path(&id.name), |id| format!("profile {}", id.name)).await
        }
        Command::Rename(rename) => rename.run(&client, path).await,
        Command::Add { instance, name } => {
            modify_instance_profiles(&client, &instance, |profiles| {
                if profiles.contains(&name) {
                    bail!("{instance} already has profile {name}");
                }
                profiles.push(name);
                Ok(())
            })
            .await
        }
        Command::Remove { instance, name } => {
            modify_instance_profiles(&client, &instance, |profiles| {
                let previous_count = profiles.len();
                profiles.retain(|profile| *profile != name);
                if profiles.len() == previous_count { bail!("{instance} has no profile {name}") } else { Ok(()) }
            })
            .await
        }
        Command::Assign { instance, names } => {
            let names = names.split(',').filter(|name| !name.is_empty()).map(str::to_owned).collect();
            modify_instance_profiles(&client, &instance, |profiles| {
                *profiles = names;
                Ok(())
            })
            .await
        }
        Command::Device(command) => device::run(context, command, device::DeviceParent::Profile).await,
    }
}

fn table(profiles: &[Profile]) -> Table {
    let mut table = Table::new(["NAME", "DESCRIPTION", "USED BY"]);
    for profile in profiles {
        table.add_row([&profile.name, &profile.description, &profile.used_by.len().to_string()]);
    }
    table
}

async fn create(context: &Context, client: &Client, name: String, description: Option<String>) -> Result<()> {
    // Read the YAML on standard input, if there is any. The argument shows which read-only fields to accept and ignore.
    let stdin_fields: Put = crate::edit::read_object_from_stdin(&Profile::default())?;
    let profile = Profile {
        name: name.clone(),
        description: description.or(stdin_fields.description).unwrap_or_default(),
        config: stdin_fields.config.unwrap_or_default(),
        devices: stdin_fields.devices.unwrap_or_default(),
        ..Profile::default()
    };
    client.create::<Profile>(&profile).await?;
    context.report_success(format!("Created profile {name}"))
}

fn path(name: &str) -> Path {
    Path::of_collection("profiles").segment(name)
}

async fn modify_instance_profiles(
    client: &Client,
    instance: &str,
    change: impl Clone + FnOnce(&mut Vec<String>) -> Result<()>,
) -> Result<()> {
    retry_on_conflict(async || {
        let mut tagged_instance =
            client.instance(instance).await.map_err(state::add_name_to_not_found_error(instance))?;
        change.clone()(&mut tagged_instance.value.profiles)?;
        Ok(client
            .replace_instance(
                instance,
                &put_instance::writable_fields(tagged_instance.value),
                tagged_instance.etag.as_deref(),
            )
            .await?)
    })
    .await
}
