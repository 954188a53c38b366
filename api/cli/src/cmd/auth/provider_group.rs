//! `basalt auth identity-provider-group`.

use anyhow::{Result, ensure};
use basalt_client::{Method, Path};
use basalt_types::auth::ProviderGroup;
use basalt_types::network::Rename;
use clap::Subcommand;

use crate::context::Context;
use crate::output::{self, Output};
use crate::table::Table;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List mappings
    #[command(visible_alias = "ls")]
    List {
        #[command(flatten)]
        output: Output,
    },
    /// Map a group of the identity provider
    Create {
        /// Name of the group at the provider
        name: String,
        /// Group that its members belong to
        #[arg(long = "group", value_name = "GROUP", value_delimiter = ',')]
        groups: Vec<String>,
    },
    /// Print a mapping as YAML
    Show { name: String },
    /// Rename a mapping
    #[command(visible_alias = "mv")]
    Rename { name: String, new_name: String },
    /// Delete a mapping
    #[command(visible_alias = "rm")]
    Delete { name: String },
    /// Add or remove a group
    #[command(subcommand)]
    Group(Change),
}

#[derive(Debug, Subcommand)]
pub(crate) enum Change {
    /// Add a group to a mapping
    Add { name: String, group: String },
    /// Remove a group from a mapping
    #[command(visible_alias = "rm")]
    Remove { name: String, group: String },
}

fn mappings_path() -> Path {
    Path::of("auth/identity-provider-groups")
}

pub(super) async fn run(context: &Context, command: Command) -> Result<()> {
    let client = context.client()?;
    match command {
        Command::List { output } => {
            let mappings: Vec<ProviderGroup> = client.get(mappings_path().with("recursion", "1")).await?;
            output.list(&mappings, || {
                let mut table = Table::new(["NAME", "GROUPS"]);
                mappings.iter().for_each(|mapping| table.row([&mapping.name, &mapping.groups.join("\n")]));
                table
            })
        }
        Command::Create { name, groups } => {
            client.apply(Method::POST, mappings_path(), Some(&ProviderGroup { name: name.clone(), groups })).await?;
            context.say(format!("Created identity provider group {name}"))
        }
        Command::Show { name } => {
            output::print(&output::yaml(&client.get::<ProviderGroup>(mappings_path().segment(&name)).await?)?)
        }
        Command::Rename { name, new_name } => {
            Ok(client.apply(Method::POST, mappings_path().segment(&name), Some(&Rename { name: new_name })).await?)
        }
        Command::Delete { name } => {
            client.apply(Method::DELETE, mappings_path().segment(&name), None::<&()>).await?;
            context.say(format!("Deleted identity provider group {name}"))
        }
        Command::Group(Change::Add { name, group }) => {
            let added = ProviderGroup { groups: vec![group], ..ProviderGroup::default() };
            Ok(client.apply(Method::PATCH, mappings_path().segment(&name), Some(&added)).await?)
        }
        Command::Group(Change::Remove { name, group }) => {
            let mut current = client.get_tagged::<ProviderGroup>(mappings_path().segment(&name)).await?;
            ensure!(current.value.groups.contains(&group), "{name} is not mapped to group {group}");
            current.value.groups.retain(|other| *other != group);
            Ok(client.replace(mappings_path().segment(&name), &current.value, current.etag.as_deref()).await?)
        }
    }
}
