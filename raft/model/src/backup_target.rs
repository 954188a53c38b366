//! Backup targets: where scheduled backups are stored, when they are made, and how long they are retained.
//!
//! The leader or a user requests a backup with the command `Begin`, which records it as running in the volume's
//! [`Series`]. The volume's owner uploads the backup to the target, and then proposes `End`, which records the result.
//!
//! A target holds its own list of backups, so that they can be restored after the cluster is lost.
//! The cluster state records only progress and results. **Never stored here:** the backup encryption key and the
//! credentials for an object store. The operator keeps them in files on the members.

use serde::{Deserialize, Serialize};

use crate::backup::Backup;
use crate::instance::Config;
use crate::keys::{self as tables, InvalidKey, backup_target as keys};
use crate::schedule::Schedule;
use crate::{BackupTargetName, ClusterState, Generation, NodeId, SnapshotId, Timestamp, VolumeId};

/// Name of this kind of object in messages.
pub(crate) const OBJECT_TYPE: &str = "backup target";

/// Storage driver of a backup target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupTargetKind {
    /// A directory on one member.
    #[serde(rename = "dir")]
    Dir,
    /// A bucket of an S3 store.
    #[serde(rename = "s3")]
    S3,
}

impl BackupTargetKind {
    /// Returns the API name.
    pub fn as_str(self) -> &'static str {
        match self {
            BackupTargetKind::Dir => "dir",
            BackupTargetKind::S3 => "s3",
        }
    }
}

/// One backup target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupTarget {
    pub name: BackupTargetName,
    pub kind: BackupTargetKind,
    /// The member that has the directory.
    #[serde(rename = "home")]
    pub owner: Option<NodeId>,
    pub description: String,
    /// Keys of [`crate::keys::backup_target`].
    pub config: Config,
    pub generation: Generation,
    /// Result of the last trial restore from this target.
    #[serde(default)]
    #[serde(rename = "verified")]
    pub last_trial_restore: Option<TrialRestoreResult>,
}

/// Result of a trial restore, which restores a backup into a temporary instance or volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrialRestoreResult {
    /// End time of the trial restore.
    #[serde(rename = "at")]
    pub ended_at: Timestamp,
    /// Human-readable name of the instance or volume that was restored.
    #[serde(rename = "what")]
    pub restored_name: String,
    /// The error message, if the trial restore failed.
    #[serde(rename = "failed")]
    pub failure: Option<String>,
}

/// The backups of one volume in one target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Series {
    /// Identifies the series in the target. It is the volume's id or, if a move gave the volume a new id, its old id.
    pub id: VolumeId,
    /// Snapshot id of the backup in progress.
    #[serde(rename = "current")]
    pub running_backup_id: Option<SnapshotId>,
    /// The last finished attempt.
    #[serde(rename = "last")]
    pub last_attempt: Option<BackupAttempt>,
    /// Time of the last successful backup.
    #[serde(rename = "newest")]
    pub last_success_at: Timestamp,
    /// From feature level 10: the last trial restore of one of its backups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "trial")]
    pub last_trial_restore: Option<TrialRestoreResult>,
    /// From feature level 10: end time of the last successful trial restore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "verified_at")]
    pub last_trial_success_at: Option<Timestamp>,
    /// From feature level 11: result of the last check of the target by the volume's owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "contents")]
    pub checked_contents: Option<CheckedContents>,
}

impl Series {
    /// Returns a series without backups.
    pub fn new(id: VolumeId) -> Self {
        Series {
            id,
            running_backup_id: None,
            last_attempt: None,
            last_success_at: Timestamp::NEVER,
            last_trial_restore: None,
            last_trial_success_at: None,
            checked_contents: None,
        }
    }

    /// Returns the result of the last check, unless a later backup has outdated it.
    pub fn current_checked_contents(&self) -> Option<CheckedContents> {
        self.checked_contents.filter(|contents| contents.as_of_backup_at == self.last_success_at)
    }

    /// Returns the time of the newest backup that is not known to be damaged or deleted.
    pub fn last_good_at(&self) -> Option<Timestamp> {
        match self.current_checked_contents() {
            Some(contents) => contents.last_good_at,
            None => (self.last_success_at != Timestamp::NEVER).then_some(self.last_success_at),
        }
    }
}

/// State of a series as found in the target. Damaged or deleted backups can be detected only there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckedContents {
    /// The value of [`Series::last_success_at`] when the target was read. A later backup makes this record outdated.
    #[serde(rename = "newest")]
    pub as_of_backup_at: Timestamp,
    /// Time of the newest backup that is not known to be damaged.
    #[serde(rename = "last_good")]
    pub last_good_at: Option<Timestamp>,
    /// Number of backups that are damaged, or are incremental to a damaged backup.
    #[serde(rename = "damaged")]
    pub damaged_count: usize,
}

/// A finished backup attempt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupAttempt {
    pub id: SnapshotId,
    /// End time of the attempt.
    #[serde(rename = "at")]
    pub ended_at: Timestamp,
    /// The error message, if the attempt failed.
    #[serde(rename = "failed")]
    pub failure: Option<String>,
}

/// Retention policy: a series keeps the first backup of each of this many recent hours, days, weeks and months that
/// have a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Retention {
    pub hourly: usize,
    pub daily: usize,
    pub weekly: usize,
    pub monthly: usize,
}

impl BackupTarget {
    /// Whether the target's directory was on a member that has been removed.
    pub fn has_lost_owner(&self, state: &ClusterState) -> bool {
        self.owner.is_some_and(|owner| !state.members.contains_key(&owner))
    }

    /// Returns how many backups of each volume are kept.
    pub fn retention(&self) -> Retention {
        Retention {
            hourly: keys::KEEP_HOURLY.of(&self.config),
            daily: keys::KEEP_DAILY.of(&self.config),
            weekly: keys::KEEP_WEEKLY.of(&self.config),
            monthly: keys::KEEP_MONTHLY.of(&self.config),
        }
    }

    /// Returns the schedule for instances and volumes that have none of their own.
    pub fn schedule(&self) -> Schedule {
        keys::SCHEDULE.of(&self.config)
    }
}

/// Validates a target by the rules of this feature level. An error names the key that is invalid or missing.
pub fn check(backup_target: &BackupTarget, level: u32) -> Result<(), InvalidKey> {
    if let Err(errors) = tables::validate(keys::TABLE, &backup_target.config, level)
        && let Some(first_error) = errors.into_iter().next()
    {
        return Err(first_error);
    }
    let key_error = |key: &str, why: &str| InvalidKey { key: key.to_owned(), why: why.to_owned() };
    let path = keys::PATH.of(&backup_target.config);
    let check_present = |key: &tables::OptionalKey<String>| match key.of(&backup_target.config) {
        None => Err(key_error(key.name(), "is missing: an S3 target needs it")),
        Some(_) => Ok(()),
    };
    match backup_target.kind {
        BackupTargetKind::Dir if backup_target.owner.is_none() => Err(key_error(keys::PATH.name(), "is on no member")),
        BackupTargetKind::Dir => match path {
            None => Err(key_error(keys::PATH.name(), "is missing: the directory for the backups")),
            Some(path) if !path.starts_with('/') || path.split('/').any(|part| part == "..") => {
                Err(key_error(keys::PATH.name(), "is not an absolute path without .."))
            }
            Some(_) => match backup_target.config.keys().find(|key| keys::is_s3_key(key)) {
                Some(key) => Err(key_error(key, "is for S3 targets only")),
                None => Ok(()),
            },
        },
        BackupTargetKind::S3 if path.is_some() => {
            Err(key_error(keys::PATH.name(), "is for directories only: use a prefix"))
        }
        BackupTargetKind::S3 => [&keys::S3_ENDPOINT, &keys::S3_BUCKET].into_iter().try_for_each(check_present),
    }
}

impl ClusterState {
    /// Returns the series that a volume has, by target. The root volume of an instance has the instance's id.
    pub fn series_of(&self, volume: impl Into<VolumeId>) -> impl Iterator<Item = (&BackupTargetName, &Series)> {
        let volume = volume.into();
        self.backup_series
            .iter()
            .filter(move |((series_volume, _), _)| *series_volume == volume)
            .map(|((_, backup_target), series)| (backup_target, series))
    }

    /// Whether a backup is being sent to a target. Such a backup is hidden from users.
    pub fn is_being_sent_to_backup_target(&self, backup: &Backup) -> bool {
        let key = (backup.volume, backup.id);
        // The backup of a storage volume may be part of an instance's backup. It is then tracked in the series of the
        // instance's root volume.
        let (volume, id) = self.snapshot_group_root(key).unwrap_or(key);
        self.series_of(volume).any(|(_, series)| series.running_backup_id == Some(id))
    }

    /// Returns the instances and storage volumes of a member whose `backups.target` names this target.
    pub fn backup_sources(&self, node: NodeId, target: &BackupTargetName) -> Vec<VolumeId> {
        let key = &tables::instance::BACKUPS_TARGET;
        let target = Some(target.as_str());
        let instances = self.instances_on_or_moving_to(node).filter(|instance| {
            let is_on_node = instance.placement.owner().is_some_and(|(owner, _)| owner == node);
            is_on_node && self.config_value(&instance.project, &instance.spec, key.name()) == target
        });
        let volumes = self.volumes.values().filter(|volume| volume.owner == node && key.text(&volume.config) == target);
        instances.map(|instance| VolumeId::from(instance.id)).chain(volumes.map(|volume| volume.id)).collect()
    }

    /// Returns how many damaged backups of existing instances and volumes were last found in a target.
    pub fn count_damaged_backups(&self, target: &BackupTargetName) -> usize {
        let series = self.backup_series.iter().filter(|((_, target_name), _)| target_name == target);
        series.filter_map(|(_, series)| series.checked_contents).map(|contents| contents.damaged_count).sum()
    }

    /// Returns the failed trial restores from a target. A failure is listed until a later trial restore of the same
    /// series succeeds.
    pub fn failed_trial_restores<'a>(&'a self, target: &'a BackupTarget) -> Vec<&'a TrialRestoreResult> {
        let series = self.backup_series.iter().filter(|((_, target_name), _)| *target_name == target.name);
        let trials = series.filter_map(|(_, series)| series.last_trial_restore.as_ref());
        let earlier_trials = trials.filter(|trial| Some(*trial) != target.last_trial_restore.as_ref());
        target.last_trial_restore.iter().chain(earlier_trials).filter(|trial| trial.failure.is_some()).collect()
    }

    /// Returns the URLs of the instances, profiles and volumes that name a target in their own configuration.
    pub fn backup_target_user_urls(&self, backup_target: &BackupTargetName) -> Vec<String> {
        let names_target =
            |config: &Config| tables::instance::BACKUPS_TARGET.text(config) == Some(backup_target.as_str());
        let instances = self.instances.values().filter(|instance| names_target(&instance.spec.config));
        let instances =
            instances.map(|instance| format!("/1.0/instances/{}{}", instance.name, instance.project.query_suffix()));
        let profiles = self.profiles.values().filter(|profile| names_target(&profile.config));
        let profiles =
            profiles.map(|profile| format!("/1.0/profiles/{}{}", profile.name, profile.project.query_suffix()));
        let volumes =
            self.volumes.values().filter(|volume| volume.is_not_being_deleted() && names_target(&volume.config));
        instances.chain(profiles).chain(volumes.map(crate::volume::CustomVolume::url)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::level::FEATURE_LEVEL;
    use crate::testing::map;

    fn backup_target(kind: BackupTargetKind, config: &[(&str, &str)]) -> BackupTarget {
        BackupTarget { kind, config: map(config), ..crate::testing::backup_target("nas") }
    }

    #[test]
    fn a_target_needs_a_valid_path_or_bucket() {
        let s3 = [("s3.endpoint", "https://s3.example.org"), ("s3.bucket", "b")];
        for (kind, config) in
            [(BackupTargetKind::Dir, &[("path", "/srv/b"), ("keep.daily", "3")][..]), (BackupTargetKind::S3, &s3)]
        {
            assert_eq!(check(&backup_target(kind, config), FEATURE_LEVEL), Ok(()));
        }
        for (kind, config, key) in [
            (BackupTargetKind::Dir, &[][..], "path"),
            (BackupTargetKind::Dir, &[("path", "srv")], "path"),
            (BackupTargetKind::Dir, &[("path", "/srv/../etc")], "path"),
            (BackupTargetKind::Dir, &[("path", "/srv"), ("s3.bucket", "b")], "s3.bucket"),
            (BackupTargetKind::Dir, &[("path", "/srv"), ("keep.daily", "many")], "keep.daily"),
            (BackupTargetKind::S3, &s3[..1], "s3.bucket"),
            (BackupTargetKind::S3, &[("path", "/srv"), s3[0], s3[1]], "path"),
        ] {
            assert_eq!(check(&backup_target(kind, config), FEATURE_LEVEL).unwrap_err().key, key, "{config:?}");
        }
    }

    #[test]
    fn a_target_has_defaults() {
        let keep = backup_target(BackupTargetKind::Dir, &[("path", "/srv"), ("keep.hourly", "24")]).retention();
        assert_eq!(keep, Retention { hourly: 24, daily: 7, weekly: 4, monthly: 6 });
    }
}
