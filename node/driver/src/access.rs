//! The traits for access to a running guest: to programs inside it, and to its console, files and screen. The standard
//! streams of programs and consoles are plain file descriptors.

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::path::PathBuf;

use async_trait::async_trait;
use basalt_model::InstanceId;
use basalt_model::instance::ScreenProtocol;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::Error;

/// A program to run inside a guest.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ExecRequest {
    pub command: Vec<String>,
    /// The whole environment; nothing is inherited from `basaltd`.
    pub environment: BTreeMap<String, String>,
    /// Working directory. Default: `/root` for root, if it exists on both guest and host; otherwise `/`.
    pub cwd: Option<String>,
    pub uid: u32,
    pub gid: u32,
    /// Terminal size in columns and rows; `None` for pipes.
    pub terminal: Option<(u16, u16)>,
}

/// The host's ends of a process's standard streams.
#[derive(Debug)]
pub enum GuestIo {
    /// Both directions of a terminal: the master of a pseudo-terminal, or a socket that leads to a pseudo-terminal in
    /// the guest.
    Terminal(OwnedFd),
    Pipes {
        stdin: OwnedFd,
        stdout: OwnedFd,
        stderr: OwnedFd,
    },
}

/// A process inside a guest. Dropping it kills the process.
#[async_trait]
pub trait GuestProcess: Send + Sync + std::fmt::Debug {
    /// Sends a signal, numbered as in signal(7).
    fn signal(&self, signal: i32) -> Result<(), Error>;
    /// Resizes the terminal; ignored with pipes.
    fn resize(&self, columns: u16, rows: u16) -> Result<(), Error>;
    /// Waits for the process to end. Returns its exit code, or 128+n after signal n; 127 means not found, 126 not
    /// executable. Cancel-safe.
    async fn wait(&mut self) -> Result<i32, Error>;
}

/// Exec and console inside running guests.
#[async_trait]
pub trait GuestAccess: Send + Sync {
    /// Runs a program.
    ///
    /// # Errors
    /// [`Error::NotRunning`] when the guest is not running.
    async fn exec(&self, id: InstanceId, request: ExecRequest) -> Result<(GuestIo, Box<dyn GuestProcess>), Error>;

    /// Attaches to the guest's console. Closing the returned terminal detaches.
    async fn console(&self, id: InstanceId) -> Result<(GuestIo, Box<dyn GuestProcess>), Error>;

    /// Recent console output, from a ring buffer.
    async fn console_log(&self, id: InstanceId) -> Result<Vec<u8>, Error>;

    /// Clears the console log. A running guest keeps adding to it.
    async fn clear_console_log(&self, id: InstanceId) -> Result<(), Error>;

    /// The engine's own log of the instance, for `lxc info --show-log`.
    async fn engine_log(&self, id: InstanceId) -> Result<Vec<u8>, Error>;
}

/// A bidirectional byte stream.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for S {}

/// File access to running guests whose file systems the host cannot read.
#[async_trait]
pub trait GuestFiles: Send + Sync {
    /// Opens a stream on which the guest serves its files over SFTP version 3, as its root user.
    ///
    /// # Errors
    /// [`Error::NotRunning`] when the guest is not running, [`Error::NoAgent`] when its guest agent does not
    /// answer.
    async fn sftp(&self, id: InstanceId) -> Result<Box<dyn ByteStream>, Error>;

    /// Flushes and freezes the guest's file systems. `None` if the guest does not support that.
    async fn quiesce(&self, id: InstanceId) -> Option<Box<dyn Quiesced>>;

    /// Makes the guest sync the file `replacement` and copy the extended attributes of `existing` to it. Returns
    /// whether renaming `replacement` over `existing` would then change only the file's content.
    async fn prepare_replacement(&self, id: InstanceId, existing: &str, replacement: &str) -> bool;
}

/// Frozen file systems of a guest. Unless thawed explicitly, they thaw automatically after a while.
#[async_trait]
pub trait Quiesced: Send {
    /// Thaws the file systems. Returns whether they were still frozen.
    async fn thaw(self: Box<Self>) -> bool;
}

/// The screens of running guests.
#[async_trait]
pub trait GuestScreen: Send + Sync {
    /// Returns the Unix socket on which the guest's screen, keyboard and mouse are served in this protocol.
    ///
    /// # Errors
    /// [`Error::NotRunning`] when the guest is not running, [`Error::Unsupported`] when its screen is not served in
    /// this protocol. The error's text then says how to enable the screen.
    async fn screen_socket(&self, id: InstanceId, protocol: ScreenProtocol) -> Result<PathBuf, Error>;

    /// Returns what the screen shows, as a PNG image.
    ///
    /// # Errors
    /// [`Error::NotRunning`] when the guest is not running.
    async fn screenshot(&self, id: InstanceId) -> Result<Vec<u8>, Error>;
}
