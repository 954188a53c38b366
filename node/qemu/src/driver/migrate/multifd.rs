//! Relays the memory of a migrating VM, over one connection or over QEMU's multifd, which adds parallel channels for
//! the pages.
//!
//! ```text
//!   source QEMU --> memory.sock == main and channels ==> memory/in.sock --> target QEMU
//! ```
//! A single connection is passed to QEMU as a descriptor. For multifd, QEMU needs an address, and opens the main
//! connection first. On the source, the connections are accepted by a [`ChannelHolder`], a separate process that keeps
//! them open even if the agent is killed. `user` is always the uid under which QEMU runs.

use std::fs::{DirBuilder, File};
use std::io;
use std::io::ErrorKind::{ConnectionRefused, NotFound, UnexpectedEof, WouldBlock};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, chown};
use std::os::unix::net::{UnixListener, UnixStream as StdUnixStream};
use std::path::{Path, PathBuf};

use basalt_driver::ByteStream;
use basalt_runtime::{CommandRunner, Task, block_in_place, fs, ignore_missing, spawn};
use futures_util::future::try_join_all;
use serde_json::json;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::UnixStream;

use super::holder::ChannelHolder;
use super::{MIN_POLL_INTERVAL, copy_both_ways, socket_pair, spawn_relay};
use crate::qmp::{Getfd, MigrateSetCapabilities, MigrateSetParameters, Qmp, QmpError};

/// Earlier major versions of QEMU have races when a migration with multifd fails, which can terminate or hang the QEMU
/// process on the source.
pub(super) const MIN_QEMU_MAJOR: u32 = 9;
const TASK_NAME: &str = "memory of a VM";

/// The connections that carry the memory.
pub(super) struct MemoryConnections {
    pub(super) main: Box<dyn ByteStream>,
    pub(super) channels: Vec<Box<dyn ByteStream>>,
    pub(super) is_compressed: bool,
}

/// QEMU's end of the memory connections.
#[derive(Debug)]
pub(super) enum Endpoint {
    Socket(File),
    Multifd { path: PathBuf, channels: usize, compress: bool },
}

impl Endpoint {
    /// Prepares QEMU, and returns the URI for its migration.
    pub(super) async fn prepare(self, qmp: &mut Qmp) -> Result<String, QmpError> {
        // Always set the capability, because it persists from an earlier migration.
        let multifd = json!({ "capability": "multifd", "state": matches!(self, Endpoint::Multifd { .. }) });
        let capabilities = json!([multifd, { "capability": "events", "state": true }]);
        qmp.run(&MigrateSetCapabilities { capabilities }).await?;
        match self {
            Endpoint::Socket(socket) => {
                qmp.run_with_descriptor(&Getfd { fdname: "memory" }, Some(&socket)).await?;
                Ok("fd:memory".to_owned())
            }
            Endpoint::Multifd { path, channels, compress } => {
                let compression = if compress { "zstd" } else { "none" };
                let parameters = json!({ "multifd-channels": channels, "multifd-compression": compression });
                qmp.run(&MigrateSetParameters { parameters }).await?;
                Ok(format!("unix:{}", path.display()))
            }
        }
    }
}

impl MemoryConnections {
    /// On the source: returns the endpoint to which QEMU sends the memory, and the task that forwards it to the target.
    pub(super) async fn start_outgoing_relay(
        self,
        runner: &dyn CommandRunner,
        directory: &Path,
        user: u32,
    ) -> io::Result<(Endpoint, Task<()>)> {
        if self.channels.is_empty() {
            return self.start_single_relay();
        }
        let path = directory.join("memory.sock");
        let holder = ChannelHolder::start(runner, listen_for_qemu(&path, user)?, self.channels.len()).await?;
        let endpoint = self.multifd_endpoint(&path);
        let relay = async move {
            let connections = holder.receive_connections().await;
            let _ = fs::remove_file(path);
            if let Err(error) = async { self.forward(connections?).await }.await {
                tracing::debug!(%error, "a connection for the memory of a VM has ended");
            }
        };
        Ok((endpoint, spawn(TASK_NAME, relay)))
    }

    /// Relays QEMU's `connections` to the target. Ends all of them as soon as one fails, because QEMU only notices a
    /// failure of the main connection.
    async fn forward(self, connections: Vec<OwnedFd>) -> io::Result<()> {
        let qemu_sockets = connections.into_iter().map(StdUnixStream::from).map(|qemu_socket| {
            qemu_socket.set_nonblocking(true)?;
            UnixStream::from_std(qemu_socket)
        });
        let mut qemu_sockets = qemu_sockets.collect::<io::Result<Vec<_>>>()?.into_iter();
        let main = copy_both_ways(qemu_sockets.next().ok_or(UnexpectedEof)?, self.main);
        // Each channel has its own task, so that encryption runs in parallel. A channel only carries data to the
        // target, and is never read: the target closes the channels before it confirms the migration, which must not be
        // taken for a failure.
        let channels = qemu_sockets.zip(self.channels).map(|(qemu_socket, connection)| {
            let task = spawn(
                TASK_NAME,
                copy_both_ways(qemu_socket, Box::new(tokio::io::join(tokio::io::empty(), connection))),
            );
            async { task.join().await.map_err(io::Error::other)? }
        });
        tokio::try_join!(main, try_join_all(channels)).map(drop)
    }

    /// On the target: returns the endpoint on which QEMU listens, and the task that forwards the connections until they
    /// end.
    pub(super) fn start_incoming_relay(self, directory: &Path, user: u32) -> io::Result<(Endpoint, Task<()>)> {
        if self.channels.is_empty() {
            return self.start_single_relay();
        }
        let socket_directory = directory.join("memory");
        ignore_missing(fs::remove_dir_all(&socket_directory))?;
        block_in_place(|| DirBuilder::new().mode(0o700).create(&socket_directory))?;
        block_in_place(|| chown(&socket_directory, Some(user), None))?;
        let path = socket_directory.join("in.sock");
        let endpoint = self.multifd_endpoint(&path);
        let relay = async move {
            let connect_result = connect_once_all_have_data(&path, self.into_all()).await;
            let _ = fs::remove_dir_all(socket_directory);
            match connect_result {
                Ok(pairs) => {
                    join_relays(
                        pairs
                            .into_iter()
                            .map(|(qemu_socket, connection)| spawn_relay(TASK_NAME, qemu_socket, connection))
                            .collect(),
                    )
                    .await
                }
                Err(error) => tracing::warn!(%error, "cannot connect the memory of an incoming VM"),
            }
        };
        Ok((endpoint, spawn(TASK_NAME, relay)))
    }

    fn start_single_relay(self) -> io::Result<(Endpoint, Task<()>)> {
        let (qemu_end, agent_end) = socket_pair()?;
        Ok((Endpoint::Socket(qemu_end), spawn_relay(TASK_NAME, agent_end, self.main)))
    }

    fn multifd_endpoint(&self, path: &Path) -> Endpoint {
        Endpoint::Multifd { path: path.to_owned(), channels: self.channels.len(), compress: self.is_compressed }
    }

    fn into_all(self) -> impl Iterator<Item = Box<dyn ByteStream>> {
        std::iter::once(self.main).chain(self.channels)
    }
}

/// Listens on a socket to which QEMU, running as `user`, can connect.
pub(super) fn listen_for_qemu(path: &Path, user: u32) -> io::Result<UnixListener> {
    block_in_place(|| {
        ignore_missing(std::fs::remove_file(path))?;
        let listener = UnixListener::bind(path)?;
        chown(path, Some(user), None)?;
        Ok(listener)
    })
}

/// Opens one socket to QEMU for each connection from the source, and returns the pairs. Waits until all connections
/// have data, because QEMU's main loop, which also serves the disks, blocks until the first bytes of each socket
/// arrive. Forwards nothing yet, so no data from the source reaches the process that listens at `path`.
async fn connect_once_all_have_data(
    path: &Path,
    connections: impl Iterator<Item = Box<dyn ByteStream>>,
) -> io::Result<Vec<(UnixStream, Box<dyn ByteStream>)>> {
    let mut ready_connections: Vec<Box<dyn ByteStream>> = Vec::new();
    for connection in connections {
        let mut connection = BufReader::new(connection);
        if connection.fill_buf().await?.is_empty() {
            return Err(UnexpectedEof.into());
        }
        ready_connections.push(Box::new(connection));
    }
    let mut pairs = Vec::new();
    for connection in ready_connections {
        let qemu_socket = loop {
            match UnixStream::connect(path).await {
                // QEMU does not listen yet, or has not accepted the earlier connections.
                Err(error) if matches!(error.kind(), NotFound | ConnectionRefused | WouldBlock) => {
                    tokio::time::sleep(MIN_POLL_INTERVAL).await
                }
                result => break result?,
            }
        };
        pairs.push((qemu_socket, connection));
    }
    Ok(pairs)
}

async fn join_relays(relays: Vec<Task<()>>) {
    for relay in relays {
        let _ = relay.join().await;
    }
}
