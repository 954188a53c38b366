//! `basalt migration`: moves in progress.

use anyhow::Result;
use clap::Subcommand;

use crate::context::Context;
use crate::output::{self, Output};
use crate::table::Table;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List moves in progress, including evacuation moves
    #[command(visible_alias = "ls")]
    List {
        /// List moves in all projects
        #[arg(long)]
        all_projects: bool,
        #[command(flatten)]
        output: Output,
    },
    /// Show the move of an instance
    Show { name: String },
    /// Cancel the move of an instance, leaving it on the source
    ///
    /// The move of a running instance can be cancelled until the instance is stopped or paused for the final transfer.
    Cancel { name: String },
}

pub(crate) async fn run(context: &Context, command: Command) -> Result<()> {
    let client = context.client()?;
    match command {
        Command::List { all_projects, output } => {
            let mut moves = client.migrations(all_projects).await?;
            moves.sort_by(|a, b| (&a.project, &a.instance).cmp(&(&b.project, &b.instance)));
            output.print_list(&moves, || {
                let mut table = Table::new(["INSTANCE", "PROJECT", "FROM", "TO", "STATUS", "PROGRESS", "SINCE"]);
                for migration in &moves {
                    let status = migration.status.to_uppercase();
                    let started_at = output::format_date_time(&migration.since);
                    table.add_row([
                        &migration.instance,
                        &migration.project,
                        &migration.from,
                        &migration.to,
                        &status,
                        &migration.progress,
                        &started_at,
                    ]);
                }
                table
            })
        }
        Command::Show { name } => output::print(&output::to_yaml(&client.migration(&name).await?)?),
        Command::Cancel { name } => {
            client.cancel_migration(&name).await?;
            context.report_success(format!("Cancelled the move of {name}"))
        }
    }
}
