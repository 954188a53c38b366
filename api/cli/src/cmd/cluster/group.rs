//! `basalt cluster group`: groups of members.

use anyhow::Result;
use basalt_client::Path;
use basalt_types::cluster::{Group, GroupPut};
use clap::Subcommand;

use super::modify_member;
use crate::cmd::object;
use crate::context::Context;
use crate::table::Table;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List groups
    List(object::ListArgs),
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
    Rename(object::RenameArgs),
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

fn path(name: &str) -> Path {
    Path::of_collection("cluster/groups").segment(name)
}

pub(super) async fn run(context: &Context, command: Command) -> Result<()> {
    let client = context.client()?;
    match command {
        Command::List(list) => list.run(&client, Path::of_collection("cluster/groups"), table).await,
        Command::Create { name, description } => {
            client.create_member_group(&Group { name: name.clone(), description, ..Group::default() }).await?;
            context.report_success(format!("Created group {name}"))
        }
        Command::Show { name } => object::show::<Group>(&client, path(&name)).await,
        Command::Edit { name } => object::edit(context, path(&name), editable_fields).await,
        Command::Rename(rename) => rename.run(&client, path).await,
        Command::Delete { name } => object::delete(context, path(&name), &format!("group {name}")).await,
        Command::Add { member, group } => {
            modify_member(context, &member, |member| {
                if !member.groups.contains(&group) {
                    member.groups.push(group);
                }
            })
            .await
        }
        Command::Remove { member, group } => {
            modify_member(context, &member, |member| member.groups.retain(|g| *g != group)).await
        }
        Command::Assign { member, groups } => {
            let groups = groups.split(',').filter(|name| !name.is_empty()).map(str::to_owned).collect();
            modify_member(context, &member, |member| member.groups = groups).await
        }
    }
}

fn editable_fields(group: Group) -> GroupPut {
    GroupPut { description: Some(group.description), members: Some(group.members), config: group.config }
}

fn table(groups: &[Group]) -> Table {
    let mut table = Table::new(["NAME", "DESCRIPTION", "MEMBERS"]);
    for group in groups {
        table.add_row([&group.name, &group.description, &group.members.join("\n")]);
    }
    table
}
