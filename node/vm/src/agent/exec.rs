//! Runs processes in a VM through its guest agent, with their streams on pipes or a socket of the host. "The agent" in
//! this file is always the guest agent.
//!
//! ```text
//!   POST exec --> operation --+-- websocket "control" <-------- terminal resizes and signals
//!                             +-- websockets "0", "1", "2" <--> the host's pipes or socket (`GuestIo`)
//!                             '-- GET of the operation -------> the exit code
//! ```
//! The host closes the control websocket to kill the process, and the agent closes it when the process exits. The agent
//! then keeps the exit code for a few seconds. The module `pump` copies the data of the websockets.
//!
//! The exit code is reported only after all output has been written to the host's pipes or socket. Callers thus see the
//! same order as with a local process.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use async_trait::async_trait;
use basalt_driver::{ExecRequest, GuestIo, GuestProcess};
use basalt_model::InstanceId;
use basalt_runtime::{Task, error_chain, spawn};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::CALL_TIMEOUT;
use super::client::{Client, WebSocket};
use super::error::Error;
use super::pump::{self, Control, Streams};

/// Capacity of the queue of resizes and signals.
const CONTROL_QUEUE_CAPACITY: usize = 64;
/// Default working directory of root.
const HOME: &str = "/root";
/// A shell's exit code for a program that exists and cannot be run.
const NOT_EXECUTABLE: i32 = 126;
const SIGKILL: i32 = 9;
/// Operation status codes of this value or higher mean that the operation has ended.
const FIRST_FINAL_STATUS: u16 = 200;
/// Delays between polls of an operation whose process has ended: output may still be in transit.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(20);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Delay between attempts to start a process.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The agent waits 5 s for the websockets. If they open within this shorter time, the agent has certainly not given up.
const SAFE_ATTACH_TIME: Duration = Duration::from_secs(4);
/// The error text of an operation whose websockets were not opened in time.
const NOT_ATTACHED: &str = "Timed out waiting for websockets";

#[derive(Serialize)]
struct ExecBody<'a> {
    command: &'a [String],
    environment: &'a BTreeMap<String, String>,
    cwd: &'a str,
    user: u32,
    group: u32,
    interactive: bool,
    width: u16,
    height: u16,
    #[serde(rename = "wait-for-websocket")]
    wait_for_websocket: bool,
}

#[derive(Deserialize)]
struct Operation {
    id: String,
    metadata: OperationMetadata,
}

impl Operation {
    fn path(&self) -> String {
        format!("/1.0/operations/{}", self.id)
    }

    async fn attach(&self, client: &Client, name: &'static str) -> Result<WebSocket, Error> {
        let secret = self.metadata.fds.get(name);
        let secret = secret.ok_or_else(|| Error::failed("run a program", format!("no socket {name}")))?;
        let path = format!("{}/websocket?secret={secret}", self.path());
        client.websocket(&path, CALL_TIMEOUT).await
    }
}

#[derive(Deserialize)]
struct OperationMetadata {
    /// Secrets of the websockets.
    fds: BTreeMap<String, String>,
}

#[derive(Deserialize)]
struct OperationStatus {
    status_code: u16,
    #[serde(default)]
    err: String,
    metadata: Option<ExitCode>,
}

#[derive(Deserialize)]
struct ExitCode {
    #[serde(rename = "return")]
    code: Option<i32>,
}

impl OperationStatus {
    /// Returns the exit code as a shell reports it. `signal` is the last signal that the host sent to the process.
    fn exit_code(self, signal: Option<i32>) -> Result<i32, Error> {
        match self.metadata.and_then(|metadata| metadata.code) {
            Some(code) if code >= 0 => Ok(code),
            // A negative code without an error means that a signal ended the process. The agent does not report which
            // signal, so assume the last one that was sent.
            Some(_) if self.err.is_empty() => Ok(128 + signal.unwrap_or(SIGKILL)),
            // The process could not be started. The agent reports a shell's exit code only for common reasons, such as
            // a missing program, and a negative code for all others.
            Some(_) => Ok(NOT_EXECUTABLE),
            None => Err(Error::Refused(self.err)),
        }
    }
}

/// A process that the agent has started.
struct AttachedProcess {
    operation: Operation,
    io: GuestIo,
    streams: Streams,
    control: WebSocket,
    /// The final status of the operation, if it was already read. It is kept here because the agent soon discards it.
    result: Option<OperationStatus>,
}

/// Creates an operation, and opens its websockets. The agent starts the process once it has all of them.
async fn attach(client: &Client, request: &ExecRequest) -> Result<AttachedProcess, Error> {
    let started_at = Instant::now();
    let operation: Operation = client.post("/1.0/exec", encode_request(request)?, CALL_TIMEOUT).await?;
    let open_socket = |name| operation.attach(client, name);
    let (streams, control) = match request.terminal {
        Some(_) => {
            let (control, terminal) = tokio::try_join!(open_socket("control"), open_socket("0"))?;
            (Streams::terminal(terminal), control)
        }
        None => {
            let (control, stdin, stdout, stderr) =
                tokio::try_join!(open_socket("control"), open_socket("0"), open_socket("1"), open_socket("2"))?;
            (Streams::pipes([stdin, stdout, stderr]), control)
        }
    };
    let (io, streams) = streams.map_err(pipe_error)?;
    let mut result = None;
    // If the agent's 5 s expire during the HTTP upgrade of a websocket, the agent accepts that websocket, but neither
    // starts the process nor closes the websocket. So after a slow attach, check whether the operation has failed.
    if started_at.elapsed() > SAFE_ATTACH_TIME {
        let reply = client.get::<OperationStatus>(&operation.path(), CALL_TIMEOUT).await;
        result = reply.ok().filter(|status| status.status_code >= FIRST_FINAL_STATUS);
    }
    match result {
        Some(ended_operation) if ended_operation.err.starts_with(NOT_ATTACHED) => Err(Error::AttachTimedOut),
        result => Ok(AttachedProcess { operation, io, streams, control, result }),
    }
}

pub(super) async fn start(
    id: InstanceId,
    client: &Client,
    request: ExecRequest,
) -> Result<(GuestIo, Box<dyn GuestProcess>), Error> {
    let deadline = Instant::now() + CALL_TIMEOUT;
    let AttachedProcess { operation, io, streams, control, result } = loop {
        match attach(client, &request).await {
            // The agent waits only 5 s for the websockets, and a guest that is short of CPU time can take longer to
            // accept them. The process has not started then, so another attempt does not run it twice.
            Err(Error::AttachTimedOut) if Instant::now() < deadline => tokio::time::sleep(RETRY_INTERVAL).await,
            attach_result => break attach_result?,
        }
    };
    let (requests, request_receiver) = mpsc::channel(CONTROL_QUEUE_CAPACITY);
    let (exit_code_sender, exit_code) = watch::channel(None);
    let client = client.clone();
    let task = spawn("agent exec", async move {
        let wait_for_exit_code = async {
            let signal = pump::forward_control(control, request_receiver).await;
            match result {
                Some(result) => result.exit_code(signal),
                None => poll_until_ended(&client, &operation.path()).await?.exit_code(signal),
            }
        };
        // The second value says whether the output is complete.
        let code = match Box::pin(streams.run(wait_for_exit_code)).await {
            // Report a failure: otherwise a script would mistake truncated output for complete output.
            (Ok(0), false) => {
                Err(Error::failed("read the output", "the connection broke before the output was complete"))
            }
            (code, _) => code,
        };
        exit_code_sender.send_replace(Some(code.map_err(|error| error_chain(&error))));
    });
    Ok((io, Box::new(Process { id, requests, exit_code, _task: task })))
}

/// Waits for the operation of a process that has ended. Polls, because not every guest agent supports waiting for an
/// operation.
async fn poll_until_ended(client: &Client, path: &str) -> Result<OperationStatus, Error> {
    let mut pause = MIN_POLL_INTERVAL;
    loop {
        let operation: OperationStatus = client.get(path, CALL_TIMEOUT).await.map_err(|error| match error {
            Error::Refused(message) => Error::Refused(format!(
                "the guest agent no longer has the exit code, which it keeps for 5 s: {message}"
            )),
            error => error,
        })?;
        if operation.status_code >= FIRST_FINAL_STATUS {
            return Ok(operation);
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(MAX_POLL_INTERVAL);
    }
}

fn pipe_error(source: io::Error) -> Error {
    Error::Host { action: "create pipes for a guest process", source: source.into() }
}

fn encode_request(request: &ExecRequest) -> Result<Vec<u8>, Error> {
    // An empty command would crash the agent.
    if request.command.first().is_none_or(String::is_empty) {
        return Err(Error::Refused("the command is empty".to_owned()));
    }
    let (width, height) = request.terminal.unwrap_or_default();
    let body = ExecBody {
        command: &request.command,
        environment: &request.environment,
        cwd: request.cwd.as_deref().unwrap_or(if request.uid == 0 { HOME } else { "/" }),
        user: request.uid,
        group: request.gid,
        interactive: request.terminal.is_some(),
        width,
        height,
        wait_for_websocket: true,
    };
    serde_json::to_vec(&body).map_err(|e| Error::failed("run a program", e))
}

/// A process in the guest.
#[derive(Debug)]
struct Process {
    id: InstanceId,
    requests: mpsc::Sender<Control>,
    exit_code: watch::Receiver<Option<Result<i32, String>>>,
    /// Dropping the task closes the websockets, which makes the agent kill the process.
    _task: Task<()>,
}

impl Process {
    fn send(&self, control: Control) -> Result<(), basalt_driver::Error> {
        match self.requests.try_send(control) {
            // Without a receiver, the process has ended.
            Ok(()) | Err(mpsc::error::TrySendError::Closed(_)) => Ok(()),
            Err(mpsc::error::TrySendError::Full(_)) => {
                Err(self.step_error("signal", "the guest is not accepting signals at the moment".into()))
            }
        }
    }

    fn step_error(&self, action: &'static str, detail: String) -> basalt_driver::Error {
        basalt_driver::Error::StepFailed { id: self.id, action, detail, source: None }
    }
}

#[async_trait]
impl GuestProcess for Process {
    fn signal(&self, signal: i32) -> Result<(), basalt_driver::Error> {
        self.send(Control::Signal(signal))
    }

    fn resize(&self, columns: u16, rows: u16) -> Result<(), basalt_driver::Error> {
        self.send(Control::Resize { columns, rows })
    }

    async fn wait(&mut self) -> Result<i32, basalt_driver::Error> {
        let code = self.exit_code.wait_for(Option::is_some).await.ok().and_then(|code| code.clone());
        let lost_task_error = || Err("the task waiting for it was lost".to_owned());
        code.unwrap_or_else(lost_task_error).map_err(|detail| self.step_error("wait for a process", detail))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the exit code that follows from the final status of an operation.
    fn code(status_json: &str, signal: Option<i32>) -> Result<i32, String> {
        serde_json::from_str::<OperationStatus>(status_json).unwrap().exit_code(signal).map_err(|e| e.to_string())
    }

    #[test]
    fn exit_codes_are_those_of_a_shell() {
        for (status_json, signal, expected) in [
            (r#"{"status_code":200,"err":"","metadata":{"return":3}}"#, Some(15), Ok(3)),
            (r#"{"status_code":200,"err":"","metadata":{"return":-1}}"#, Some(15), Ok(143)),
            (r#"{"status_code":200,"err":"","metadata":{"return":-1}}"#, None, Ok(137)),
            (r#"{"status_code":400,"err":"not found","metadata":{"return":127}}"#, None, Ok(127)),
            (r#"{"status_code":400,"err":"exec format error","metadata":{"return":-1}}"#, None, Ok(126)),
            (r#"{"status_code":400,"err":"Timed out","metadata":{"fds":{}}}"#, None, Err("Timed out".to_owned())),
            (r#"{"status_code":400,"err":"gone","metadata":null}"#, None, Err("gone".to_owned())),
        ] {
            assert_eq!(code(status_json, signal), expected, "{status_json}");
        }
    }

    #[test]
    fn requests_are_those_of_the_protocol() {
        let mut request = ExecRequest { command: vec!["id".into()], terminal: Some((80, 24)), ..Default::default() };
        let wire = |request: &ExecRequest| -> serde_json::Value {
            serde_json::from_slice(&encode_request(request).unwrap()).unwrap()
        };
        let expected = serde_json::json!({"command": ["id"], "environment": {}, "cwd": "/root", "user": 0, "group": 0,
            "interactive": true, "width": 80, "height": 24, "wait-for-websocket": true});
        assert_eq!(wire(&request), expected);
        request.uid = 1000;
        assert_eq!(wire(&request)["cwd"], "/");
        request.command.clear();
        assert!(encode_request(&request).is_err());
    }
}
