//! `basalt auth group`: manages groups, which grant permissions to their identities.

use anyhow::{Result, ensure};
use basalt_client::{Method, Path};
use basalt_types::auth::{Group, GroupPut, Permission};
use clap::{Args, Subcommand};

use super::permission::{describe, parse};
use crate::cmd::object;
use crate::context::Context;
use crate::table::Table;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List groups
    List(object::ListArgs),
    /// Create a group
    ///
    /// For example: basalt auth group create acme --role operator --project acme
    Create {
        name: String,
        /// With --project: operator, customer, can_operate_instances or viewer. Without it, on the whole server: admin,
        /// project_manager, viewer or can_view_metrics
        #[arg(long)]
        role: Option<String>,
        #[arg(long, default_value = "")]
        description: String,
    },
    /// Print a group as YAML
    Show { name: String },
    /// Edit the description and permissions of a group as YAML
    Edit { name: String },
    /// Rename a group
    Rename(object::RenameArgs),
    /// Delete a group; its members lose its permissions
    #[command(visible_alias = "rm")]
    Delete { name: String },
    /// Add or remove a permission
    #[command(subcommand)]
    Permission(PermissionChange),
}

#[derive(Debug, Subcommand)]
pub(crate) enum PermissionChange {
    /// Give a group a role on the server or on a project
    Add(Grant),
    /// Take a role from a group
    #[command(visible_alias = "rm")]
    Remove(Grant),
}

#[derive(Debug, Args)]
pub(crate) struct Grant {
    group: String,
    /// `server ROLE` or `project NAME ROLE`
    #[arg(required = true)]
    permission: Vec<String>,
}

fn groups_path() -> Path {
    Path::of_collection("auth/groups")
}

fn path(name: &str) -> Path {
    groups_path().segment(name)
}

pub(super) async fn run(context: &Context, command: Command) -> Result<()> {
    let client = context.client()?;
    match command {
        Command::List(list) => list.run(&client, groups_path(), table).await,
        Command::Create { name, role, description } => {
            let project = context.explicit_project();
            ensure!(role.is_some() || project.is_none(), "--project needs --role, such as `--role operator`");
            let permission = role.map(|role| Permission::new(project, &role));
            let role_text = permission.as_ref().map_or_else(|| "no role".to_owned(), describe);
            let group = Group { name, description, permissions: permission.into_iter().collect(), ..Group::default() };
            client.submit_and_wait(Method::POST, groups_path(), Some(&group)).await?;
            context.report_success(format!("Created group {}, with {role_text}", group.name))
        }
        Command::Show { name } => object::show::<Group>(&client, path(&name)).await,
        Command::Edit { name } => object::edit(context, path(&name), editable_fields).await,
        Command::Rename(rename) => rename.run(&client, path).await,
        Command::Delete { name } => object::delete(context, path(&name), &format!("group {name}")).await,
        Command::Permission(PermissionChange::Add(Grant { group, permission })) => {
            let patch = GroupPut { permissions: vec![parse(context, &permission)?], ..GroupPut::default() };
            Ok(client.submit_and_wait(Method::PATCH, path(&group), Some(&patch)).await?)
        }
        Command::Permission(PermissionChange::Remove(Grant { group, permission })) => {
            let removed_permission = parse(context, &permission)?;
            let mut tagged_group = client.get_tagged::<GroupPut>(path(&group)).await?;
            ensure!(
                tagged_group.value.permissions.contains(&removed_permission),
                "group {group} does not have {}",
                describe(&removed_permission)
            );
            tagged_group.value.permissions.retain(|permission| *permission != removed_permission);
            Ok(client.replace(path(&group), &tagged_group.value, tagged_group.etag.as_deref()).await?)
        }
    }
}

fn editable_fields(group: Group) -> GroupPut {
    GroupPut { description: group.description, permissions: group.permissions }
}

fn table(groups: &[Group]) -> Table {
    let mut table = Table::new(["NAME", "DESCRIPTION", "PERMISSIONS", "IDENTITIES"]);
    for group in groups {
        let permissions: Vec<String> = group.permissions.iter().map(describe).collect();
        let identity_count = group.identities.values().map(Vec::len).sum::<usize>().to_string();
        table.add_row([&group.name, &group.description, &permissions.join("\n"), &identity_count]);
    }
    table
}
