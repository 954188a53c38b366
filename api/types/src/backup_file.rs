//! The index of a backup file: what is in the file, with all configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use super::{Map, instance, pool, volume};

/// Maximum number of snapshots in a file. The records of more snapshots would be too large for the cluster's state.
const MAX_SNAPSHOTS: usize = 4096;
/// A snapshot that the index names but does not describe gets a copy of the instance's or volume's configuration. This
/// is the maximum total size of those copies.
const MAX_DUPLICATED_BYTES: usize = 16 << 20;
/// Estimated size of a configuration entry in bytes, in addition to its text.
const ENTRY_OVERHEAD: usize = 64;

/// `backup/index.yaml` in a backup file.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Index {
    /// Name of the instance or volume.
    pub name: String,
    /// Driver of the pool.
    pub backend: String,
    pub pool: String,
    /// Names of the snapshots in the file, oldest first.
    pub snapshots: Vec<String>,
    /// Whether the data is in the native format of the pool's file system.
    pub optimized: bool,
    /// A field of the format of LXD and Incus. Basalt writes `false`, and does not use it.
    pub optimized_header: bool,
    /// `container`, `virtual-machine` or `custom`.
    #[serde(rename = "type")]
    pub kind: String,
    pub config: Config,
    /// The storage volumes that were saved with the instance. Each has its own backup or file.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<AttachedVolume>,
    /// Set only in the file of a storage volume that was exported with an instance. It equals the `id` of the volume's
    /// entry in `volumes` of the instance's index.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub backup_id: String,
    /// The time at which the project was created, which distinguishes projects that have had the same name. Set only
    /// for backups in a backup target.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub project_created_at: Option<String>,
    /// The names of the snapshots whose root disk came from a profile. The name `""` stands for the instance itself.
    /// This list is needed because `config` always shows the root disk as a local device.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub inherited_roots: Vec<String>,
    /// Identifies the storage volumes that the instance and its snapshots referred to. Earlier releases omit it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub volume_ids: Vec<String>,
    /// If this file also contains the backup files of the volumes in `volumes`: the `index.yaml` of each of them.
    #[serde(rename = "enclosed", skip_serializing_if = "Vec::is_empty")]
    pub enclosed_volume_indexes: Vec<Index>,
    /// The addresses that networks had assigned to the instance, by interface.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub addresses: BTreeMap<String, Ipv4Addr>,
}

/// A storage volume that was backed up together with an instance.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct AttachedVolume {
    /// Identifies the backup of the volume.
    pub id: String,
    pub pool: String,
    pub name: String,
    /// The devices of the instance that refer to the volume. Lists of backups omit them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<String>,
}

impl Index {
    /// Returns the name of the project that the instance or volume was in.
    pub fn project(&self) -> &str {
        match (&self.config.container, &self.config.volume) {
            (Some(instance), _) => &instance.project,
            (None, Some(volume)) => &volume.project,
            (None, None) => "",
        }
    }

    /// Checks that an untrusted index does not expand into too much state: each snapshot that it names but does not
    /// describe gets a copy of the whole configuration. The error text continues a sentence about the index.
    pub fn check_size_limits(&self) -> Result<(), &'static str> {
        if self.snapshots.len() > MAX_SNAPSHOTS {
            return Err("names more than 4096 snapshots");
        }
        let names: BTreeSet<&String> = self.snapshots.iter().collect();
        if names.len() < self.snapshots.len() {
            return Err("names a snapshot twice");
        }
        let Config { container, snapshots, volume, volume_snapshots, .. } = &self.config;
        let (described_names, config_size): (BTreeSet<&String>, usize) = match container {
            Some(container) => {
                let devices = container.devices.values().chain(container.expanded_devices.values());
                let profiles_size: usize = container.profiles.iter().map(|name| name.len() + ENTRY_OVERHEAD).sum();
                let config_size =
                    estimated_size(&container.config) + devices.map(estimated_size).sum::<usize>() + profiles_size;
                (snapshots.iter().map(|snapshot| &snapshot.name).collect(), config_size)
            }
            None => {
                let config_size = volume.as_ref().map_or(0, |volume| estimated_size(&volume.config));
                (volume_snapshots.iter().map(|snapshot| &snapshot.name).collect(), config_size)
            }
        };
        if names.difference(&described_names).count().saturating_mul(config_size) > MAX_DUPLICATED_BYTES {
            Err("has too many undescribed snapshots for its size")
        } else {
            Ok(())
        }
    }
}

fn estimated_size(config: &Map) -> usize {
    config.iter().map(|(key, value)| key.len() + value.len() + ENTRY_OVERHEAD).sum()
}

/// Configuration of what is in a backup file: of an instance with its root volume, or of a storage volume.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Config {
    /// The instance. The field has this name even if the instance is a virtual machine.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub container: Option<instance::Instance>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub snapshots: Vec<instance::Snapshot>,
    /// Ignored on import, because it describes a pool of the exporting server.
    #[serde(skip_serializing_if = "Option::is_none", skip_deserializing)]
    pub pool: Option<pool::Pool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volume: Option<volume::Volume>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub volume_snapshots: Vec<volume::Snapshot>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_means_no_more_than_it_says() {
        let names = |count: usize| (0..count).map(|number| format!("s{number}")).collect::<Vec<_>>();
        let config: Map = [("user.a".to_owned(), "x".repeat(1 << 20))].into();
        let container = instance::Instance { config: config.clone(), ..instance::Instance::default() };
        let container = Config { container: Some(container), ..Config::default() };
        let described = names(100).into_iter().map(|name| instance::Snapshot { name, ..Default::default() }).collect();
        let described = Config { snapshots: described, ..container.clone() };
        let volume = volume::Volume { config, ..volume::Volume::default() };
        let volume = Config { volume: Some(volume), ..Config::default() };
        for (config, snapshots, is_good) in [
            (&container, names(10), true),
            (&container, names(100), false),
            (&described, names(100), true),
            (&described, [names(2), names(2)].concat(), false),
            (&Config::default(), names(MAX_SNAPSHOTS), true),
            (&Config::default(), names(MAX_SNAPSHOTS + 1), false),
            (&volume, names(10), true),
            (&volume, names(100), false),
        ] {
            let count = snapshots.len();
            let index = Index { snapshots, config: config.clone(), ..Index::default() };
            assert_eq!(index.check_size_limits().is_ok(), is_good, "{count} snapshots");
        }
    }
}
