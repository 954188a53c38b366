//! As of when the standby copies on this host are. Each moment is also in a file, so that a restart does not forget it.
//!
//! A copy counts only while its instance has the [`Disk`] that it was made of. The state tells that at any later time, so a
//! member need not have been online when the disk was replaced.
//!
//! The note of an instance lists all volumes of its last complete round. The copies of a group count only while the note of its
//! first instance has every volume that the group has now.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use basalt_driver::host::boot_id;
use basalt_model::instance::Instance;
use basalt_model::keys::instance::{VOLATILE_UUID, VOLATILE_UUID_GENERATION};
use basalt_model::snapshot::Snapshot;
use basalt_model::volume::{CustomVolume, InstanceGroup};
use basalt_model::{ClusterState, InstanceId, NodeId, SnapshotId, Timestamp, VolumeId};
use basalt_runtime::clock::Clock;
use basalt_runtime::{fs, host_info};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use uuid::Uuid;

/// Seconds after which a copy may be sent as a whole once more. If that does not help, it would be in vain each time.
const DAY: u64 = 24 * 3600;

/// A moment by two clocks: that of the host may be wrong by minutes, and set at any time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moment {
    pub at: Timestamp,
    /// Microseconds since the host's boot; negative before that.
    uptime: i64,
}

impl Moment {
    pub fn now(clock: &Clock) -> Self {
        Moment { at: clock.now(), uptime: i64::try_from(host_info::uptime().as_micros()).unwrap_or(i64::MAX) }
    }

    /// Returns an earlier moment, of which only the time is known.
    pub fn earlier(self, at: Timestamp) -> Self {
        let age = i64::try_from(self.at.0.saturating_sub(at.0)).unwrap_or(i64::MAX);
        Moment { at, uptime: self.uptime.saturating_sub(age) }
    }
}

/// Names the content of a volume from one rebuild, refresh or restore to the next.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Disk(Uuid);

impl Disk {
    /// Returns the present one. An instance keeps it until a restore has succeeded.
    pub fn of(instance: &Instance) -> Self {
        let spec = instance.pending.former_spec.as_deref().unwrap_or(&instance.spec);
        Disk(VOLATILE_UUID_GENERATION.of(&spec.config).unwrap_or_default())
    }

    /// Returns the present one of a storage volume: the number of its jobs that have ended.
    pub fn of_volume(volume: &CustomVolume) -> Self {
        Disk(Uuid::from_u128(volume.job.number.saturating_sub(volume.job.work.is_some().into()).into()))
    }

    /// Returns the one that a snapshot of the instance was taken of.
    pub fn of_snapshot(instance: &Instance, snapshot: &Snapshot) -> Self {
        let present = Disk::of(instance);
        let config = &instance.spec.config;
        // Both begin with the same value. Snapshots that came with a copy have that of their source.
        let is_first = config.get(VOLATILE_UUID.name()) == config.get(VOLATILE_UUID_GENERATION.name());
        if is_first { present } else { Disk(VOLATILE_UUID_GENERATION.of(&snapshot.spec.config).unwrap_or_default()) }
    }
}

/// The last time that streams of the pool's file system did not fit to a copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unfit {
    pub since: Timestamp,
    /// Whether files have been compared since. Otherwise, the whole copy was sent again.
    pub is_compared: bool,
    /// Snapshots that may be the reason: not all of them follow from each other, as after a restore.
    pub snapshots: BTreeSet<SnapshotId>,
}

impl Unfit {
    /// Whether the same would happen again, as far as can be determined.
    pub fn lasts(&self, now: Timestamp, snapshots: &BTreeSet<SnapshotId>) -> bool {
        now < self.since.plus_secs(DAY) || !self.snapshots.is_disjoint(snapshots)
    }
}

/// What a round has brought of one volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Copied {
    pub disk: Disk,
    /// The snapshot of the copy that matches the other volumes of the round. `None` if any state does.
    pub state: Option<SnapshotId>,
    pub unfit: Option<Unfit>,
}

/// The volumes of a complete round, by the ids of the originals.
pub type Round = BTreeMap<VolumeId, Copied>;

/// What is known of a copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Note {
    /// Everything that the guest had written to the disk by then is in the copy.
    moment: Moment,
    /// What was copied. Earlier releases did not note it.
    #[serde(default)]
    disk: Option<Disk>,
    /// The boot of the host in which this was noted.
    boot: Option<String>,
    #[serde(default)]
    round: Round,
}

impl Note {
    fn is_replaced(&self, instance: &Instance) -> bool {
        self.disk.is_some_and(|disk| disk != Disk::of(instance))
    }
}

/// What is known of the copies, by instance.
#[derive(Debug)]
pub struct Copies {
    directory: PathBuf,
    boot: Option<String>,
    notes: Mutex<BTreeMap<InstanceId, Note>>,
    /// Orders the changes to the files.
    writing: tokio::sync::Semaphore,
    late: watch::Sender<Option<Late>>,
}

/// Why copies are older than they should be.
pub type Late = BTreeMap<InstanceId, String>;

impl Copies {
    /// Reads what an earlier run has noted.
    pub(super) fn read(directory: PathBuf) -> Self {
        let note = |file: std::fs::DirEntry| {
            let note = serde_json::from_slice(&fs::read(file.path()).ok()?).ok()?;
            Some((file.file_name().to_str()?.parse().ok()?, note))
        };
        let files = fs::read_dir(&directory).into_iter().flatten().flatten();
        let notes = Mutex::new(files.filter_map(note).collect());
        Copies {
            directory,
            boot: boot_id().ok(),
            notes,
            writing: tokio::sync::Semaphore::new(1),
            late: watch::channel(None).0,
        }
    }

    fn notes(&self) -> MutexGuard<'_, BTreeMap<InstanceId, Note>> {
        self.notes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns as of when the copy of an instance is, if it is known to be of its present disk.
    pub fn at(&self, instance: &Instance) -> Option<Timestamp> {
        self.notes().get(&instance.id).filter(|note| note.disk == Some(Disk::of(instance))).map(|note| note.moment.at)
    }

    /// Whether the copy of an instance is of a disk that was replaced since.
    pub fn is_replaced(&self, instance: &Instance) -> bool {
        self.notes().get(&instance.id).is_some_and(|note| note.is_replaced(instance))
    }

    /// Returns what the last complete round has brought of a volume.
    pub fn copied(&self, id: VolumeId) -> Option<Copied> {
        self.notes().values().find_map(|note| note.round.get(&id).cloned())
    }

    /// Returns the last complete round of a group, unless a volume was attached or replaced since.
    pub fn round(&self, group: &InstanceGroup<'_>) -> Option<Round> {
        let round = self.notes().get(&group.first().id)?.round.clone();
        let roots = group.instances.iter().map(|instance| (VolumeId::from(instance.id), Disk::of(instance)));
        let mut all = roots.chain(group.volumes.iter().map(|volume| (volume.id, Disk::of_volume(volume))));
        all.all(|(id, disk)| round.get(&id).is_some_and(|copied| copied.disk == disk)).then_some(round)
    }

    /// Returns the age of each copy on member `me`, except for those that lack a volume or have one that was replaced.
    pub fn ages(&self, view: &ClusterState, me: NodeId, now: Moment) -> BTreeMap<InstanceId, Duration> {
        let counts = |instance: &Instance| {
            let group = view.copied_group(me, instance);
            !self.is_replaced(instance) && (group.volumes.is_empty() || self.round(&group).is_some())
        };
        let mut ages: BTreeMap<_, _> = self.notes().iter().map(|(id, note)| (*id, self.age(note, now))).collect();
        ages.retain(|id, _| view.instances.get(id).is_none_or(counts));
        ages
    }

    fn age(&self, note: &Note, now: Moment) -> Duration {
        let micros = if note.boot.is_some() && note.boot == self.boot {
            u64::try_from(now.uptime.saturating_sub(note.moment.uptime)).unwrap_or(0)
        } else {
            now.at.0.saturating_sub(note.moment.at.0)
        };
        Duration::from_micros(micros)
    }

    /// Returns the copies that are too old; `None` as long as nobody has looked.
    pub fn late(&self) -> watch::Receiver<Option<Late>> {
        self.late.subscribe()
    }

    pub fn report_late(&self, late: Late) {
        self.late.send_if_modified(|held| held.replace(late.clone()) != Some(late));
    }

    /// Records a complete round for its instances, which are in the order of their ids.
    ///
    /// # Errors
    /// The former round may still be the recorded one after a restart, so its states must stay.
    pub async fn record(&self, moments: &[(InstanceId, Moment)], round: &Round) -> io::Result<()> {
        let _writing = self.writing.acquire().await;
        for (id, moment) in moments {
            let disk = round.get(&VolumeId::from(*id)).map(|root| root.disk);
            let note = Note { moment: *moment, disk, boot: self.boot.clone(), round: round.clone() };
            self.write(*id, &note).await?;
            self.notes().insert(*id, note);
        }
        // These volumes may have been in other groups before, whose states are removed next.
        self.strike(|id, volume| round.contains_key(&volume) && !round.contains_key(&VolumeId::from(id))).await;
        tokio::fs::File::open(&self.directory).await?.sync_all().await
    }

    /// Notes that the copy of a root volume goes back to this moment of a disk. It no longer matches other volumes then.
    pub async fn rewind(&self, id: InstanceId, (disk, moment): (Disk, Moment)) {
        let _writing = self.writing.acquire().await;
        self.strike(|_, volume| volume == VolumeId::from(id)).await;
        let round = self.notes().get(&id).map(|note| note.round.clone()).unwrap_or_default();
        self.replace(id, Note { moment, disk: Some(disk), boot: self.boot.clone(), round }).await;
    }

    /// Notes that the copy of a volume is gone, or has lost its recorded state.
    pub async fn forget(&self, id: VolumeId) {
        let _writing = self.writing.acquire().await;
        self.retain(|instance| VolumeId::from(instance) != id);
        self.strike(|_, volume| volume == id).await;
    }

    /// Removes volumes from the rounds of instances.
    async fn strike(&self, is_gone: impl Fn(InstanceId, VolumeId) -> bool) {
        let mut changed = Vec::new();
        for (id, note) in self.notes().iter() {
            if note.round.keys().any(|volume| is_gone(*id, *volume)) {
                changed.push((*id, note.clone()));
            }
        }
        for (id, mut note) in changed {
            note.round.retain(|volume, _| !is_gone(id, *volume));
            self.replace(id, note).await;
        }
    }

    async fn replace(&self, id: InstanceId, note: Note) {
        self.notes().insert(id, note.clone());
        if let Err(error) = self.write(id, &note).await {
            tracing::warn!(instance = %id, %error, "the age of its standby copy is not known after a restart");
        }
    }

    /// Replaces the file at once. Nobody takes over with a copy of unknown age, even if this host has lost its power.
    async fn write(&self, id: InstanceId, note: &Note) -> io::Result<()> {
        let file = self.directory.join(id.to_string());
        let next = self.directory.join(format!("{id}.next"));
        tokio::fs::create_dir_all(&self.directory).await?;
        tokio::fs::write(&next, serde_json::to_vec(note)?).await?;
        tokio::fs::File::open(&next).await?.sync_all().await?;
        tokio::fs::rename(next, file).await
    }

    /// Forgets copies that this host does not keep any more.
    pub fn retain(&self, is_kept: impl Fn(InstanceId) -> bool) {
        self.notes().retain(|id, _| {
            let stays = is_kept(*id);
            if !stays {
                // One that stays is forgotten after the next restart.
                let _ = fs::remove_file(self.directory.join(id.to_string()));
            }
            stays
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000;

    fn moment(at: u64, uptime: i64) -> Moment {
        Moment { at: Timestamp::default().plus_secs(at), uptime: uptime * SECOND }
    }

    #[tokio::test]
    async fn the_age_of_a_copy_survives_restarts_and_wrong_clocks() {
        let dir = tempfile::tempdir().unwrap();
        let directory = || dir.path().join("copies");
        let [web, gone] = [1, 2].map(|id| InstanceId(Uuid::from_u128(id)));
        let copies = Copies::read(directory());
        copies.record(&[(web, moment(1000, 50)), (gone, moment(1, 50))], &Round::new()).await.unwrap();
        copies.retain(|id| id == web);
        let restarted = Copies::read(directory());
        let rebooted = Copies { boot: Some("another one".into()), ..Copies::read(directory()) };
        for (copies, now, age) in [
            (&restarted, moment(1005, 55), 5),
            // Its clock was set back, or forth.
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
    fn a_note_without_its_disk_counts_but_is_not_known_to_be_current() {
        let dir = tempfile::tempdir().unwrap();
        let web = basalt_model::testing::instance("web");
        std::fs::write(dir.path().join(web.id.to_string()), r#"{"moment":{"at":1,"uptime":1},"boot":null}"#).unwrap();
        let copies = Copies::read(dir.path().to_owned());
        let mut state = ClusterState::default();
        state.instances.insert(web.id, web.clone());
        assert!(copies.ages(&state, NodeId(2), moment(5, 5)).contains_key(&web.id) && !copies.is_replaced(&web));
        assert_eq!(copies.at(&web), None);
    }

    #[tokio::test]
    async fn a_round_counts_until_a_volume_is_attached_replaced_or_copied_with_another_group() {
        use basalt_model::testing;
        use basalt_model::volume::{JobRecord, Work};

        let dir = tempfile::tempdir().unwrap();
        let copies = || Copies::read(dir.path().to_owned());
        let [web, db] = ["web", "db"].map(testing::instance);
        let [data, logs, new] =
            [1, 2, 3].map(|id| CustomVolume { id: VolumeId(Uuid::from_u128(id)), ..testing::volume("p", "v") });
        let record = async |id: InstanceId, volumes: &[VolumeId]| {
            let copied = |id| (id, Copied { disk: Disk::default(), state: None, unfit: None });
            let round = volumes.iter().copied().chain([id.into()]).map(copied).collect();
            copies().record(&[(id, moment(1, 1))], &round).await.unwrap();
        };
        let counts = |volumes: &[&CustomVolume]| {
            copies().round(&InstanceGroup { instances: vec![&web], volumes: volumes.to_vec() }).is_some()
        };
        record(web.id, &[data.id, logs.id]).await;
        assert!(counts(&[&data, &logs]) && counts(&[&data]) && !counts(&[&data, &new]));
        let with_job = |work| CustomVolume { job: JobRecord { number: 1, work, failed: None }, ..data.clone() };
        assert!(counts(&[&with_job(Some(Work::Receive))]) && !counts(&[&with_job(None)]));
        record(db.id, &[logs.id]).await;
        assert!(counts(&[&data]) && !counts(&[&logs]));
        copies().forget(data.id).await;
        assert!(!counts(&[&data]));
    }

    #[test]
    fn a_moment_may_be_before_the_boot() {
        assert_eq!(moment(1000, 50).earlier(moment(900, 0).at), moment(900, -50));
    }

    #[test]
    fn streams_are_tried_again_once_the_snapshots_have_gone_that_may_prevent_them() {
        let [a, b] = [1, 2].map(|id| SnapshotId(Uuid::from_u128(id)));
        let unfit = Unfit { since: Timestamp::default(), is_compared: true, snapshots: [a].into() };
        let lasts = |at, snapshots: &[SnapshotId]| {
            unfit.lasts(Timestamp::default().plus_secs(at), &snapshots.iter().copied().collect())
        };
        assert!(lasts(DAY - 1, &[]) && lasts(DAY, &[a, b]) && !lasts(DAY, &[b]));
    }
}
