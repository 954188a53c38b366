//! Tracks the recovery point of each standby copy on this host: the time up to which the copy has all of the guest's
//! writes. The records are also written to files, to survive restarts.
//!
//! A copy is valid only while its instance still has the [`DiskGeneration`] that was copied. This can be checked
//! against the cluster state at any time, so a member need not have been online when the disk was replaced.
//!
//! A replication round updates the copies of all volumes of an instance group once. The record of an instance lists all
//! volumes of its last complete round. The copies of a group are valid only while the record of its first instance
//! covers every current volume of the group.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use basalt_driver::host::boot_id;
use basalt_model::instance::Instance;
use basalt_model::keys::instance::{VOLATILE_UUID, VOLATILE_UUID_GENERATION};
use basalt_model::snapshot::Snapshot;
use basalt_model::volume::{CustomVolume, InstanceGroup};
use basalt_model::{ClusterState, InstanceId, NodeId, SnapshotId, Timestamp, VolumeId};
use basalt_runtime::clock::Clock;
use basalt_runtime::{fs, host_info};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use uuid::Uuid;

/// Minimum number of seconds between two full resends of a copy. A copy is resent when an incremental stream cannot be
/// applied to it, but the next incremental stream may fail again.
const FULL_RESEND_INTERVAL_SECS: u64 = 24 * 3600;

/// A point in time by both wall clock and uptime. The wall clock may be wrong by minutes and can be set at any time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moment {
    #[serde(rename = "at")]
    pub wall_time: Timestamp,
    /// Microseconds since the host's boot; negative before that.
    #[serde(rename = "uptime")]
    uptime_micros: i64,
}

impl Moment {
    pub fn now(clock: &Clock) -> Self {
        Moment {
            wall_time: clock.now(),
            uptime_micros: i64::try_from(host_info::uptime().as_micros()).unwrap_or(i64::MAX),
        }
    }

    /// Returns the earlier moment at `wall_time`, with the uptime derived from the difference.
    pub fn at_earlier_time(self, wall_time: Timestamp) -> Self {
        let age_micros = i64::try_from(self.wall_time.0.saturating_sub(wall_time.0)).unwrap_or(i64::MAX);
        Moment { wall_time, uptime_micros: self.uptime_micros.saturating_sub(age_micros) }
    }
}

/// Identifies a generation of a volume's content. Each rebuild, refresh or restore starts a new generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DiskGeneration(Uuid);

impl DiskGeneration {
    /// Returns the current generation of an instance's root disk. During a restore, this is still the old generation:
    /// the new one counts only after the restore has succeeded.
    pub fn of_root_disk(instance: &Instance) -> Self {
        let spec = instance.pending.spec_before_restore.as_deref().unwrap_or(&instance.spec);
        DiskGeneration(VOLATILE_UUID_GENERATION.of(&spec.config).unwrap_or_default())
    }

    /// Returns the current generation of a storage volume, which is the number of its finished jobs.
    pub fn of_volume(volume: &CustomVolume) -> Self {
        DiskGeneration(Uuid::from_u128(volume.job.number.saturating_sub(volume.job.work.is_some().into()).into()))
    }

    /// Returns the generation from which a snapshot of the instance was taken.
    pub fn of_snapshot(instance: &Instance, snapshot: &Snapshot) -> Self {
        let current_generation = DiskGeneration::of_root_disk(instance);
        let config = &instance.spec.config;
        // The instance's UUID and its generation are equal until its disk is first replaced, and until then all
        // snapshots belong to the current generation. Their own configuration cannot be used for this, because
        // snapshots that were copied with the instance record the generation of the original instance.
        let is_first_generation = config.get(VOLATILE_UUID.name()) == config.get(VOLATILE_UUID_GENERATION.name());
        if is_first_generation {
            current_generation
        } else {
            DiskGeneration(VOLATILE_UUID_GENERATION.of(&snapshot.spec.config).unwrap_or_default())
        }
    }
}

/// Records the last time that a native stream (ZFS or Btrfs) could not be applied to a standby copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NativeStreamFailure {
    /// When the stream failed.
    #[serde(rename = "since")]
    pub failed_at: Timestamp,
    /// Whether replication fell back to comparing files. Otherwise, the whole copy was sent again.
    #[serde(rename = "is_compared")]
    pub fell_back_to_comparing: bool,
    /// Snapshots that may be the cause, because they do not form a linear history, as after a restore.
    #[serde(rename = "snapshots")]
    pub suspect_snapshots: BTreeSet<SnapshotId>,
}

impl NativeStreamFailure {
    /// Whether a native stream would probably fail again, given the volume's current `snapshots`.
    pub fn is_likely_to_recur(&self, now: Timestamp, snapshots: &BTreeSet<SnapshotId>) -> bool {
        now < self.failed_at.plus_secs(FULL_RESEND_INTERVAL_SECS) || !self.suspect_snapshots.is_disjoint(snapshots)
    }
}

/// The result of a replication round for one volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopiedVolume {
    #[serde(rename = "disk")]
    pub disk_generation: DiskGeneration,
    /// The snapshot of the copy that is consistent with the other volumes of the round. `None` if the copy is
    /// consistent with them regardless of its snapshot.
    #[serde(rename = "state")]
    pub consistent_snapshot: Option<SnapshotId>,
    /// The last failure to apply a native stream to this copy, if any.
    #[serde(rename = "unfit")]
    pub native_stream_failure: Option<NativeStreamFailure>,
}

/// The volumes of a complete replication round, by the ids of the source volumes.
pub type Round = BTreeMap<VolumeId, CopiedVolume>;

/// The stored record of a standby copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct CopyRecord {
    /// The copy contains everything that the guest had written to the disk by this moment.
    #[serde(rename = "moment")]
    recovery_point: Moment,
    /// The generation that was copied. Missing in records of earlier releases.
    #[serde(default)]
    #[serde(rename = "disk")]
    disk_generation: Option<DiskGeneration>,
    /// The host's boot id when the record was written. Uptimes are comparable only within one boot.
    #[serde(rename = "boot")]
    boot_id: Option<String>,
    #[serde(default)]
    round: Round,
}

impl CopyRecord {
    fn is_replaced(&self, instance: &Instance) -> bool {
        self.disk_generation.is_some_and(|disk| disk != DiskGeneration::of_root_disk(instance))
    }
}

/// The records of the standby copies on this host, by instance.
#[derive(Debug)]
pub struct StandbyCopies {
    directory: PathBuf,
    boot_id: Option<String>,
    records: Mutex<BTreeMap<InstanceId, CopyRecord>>,
    /// Orders the changes to the files.
    write_lock: tokio::sync::Semaphore,
    overdue: watch::Sender<Option<OverdueCopies>>,
}

/// The reason why each overdue standby copy is late.
pub type OverdueCopies = BTreeMap<InstanceId, String>;

impl StandbyCopies {
    /// Loads the records from `directory`. Unreadable files are skipped.
    pub(super) fn read(directory: PathBuf) -> Self {
        let load_record = |file: std::fs::DirEntry| {
            let record = serde_json::from_slice(&fs::read(file.path()).ok()?).ok()?;
            Some((file.file_name().to_str()?.parse().ok()?, record))
        };
        let files = fs::read_dir(&directory).into_iter().flatten().flatten();
        let records = Mutex::new(files.filter_map(load_record).collect());
        StandbyCopies {
            directory,
            boot_id: boot_id().ok(),
            records,
            write_lock: tokio::sync::Semaphore::new(1),
            overdue: watch::channel(None).0,
        }
    }

    /// Returns the recovery point of an instance's copy, if the copy is known to be of the current disk generation.
    pub fn recovery_point(&self, instance: &Instance) -> Option<Timestamp> {
        self.records
            .lock()
            .get(&instance.id)
            .filter(|record| record.disk_generation == Some(DiskGeneration::of_root_disk(instance)))
            .map(|record| record.recovery_point.wall_time)
    }

    /// Whether the copy of an instance is of a disk that was replaced since.
    pub fn is_of_replaced_disk(&self, instance: &Instance) -> bool {
        self.records.lock().get(&instance.id).is_some_and(|record| record.is_replaced(instance))
    }

    /// Returns the result of the last complete round for a volume.
    pub fn last_copied(&self, id: VolumeId) -> Option<CopiedVolume> {
        self.records.lock().values().find_map(|record| record.round.get(&id).cloned())
    }

    /// Returns the last complete round of a group, unless a volume was attached or replaced since.
    pub fn valid_round(&self, group: &InstanceGroup<'_>) -> Option<Round> {
        let round = self.records.lock().get(&group.first().id)?.round.clone();
        let roots = group
            .instances
            .iter()
            .map(|instance| (VolumeId::from(instance.id), DiskGeneration::of_root_disk(instance)));
        let mut generations =
            roots.chain(group.volumes.iter().map(|volume| (volume.id, DiskGeneration::of_volume(volume))));
        generations
            .all(|(id, disk)| round.get(&id).is_some_and(|copied_volume| copied_volume.disk_generation == disk))
            .then_some(round)
    }

    /// Returns the age of each copy on this member, except for copies that lack a volume or have one that was replaced.
    pub fn ages(&self, view: &ClusterState, local_member: NodeId, now: Moment) -> BTreeMap<InstanceId, Duration> {
        let is_usable = |instance: &Instance| {
            let group = view.standby_group_on(local_member, instance);
            !self.is_of_replaced_disk(instance) && (group.volumes.is_empty() || self.valid_round(&group).is_some())
        };
        let mut ages: BTreeMap<_, _> =
            self.records.lock().iter().map(|(id, record)| (*id, self.age(record, now))).collect();
        ages.retain(|id, _| view.instances.get(id).is_none_or(is_usable));
        ages
    }

    fn age(&self, record: &CopyRecord, now: Moment) -> Duration {
        let micros = if record.boot_id.is_some() && record.boot_id == self.boot_id {
            u64::try_from(now.uptime_micros.saturating_sub(record.recovery_point.uptime_micros)).unwrap_or(0)
        } else {
            now.wall_time.0.saturating_sub(record.recovery_point.wall_time.0)
        };
        Duration::from_micros(micros)
    }

    /// Subscribes to the overdue copies. The value is `None` until the first check.
    pub fn subscribe_overdue(&self) -> watch::Receiver<Option<OverdueCopies>> {
        self.overdue.subscribe()
    }

    pub fn report_overdue(&self, overdue_copies: OverdueCopies) {
        self.overdue.send_if_modified(|published_copies| {
            published_copies.replace(overdue_copies.clone()) != Some(overdue_copies)
        });
    }

    /// Records a complete round. `moments` has the recovery point of each of its instances, in the order of their ids.
    ///
    /// # Errors
    /// After an error, a restart may still load the previous round, so the caller must keep that round's snapshots.
    pub async fn record_round(&self, moments: &[(InstanceId, Moment)], round: &Round) -> io::Result<()> {
        let _write_permit = self.write_lock.acquire().await;
        for (id, moment) in moments {
            let disk = round.get(&VolumeId::from(*id)).map(|root| root.disk_generation);
            let record = CopyRecord {
                recovery_point: *moment,
                disk_generation: disk,
                boot_id: self.boot_id.clone(),
                round: round.clone(),
            };
            self.write(*id, &record).await?;
            self.records.lock().insert(*id, record);
        }
        // The volumes of this round may have belonged to other instance groups before. Remove them from the rounds of
        // those groups, because the snapshots that those rounds refer to are about to be deleted.
        self.remove_from_rounds(|id, volume| round.contains_key(&volume) && !round.contains_key(&VolumeId::from(id)))
            .await;
        tokio::fs::File::open(&self.directory).await?.sync_all().await
    }

    /// Records that the copy of a root volume is rolled back to the recovery point `moment` in the generation `disk`.
    /// The copy is then inconsistent with the other volumes of its round.
    pub async fn record_rollback(&self, id: InstanceId, disk: DiskGeneration, moment: Moment) {
        let _write_permit = self.write_lock.acquire().await;
        self.remove_from_rounds(|_, volume| volume == VolumeId::from(id)).await;
        let round = self.records.lock().get(&id).map(|record| record.round.clone()).unwrap_or_default();
        self.replace_record(
            id,
            CopyRecord { recovery_point: moment, disk_generation: Some(disk), boot_id: self.boot_id.clone(), round },
        )
        .await;
    }

    /// Removes a volume from all records, because its copy is gone or no longer has the recorded content.
    pub async fn forget(&self, id: VolumeId) {
        let _write_permit = self.write_lock.acquire().await;
        self.retain(|instance| VolumeId::from(instance) != id);
        self.remove_from_rounds(|_, volume| volume == id).await;
    }

    /// Removes a volume from the round in an instance's record wherever `is_gone` returns true for the two.
    async fn remove_from_rounds(&self, is_gone: impl Fn(InstanceId, VolumeId) -> bool) {
        let mut changed_records = Vec::new();
        for (id, record) in self.records.lock().iter() {
            if record.round.keys().any(|volume| is_gone(*id, *volume)) {
                changed_records.push((*id, record.clone()));
            }
        }
        for (id, mut record) in changed_records {
            record.round.retain(|volume, _| !is_gone(id, *volume));
            self.replace_record(id, record).await;
        }
    }

    async fn replace_record(&self, id: InstanceId, record: CopyRecord) {
        self.records.lock().insert(id, record.clone());
        if let Err(error) = self.write(id, &record).await {
            tracing::warn!(instance = %id, %error, "the age of its standby copy is not known after a restart");
        }
    }

    /// Replaces the record's file atomically and durably. Failover refuses a copy of unknown age, so the record must
    /// survive a power loss.
    async fn write(&self, id: InstanceId, record: &CopyRecord) -> io::Result<()> {
        let file = self.directory.join(id.to_string());
        let temporary_path = self.directory.join(format!("{id}.next"));
        tokio::fs::create_dir_all(&self.directory).await?;
        tokio::fs::write(&temporary_path, serde_json::to_vec(record)?).await?;
        tokio::fs::File::open(&temporary_path).await?.sync_all().await?;
        tokio::fs::rename(temporary_path, file).await
    }

    /// Forgets copies that this host does not keep any more.
    pub fn retain(&self, is_kept: impl Fn(InstanceId) -> bool) {
        self.records.lock().retain(|id, _| {
            let is_copy_kept = is_kept(*id);
            if !is_copy_kept {
                // If the removal fails, it is repeated after the next restart.
                let _ = fs::remove_file(self.directory.join(id.to_string()));
            }
            is_copy_kept
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000;

    fn moment(wall_secs: u64, uptime_secs: i64) -> Moment {
        Moment { wall_time: Timestamp::default().plus_secs(wall_secs), uptime_micros: uptime_secs * SECOND }
    }

    #[tokio::test]
    async fn the_age_of_a_copy_survives_restarts_and_wrong_clocks() {
        let dir = tempfile::tempdir().unwrap();
        let directory = || dir.path().join("copies");
        let [web, gone] = [1, 2].map(|id| InstanceId(Uuid::from_u128(id)));
        let copies = StandbyCopies::read(directory());
        copies.record_round(&[(web, moment(1000, 50)), (gone, moment(1, 50))], &Round::new()).await.unwrap();
        copies.retain(|id| id == web);
        let restarted = StandbyCopies::read(directory());
        let rebooted = StandbyCopies { boot_id: Some("another one".into()), ..StandbyCopies::read(directory()) };
        for (copies, now, age) in [
            (&restarted, moment(1005, 55), 5),
            // The wall clock was set back, or forward.
            (&restarted, moment(700, 55), 5),
            (&restarted, moment(1600, 55), 5),
            (&rebooted, moment(1070, 10), 70),
            (&rebooted, moment(700, 10), 0),
        ] {
            assert_eq!(
                copies.ages(&ClusterState::default(), NodeId(2), now),
                [(web, Duration::from_secs(age))].into(),
                "{now:?}"
            );
        }
    }

    #[test]
    fn a_record_without_a_disk_generation_has_an_age_but_no_recovery_point() {
        let dir = tempfile::tempdir().unwrap();
        let web = basalt_model::testing::instance("web");
        std::fs::write(dir.path().join(web.id.to_string()), r#"{"moment":{"at":1,"uptime":1},"boot":null}"#).unwrap();
        let copies = StandbyCopies::read(dir.path().to_owned());
        let mut state = ClusterState::default();
        state.instances.insert(web.id, web.clone());
        assert!(
            copies.ages(&state, NodeId(2), moment(5, 5)).contains_key(&web.id) && !copies.is_of_replaced_disk(&web)
        );
        assert_eq!(copies.recovery_point(&web), None);
    }

    #[tokio::test]
    async fn a_round_counts_until_a_volume_is_attached_replaced_or_copied_with_another_group() {
        use basalt_model::testing;
        use basalt_model::volume::{JobRecord, Work};

        let dir = tempfile::tempdir().unwrap();
        let copies = || StandbyCopies::read(dir.path().to_owned());
        let [web, db] = ["web", "db"].map(testing::instance);
        let [data, logs, new] =
            [1, 2, 3].map(|id| CustomVolume { id: VolumeId(Uuid::from_u128(id)), ..testing::volume("p", "v") });
        let record = async |id: InstanceId, volumes: &[VolumeId]| {
            let copied = |id| {
                (
                    id,
                    CopiedVolume {
                        disk_generation: DiskGeneration::default(),
                        consistent_snapshot: None,
                        native_stream_failure: None,
                    },
                )
            };
            let round = volumes.iter().copied().chain([id.into()]).map(copied).collect();
            copies().record_round(&[(id, moment(1, 1))], &round).await.unwrap();
        };
        let is_valid = |volumes: &[&CustomVolume]| {
            copies().valid_round(&InstanceGroup { instances: vec![&web], volumes: volumes.to_vec() }).is_some()
        };
        record(web.id, &[data.id, logs.id]).await;
        assert!(is_valid(&[&data, &logs]) && is_valid(&[&data]) && !is_valid(&[&data, &new]));
        let with_job = |work| CustomVolume { job: JobRecord { number: 1, work, failure: None }, ..data.clone() };
        assert!(is_valid(&[&with_job(Some(Work::Receive))]) && !is_valid(&[&with_job(None)]));
        record(db.id, &[logs.id]).await;
        assert!(is_valid(&[&data]) && !is_valid(&[&logs]));
        copies().forget(data.id).await;
        assert!(!is_valid(&[&data]));
    }

    #[test]
    fn a_moment_may_be_before_the_boot() {
        assert_eq!(moment(1000, 50).at_earlier_time(moment(900, 0).wall_time), moment(900, -50));
    }

    #[test]
    fn streams_are_tried_again_once_the_snapshots_have_gone_that_may_prevent_them() {
        let [a, b] = [1, 2].map(|id| SnapshotId(Uuid::from_u128(id)));
        let failure = NativeStreamFailure {
            failed_at: Timestamp::default(),
            fell_back_to_comparing: true,
            suspect_snapshots: [a].into(),
        };
        let recurs = |elapsed_secs, snapshots: &[SnapshotId]| {
            failure
                .is_likely_to_recur(Timestamp::default().plus_secs(elapsed_secs), &snapshots.iter().copied().collect())
        };
        assert!(
            recurs(FULL_RESEND_INTERVAL_SECS - 1, &[])
                && recurs(FULL_RESEND_INTERVAL_SECS, &[a, b])
                && !recurs(FULL_RESEND_INTERVAL_SECS, &[b])
        );
    }
}
