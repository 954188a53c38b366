//! Unix sockets on which the guests of one engine connect to the guest API (`/dev/lxd/sock`) of this process. Such a
//! connection is named a call. Each guest has its own socket, so the socket identifies the calling guest.
//!
//! A guest outlives this process. The next process creates a new socket at the same path, so the guest must mount the
//! directory, not just the socket.

use std::collections::BTreeMap;
use std::fs::{File, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown};
use std::os::unix::net::UnixListener as Listener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use basalt_model::InstanceId;
use basalt_runtime::{Task, block_in_place, fs, ignore_missing, spawn};
use parking_lot::Mutex;
use tokio::net::UnixListener;
use tokio::sync::{Semaphore, mpsc};

use crate::calls::Call;

/// Connections that one guest may have at a time. Further connections wait in the socket's backlog.
pub const MAX_CONNECTIONS_PER_GUEST: usize = 16;
/// Capacity of the queue of accepted calls, for all guests together.
const CALL_QUEUE_CAPACITY: usize = 64;
/// Temporary name of a new socket, in the guest's runtime directory.
const TEMPORARY_NAME: &str = "calls.next";
/// How long to wait after a connection could not be accepted, as when too many files are open.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The sockets of one engine.
#[derive(Debug)]
pub struct Sockets {
    sender: mpsc::Sender<Call>,
    receiver: Mutex<Option<mpsc::Receiver<Call>>>,
    listeners: Mutex<BTreeMap<InstanceId, Task<()>>>,
}

impl Default for Sockets {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(CALL_QUEUE_CAPACITY);
        Sockets { sender, receiver: Mutex::new(Some(receiver)), listeners: Mutex::default() }
    }
}

impl Sockets {
    /// Returns the calls from all sockets. The receiver can be taken only once.
    pub fn take_calls(&self) -> Option<mpsc::Receiver<Call>> {
        self.receiver.lock().take()
    }

    /// Returns a sender with which an engine adds calls that arrive by other means.
    pub fn sender(&self) -> mpsc::Sender<Call> {
        self.sender.clone()
    }

    /// Listens at `path`, in place of a socket that an earlier process has left there. Does nothing if this process
    /// already listens. Only the socket's file owner, `owner` (a host uid and gid), can connect.
    ///
    /// `directory` is the guest's runtime directory. The socket is prepared there, where neither the guest nor other
    /// users can interfere, and is then renamed to `path`.
    pub fn open(&self, id: InstanceId, directory: &Path, path: &Path, owner: [u32; 2]) -> io::Result<()> {
        let mut listeners = self.listeners.lock();
        let socket_exists = fs::symlink_metadata(path).is_ok_and(|metadata| [metadata.uid(), metadata.gid()] == owner);
        if socket_exists && listeners.get(&id).is_some_and(|listener| !listener.is_finished()) {
            return Ok(());
        }
        let listener = bind(directory, path, owner)?;
        listeners.insert(id, spawn("calls of a guest", accept(listener, id, self.sender.clone())));
        Ok(())
    }

    /// Stops listening. The caller must remove the socket file.
    pub fn close(&self, id: InstanceId) {
        self.listeners.lock().remove(&id);
    }
}

fn bind(directory: &Path, path: &Path, [user, group]: [u32; 2]) -> io::Result<UnixListener> {
    block_in_place(|| {
        // Bind through the directory's descriptor, because socket addresses are limited to 108 bytes.
        let directory_handle = File::open(directory)?;
        let temporary_path = PathBuf::from(format!("/proc/self/fd/{}/{TEMPORARY_NAME}", directory_handle.as_raw_fd()));
        ignore_missing(std::fs::remove_file(&temporary_path))?;
        let listener = Listener::bind(&temporary_path)?;
        listener.set_nonblocking(true)?;
        std::fs::set_permissions(&temporary_path, Permissions::from_mode(0o600))?;
        lchown(&temporary_path, Some(user), Some(group))?;
        std::fs::rename(directory.join(TEMPORARY_NAME), path)?;
        UnixListener::from_std(listener)
    })
}

async fn accept(listener: UnixListener, id: InstanceId, calls: mpsc::Sender<Call>) {
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS_PER_GUEST));
    while let Ok(connection_permit) = Arc::clone(&permits).acquire_owned().await {
        match listener.accept().await {
            Ok((stream, _)) => {
                if calls.send(Call { id, stream, connection_permit }).await.is_err() {
                    return;
                }
            }
            Err(error) => {
                tracing::warn!(instance = %id, %error, "cannot accept a call of the guest");
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::UnixStream;

    use super::*;

    fn owner(directory: &tempfile::TempDir) -> [u32; 2] {
        let found = directory.path().metadata().unwrap();
        [found.uid(), found.gid()]
    }

    #[tokio::test]
    async fn a_guest_reaches_a_restarted_agent_at_the_same_path() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("sock");
        let id = "11111111-1111-4111-8111-111111111111".parse().unwrap();
        for _ in 0..2 {
            // Each iteration drops `sockets` without removing the socket file, as when the agent is killed.
            let sockets = Sockets::default();
            let mut calls = sockets.take_calls().unwrap();
            assert!(sockets.take_calls().is_none());
            sockets.open(id, directory.path(), &path, owner(&directory)).unwrap();
            sockets.open(id, directory.path(), &path, owner(&directory)).unwrap();
            assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
            let mut guest = UnixStream::connect(&path).await.unwrap();
            let mut call = calls.recv().await.unwrap();
            assert_eq!(call.id, id);
            call.stream.write_all(b"x").await.unwrap();
            assert_eq!(guest.read_u8().await.unwrap(), b'x');
        }
    }

    #[tokio::test]
    async fn the_concurrent_connections_of_a_guest_are_limited() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("sock");
        let id = "11111111-1111-4111-8111-111111111111".parse().unwrap();
        let sockets = Sockets::default();
        let mut calls = sockets.take_calls().unwrap();
        sockets.open(id, directory.path(), &path, owner(&directory)).unwrap();
        let mut guest = Vec::new();
        for _ in 0..=MAX_CONNECTIONS_PER_GUEST {
            guest.push(UnixStream::connect(&path).await.unwrap());
        }
        let mut taken = Vec::new();
        for _ in 0..MAX_CONNECTIONS_PER_GUEST {
            taken.push(calls.recv().await.unwrap());
        }
        tokio::task::yield_now().await;
        assert!(calls.try_recv().is_err());
        taken.pop();
        assert!(calls.recv().await.is_some());
    }
}
