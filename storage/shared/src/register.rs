//! The register of a volume: a key-value map in the shared storage, whose operations all members see in the same order.
//! It records which member holds the volume (has claimed it for writing), and the volume's manifest (the list of its
//! snapshots, and of the RBD images or files that hold its data).
//!
//! There is no compare-and-set, so every member first adds its key, and then lists the keys. If two members race, at
//! least one sees the other's key. Every key has an epoch, and a member's keys are ignored once another member has
//! claimed the volume under a higher epoch.

use std::collections::BTreeSet;
use std::fmt;

use basalt_model::{Epoch, NodeId};
use basalt_storage::Error;

use crate::backend::Backend;
use crate::manifest::{ArchiveName, Manifest};

/// A key in a register. Each key is written by only one member.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    pub(crate) epoch: Epoch,
    pub(crate) entry: Entry,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Entry {
    /// The value is a manifest with this sequence number. The manifest with the highest epoch and sequence number is
    /// the current one.
    Manifest(u64),
    /// This member holds the volume, and may have changes that have not reached the shared storage yet.
    Holder(NodeId),
    /// A Ceph client with this address, on this member, may write.
    Client(NodeId, String),
    /// The value is an archive of the small files that belong to a VM's disk, such as its firmware state. The string is
    /// the random part of the archive's name.
    FilesArchive(String),
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let epoch = self.epoch.0;
        match &self.entry {
            Entry::Manifest(sequence) => write!(f, "manifest.{epoch}.{sequence}"),
            Entry::Holder(node) => write!(f, "holder.{epoch}.{}", node.0),
            Entry::Client(node, address) => write!(f, "client.{epoch}.{}.{address}", node.0),
            Entry::FilesArchive(name) => write!(f, "files.{epoch}.{name}"),
        }
    }
}

impl Key {
    fn parse(text: &str) -> Option<Self> {
        let (kind, rest) = text.split_once('.')?;
        let (epoch, rest) = rest.split_once('.')?;
        let entry = match kind {
            "manifest" => Entry::Manifest(rest.parse().ok()?),
            "holder" => Entry::Holder(NodeId(rest.parse().ok()?)),
            "client" => {
                let (node, address) = rest.split_once('.')?;
                Entry::Client(NodeId(node.parse().ok()?), address.to_owned())
            }
            "files" => Entry::FilesArchive(rest.to_owned()),
            _ => return None,
        };
        Some(Key { epoch: Epoch(epoch.parse().ok()?), entry })
    }

    pub(crate) fn is_manifest(&self) -> bool {
        matches!(self.entry, Entry::Manifest(_))
    }

    /// Returns the member that holds the volume or has the client.
    pub(crate) fn node(&self) -> Option<NodeId> {
        match self.entry {
            Entry::Holder(node) | Entry::Client(node, _) => Some(node),
            Entry::Manifest(_) | Entry::FilesArchive(_) => None,
        }
    }

    pub(crate) fn address(&self) -> Option<&str> {
        match &self.entry {
            Entry::Client(_, address) => Some(address),
            Entry::Manifest(_) | Entry::Holder(_) | Entry::FilesArchive(_) => None,
        }
    }
}

impl ArchiveName {
    pub(crate) fn key(&self) -> Key {
        Key { epoch: self.0, entry: Entry::FilesArchive(self.1.clone()) }
    }
}

/// Returns the highest epoch under which the volume was claimed. Client keys are not claims: the target of a live
/// migration adds one before it claims the volume.
pub(crate) fn highest_claimed_epoch(keys: &[Key]) -> Epoch {
    let claims = keys.iter().filter(|key| matches!(key.entry, Entry::Manifest(_) | Entry::Holder(_)));
    claims.map(|key| key.epoch).max().unwrap_or_default()
}

/// Returns the key of the latest manifest.
pub(crate) fn latest_manifest_key(keys: &[Key]) -> Option<&Key> {
    keys.iter().filter(|key| key.is_manifest()).max()
}

#[derive(Debug, Clone)]
pub(crate) struct Register<'a> {
    pub(crate) backend: &'a dyn Backend,
    pub(crate) name: String,
}

impl Register<'_> {
    pub(crate) async fn list_keys(&self) -> Result<Vec<Key>, Error> {
        Ok(String::from_utf8_lossy(&self.backend.list_keys(&self.name).await?).lines().filter_map(Key::parse).collect())
    }

    pub(crate) async fn get(&self, key: &Key) -> Result<Vec<u8>, Error> {
        self.backend.get(&self.name, &key.to_string()).await
    }

    /// Reads the latest complete manifest among the keys. An agent that is killed while it writes a manifest may leave
    /// it truncated.
    pub(crate) async fn read_manifest(&self, keys: &[Key]) -> Result<Option<Manifest>, Error> {
        let manifests: BTreeSet<&Key> = keys.iter().filter(|key| key.is_manifest()).collect();
        for key in manifests.into_iter().rev() {
            match serde_json::from_slice(&self.get(key).await?) {
                Err(error) if error.is_eof() => {}
                result => return result.map_err(|error| self.backend.io_error("read manifest", error.into())),
            }
        }
        Ok(None)
    }

    pub(crate) async fn put(&self, key: &Key, value: &[u8]) -> Result<(), Error> {
        self.backend.put(&self.name, &key.to_string(), value).await
    }

    pub(crate) async fn remove(&self, keys: Vec<&Key>) -> Result<(), Error> {
        let keys: Vec<String> = keys.into_iter().map(Key::to_string).collect();
        if keys.is_empty() { Ok(()) } else { self.backend.remove_keys(&self.name, &keys).await }
    }

    pub(crate) async fn destroy(&self) -> Result<(), Error> {
        self.backend.remove_register(&self.name).await
    }
}
