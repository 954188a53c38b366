//! The location of a shared pool's storage.

use std::collections::BTreeMap;

use basalt_model::PoolName;
use basalt_model::pool::PoolKind;
use basalt_storage::{Error, StorageHost};

use crate::Member;
use crate::backend::Backend;
use crate::ceph::{self, Ceph};
use crate::directory::{self, Directory};

/// The validated configuration of a pool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    pub(crate) name: PoolName,
    /// The text of the marker, a record in the storage that shows which pool and cluster own it.
    marker_text: String,
    storage: Storage,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Storage {
    Ceph(ceph::Settings),
    /// The path of a directory that all members have mounted (the pool's `source`).
    Directory(String),
}

impl Settings {
    pub fn from_config(
        name: &PoolName,
        kind: PoolKind,
        config: &BTreeMap<String, String>,
        member: &Member,
    ) -> Result<Self, Error> {
        let storage = match kind {
            PoolKind::Ceph => Storage::Ceph(ceph::Settings::from_config(name, config, member)?),
            PoolKind::Shared => Storage::Directory(directory::configured_source(config)?),
            PoolKind::Dir | PoolKind::Zfs | PoolKind::Btrfs => {
                return Err(Error::unsupported(format!("driver {}", kind.as_str()), "its pools are not shared"));
            }
        };
        Ok(Settings {
            name: name.clone(),
            marker_text: format!("pool {name} of Basalt cluster {}", member.cluster_id),
            storage,
        })
    }

    pub(crate) fn new_backend(&self, host: &StorageHost) -> Box<dyn Backend> {
        let Settings { name, marker_text, storage } = self.clone();
        match storage {
            Storage::Ceph(settings) => Box::new(Ceph::new(host, &name, settings, marker_text)),
            Storage::Directory(source) => Box::new(Directory::new(host, &name, source, marker_text)),
        }
    }
}
