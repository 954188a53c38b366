//! The interface of a shared storage backend: registers (a small key-value store for each volume), images with
//! snapshots, and fencing. A volume's holder is the member that may write to it.
//!
//! An image here is the RBD image or file that holds a volume's data. To fence a client is to make sure that it cannot
//! write to the storage any more. An export is the local file or block device through which a host accesses an image.

use std::fmt::Debug;
use std::io;

use async_trait::async_trait;
use basalt_runtime::{CommandRunner, Invocation, spawn_blocking};
use basalt_storage::{Error, Space};
use serde_json::Value;

use crate::link::StorageLink;
use crate::manifest::State;

/// The mechanism that stops the writers of a former holder.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Fence<'a> {
    /// The writers' addresses are recorded, and the next holder adds them to Ceph's blocklist.
    Blocklist(&'a dyn Blocklist),
    /// Writers lock the image file. The next holder waits until they exit or the file server expires their locks.
    Locks(&'a dyn FileLocks),
}

#[async_trait]
pub(crate) trait Blocklist: Sync + Debug {
    /// Returns the addresses of the clients that have an image open, or had it in the last 30 seconds without closing
    /// it.
    async fn list_watchers(&self, image: &str) -> Result<Vec<String>, Error>;

    /// Fences a client whose process has ended. This is necessary because its last writes may still be in flight, and
    /// it may still own the image's lock.
    async fn fence_dead_client(&self, address: &str) -> Result<(), Error>;

    /// Fences clients that may only be suspended, and could resume writing at any time.
    async fn fence_clients(&self, addresses: &[&str]) -> Result<(), Error>;
}

#[async_trait]
pub(crate) trait FileLocks: Sync + Debug {
    /// Waits until no former holder can write to an image.
    async fn await_writers(&self, image: &str) -> Result<(), Error>;
}

#[async_trait]
pub(crate) trait KernelClient: Sync + Debug {
    /// Maps an image as a block device of the kernel, and returns the device's path. Each mapping is a separate Ceph
    /// client with its own address.
    async fn map(&self, image: &str) -> Result<String, Error>;
}

/// The storage of one pool. A missing image or key is [`Error::NotFound`], except that removing it is a success.
#[async_trait]
pub(crate) trait Backend: Send + Sync + Debug {
    /// Returns the pool's connection to its storage, which tracks whether the storage is reachable.
    fn link(&self) -> &StorageLink;

    fn fence(&self) -> Fence<'_>;

    /// Returns the interface that maps images as block devices; `None` if this backend cannot map them.
    fn kernel_client(&self) -> Option<&dyn KernelClient>;

    /// Returns the options of QEMU's block node for an image or one of its snapshots, without the `node-name`.
    fn block_node(&self, image: &str, snapshot: Option<&str>) -> Value;

    /// Checks that the storage belongs to this pool, by reading a marker that is kept in the storage. If the pool
    /// `is_new`, storage without a marker may be taken over for this pool.
    async fn check_ownership(&self, is_new: bool) -> Result<(), Error>;

    /// Whether the storage has this pool's marker.
    async fn has_marker(&self) -> Result<bool, Error>;

    async fn remove_marker(&self) -> Result<(), Error>;

    /// Returns the capacity. This is also the probe that finds out when the storage responds again.
    async fn space(&self) -> Result<Space, Error>;

    /// Returns the keys of a register, one per line, including every key that any member has finished writing.
    async fn list_keys(&self, register: &str) -> Result<Vec<u8>, Error>;

    async fn get(&self, register: &str, key: &str) -> Result<Vec<u8>, Error>;

    /// Sets a key atomically and durably.
    async fn put(&self, register: &str, key: &str, value: &[u8]) -> Result<(), Error>;

    async fn remove_keys(&self, register: &str, keys: &[String]) -> Result<(), Error>;

    /// Removes a register. Works even in a full pool.
    async fn remove_register(&self, register: &str) -> Result<(), Error>;

    async fn list_images(&self) -> Result<Vec<String>, Error>;

    /// Creates an image that reads as zeros.
    async fn create_image(&self, image: &str, size: u64) -> Result<(), Error>;

    /// Creates an image from a snapshot, which can be removed afterwards. Returns the number of the new image's
    /// ancestors: the images in its chain of clones on which it still depends.
    /// `parent` names the image that has the snapshot.
    async fn clone_image(&self, parent: &State, snapshot: &str, image: &str) -> Result<u32, Error>;

    /// Grows or shrinks an image. Only allowed for an image that is not the current image of any volume.
    async fn set_image_size(&self, image: &str, size: u64) -> Result<(), Error>;

    /// Grows an image to at least this size. The image never shrinks, even if the caller is a former holder.
    async fn grow_image(&self, image: &str, size: u64) -> Result<(), Error>;

    async fn image_size(&self, image: &str) -> Result<u64, Error>;

    /// Returns the bytes that are allocated to an image.
    async fn image_usage(&self, image: &str) -> Result<u64, Error>;

    /// Whether a process on any host may write to an image.
    async fn has_writer(&self, image: &str) -> Result<bool, Error>;

    /// Removes an image with its snapshots.
    async fn remove_image(&self, image: &str) -> Result<(), Error>;

    /// Takes a snapshot, replacing any snapshot of the same name that an interrupted call has left.
    async fn take_snapshot(&self, image: &str, snapshot: &str) -> Result<(), Error>;

    async fn remove_snapshot(&self, image: &str, snapshot: &str) -> Result<(), Error>;
}

impl dyn Backend + '_ {
    /// Returns the text that identifies the pool in error messages.
    pub(crate) fn error_context(&self) -> &str {
        &self.link().error_context
    }

    pub(crate) fn runner(&self) -> &dyn CommandRunner {
        &*self.link().runner
    }

    pub(crate) fn io_error(&self, step: &str, error: io::Error) -> Error {
        Error::io(self.error_context(), step, error)
    }

    pub(crate) async fn run_blocking<T: Send + 'static>(
        &self,
        step: &'static str,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        spawn_blocking(step, work).await?.map_err(|error| self.io_error(step, error))
    }

    /// Runs a program that works on this host's exports and mounts.
    pub(crate) async fn run_on_host(&self, step: &str, command: Invocation) -> Result<(), Error> {
        self.runner().run(command).await.map(drop).map_err(|error| Error::exec(self.error_context(), step, error))
    }
}

/// Returns the error message for storage whose marker says that it belongs to another pool or cluster, `owner`.
/// `release_command` is the command that removes the marker.
pub(crate) fn foreign_owner_message(owner: &str, release_command: &str) -> String {
    format!(
        "belongs to {owner}: choose another source. Only if that cluster is lost, run `{release_command}`, and then `basalt recover`"
    )
}
