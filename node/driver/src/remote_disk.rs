//! Root disks that QEMU opens with its own client for shared storage, such as Ceph RBD.
//!
//! A client is such a connection from QEMU to the storage. To fence a client means here to cut off its access to the
//! storage. The pool must record each client before the client can write, or it could not fence the client later.

use std::fmt::Debug;
use std::io;
use std::path::Path;

use async_trait::async_trait;
use basalt_model::VolumeId;
use basalt_runtime::{BoxError, fs};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The description of such a disk, which a pool provides as a file in place of the disk itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteDisk {
    /// In bytes.
    pub size: u64,
    /// Options of QEMU's block node.
    #[serde(rename = "node")]
    pub block_node_options: Value,
}

impl RemoteDisk {
    /// The name of the file with the description. The file is outside the volume's content.
    pub const FILE: &str = "remote.json";

    /// Reads the description, if the path `disk` names such a file. Returns `None` for an ordinary disk.
    pub fn read(disk: &Path) -> io::Result<Option<Self>> {
        disk.ends_with(Self::FILE).then(|| Ok(serde_json::from_slice(&fs::read(disk)?)?)).transpose()
    }
}

/// The pools that record the clients of their disks.
#[async_trait]
pub trait DiskClients: Send + Sync + Debug {
    /// Fences the clients of earlier guests on this host. Returns the clients that have the disk open.
    async fn before_open(&self, volume: VolumeId) -> Result<Vec<String>, BoxError>;

    /// Records the client that has opened the disk since `before_open` returned `earlier_clients`. After an error, the
    /// new client must not write.
    async fn after_open(&self, volume: VolumeId, earlier_clients: &[String]) -> Result<(), BoxError>;
}
