//! `basalt auth login`: lists and ends login sessions.

use anyhow::Result;
use basalt_client::{Method, Path};
use basalt_types::login::Login;
use clap::Subcommand;

use crate::cmd::object;
use crate::context::Context;
use crate::output;
use crate::table::Table;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List your logins
    List {
        /// Include those of all identities that you manage
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        list: object::ListArgs,
    },
    /// End a login, and close its terminals
    End { id: String },
}

pub(super) async fn run(context: &Context, command: Command) -> Result<()> {
    let client = context.client()?;
    let logins_path = Path::of_collection("auth/logins");
    match command {
        Command::List { all, list } => {
            list.run(&client, logins_path.with_optional_query("all", all.then_some("true")), table).await
        }
        Command::End { id } => {
            client.submit_and_wait(Method::DELETE, logins_path.segment(&id), None::<&()>).await?;
            context.report_success(format!("Ended login {id}"))
        }
    }
}

fn table(logins: &[Login]) -> Table {
    let mut table = Table::new(["ID", "NAME", "METHOD", "ADDRESS", "STARTED AT", "EXPIRES AT", "CURRENT"]);
    for Login { id, name, method, address, created_at, expires_at, current, .. } in logins.iter().cloned() {
        let current = if current { "YES" } else { "" };
        table.add_row([
            id,
            name,
            method,
            address,
            output::format_date_time(&created_at),
            output::format_date_time(&expires_at),
            current.into(),
        ]);
    }
    table
}
