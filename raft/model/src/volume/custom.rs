//! Custom storage volumes: file systems, disks and ISO images that users create. Any number of instances can attach a
//! volume, and it outlives them.
//!
//! ```text
//!  user Create -> Pending -owner-> Ready --user Delete--> Deleting -owner--> gone
//!                    |                                      ^
//!                    +--owner--> Failed ----user Delete-----+
//!
//!  user BeginJob --> JobRecord { number: 3, work: Some(..) } -owner--> JobRecord { number: 3, work: None, failure }
//! ```
//! The first diagram shows the stages of a volume, and the second shows a job (a restore or refresh). The user requests
//! a change with a command; the owner executes the change, and reports the result with the volume's epoch.
//!
//! A volume never changes its pool. It changes its owner only when it moves with an instance to which it is attached
//! (see the module `attached_move`). Any other move creates a copy, which replaces the original volume once the copy is
//! ready. On disk, a volume is named by its id, so a rename changes only the replicated state.

use serde::{Deserialize, Serialize};

use super::{Content, CopyOf, JobRecord, Stage, Work};
use crate::instance::Config;
use crate::keys::volume;
use crate::level::LEVEL_9;
use crate::{Epoch, Generation, NodeId, PoolName, ProjectName, Timestamp, VolumeId, VolumeName};

/// Default size of a disk, in bytes.
pub const DEFAULT_DISK_SIZE: u64 = 10 << 30;

/// Collection below `/1.0` that has all volumes.
pub(crate) const POOLS_URL_SEGMENT: &str = "storage-pools";

/// The record of a custom volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CustomVolume {
    pub id: VolumeId,
    pub pool: PoolName,
    /// The project of the volume. It is never a project that shares the volumes of the default project.
    pub project: ProjectName,
    /// Unique in the pool and project on the owner: other members may have a volume of the same name.
    pub name: VolumeName,
    /// The only member that may change the data. The command that creates the volume names it.
    #[serde(rename = "home")]
    pub owner: NodeId,
    /// The owner's epoch, which is stamped on the data and is part of every report.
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
    /// The restore or refresh that is in progress, or the result of the last one.
    #[serde(default)]
    pub job: JobRecord,
}

impl CustomVolume {
    /// Whether instances can use the volume.
    pub fn is_ready(&self) -> bool {
        self.stage == Stage::Ready
    }

    /// Whether the volume is visible to users and occupies its name, which is the case until its deletion begins.
    pub fn is_not_being_deleted(&self) -> bool {
        match self.stage {
            Stage::Pending | Stage::Ready | Stage::Failed { .. } => true,
            Stage::Deleting => false,
        }
    }

    /// Returns the size in bytes that the user has chosen, or the default size. Only a block volume has a default.
    pub fn size(&self) -> Option<u64> {
        size(self.content, &self.config)
    }

    /// Returns the source that the owner is currently copying from.
    pub fn copy_source(&self) -> Option<&CopyOf> {
        match (&self.stage, &self.origin, &self.job.work) {
            (Stage::Pending, Origin::Copy(copy), _) | (Stage::Ready, _, Some(Work::Refresh(copy))) => Some(copy),
            (Stage::Pending | Stage::Ready | Stage::Failed { .. } | Stage::Deleting, _, _) => None,
        }
    }

    /// Whether this volume will replace another volume, which remains in use until this one is complete.
    pub fn is_move_target(&self) -> bool {
        self.copy_source().is_some_and(|copy| copy.replaces_source)
    }

    /// Returns the URL of the volume.
    pub fn url(&self) -> String {
        format!("/1.0/{POOLS_URL_SEGMENT}/{}{}", self.url_suffix(), self.project.query_suffix())
    }

    /// Returns the end of the volume's URL, below the storage pools.
    pub(crate) fn url_suffix(&self) -> String {
        format!("{}/volumes/custom/{}", self.pool, self.name.url_encoded())
    }
}

/// Initial content of a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    Empty,
    Copy(Box<CopyOf>),
    /// Another program or server sends the content. If the transfer is interrupted, the volume becomes `Failed`.
    External,
    /// Its owner found the complete volume on disk, unknown to the cluster.
    Recovered,
    /// From feature level 9: a disk that an instance left behind on its former owner in a failover, kept as a volume.
    Abandoned,
}

impl Origin {
    /// Returns the lowest feature level at which all members know such an origin.
    pub(crate) fn required_feature_level(&self) -> u32 {
        match self {
            Origin::Empty | Origin::Copy(_) | Origin::External | Origin::Recovered | Origin::Abandoned => LEVEL_9,
        }
    }

    /// Whether the owner has the complete volume before the cluster knows about it.
    pub(crate) fn is_already_on_disk(&self) -> bool {
        matches!(self, Origin::Recovered | Origin::Abandoned)
    }
}

/// Returns the size in bytes of a volume with this configuration. As with LXD and Incus, a size of 0 counts as unset.
pub(crate) fn size(content: Content, config: &Config) -> Option<u64> {
    let default_size = match content {
        Content::Files | Content::Iso => None,
        Content::Block => Some(DEFAULT_DISK_SIZE),
    };
    volume::SIZE.of(config).filter(|size| *size > 0).or(default_size)
}
