//! An exec or console session: opens the operation's websockets, and copies between them and local streams until the
//! program has ended.
//!
//! ```text
//!  terminal   local in ──> 0 ──> local out                    control: sizes, signals; closing it kills the program
//!  pipes      local in ──> 0     1 ──> local out     2 ──> local err
//! ```
//!
//! `0`, `1`, `2` and `control` are the names of the websockets. The program has ended when each output has sent an
//! empty text frame and the operation has finished. Dropping a session closes the sockets, and the member then kills
//! the program.

use std::future::pending;

use basalt_types::operation::Operation;
use futures_util::StreamExt;
use futures_util::future::{try_join, try_join_all};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;

use crate::client::Client;
use crate::error::{Error, Result};
use crate::path::Path;
use crate::pump::{self, Control};
use crate::transport::WebSocket;

/// A running program or the console of a guest, attached to this client.
pub struct Session {
    client: Client,
    operation: Operation,
    streams: Streams,
    control: WebSocket,
}

enum Streams {
    Terminal(Box<WebSocket>),
    /// Standard input, output and error.
    Pipes(Box<[WebSocket; 3]>),
}

impl std::fmt::Debug for Session {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Session").field("operation", &self.operation.id).finish_non_exhaustive()
    }
}

impl Session {
    /// Opens the sockets of a new operation.
    pub(crate) async fn attach(client: Client, operation: Operation, has_terminal: bool) -> Result<Self> {
        let names: &[&str] = if has_terminal { &["control", "0"] } else { &["control", "0", "1", "2"] };
        let paths = names.iter().map(|name| socket_path(&operation, name)).collect::<Result<Vec<_>>>()?;
        let open_result = try_join_all(paths.iter().map(|path| client.transport.open_websocket(path))).await;
        let mut sockets = match open_result {
            Ok(sockets) => sockets.into_iter(),
            Err(error) => return Err(explain_attach_error(&client, &operation, error).await),
        };
        let mut next_socket = || sockets.next().expect("one socket per name");
        let control = next_socket();
        let streams = if has_terminal {
            Streams::Terminal(Box::new(next_socket()))
        } else {
            Streams::Pipes(Box::new([next_socket(), next_socket(), next_socket()]))
        };
        Ok(Self { client, operation, streams, control })
    }

    /// The operation of the program.
    pub fn operation(&self) -> &Operation {
        &self.operation
    }

    /// Copies the streams until the program exits, and returns the finished operation. A terminal has no separate
    /// stderr. `control_messages` delivers signals and terminal size changes.
    pub async fn run<I, O, E>(
        self,
        input: I,
        output: O,
        error: E,
        control_messages: mpsc::Receiver<Control>,
    ) -> Result<Operation>
    where
        I: AsyncRead + Unpin,
        O: AsyncWrite + Unpin,
        E: AsyncWrite + Unpin,
    {
        let Self { client, operation, streams, control } = self;
        let control = pump::send_control_messages(control, control_messages);
        match streams {
            Streams::Terminal(socket) => {
                let (mut sink, mut source) = (*socket).split();
                let inputs = pump::send(input, &mut sink);
                let outputs = async {
                    match pump::receive(&mut source, output).await {
                        // A terminal may lose its connection because the program has ended.
                        Err(Error::Transport { .. }) => Ok(()),
                        result => result,
                    }
                };
                run_until_end(inputs, control, outputs, client.wait(&operation)).await
            }
            Streams::Pipes(sockets) => {
                let [stdin, stdout, stderr] = *sockets;
                let (mut sink, mut stdin_source) = stdin.split();
                let (_stdout_sink, mut stdout) = stdout.split();
                let (_stderr_sink, mut stderr) = stderr.split();
                let inputs = async {
                    let (send_result, ()) =
                        tokio::join!(pump::send(input, &mut sink), pump::answer_pings(&mut stdin_source));
                    send_result
                };
                let outputs = async {
                    try_join(pump::receive(&mut stdout, output), pump::receive(&mut stderr, error)).await.map(drop)
                };
                run_until_end(inputs, control, outputs, client.wait(&operation)).await
            }
        }
    }
}

/// Sends input and control messages until the outputs and then the operation have ended. An input error ends the
/// session.
async fn run_until_end(
    inputs: impl Future<Output = Result<()>>,
    control: impl Future<Output = ()>,
    outputs: impl Future<Output = Result<()>>,
    completion: impl Future<Output = Result<Operation>>,
) -> Result<Operation> {
    let wait_for_result = async {
        match outputs.await {
            Ok(()) => completion.await,
            // If the program failed, report its result, which may explain the lost connection. If it succeeded, report
            // the lost connection, because a script would otherwise accept truncated output.
            Err(transport_error @ Error::Transport { .. }) => {
                let operation = completion.await?;
                let exit_code = operation.metadata.as_ref().and_then(|metadata| metadata.get("return"));
                if exit_code.is_some_and(|code| code == 0) { Err(transport_error) } else { Ok(operation) }
            }
            Err(error) => Err(error),
        }
    };
    let send_until_error = async {
        let inputs = async {
            match inputs.await {
                Ok(()) => pending().await,
                Err(error) => error,
            }
        };
        let control = async {
            control.await;
            pending::<()>().await;
        };
        tokio::pin!(inputs, control);
        tokio::select! {
            error = &mut inputs => error,
            () = &mut control => unreachable!("it never completes"),
        }
    };
    tokio::select! {
        result = wait_for_result => result,
        error = send_until_error => Err(error),
    }
}

/// Returns why a socket could not be opened: the operation's own error, if the member refused the socket because the
/// operation has failed meanwhile.
async fn explain_attach_error(client: &Client, operation: &Operation, error: Error) -> Error {
    // An error without an HTTP status code is not a refusal by the member.
    if error.code().is_none() {
        return error;
    }
    match client.operation(&operation.id).await {
        Ok(operation_state) if operation_state.is_final() && !operation_state.succeeded() => {
            Error::Operation(Box::new(operation_state))
        }
        Ok(_) | Err(_) => error,
    }
}

/// Path of the websocket that an operation has under this name.
pub(crate) fn socket_path(operation: &Operation, name: &str) -> Result<String> {
    let fds = operation.metadata.as_ref().and_then(|metadata| metadata.get("fds"));
    let secret = fds.and_then(|fds| fds.get(name)).and_then(serde_json::Value::as_str);
    let secret = secret.ok_or_else(|| Error::protocol("attach", format!("the operation has no socket {name:?}")))?;
    Ok(Path::of_collection("operations")
        .segment(&operation.id)
        .segment("websocket")
        .with_query("secret", secret)
        .to_string())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn a_program_whose_output_was_cut_off_has_not_succeeded() {
        let ends_with = async |code: i32| {
            let lost = async { Err(Error::transport("stream", std::io::Error::other("reset"))) };
            let ended = json!({"status": "Success", "status_code": 200, "metadata": {"return": code}});
            run_until_end(pending(), pending(), lost, async { Ok(serde_json::from_value(ended).unwrap()) }).await
        };
        assert!(matches!(ends_with(0).await, Err(Error::Transport { .. })));
        assert!(ends_with(3).await.is_ok(), "its own exit code says more");
    }
}
