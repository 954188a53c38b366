//! The interface of object stores: a directory, or a store on the network.

#[cfg(test)]
pub(crate) mod conformance;
pub mod dir;
pub mod s3;

use std::fmt::Debug;

use async_trait::async_trait;
use basalt_storage::Error;
use bytes::Bytes;

/// Largest object, in bytes.
pub const MAX_OBJECT_SIZE: usize = 9 << 20;

/// A store of named objects. The module `conformance` tests the required behaviour.
///
/// Names are relative paths of letters, digits, dots and hyphens. Calls for different names may run at the same time,
/// and each call is idempotent, so it can be repeated after a lost reply.
#[async_trait]
pub trait ObjectStore: Send + Sync + Debug {
    /// Stores or replaces an object, atomically and durably.
    async fn put(&self, name: &str, object: Bytes) -> Result<(), Error>;

    /// Reads an object of at most [`MAX_OBJECT_SIZE`] bytes. A missing one is [`Error::NotFound`].
    async fn get(&self, name: &str) -> Result<Bytes, Error>;

    /// Returns the names of the objects and subdirectories in a directory. A missing directory counts as empty.
    async fn list(&self, directory: &str) -> Result<Vec<String>, Error>;

    /// Removes an object. Succeeds if it does not exist.
    async fn remove(&self, name: &str) -> Result<(), Error>;

    /// Removes a directory with everything in it. Succeeds if it does not exist.
    async fn clear(&self, directory: &str) -> Result<(), Error>;

    /// Tells the store that a backup or restore begins. Such a transfer may take hours, so from then on, the other
    /// methods should wait for the end of an outage of the store instead of failing.
    fn begin_transfer(&self) {}
}

/// How error messages name the store.
pub(crate) const ERROR_SUBJECT: &str = "backup target";
