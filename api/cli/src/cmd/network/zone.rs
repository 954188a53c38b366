//! `basalt network zone`: manages the DNS zones of networks.

mod record;

use anyhow::Result;
use basalt_client::Path;
use basalt_types::zone::Zone;
use clap::Subcommand;

use super::resource;
use crate::cmd::object;
use crate::context::Context;
use crate::table::Table;

// `set_help_texts` takes the noun for the help of the common subcommands in `Object`, and the help of `delete`.
#[derive(Debug, Subcommand)]
#[command(mut_subcommands(object::set_help_texts("a zone", "Delete an unused zone")))]
pub(crate) enum Command {
    /// List zones
    List {
        /// List zones in all projects
        #[arg(long)]
        all_projects: bool,
        #[command(flatten)]
        list: object::ListArgs,
    },
    /// Create a zone; peers.NAME.address and peers.NAME.key allow a name server to transfer it
    Create {
        zone: String,
        #[arg(value_name = "KEY=VALUE")]
        pairs: Vec<String>,
        #[arg(long, default_value = "")]
        description: String,
    },
    // The subcommands that most kinds of objects have, such as `show`, `edit` and `delete`.
    #[command(flatten)]
    Object(object::Command<ZoneName>),
    /// Manage additional records of a zone
    #[command(subcommand)]
    Record(record::Command),
}

#[derive(Debug, clap::Args)]
pub(crate) struct ZoneName {
    zone: String,
}

fn path(zone: &str) -> Path {
    Path::of_collection("network-zones").segment(zone)
}

pub(super) async fn run(context: &Context, command: Command) -> Result<()> {
    let client = context.client()?;
    match command {
        Command::List { all_projects: false, list } => {
            list.run(&client, Path::of_collection("network-zones"), table).await
        }
        Command::List { all_projects: true, list } => {
            list.run(
                &client.in_project(None),
                Path::of_collection("network-zones").with_query("all-projects", "true"),
                table,
            )
            .await
        }
        Command::Create { zone, pairs, description } => {
            // The zone is built from the YAML on standard input, if any, and from the KEY=VALUE arguments.
            let request = Zone { name: zone.clone(), ..resource::read_new_object(&pairs, description)? };
            resource::create(&client, Path::of_collection("network-zones"), &request).await?;
            context.report_success(format!("Created network zone {zone}"))
        }
        Command::Object(command) => {
            command.run::<Zone>(context, |id| path(&id.zone), |id| format!("network zone {}", id.zone)).await
        }
        Command::Record(command) => record::run(context, command).await,
    }
}

fn table(zones: &[Zone]) -> Table {
    let mut table = Table::new(["PROJECT", "NAME", "DESCRIPTION", "USED BY"]);
    for zone in zones {
        table.add_row([&zone.project, &zone.name, &zone.description, &zone.used_by.len().to_string()]);
    }
    table
}
