//! `basalt cluster group`: groups of members.

use anyhow::Result;
use basalt_client::{Method, Path};
use basalt_types::cluster::{Group, GroupPut};
use basalt_types::network::Rename;
use clap::Subcommand;

use super::change;
use crate::context::Context;
use crate::output::{self, Output};
use crate::table::Table;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List groups
    #[command(visible_alias = "ls")]
    List {
        #[command(flatten)]
        output: Output,
    },
    /// Create a group
    Create {
        name: String,
        #[arg(long, default_value = "")]
        description: String,
    },
    /// Show a group
    Show { name: String },
    /// Edit a group as YAML
    Edit { name: String },
    /// Rename a group
    #[command(visible_alias = "mv")]
    Rename { name: String, new_name: String },
    /// Delete a group
    #[command(visible_alias = "rm")]
    Delete { name: String },
    /// Add a member to a group
    Add { member: String, group: String },
    /// Remove a member from a group
    Remove { member: String, group: String },
    /// Replace the groups of a member
    #[command(visible_alias = "apply")]
    Assign {
        member: String,
        /// Comma-separated group names; empty for none
        groups: String,
    },
}

pub(super) async fn run(context: &Context, command: Command) -> Result<()> {
    let client = context.client()?;
    match command {
        Command::List { output } => {
            let groups = client.groups().await?;
            output.list(&groups, || {
                let mut table = Table::new(["NAME", "DESCRIPTION", "MEMBERS"]);
                for group in &groups {
                    table.row([&group.name, &group.description, &group.members.join("\n")]);
                }
                table
            })
        }
        Command::Create { name, description } => {
            client.create_group(&Group { name: name.clone(), description, ..Group::default() }).await?;
            context.say(format!("Created group {name}"))
        }
        Command::Show { name } => output::print(&output::yaml(&client.group(&name).await?.value)?),
        Command::Edit { name } => {
            let current = client.group(&name).await?;
            let group = current.value.clone();
            let editable =
                GroupPut { description: Some(group.description), members: Some(group.members), config: group.config };
            let wanted = crate::edit::edit(&editable, &current.value, context.editor.as_deref())?;
            Ok(client.replace_group(&name, &wanted, current.etag.as_deref()).await?)
        }
        Command::Rename { name, new_name } => {
            let path = Path::of("cluster/groups").segment(&name);
            Ok(client.apply(Method::POST, path, Some(&Rename { name: new_name })).await?)
        }
        Command::Delete { name } => {
            client.delete_group(&name).await?;
            context.say(format!("Deleted group {name}"))
        }
        Command::Add { member, group } => {
            change(context, &member, |member| {
                if !member.groups.contains(&group) {
                    member.groups.push(group);
                }
            })
            .await
        }
        Command::Remove { member, group } => {
            change(context, &member, |member| member.groups.retain(|g| *g != group)).await
        }
        Command::Assign { member, groups } => {
            let groups = groups.split(',').filter(|name| !name.is_empty()).map(str::to_owned).collect();
            change(context, &member, |member| member.groups = groups).await
        }
    }
}
