//! `basalt operation`: lists, shows and cancels background operations.

use anyhow::Result;
use basalt_types::operation::Class;
use clap::Subcommand;

use crate::context::Context;
use crate::output::{self, Output};
use crate::table::Table;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List running operations
    #[command(visible_alias = "ls")]
    List {
        /// List operations in all projects
        #[arg(long)]
        all_projects: bool,
        #[command(flatten)]
        output: Output,
    },
    /// Show an operation
    Show { id: String },
    /// Cancel an operation
    #[command(visible_alias = "cancel")]
    Delete { id: String },
}

pub(crate) async fn run(context: &Context, command: Command) -> Result<()> {
    let client = context.client()?;
    match command {
        Command::List { all_projects, output } => {
            let mut operations = client.operations(all_projects).await?;
            operations.sort_by(|a, b| a.created_at.cmp(&b.created_at));
            output.print_list(&operations, || {
                let mut table =
                    Table::new(["ID", "TYPE", "DESCRIPTION", "STATUS", "CANCELABLE", "CREATED", "LOCATION"]);
                for operation in &operations {
                    let cancelable = if operation.may_cancel { "YES" } else { "NO" };
                    let created_at = output::format_date_time(&operation.created_at);
                    let row = [
                        &operation.id,
                        class_text(operation.class),
                        &operation.description,
                        &operation.status,
                        cancelable,
                        &created_at,
                        &operation.location,
                    ];
                    table.add_row(row);
                }
                table
            })
        }
        Command::Show { id } => output::print(&output::to_yaml(&client.operation(&id).await?)?),
        Command::Delete { id } => {
            client.cancel_operation(&id).await?;
            context.report_success(format!("Cancelled {id}"))
        }
    }
}

fn class_text(class: Class) -> &'static str {
    match class {
        Class::Task => "TASK",
        Class::Websocket => "WEBSOCKET",
        Class::Token => "TOKEN",
    }
}
