//! `basalt network zone`.

mod record;

use anyhow::Result;
use basalt_client::{Client, Path};
use basalt_types::zone::Zone;
use clap::Subcommand;

use super::resource;
use crate::cmd::object;
use crate::context::Context;
use crate::output::Output;
use crate::table::Table;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List zones
    #[command(visible_alias = "ls")]
    List {
        /// List zones in all projects
        #[arg(long)]
        all_projects: bool,
        #[command(flatten)]
        output: Output,
    },
    /// Print a zone as YAML
    Show { zone: String },
    /// Create a zone; peers.NAME.address and peers.NAME.key allow a name server to transfer it
    Create {
        zone: String,
        #[arg(value_name = "KEY=VALUE")]
        pairs: Vec<String>,
        #[arg(long, default_value = "")]
        description: String,
    },
    /// Edit a zone as YAML
    Edit { zone: String },
    #[command(flatten)]
    Key(object::KeyCommand<ZoneName>),
    /// Delete an unused zone
    #[command(visible_alias = "rm")]
    Delete { zone: String },
    /// Manage additional records of a zone
    #[command(subcommand)]
    Record(record::Command),
}

#[derive(Debug, clap::Args)]
pub(crate) struct ZoneName {
    zone: String,
}

fn path(zone: &str) -> Path {
    Path::of("network-zones").segment(zone)
}

pub(super) async fn run(context: &Context, command: Command) -> Result<()> {
    let client = context.client()?;
    match command {
        Command::List { all_projects, output } => list(&client, all_projects, output).await,
        Command::Show { zone } => object::show::<Zone>(&client, path(&zone)).await,
        Command::Create { zone, pairs, description } => {
            let wanted = Zone { name: zone.clone(), ..resource::new_object(&pairs, description)? };
            resource::create(&client, Path::of("network-zones"), &wanted).await?;
            context.say(format!("Created network zone {zone}"))
        }
        Command::Edit { zone } => resource::edit::<Zone>(&client, path(&zone), context.editor.as_deref()).await,
        Command::Key(command) => command.run::<Zone>(&client, |id| path(&id.zone)).await,
        Command::Delete { zone } => {
            resource::delete(&client, path(&zone)).await?;
            context.say(format!("Deleted network zone {zone}"))
        }
        Command::Record(command) => record::run(context, command).await,
    }
}

async fn list(client: &Client, all_projects: bool, output: Output) -> Result<()> {
    let all = Path::of("network-zones").with("recursion", "1");
    let zones: Vec<Zone> = if all_projects {
        client.in_project(None).get(all.with("all-projects", "true")).await?
    } else {
        client.get(all).await?
    };
    output.list(&zones, || {
        let mut table = Table::new(["PROJECT", "NAME", "DESCRIPTION", "USED BY"]);
        for zone in &zones {
            table.row([&zone.project, &zone.name, &zone.description, &zone.used_by.len().to_string()]);
        }
        table
    })
}
