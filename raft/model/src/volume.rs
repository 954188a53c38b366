//! Storage volumes that users create: file systems, disks and ISO images, which any number of instances can have as
//! devices, and which stay when those are deleted.
//!
//! ```text
//!  user Create -> Wanted -owner--> Ready --user Delete--> Deleting -owner--> gone
//!                    |                                      ^
//!                    +--owner--> Failed ----user Delete-----+
//!
//!  user Begin --> Job { number: 3, work: Some(..) } -owner--> Job { number: 3, work: None, failed }
//! ```
//! The user requests a change; the owner executes it and reports it under the volume's epoch. A volume never changes
//! its pool, and changes its owner only along with an instance: see `attached_move`. Any other move is a copy that replaces its
//! source once it is ready. On disk a volume is named by its id, so a rename changes only records.

mod attached_move;
mod find;
mod group;
mod report;

use serde::{Deserialize, Serialize};

pub use find::FEATURE;
pub(crate) use find::has;
pub use group::InstanceGroup;
pub use report::Report;

use crate::instance::Config;
use crate::keys::volume;
use crate::level::LEVEL_9;
use crate::{
    Epoch, Generation, NodeId, PoolName, ProjectName, SnapshotId, SnapshotName, Timestamp, VolumeId, VolumeName,
    snapshot,
};

/// Size of a disk whose user does not say any, in bytes.
pub const DISK_SIZE: u64 = 10 << 30;

/// What a volume holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Content {
    /// A tree of files.
    #[serde(rename = "filesystem")]
    Files,
    /// A disk, for virtual machines.
    #[serde(rename = "block")]
    Block,
    /// An ISO image, which virtual machines have as a CD. Nobody writes to it.
    #[serde(rename = "iso")]
    Iso,
}

impl Content {
    /// Returns the API name.
    pub fn as_str(self) -> &'static str {
        match self {
            Content::Files => "filesystem",
            Content::Block => "block",
            Content::Iso => "iso",
        }
    }
}

/// One volume. The root volumes of instances have no such record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    pub id: VolumeId,
    pub pool: PoolName,
    /// A project that has volumes of its own.
    pub project: ProjectName,
    /// Unique in the pool and project on this member: other members may have a volume of the same name.
    pub name: VolumeName,
    /// The member that has the data, chosen by the proposer.
    #[serde(rename = "home")]
    pub owner: NodeId,
    /// Stamped on the data, and part of every report.
    pub epoch: Epoch,
    pub content: Content,
    pub origin: Origin,
    pub description: String,
    /// Keys of [`crate::keys::volume`].
    pub config: Config,
    pub created_at: Timestamp,
    /// Counter of user edits to the name, the description and the configuration.
    pub generation: Generation,
    pub stage: Stage,
    #[serde(default)]
    pub job: Job,
}

/// Initial content of a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    Empty,
    Copy(Box<CopyOf>),
    /// Another program or server sends the content, once: if it is lost on the way, the volume has failed.
    External,
    /// Its owner found it complete while it was unknown to the cluster.
    Recovered,
    /// Level 9: its owner was lost while it had an instance with this disk, and another member has since taken over.
    Abandoned,
}

impl Origin {
    /// Returns the lowest feature level at which all members know such an origin.
    pub(crate) fn since(&self) -> u32 {
        match self {
            Origin::Empty | Origin::Copy(_) | Origin::External | Origin::Recovered | Origin::Abandoned => LEVEL_9,
        }
    }

    /// Whether the owner has the complete volume before the cluster knows about it.
    pub(crate) fn is_found(&self) -> bool {
        matches!(self, Origin::Recovered | Origin::Abandoned)
    }
}

/// Source of a copy, or of a refresh.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyOf {
    pub source: VolumeId,
    /// Snapshot to copy; `None` copies the source as it is when the copy is made.
    pub point: Option<SnapshotId>,
    /// Snapshots to copy along, oldest first: the id in the source, and the id in the copy.
    pub snapshots: Vec<(SnapshotId, SnapshotId)>,
    /// Whether the copy takes the place of its source, which is deleted then.
    pub moves: bool,
}

/// Stage in the life of a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// Requested by the user; not yet created by the owner.
    #[serde(rename = "Wanted")]
    Pending,
    /// Available.
    Ready,
    /// Creation failed permanently. Its owner removes any partial data.
    Failed { reason: String },
    /// The user requested its deletion; not yet removed by the owner. Its name is free.
    #[serde(rename = "Doomed")]
    Deleting,
}

/// The latest work on the content of a volume.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Job {
    /// Counter of the volume's jobs.
    pub number: u64,
    /// `None` once the job has ended.
    pub work: Option<Work>,
    /// Why the last job failed, if it did.
    pub failed: Option<String>,
}

/// Work that replaces the content of a volume. No guest may use the volume meanwhile.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Work {
    Restore(SnapshotId),
    /// Makes the volume equal to another one. Its own snapshots stay.
    Refresh(Box<CopyOf>),
    /// A refresh whose content comes from another program or server.
    Receive,
}

impl Work {
    /// Says what happens to the volume.
    fn verb(&self) -> &'static str {
        match self {
            Work::Restore(_) => "is being restored",
            Work::Refresh(_) | Work::Receive => "is being refreshed",
        }
    }
}

/// A snapshot of a volume. Its stages are those of snapshots of instances; none is ever `Former`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeSnapshot {
    pub id: SnapshotId,
    pub volume: VolumeId,
    pub name: SnapshotName,
    pub description: String,
    /// Configuration of the volume at that time.
    pub config: Config,
    pub created_at: Timestamp,
    /// Time of its automatic deletion.
    pub expires_at: Timestamp,
    pub stage: snapshot::Stage,
    /// Bytes that the snapshot used when it was taken, excluding shared data; 0 if unknown.
    pub size: u64,
}

impl Volume {
    /// Whether instances can use the volume.
    pub fn is_ready(&self) -> bool {
        self.stage == Stage::Ready
    }

    /// Whether users see the volume, and its name is taken.
    pub fn holds_name(&self) -> bool {
        match self.stage {
            Stage::Pending | Stage::Ready | Stage::Failed { .. } => true,
            Stage::Deleting => false,
        }
    }

    /// Returns the size in bytes that the user has chosen, or the default one. A file system may have none.
    pub fn size(&self) -> Option<u64> {
        size(self.content, &self.config)
    }

    /// Returns the source that the owner is currently copying from.
    pub fn copies(&self) -> Option<&CopyOf> {
        match (&self.stage, &self.origin, &self.job.work) {
            (Stage::Pending, Origin::Copy(copy), _) | (Stage::Ready, _, Some(Work::Refresh(copy))) => Some(copy),
            (Stage::Pending | Stage::Ready | Stage::Failed { .. } | Stage::Deleting, _, _) => None,
        }
    }

    /// Whether it will replace another volume, which remains in use until this one is complete.
    pub fn is_successor(&self) -> bool {
        self.copies().is_some_and(|copy| copy.moves)
    }

    /// Returns the URL of the volume.
    pub fn url(&self) -> String {
        format!("/1.0/{COLLECTION}/{}{}", self.path(), self.project.suffix())
    }

    /// Returns the end of the volume's URL, below the storage pools.
    pub(crate) fn path(&self) -> String {
        format!("{}/volumes/custom/{}", self.pool, self.name.in_url())
    }
}

/// Collection below `/1.0` that has all volumes.
pub(crate) const COLLECTION: &str = "storage-pools";

/// Returns the size in bytes of a volume with this configuration. As with stock servers, 0 is none.
pub(crate) fn size(content: Content, config: &Config) -> Option<u64> {
    let default = match content {
        Content::Files | Content::Iso => None,
        Content::Block => Some(DISK_SIZE),
    };
    volume::SIZE.of(config).filter(|size| *size > 0).or(default)
}

impl VolumeSnapshot {
    /// Whether users see the snapshot: it is available, and its deletion has not been requested.
    pub fn is_ready(&self) -> bool {
        self.stage == snapshot::Stage::Ready
    }

    /// Whether the snapshot occupies its name.
    pub fn holds_name(&self) -> bool {
        self.stage.holds_name()
    }
}
