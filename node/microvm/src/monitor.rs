//! The client of [`basalt_vmm::protocol`].

use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::os::fd::BorrowedFd;
use std::time::Duration;

use basalt_driver::Error;
use basalt_driver::host::record::Directory;
use basalt_driver::host::step;
use basalt_model::InstanceId;
use basalt_vm::launch::log_tail;
use basalt_vmm::protocol::{Cause, Failure, MAX_LINE, Notice, Request, Status};
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Interest};
use tokio::net::UnixStream;

/// Files in the runtime directory.
pub(crate) const SOCKET: &str = "control.sock";
pub(crate) const LOG: &str = "vmm.log";
/// Time limit for a request that may wait for a disk of a busy host, and for one that waits for nothing.
const TIMEOUT: Duration = Duration::from_secs(120);
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);

/// The monitor of one guest, which may not be running.
#[derive(Debug, Clone)]
pub(crate) struct Monitor {
    pub(crate) id: InstanceId,
    pub(crate) directory: Directory,
}

/// A connection that has sent its request.
#[derive(Debug)]
pub(crate) struct Answers(BufReader<UnixStream>);

impl Answers {
    async fn line<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let mut line = Vec::new();
        match (&mut self.0).take(MAX_LINE as u64).read_until(b'\n', &mut line).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(serde_json::from_slice(&line)?),
        }
    }

    pub(crate) async fn notice(&mut self) -> io::Result<Notice> {
        self.line().await
    }
}

/// Sanitizes a monitor's message. A guest controls parts of it, such as file names.
pub(crate) fn printable(text: &str) -> String {
    text.chars().map(|letter| if letter.is_control() { ' ' } else { letter }).take(1000).collect()
}

impl Monitor {
    pub(crate) async fn send(&self, request: &Request, file: Option<BorrowedFd<'_>>) -> io::Result<Answers> {
        let line = serde_json::to_string(request)? + "\n";
        let mut stream = UnixStream::connect(self.directory.file(SOCKET)).await?;
        let begin = || {
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
            let mut beside = SendAncillaryBuffer::new(&mut space);
            if file.is_some() {
                beside.push(SendAncillaryMessage::ScmRights(file.as_slice()));
            }
            Ok(sendmsg(&stream, &[IoSlice::new(line.as_bytes())], &mut beside, SendFlags::NOSIGNAL)?)
        };
        let sent = stream.async_io(Interest::WRITABLE, begin).await?;
        stream.write_all(&line.as_bytes()[sent..]).await?;
        Ok(Answers(BufReader::new(stream)))
    }

    /// Sends a request with a file, and waits for the answer for as long as that takes.
    pub(crate) async fn request_with_file<T: DeserializeOwned>(
        &self,
        doing: &'static str,
        request: Request,
        file: Option<BorrowedFd<'_>>,
    ) -> Result<T, Error> {
        let asked = async { self.send(&request, file).await?.line::<Result<T, Failure>>().await };
        let (why, cause) = match asked.await {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(Failure { why, cause })) => (why, cause),
            // A monitor that has exited has logged the reason.
            Err(error) => match log_tail(&self.directory.file(LOG)) {
                log if log.is_empty() => (format!("its monitor does not answer: {error}"), Cause::Other),
                log => (log, Cause::Other),
            },
        };
        Err(match (printable(&why), cause) {
            (why, Cause::Full) => step(self.id, doing)(io::Error::new(io::ErrorKind::StorageFull, why)),
            (why, Cause::Limit) => {
                Error::OverLimit(format!("cannot {doing}: {why}, which is size.state of its root disk"))
            }
            (detail, Cause::Other) => Error::Step { id: self.id, doing, detail, source: None },
        })
    }

    async fn ask_within<T: DeserializeOwned>(
        &self,
        limit: Duration,
        doing: &'static str,
        request: Request,
    ) -> Result<T, Error> {
        let late = |_| {
            Err(step(self.id, doing)(io::Error::other(format!(
                "its monitor did not respond within {} s",
                limit.as_secs()
            ))))
        };
        tokio::time::timeout(limit, self.request_with_file(doing, request, None)).await.unwrap_or_else(late)
    }

    pub(crate) async fn ask<T: DeserializeOwned>(&self, doing: &'static str, request: Request) -> Result<T, Error> {
        self.ask_within(TIMEOUT, doing, request).await
    }

    /// Sends a request whose reply has no data.
    pub(crate) async fn notify(&self, doing: &'static str, request: Request) -> Result<(), Error> {
        self.ask(doing, request).await
    }

    pub(crate) async fn status(&self) -> Result<Status, Error> {
        self.ask_within(STATUS_TIMEOUT, "query its state", Request::Status).await
    }
}
