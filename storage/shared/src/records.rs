//! Local records of the volumes that this member holds, that is, has claimed for writing. Only the holder changes a
//! volume's manifest (the list of its images and snapshots), so the holder's record is authoritative. The register is
//! the volume's key-value store in the shared storage. To commit a manifest is to write it to the register.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use basalt_model::{Epoch, InstanceId, VolumeId};
use basalt_runtime::{fs, ignore_missing};
use basalt_storage::confined::Tree;
use basalt_storage::{FoundVolume, VolumePurpose};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::manifest::{ArchiveName, Manifest};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// Epoch of this member's keys in the register. It is higher than the manifest's epoch after a failed attempt to
    /// recreate the volume under a new epoch.
    pub(crate) epoch: Epoch,
    /// Sequence number of the last attempt to commit a manifest.
    #[serde(rename = "sequence")]
    pub(crate) commit_sequence: u64,
    /// Whether the last commit failed and may still have written its manifest to the register.
    #[serde(rename = "is_in_doubt")]
    pub(crate) is_commit_in_doubt: bool,
    /// Whether this member has joined the volume: it has opened the volume as the target of a live migration, but has
    /// not claimed it yet.
    #[serde(rename = "is_joined")]
    pub(crate) is_joined_for_migration: bool,
    /// `None` while the volume is being claimed, created or destroyed.
    pub(crate) manifest: Option<Manifest>,
    /// The small files that belong to a VM's disk, such as its firmware state, are stored as an archive in the
    /// register, and unpacked into a local directory. This is the archive that was last unpacked or saved.
    #[serde(rename = "unpacked")]
    pub(crate) unpacked_archive: Option<ArchiveName>,
    /// Digest of the names, sizes and times of the files in that local directory when it was unpacked or saved.
    #[serde(rename = "digest")]
    pub(crate) files_digest: u64,
}

impl Record {
    /// Returns the epoch that is stamped on the volume, or `None` if the volume is incomplete.
    pub(crate) fn stamped_epoch(&self) -> Option<Epoch> {
        self.manifest.as_ref().map(|manifest| if self.is_joined_for_migration { self.epoch } else { manifest.epoch })
    }

    pub(crate) fn to_found_volume(&self, id: VolumeId) -> FoundVolume {
        let is_custom = self.manifest.as_ref().is_some_and(|manifest| manifest.is_custom_volume);
        let owner = if is_custom { VolumePurpose::Custom } else { VolumePurpose::Instance(InstanceId(id.0)) };
        let epoch = self.stamped_epoch().unwrap_or_default();
        let is_complete = self.manifest.is_some();
        FoundVolume { id, belongs_to: owner, epoch, bytes_used: None, is_complete }
    }
}

#[derive(Debug)]
pub(crate) struct Records {
    directory: PathBuf,
    records: Mutex<BTreeMap<VolumeId, Record>>,
}

impl Records {
    /// Loads all records from `directory`. Does blocking I/O.
    pub(crate) fn read(directory: PathBuf) -> io::Result<Self> {
        let mut records = BTreeMap::new();
        let entries = match fs::read_dir(&directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            entries => Some(entries?),
        };
        for entry in entries.into_iter().flatten() {
            let entry = entry?;
            let id = entry.file_name().to_str().and_then(|name| name.strip_suffix(".json")?.parse().ok());
            if let Some(id) = id {
                records.insert(id, serde_json::from_slice(&fs::read(entry.path())?)?);
            }
        }
        Ok(Records { directory, records: Mutex::new(records) })
    }

    pub(crate) fn get(&self, id: VolumeId) -> Option<Record> {
        self.records.lock().get(&id).cloned()
    }

    pub(crate) fn volume_ids(&self) -> Vec<VolumeId> {
        self.records.lock().keys().copied().collect()
    }

    /// Writes or removes a record, first on disk and then in memory. Does blocking I/O.
    pub(crate) fn set(&self, id: VolumeId, record: Option<Record>) -> io::Result<()> {
        let directory = Tree::open(&self.directory)?;
        let name = format!("{id}.json");
        match &record {
            Some(record) => directory.replace(name, &serde_json::to_vec(record)?, 0o600)?,
            None => ignore_missing(directory.remove(name))?,
        }
        let sync_result = std::fs::File::open(&self.directory).and_then(|directory| directory.sync_all());
        match record {
            Some(record) => self.records.lock().insert(id, record),
            None => self.records.lock().remove(&id),
        };
        sync_result
    }
}
