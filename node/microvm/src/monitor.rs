//! Sends requests to the monitor process of a microVM, `basalt-vmm`: the client of [`basalt_vmm::protocol`].

use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::os::fd::BorrowedFd;
use std::time::Duration;

use basalt_driver::Error;
use basalt_driver::host::record::Directory;
use basalt_driver::host::step_error;
use basalt_model::InstanceId;
use basalt_vm::launch::log_tail;
use basalt_vmm::protocol::{Cause, Failure, MAX_MESSAGE_BYTES, Notice, Request, Status};
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Interest};
use tokio::net::UnixStream;

/// Files in the runtime directory.
pub(crate) const CONTROL_SOCKET: &str = "control.sock";
pub(crate) const LOG_FILE: &str = "vmm.log";
/// Time limit for a request, which may wait for a disk of a busy host.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// Time limit for a status request, which the monitor answers at once.
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);

/// The monitor of one guest, which may not be running.
#[derive(Debug, Clone)]
pub(crate) struct Monitor {
    pub(crate) id: InstanceId,
    pub(crate) directory: Directory,
}

/// A connection on which a request was sent, and from which the monitor's reply or its notices of events are read.
#[derive(Debug)]
pub(crate) struct ResponseStream(BufReader<UnixStream>);

impl ResponseStream {
    async fn read_json_line<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let mut line = Vec::new();
        match (&mut self.0).take(MAX_MESSAGE_BYTES as u64).read_until(b'\n', &mut line).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(serde_json::from_slice(&line)?),
        }
    }

    pub(crate) async fn next_notice(&mut self) -> io::Result<Notice> {
        self.read_json_line().await
    }
}

/// Replaces the control characters in a monitor's message, and truncates it. A guest controls parts of the message,
/// such as file names.
pub(crate) fn sanitize_message(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).take(1000).collect()
}

impl Monitor {
    pub(crate) async fn send(&self, request: &Request, file: Option<BorrowedFd<'_>>) -> io::Result<ResponseStream> {
        let line = serde_json::to_string(request)? + "\n";
        let mut stream = UnixStream::connect(self.directory.file(CONTROL_SOCKET)).await?;
        let send_with_descriptor = || {
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
            let mut ancillary = SendAncillaryBuffer::new(&mut space);
            if file.is_some() {
                ancillary.push(SendAncillaryMessage::ScmRights(file.as_slice()));
            }
            Ok(sendmsg(&stream, &[IoSlice::new(line.as_bytes())], &mut ancillary, SendFlags::NOSIGNAL)?)
        };
        let sent_bytes = stream.async_io(Interest::WRITABLE, send_with_descriptor).await?;
        stream.write_all(&line.as_bytes()[sent_bytes..]).await?;
        Ok(ResponseStream(BufReader::new(stream)))
    }

    /// Sends a request with an optional file descriptor, and waits for the answer without a time limit. `action` names
    /// the step in errors.
    pub(crate) async fn request_with_file<T: DeserializeOwned>(
        &self,
        action: &'static str,
        request: Request,
        file: Option<BorrowedFd<'_>>,
    ) -> Result<T, Error> {
        let exchange = async { self.send(&request, file).await?.read_json_line::<Result<T, Failure>>().await };
        let (message, cause) = match exchange.await {
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(Failure { why: message, cause })) => (message, cause),
            // A monitor that has exited has logged the reason.
            Err(error) => match log_tail(&self.directory.file(LOG_FILE)) {
                log if log.is_empty() => (format!("its monitor does not answer: {error}"), Cause::Other),
                log => (log, Cause::Other),
            },
        };
        Err(match (sanitize_message(&message), cause) {
            (message, Cause::StorageFull) => {
                step_error(self.id, action)(io::Error::new(io::ErrorKind::StorageFull, message))
            }
            // The VM's saved memory exceeds the size limit in the request, which the root disk's key `size.state` sets.
            (message, Cause::LimitTooLow) => {
                Error::OverLimit(format!("cannot {action}: {message}, which is size.state of its root disk"))
            }
            (detail, Cause::Other) => Error::StepFailed { id: self.id, action, detail, source: None },
        })
    }

    async fn request_with_timeout<T: DeserializeOwned>(
        &self,
        time_limit: Duration,
        action: &'static str,
        request: Request,
    ) -> Result<T, Error> {
        let timeout_error = |_| {
            Err(step_error(self.id, action)(io::Error::other(format!(
                "its monitor did not respond within {} s",
                time_limit.as_secs()
            ))))
        };
        tokio::time::timeout(time_limit, self.request_with_file(action, request, None))
            .await
            .unwrap_or_else(timeout_error)
    }

    pub(crate) async fn request<T: DeserializeOwned>(
        &self,
        action: &'static str,
        request: Request,
    ) -> Result<T, Error> {
        self.request_with_timeout(REQUEST_TIMEOUT, action, request).await
    }

    /// Sends a request whose reply has no data.
    pub(crate) async fn execute(&self, action: &'static str, request: Request) -> Result<(), Error> {
        self.request(action, request).await
    }

    pub(crate) async fn status(&self) -> Result<Status, Error> {
        self.request_with_timeout(STATUS_TIMEOUT, "query its state", Request::Status).await
    }
}
