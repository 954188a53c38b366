//! `basalt auth permission`, and the parsing and formatting of permissions. A permission is a role, which the API calls
//! an entitlement, on one project or on the whole server.

use anyhow::{Result, bail};
use basalt_client::Path;
use basalt_types::auth::{Permission, PermissionInfo};
use clap::Subcommand;

use crate::context::Context;
use crate::output::Output;
use crate::table::Table;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List permissions, with the groups that have them; with --project, those of one project
    #[command(visible_alias = "ls")]
    List {
        #[command(flatten)]
        output: Output,
    },
}

pub(super) async fn run(context: &Context, Command::List { output }: Command) -> Result<()> {
    let client = context.client()?.in_project(context.explicit_project());
    let permissions: Vec<PermissionInfo> =
        client.get(Path::of_collection("auth/permissions").with_query("recursion", "1")).await?;
    output.print_list(&permissions, || {
        let mut table = Table::new(["ON", "ROLE", "GROUPS"]);
        for PermissionInfo { permission, groups } in &permissions {
            table.add_row([scope_text(permission), permission.entitlement.clone(), groups.join("\n")]);
        }
        table
    })
}

fn scope_text(permission: &Permission) -> String {
    permission.project().map_or_else(|| "the server".to_owned(), |project| format!("project {project}"))
}

pub(super) fn describe(permission: &Permission) -> String {
    format!("{} on {}", permission.entitlement, scope_text(permission))
}

/// Parses `server ROLE` or `project NAME ROLE`.
pub(super) fn parse(context: &Context, words: &[String]) -> Result<Permission> {
    match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["server", role] => match context.explicit_project() {
            Some(project) => bail!("--project does not limit a role on the server: use `project {project} {role}`"),
            None => Ok(Permission::new(None, role)),
        },
        ["project", name, role] => Ok(Permission::new(Some(name), role)),
        _ => bail!("a permission is `server ROLE` or `project NAME ROLE`: see `basalt auth permission list`"),
    }
}
