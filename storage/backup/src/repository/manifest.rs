//! Names and manifests of backups. A manifest's name includes the backup's time, base and size, so a listing is enough
//! to choose a base and to apply retention. A series is all backups of one volume. Its id has the type `VolumeId`, but
//! can differ from the volume's id, for example after a move or for a storage volume within an instance's backups.

use std::fmt::{self, Display};

use basalt_model::{Timestamp, VolumeId};
use basalt_storage::{Error, StateGuid};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::parts::Parts;
use crate::store::ERROR_SUBJECT;

/// Format version of new manifests. Manifests of all lower versions can be read too.
const FORMAT: u32 = 1;
/// Written instead of a base in the name of a full backup.
const NO_BASE: &str = "whole";

/// A backup, as its name describes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupEntry {
    /// When the volume was in this state.
    #[serde(rename = "at")]
    pub taken_at: Timestamp,
    /// Identifies the volume's state.
    pub guid: StateGuid,
    /// The backup that this one is incremental to; `None` for a full backup.
    pub base: Option<StateGuid>,
    /// Bytes that the backup occupies in the backup target.
    pub bytes: u64,
}

impl Display for BackupEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let base = self.base.map_or_else(|| NO_BASE.to_owned(), |base| base.to_string());
        write!(f, "{:016}.{}.{base}.{}", self.taken_at.0, self.guid, self.bytes)
    }
}

impl BackupEntry {
    pub(super) fn parse(name: &str) -> Option<Self> {
        let mut words = name.split('.');
        let time = words.next()?;
        let guid = words.next()?;
        let base = words.next()?;
        let bytes = words.next()?;
        let base = if base == NO_BASE { None } else { Some(base.parse().ok()?) };
        let backup = BackupEntry {
            taken_at: Timestamp(time.parse().ok()?),
            guid: guid.parse().ok()?,
            base,
            bytes: bytes.parse().ok()?,
        };
        // Accept only the canonical spelling: another name for the same backup would count it twice.
        (backup.to_string() == name).then_some(backup)
    }

    /// Returns the name of the object with the manifest.
    pub(super) fn manifest_name(&self, series: VolumeId) -> String {
        format!("{}/{self}", manifests_directory(series))
    }
}

/// The directory with the manifests of a series.
pub(super) fn manifests_directory(series: VolumeId) -> String {
    format!("backups/{series}")
}

/// The directory with the data streams of all series.
pub(super) const DATA_DIRECTORY: &str = "data";

/// The directory with the data of all backups of a series.
pub(super) fn series_data_directory(series: VolumeId) -> String {
    format!("{DATA_DIRECTORY}/{series}")
}

/// The directory with the data of a backup.
pub(super) fn data_directory(series: VolumeId, guid: StateGuid) -> String {
    format!("{}/{guid}", series_data_directory(series))
}

/// The manifest of a backup. It is encrypted like all other objects.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Manifest {
    format: u32,
    /// The same information as in the manifest's name.
    #[serde(rename = "saved")]
    pub entry: BackupEntry,
    /// The description of the backed-up instance or storage volume. The repository stores it without interpreting it.
    #[serde(rename = "subject")]
    pub subject_description: Value,
    /// Size of the disk or ISO image, in bytes.
    #[serde(rename = "disk")]
    pub(super) disk_bytes: Option<u64>,
    /// The stream of the changes since the base, or of the whole content for a full backup. `Parts` records the length
    /// of a stream and the number of objects that store it.
    pub(super) changes: Parts,
    /// The stream that describes the content by checksums. A later backup compares them with its own content to find
    /// the changes.
    pub(super) description: Parts,
    /// The stream with the extent map of a disk, so that the next backup reads only what has changed.
    #[serde(default)]
    pub(super) extent_map: Parts,
}

impl Manifest {
    pub(super) fn new(backup: BackupEntry, subject: Value) -> Self {
        Manifest {
            format: FORMAT,
            entry: backup,
            subject_description: subject,
            disk_bytes: None,
            changes: Parts::default(),
            description: Parts::default(),
            extent_map: Parts::default(),
        }
    }

    pub(super) fn encode(&self) -> Result<Vec<u8>, Error> {
        serde_json::to_vec(self).map_err(|error| Error::invalid(ERROR_SUBJECT, error.to_string()))
    }

    pub(super) fn decode(text: &[u8]) -> Result<Self, Error> {
        #[derive(Deserialize)]
        struct Format {
            format: u32,
        }
        let to_error =
            |error: serde_json::Error| Error::invalid(ERROR_SUBJECT, format!("a manifest cannot be read: {error}"));
        let Format { format } = serde_json::from_slice(text).map_err(to_error)?;
        match format {
            0..=FORMAT => serde_json::from_slice(text).map_err(to_error),
            _ => Err(Error::invalid(ERROR_SUBJECT, "a backup was made by a newer release")),
        }
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    #[test]
    fn names_round_trip_and_must_be_canonical() {
        let guid = |number| StateGuid(Uuid::from_u128(number));
        for base in [None, Some(guid(2))] {
            let saved = BackupEntry { taken_at: Timestamp(1_700_000_000_000_000), guid: guid(1), base, bytes: 42 };
            assert_eq!(BackupEntry::parse(&saved.to_string()), Some(saved));
        }
        let one = guid(1).to_string();
        let two = guid(2).to_string();
        for bad in [
            String::new(),
            format!("1.{one}.whole.42"),
            format!("0000000000000001.{one}.whole"),
            format!("0000000000000001.{one}.{two}.+42"),
            format!("0000000000000001.{}.whole.42", guid(10).to_string().to_uppercase()),
        ] {
            assert_eq!(BackupEntry::parse(&bad), None, "{bad:?}");
        }
    }

    #[test]
    fn later_formats_are_refused_as_from_a_newer_release() {
        let saved = BackupEntry { taken_at: Timestamp(1), guid: StateGuid(Uuid::nil()), base: None, bytes: 0 };
        let manifest = Manifest::new(saved, Value::Null);
        assert_eq!(Manifest::decode(&manifest.encode().unwrap()).unwrap(), manifest);
        let later = Manifest { format: FORMAT + 1, ..manifest };
        assert!(Manifest::decode(&later.encode().unwrap()).unwrap_err().to_string().contains("newer release"));
    }
}
