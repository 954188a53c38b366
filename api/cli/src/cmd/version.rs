//! `basalt version`: versions of this program and of the server.

use anyhow::Result;
use clap::Args;

use crate::context::Context;
use crate::output;

#[derive(Debug, Args)]
pub(crate) struct Version {
    /// Print only the client version
    #[arg(long)]
    client: bool,
}

pub(crate) async fn version(context: &Context, args: Version) -> Result<()> {
    output::print_line(format!("Client: {}", env!("BASALT_VERSION")))?;
    if args.client {
        return Ok(());
    }
    let server = context.client()?.server().await;
    let environment = server.map(|server| server.value.environment.unwrap_or_default());
    match environment {
        Ok(environment) => output::print_line(format!("Server: {}", environment.basalt_version)),
        Err(error) => {
            output::print_line("Server: unreachable")?;
            Err(error.into())
        }
    }
}
