//! Copies and moves between clusters, which may also be servers of LXD or Incus.
//!
//! ```text
//!  pull    the target connects to the source       push    the source connects to the target
//!  relay   this program connects to both, and passes everything on
//! ```
//!
//! The type `Target` holds the details for connecting to an operation on either server: its URL, the server's
//! certificate, and the secrets of its websockets. `migration_targets` returns these details for each server address.

use anyhow::Result;
use basalt_client::Client;
use basalt_types::operation::Operation;
use basalt_types::volume::Target;
use clap::ValueEnum;

use crate::context::Context;
use crate::target::split_remote;

/// How the servers connect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum Mode {
    /// The target connects to the source
    #[default]
    Pull,
    /// The source connects to the target
    Push,
    /// The client relays the data, if neither server can reach the other
    Relay,
}

/// Splits `[REMOTE:]NAME` into a client of that remote and the name.
pub(crate) fn resolve_remote<'a>(context: &Context, name: &'a str) -> Result<(Client, &'a str)> {
    match split_remote(name) {
        Some((remote, name)) => Ok((context.at_remote(remote).client()?, name)),
        None => Ok((context.client()?, name)),
    }
}

/// Returns `name` with the remote prefix of the argument `argument`, if that has one.
pub(crate) fn with_remote_prefix(argument: Option<&str>, name: &str) -> String {
    match argument.and_then(split_remote) {
        Some((remote, _)) => format!("{remote}:{name}"),
        None => name.to_owned(),
    }
}

/// Copies an instance or volume between clusters, and shows the progress. `send` starts the source operation; in push
/// mode it gets the target's connection details. `receive` starts the target operation, given the transfer mode and, in
/// pull mode, the source's connection details. `activity` is the label of the progress display.
pub(crate) async fn copy(
    context: &Context,
    from: &Client,
    to: &Client,
    mode: Mode,
    activity: &str,
    send: impl AsyncFn(Option<Target>) -> basalt_client::Result<Operation>,
    receive: impl AsyncFn(&'static str, Target) -> basalt_client::Result<Operation>,
) -> Result<()> {
    let (source_operation, target_operation) = match mode {
        Mode::Pull => {
            let source_operation = send(None).await?;
            let addresses = from.migration_targets(&source_operation).await?;
            let target_operation = try_addresses(addresses, async |source| receive("pull", source).await).await;
            (source_operation.clone(), cancel_on_error(from, &source_operation, target_operation).await?)
        }
        Mode::Push => {
            let target_operation = receive("push", Target::default()).await?;
            let addresses = to.migration_targets(&target_operation).await?;
            let source_operation = try_addresses(addresses, async |target| send(Some(target)).await).await;
            (cancel_on_error(to, &target_operation, source_operation).await?, target_operation)
        }
        Mode::Relay => {
            let source_operation = send(None).await?;
            let target_operation = receive("push", Target::default()).await;
            (source_operation.clone(), cancel_on_error(from, &source_operation, target_operation).await?)
        }
    };
    let relay_task = async {
        match mode {
            Mode::Pull | Mode::Push => Ok(()),
            Mode::Relay => from.relay(&source_operation, to, &target_operation).await.map_err(anyhow::Error::from),
        }
    };
    let source_completion = async { from.wait(&source_operation).await.map_err(anyhow::Error::from) };
    tokio::try_join!(context.wait_for(to, &target_operation, activity), source_completion, relay_task).map(drop)
}

/// Calls `start` with each address in turn, until one is reachable. A server answers 503 if it cannot reach the
/// address.
async fn try_addresses(
    addresses: Vec<Target>,
    start: impl AsyncFn(Target) -> basalt_client::Result<Operation>,
) -> basalt_client::Result<Operation> {
    let mut addresses = addresses.into_iter().peekable();
    loop {
        let address = addresses.next().unwrap_or_default();
        match start(address).await {
            Err(error) if error.code() == Some(503) && addresses.peek().is_some() => {}
            result => return result,
        }
    }
}

/// Cancels the `waiting_operation` if the operation on the other cluster could not be started.
async fn cancel_on_error(
    client: &Client,
    waiting_operation: &Operation,
    start_result: basalt_client::Result<Operation>,
) -> basalt_client::Result<Operation> {
    if start_result.is_err() {
        // A failure to cancel is harmless: the operation times out soon.
        let _ = client.cancel_operation(&waiting_operation.id).await;
    }
    start_result
}
