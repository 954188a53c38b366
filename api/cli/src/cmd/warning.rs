//! `basalt warning`: lists, acknowledges and deletes the cluster's warnings.

use anyhow::Result;
use basalt_client::{Client, Method, Path};
use basalt_types::warning::{Put, Warning};
use clap::Subcommand;

use crate::cmd::object;
use crate::context::Context;
use crate::output::{self, Output};
use crate::table::Table;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List new warnings
    #[command(visible_alias = "ls")]
    List {
        /// Include acknowledged and resolved warnings
        #[arg(short, long)]
        all: bool,
        #[command(flatten)]
        output: Output,
    },
    /// Print a warning as YAML
    Show { uuid: String },
    /// Acknowledge warnings
    #[command(visible_alias = "ack")]
    Acknowledge {
        #[arg(required = true, value_name = "UUID")]
        uuids: Vec<String>,
    },
    /// Delete warnings; they reappear if the problem persists
    #[command(visible_alias = "rm")]
    Delete {
        #[arg(required_unless_present = "all", conflicts_with = "all", value_name = "UUID")]
        uuids: Vec<String>,
        #[arg(short, long)]
        all: bool,
    },
}

fn path(uuid: &str) -> Path {
    Path::of_collection("warnings").segment(uuid)
}

/// Returns the warnings of all projects.
pub(super) async fn read_all(client: &Client) -> Result<Vec<Warning>> {
    Ok(client.in_project(None).get(Path::of_collection("warnings").with_query("recursion", "1")).await?)
}

pub(crate) async fn run(context: &Context, command: Command) -> Result<()> {
    let client = context.client()?;
    match command {
        Command::List { all, output } => list(context, &client, all, output).await,
        Command::Show { uuid } => object::show::<Warning>(&client, path(&uuid)).await,
        Command::Acknowledge { uuids } => {
            let request = Put { status: "acknowledged".into() };
            for uuid in uuids {
                let etag = None;
                client.replace(path(&uuid), &request, etag).await?;
                context.report_success(format!("Acknowledged {uuid}"))?;
            }
            Ok(())
        }
        Command::Delete { uuids, all: includes_all } => {
            let uuids = if includes_all {
                read_for_project(context, &client).await?.into_iter().map(|warning| warning.uuid).collect()
            } else {
                uuids
            };
            for uuid in uuids {
                client.submit_and_wait(Method::DELETE, path(&uuid), None::<&()>).await?;
                context.report_success(format!("Deleted {uuid}"))?;
            }
            Ok(())
        }
    }
}

/// Returns the warnings of the project that `--project` names, or else all.
async fn read_for_project(context: &Context, client: &Client) -> Result<Vec<Warning>> {
    let mut warnings = read_all(client).await?;
    warnings.retain(|warning| context.explicit_project().is_none_or(|project| warning.project == project));
    Ok(warnings)
}

async fn list(context: &Context, client: &Client, includes_all: bool, output: Output) -> Result<()> {
    let mut warnings = read_for_project(context, client).await?;
    warnings.retain(|warning| includes_all || warning.status == "new");
    warnings.sort_by(|a, b| b.last_seen_at.cmp(&a.last_seen_at));
    output.print_list(&warnings, || {
        // The message comes last, because scripts read the other columns by position.
        let mut table = Table::new([
            "UUID",
            "TYPE",
            "ABOUT",
            "STATUS",
            "SEVERITY",
            "COUNT",
            "PROJECT",
            "LOCATION",
            "LAST SEEN",
            "MESSAGE",
        ]);
        for warning in &warnings {
            let count = warning.count.to_string();
            let last_seen = output::format_date_time(&warning.last_seen_at);
            let message = &warning.last_message;
            let entity = warning.entity_url.trim_prefix("/1.0/");
            let status = warning.status.to_uppercase();
            let severity = warning.severity.to_uppercase();
            table.add_row([
                &warning.uuid,
                &warning.kind,
                entity,
                &status,
                &severity,
                &count,
                &warning.project,
                &warning.location,
                &last_seen,
                message,
            ]);
        }
        table
    })
}
