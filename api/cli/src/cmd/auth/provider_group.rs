//! `basalt auth identity-provider-group`: maps groups of the OpenID Connect provider to the cluster's groups.

use anyhow::{Result, ensure};
use basalt_client::{Method, Path};
use basalt_types::auth::ProviderGroup;
use clap::Subcommand;

use crate::cmd::object;
use crate::context::Context;
use crate::table::Table;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List mappings
    List(object::ListArgs),
    /// Map a group of the identity provider
    Create {
        /// Name of the group at the provider
        name: String,
        /// Group of the cluster that the members of the provider's group belong to
        #[arg(long = "group", value_name = "GROUP", value_delimiter = ',')]
        groups: Vec<String>,
    },
    /// Print a mapping as YAML
    Show { name: String },
    /// Rename a mapping
    Rename(object::RenameArgs),
    /// Delete a mapping
    #[command(visible_alias = "rm")]
    Delete { name: String },
    /// Add or remove a group
    #[command(subcommand)]
    Group(GroupChange),
}

#[derive(Debug, Subcommand)]
pub(crate) enum GroupChange {
    /// Add a group to a mapping
    Add { name: String, group: String },
    /// Remove a group from a mapping
    #[command(visible_alias = "rm")]
    Remove { name: String, group: String },
}

fn mappings_path() -> Path {
    Path::of_collection("auth/identity-provider-groups")
}

fn path(name: &str) -> Path {
    mappings_path().segment(name)
}

pub(super) async fn run(context: &Context, command: Command) -> Result<()> {
    let client = context.client()?;
    match command {
        Command::List(list) => list.run(&client, mappings_path(), table).await,
        Command::Create { name, groups } => {
            client
                .submit_and_wait(Method::POST, mappings_path(), Some(&ProviderGroup { name: name.clone(), groups }))
                .await?;
            context.report_success(format!("Created identity provider group {name}"))
        }
        Command::Show { name } => object::show::<ProviderGroup>(&client, path(&name)).await,
        Command::Rename(rename) => rename.run(&client, path).await,
        Command::Delete { name } => {
            object::delete(context, path(&name), &format!("identity provider group {name}")).await
        }
        Command::Group(GroupChange::Add { name, group }) => {
            let patch = ProviderGroup { groups: vec![group], ..ProviderGroup::default() };
            Ok(client.submit_and_wait(Method::PATCH, path(&name), Some(&patch)).await?)
        }
        Command::Group(GroupChange::Remove { name, group }) => {
            // Read the mapping with its ETag, so that `replace` fails if another client changes the mapping meanwhile.
            let mut tagged_mapping = client.get_tagged::<ProviderGroup>(path(&name)).await?;
            ensure!(tagged_mapping.value.groups.contains(&group), "{name} is not mapped to group {group}");
            tagged_mapping.value.groups.retain(|mapped_group| *mapped_group != group);
            Ok(client.replace(path(&name), &tagged_mapping.value, tagged_mapping.etag.as_deref()).await?)
        }
    }
}

fn table(mappings: &[ProviderGroup]) -> Table {
    let mut table = Table::new(["NAME", "GROUPS"]);
    for mapping in mappings {
        table.add_row([&mapping.name, &mapping.groups.join("\n")]);
    }
    table
}
