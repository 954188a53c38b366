//! Copies and moves between clusters, which may also be servers of LXD or Incus.
//!
//! ```text
//!  pull    the target connects to the source       push    the source connects to the target
//!  relay   this program connects to both, and passes everything on
//! ```

use anyhow::Result;
use basalt_client::Client;
use basalt_types::operation::Operation;
use basalt_types::volume::Target;
use clap::ValueEnum;

use crate::context::Context;
use crate::target::split;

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

/// The cluster of a name, and the rest of it.
pub(crate) fn place<'a>(context: &Context, name: &'a str) -> Result<(Client, &'a str)> {
    match split(name) {
        Some((remote, name)) => Ok((context.at_remote(remote).client()?, name)),
        None => Ok((context.client()?, name)),
    }
}

/// `name` with the remote that the user has `given` for it, if any.
pub(crate) fn shown(given: Option<&str>, name: &str) -> String {
    match given.and_then(split) {
        Some((remote, _)) => format!("{remote}:{name}"),
        None => name.to_owned(),
    }
}

/// Copies something from one cluster `to` another, and shows the progress. `send` starts the operation of the source, with
/// the waiting target if there is one, and `receive` that of the target, with its mode and the waiting source.
pub(crate) async fn copy(
    context: &Context,
    from: &Client,
    to: &Client,
    mode: Mode,
    doing: &str,
    send: impl AsyncFn(Option<Target>) -> basalt_client::Result<Operation>,
    receive: impl AsyncFn(&'static str, Target) -> basalt_client::Result<Operation>,
) -> Result<()> {
    let (sent, received) = match mode {
        Mode::Pull => {
            let sent = send(None).await?;
            let waiting = from.waiting(&sent).await?;
            let received = first(waiting, async |source| receive("pull", source).await).await;
            (sent.clone(), or_cancel(from, &sent, received).await?)
        }
        Mode::Push => {
            let received = receive("push", Target::default()).await?;
            let waiting = to.waiting(&received).await?;
            let sent = first(waiting, async |target| send(Some(target)).await).await;
            (or_cancel(to, &received, sent).await?, received)
        }
        Mode::Relay => {
            let sent = send(None).await?;
            let received = receive("push", Target::default()).await;
            (sent.clone(), or_cancel(from, &sent, received).await?)
        }
    };
    let relayed = async {
        match mode {
            Mode::Pull | Mode::Push => Ok(()),
            Mode::Relay => from.relay(&sent, to, &received).await.map_err(anyhow::Error::from),
        }
    };
    let over = async { from.wait(&sent).await.map_err(anyhow::Error::from) };
    tokio::try_join!(context.follow(to, &received, doing), over, relayed).map(drop)
}

/// Starts an operation that connects to the first address that can be reached.
async fn first(
    addresses: Vec<Target>,
    start: impl AsyncFn(Target) -> basalt_client::Result<Operation>,
) -> basalt_client::Result<Operation> {
    let mut addresses = addresses.into_iter().peekable();
    loop {
        let address = addresses.next().unwrap_or_default();
        match start(address).await {
            Err(error) if error.code() == Some(503) && addresses.peek().is_some() => {}
            started => return started,
        }
    }
}

/// Ends the operation of the one side if that of the other could not be started.
async fn or_cancel(
    client: &Client,
    waiting: &Operation,
    started: basalt_client::Result<Operation>,
) -> basalt_client::Result<Operation> {
    if started.is_err() {
        // It would end by itself soon.
        let _ = client.cancel_operation(&waiting.id).await;
    }
    started
}
