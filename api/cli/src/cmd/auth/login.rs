//! `basalt auth login`.

use anyhow::Result;
use basalt_client::{Method, Path};
use basalt_types::login::Login;
use clap::Subcommand;

use crate::context::Context;
use crate::output::{self, Output};
use crate::table::Table;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List your logins
    #[command(visible_alias = "ls")]
    List {
        /// Include those of all identities that you manage
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        output: Output,
    },
    /// End a login, and close its terminals
    End { id: String },
}

pub(super) async fn run(context: &Context, command: Command) -> Result<()> {
    let client = context.client()?;
    let logins = Path::of("auth/logins");
    match command {
        Command::List { all, output } => {
            let found: Vec<Login> =
                client.get(logins.with("recursion", "1").with_some("all", all.then_some("true"))).await?;
            output.list(&found, || table(&found))
        }
        Command::End { id } => {
            client.apply(Method::DELETE, logins.segment(&id), None::<&()>).await?;
            context.say(format!("Ended login {id}"))
        }
    }
}

fn table(logins: &[Login]) -> Table {
    let mut table = Table::new(["ID", "NAME", "METHOD", "ADDRESS", "STARTED AT", "EXPIRES AT", "CURRENT"]);
    for Login { id, name, method, address, created_at, expires_at, current, .. } in logins.iter().cloned() {
        let current = if current { "YES" } else { "" };
        table.row([id, name, method, address, output::time(&created_at), output::time(&expires_at), current.into()]);
    }
    table
}
