//! Opens backup targets from this member.
//!
//! ```text
//!  backup requested in the cluster state --> snapshot of the volume --save--> directory | other member | S3 store
//!                                              '--> retention of old backups --> result recorded in the cluster state
//!  /etc/basalt/backup/TARGET.key, TARGET.s3 ---> BackupTargets::open
//! ```
//! In this module, "target" always means a backup target. A `Repository` is the encrypted backups in a target, and an
//! `ObjectStore` is the directory or S3 store that holds them.
//!
//! **Keys** and logins (the credentials for S3) are files that the operator provides, the same on each member that has
//! something to back up. They are read for each backup, so that a new login takes effect at once, and never leave the
//! member.
//!
//! **Failure.** If an agent is killed during a backup, the next backup removes the incomplete data from the target. A
//! failed backup is reported with the reason, and the leader requests another one: see
//! `basalt_controller::backup_schedule`.

mod secret;

use std::path::PathBuf;
use std::sync::Arc;

use basalt_model::backup_target::{BackupTarget as Target, BackupTargetKind, CheckedContents, Series};
use basalt_model::command::BackupTargetCommand;
use basalt_model::level::LEVEL_11;
use basalt_model::{BackupTargetName, Cluster, Command, NodeId, Timestamp, VolumeId, keys};
use basalt_storage::Error;

use crate::repository::{Repository, belongs_to};
use crate::store::ObjectStore;
use crate::store::dir::Directory;
use crate::store::s3::S3Client;

/// Backup targets of type `dir` on other members.
pub trait PeerStores: Send + Sync + std::fmt::Debug {
    /// Returns the directory of target `name` on `member`.
    fn directory(self: Arc<Self>, member: NodeId, name: &BackupTargetName) -> Arc<dyn ObjectStore>;
}

/// Access to backup targets.
#[derive(Debug)]
pub struct BackupTargets {
    pub cluster: Arc<dyn Cluster>,
    pub peers: Arc<dyn PeerStores>,
    pub s3: S3Client,
    /// Directory with the operator's key and login files.
    pub key_directory: PathBuf,
    /// When this agent started. A trial restore, which tests a backup, creates temporary objects. Those that are older
    /// than this time were left behind by an earlier agent process.
    pub started_at: Timestamp,
}

impl BackupTargets {
    /// Opens a target that the cluster knows.
    ///
    /// # Errors
    /// The target does not exist, cannot be reached, or is encrypted with a key other than this member's.
    pub async fn open(&self, name: &BackupTargetName) -> Result<Repository, Error> {
        let view = self.cluster.view();
        let target =
            view.backup_targets.get(name).ok_or_else(|| Error::NotFound { object: format!("backup target {name}") })?;
        Repository::open(self.open_store(target).await?, secret::read_key(&self.key_directory, name).await?).await
    }

    /// Records in the cluster state what a target holds of a volume's series (its backups on that target). `None` makes
    /// the volume's owner check the series again. Returns whether the record was written.
    pub(crate) async fn record_contents(
        &self,
        key: &(VolumeId, BackupTargetName),
        contents: Option<CheckedContents>,
    ) -> bool {
        if self.cluster.view().feature_level < LEVEL_11 {
            return false;
        }
        let (volume, backup_target) = key.clone();
        let command = BackupTargetCommand::RecordContents { backup_target, volume, contents };
        let result = self.cluster.propose(Command::BackupTarget(command)).await;
        result.inspect_err(|error| tracing::debug!(%error, "cannot record the check of a backup series")).is_ok()
    }

    /// Makes the owner of a volume read its series again, after a backup was deleted or could not be restored. The
    /// backups of an instance include a series for each of its storage volumes. If `series` is the id of such a series,
    /// the instance's series is checked.
    pub async fn request_check(&self, name: &BackupTargetName, series: VolumeId) {
        let view = self.cluster.view();
        let is_affected = |known_series: &Series| known_series.id == series || belongs_to(series, known_series.id);
        let key = view
            .backup_series
            .iter()
            .find(|((_, target_name), known_series)| *target_name == *name && is_affected(known_series))
            .map(|(key, _)| key.clone());
        if let Some(key) = key {
            // If this fails, the hourly check finds the change.
            self.record_contents(&key, None).await;
        }
    }

    /// Opens a target that the cluster does not know yet, and initialises its store if that is empty.
    pub async fn open_or_initialise(&self, target: &Target) -> Result<Repository, Error> {
        Repository::open_or_initialise(
            self.open_store(target).await?,
            secret::read_key(&self.key_directory, &target.name).await?,
        )
        .await
    }

    /// Reads this member's files for a target, without reaching the target.
    ///
    /// # Errors
    /// The key or the login is missing, invalid, or readable by others.
    pub async fn check_key_files(&self, target: &Target) -> Result<(), Error> {
        if target.kind == BackupTargetKind::S3 {
            secret::read_login(&self.key_directory, &target.name).await?;
        }
        secret::read_key(&self.key_directory, &target.name).await.map(|_| ())
    }

    async fn open_store(&self, target: &Target) -> Result<Arc<dyn ObjectStore>, Error> {
        let name = &target.name;
        match (target.kind, target.owner) {
            (BackupTargetKind::S3, _) => {
                self.s3.open_store(target, secret::read_login(&self.key_directory, name).await?)
            }
            (BackupTargetKind::Dir, _) if target.has_lost_owner(&self.cluster.view()) => Err(Error::Invalid {
                object: format!("backup target {name}"),
                why: format!(
                    "its member was removed: run `basalt backup target create {name} dir path=... --target MEMBER`"
                ),
            }),
            (BackupTargetKind::Dir, Some(owner)) if owner != self.cluster.raft_status().local_id => {
                Ok(self.peers.clone().directory(owner, name))
            }
            (BackupTargetKind::Dir, _) => {
                Ok(Arc::new(Directory::new(keys::backup_target::PATH.of(&target.config).unwrap_or_default())))
            }
        }
    }
}
