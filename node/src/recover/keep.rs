//! Keeps the recovery records in this member's volumes in sync with the cluster state.
//!
//! A record is a file in a volume from which `basalt recover` can recreate its instance or storage volume. Changed
//! records are written in rounds, within seconds unless there are many changes at once. The digests of the written
//! records are stored across restarts, so that volumes are not mounted just to read their records. A clean stop writes
//! the pending records.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use basalt_model::pool::Pool;
use basalt_model::volume::Content;
use basalt_model::{
    Cluster, ClusterState, Generation, InstanceId, NetworkName, NodeId, PoolName, ProjectName, StateView, VolumeId,
};
use basalt_pools::Pools;
use basalt_runtime::{BoxError, Shutdown, fs, spawn_blocking};
use basalt_storage::confined::Tree;
use sha2::{Digest, Sha256};

use super::record::{ExpectedRecord, Record};

/// Shortest time between two rounds, so that one round covers all the changes of a new instance.
const ROUND_INTERVAL: Duration = Duration::from_secs(2);
/// After each record, the writer pauses for this multiple of the time that the write took, up to `MAX_PAUSE`. The
/// pauses leave the disk free for other I/O, which the fsync of each record delays.
const PAUSE_FACTOR: u32 = 50;
const MAX_PAUSE: Duration = Duration::from_secs(1);
/// How long to wait for a state change before the next round.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// Delay before retrying a volume that was busy, or whose pool was unavailable or full.
const RETRY_DELAY: Duration = Duration::from_secs(30);
/// How long a round waits for a volume that is being copied or restored.
const LOCK_TIMEOUT: Duration = Duration::from_millis(200);
/// How often the digests are stored.
const DIGEST_SAVE_INTERVAL: Duration = Duration::from_secs(600);
/// Longest time by which the last round delays a stop of the agent.
pub const FINAL_RECORD_WRITE_TIMEOUT: Duration = Duration::from_secs(3);
const DIGESTS_FILE: &str = "volume-records.json";

/// Writes the recovery records of this member's volumes.
#[derive(Debug)]
pub struct RecordWriter {
    local_member: NodeId,
    cluster: Arc<dyn Cluster>,
    pools: Arc<Pools>,
    state_dir: PathBuf,
    /// Digests of the records that the volumes have.
    written_digests: BTreeMap<VolumeId, String>,
    /// Volumes whose record could not be written yet.
    unwritten_volumes: BTreeSet<VolumeId>,
}

impl RecordWriter {
    /// Loads the digests stored before a restart. Without them, all records are written again.
    pub fn new(local_member: NodeId, cluster: Arc<dyn Cluster>, pools: Arc<Pools>) -> Self {
        let state_dir = pools.host().state_dir.clone();
        let digests_json = fs::read(state_dir.join(DIGESTS_FILE)).unwrap_or_default();
        let written_digests = serde_json::from_slice(&digests_json).unwrap_or_default();
        RecordWriter { local_member, cluster, pools, state_dir, written_digests, unwritten_volumes: BTreeSet::new() }
    }

    /// Writes records until `shutdown` is cancelled, and then delays the shutdown for one last round. The caller should
    /// cancel `shutdown` after the last API request has ended, so that this round includes all changes.
    pub async fn run(mut self, shutdown: Shutdown) {
        let _guard = shutdown.guard("records of volumes");
        let mut previous_view = StateView::default();
        let mut digests_saved_at = Instant::now();
        while !shutdown.is_cancelled() {
            let view = self.cluster.view();
            self.write_changed(&previous_view, &view, &shutdown).await;
            previous_view = view.clone();
            if digests_saved_at.elapsed() > DIGEST_SAVE_INTERVAL {
                self.save_digests().await;
                digests_saved_at = Instant::now();
            }
            let time_limit = if self.unwritten_volumes.is_empty() { IDLE_TIMEOUT } else { RETRY_DELAY };
            let next_round = async {
                tokio::time::sleep(ROUND_INTERVAL).await;
                let _ = tokio::time::timeout(time_limit, self.cluster.changed_since(view.version)).await;
            };
            tokio::select! {
                () = shutdown.cancelled() => {}
                () = next_round => {}
            }
        }
        if tokio::time::timeout(FINAL_RECORD_WRITE_TIMEOUT, self.write_last_round(&previous_view)).await.is_err() {
            tracing::warn!("some records of volumes are only written at the next start");
        }
        self.save_digests().await;
    }

    /// Writes all pending records without pauses. Volumes without any record come first: they could not be recovered
    /// otherwise.
    async fn write_last_round(&mut self, previous_state: &ClusterState) {
        let state = self.cluster.view();
        let mut due_volumes = Vec::from_iter(self.take_due(previous_state, &state));
        due_volumes.sort_by_key(|id| self.written_digests.contains_key(id));
        for id in due_volumes {
            self.update_record(&state, id).await;
        }
    }

    /// Returns the volumes whose records are pending or may have changed, and clears `unwritten_volumes`.
    fn take_due(&mut self, previous_state: &ClusterState, state: &ClusterState) -> BTreeSet<VolumeId> {
        std::mem::take(&mut self.unwritten_volumes)
            .into_iter()
            .chain(changed_volumes(previous_state, state, self.local_member))
            .collect()
    }

    /// Writes the records that have changed since `previous_state`.
    async fn write_changed(&mut self, previous_state: &ClusterState, state: &ClusterState, shutdown: &Shutdown) {
        let mut due_volumes = self.take_due(previous_state, state);
        while let Some(id) = due_volumes.pop_first() {
            let started_at = Instant::now();
            self.update_record(state, id).await;
            let pause = (started_at.elapsed() * PAUSE_FACTOR).min(MAX_PAUSE);
            if tokio::time::timeout(pause, shutdown.cancelled()).await.is_ok() {
                self.unwritten_volumes.append(&mut due_volumes);
                return;
            }
        }
    }

    /// Writes the record of one volume, unless it is up to date.
    async fn update_record(&mut self, state: &ClusterState, id: VolumeId) {
        let Some(ExpectedRecord { pool, record, replacement_number }) = Record::expected(state, self.local_member, id)
        else {
            if !belongs_on_member(state, self.local_member, id) {
                self.written_digests.remove(&id);
            }
            return;
        };
        // An ISO volume in a shared pool gets no record, because its file system is mounted read-only.
        if state.is_shared_pool(&pool) && state.volumes.get(&id).is_some_and(|volume| volume.content == Content::Iso) {
            return;
        }
        let bytes = match record.encode() {
            Ok(bytes) => bytes,
            Err(error) => return tracing::error!(volume = %id, %error, "its record cannot be encoded"),
        };
        let digest = digest(&bytes, replacement_number);
        if self.written_digests.get(&id) == Some(&digest) {
            return;
        }
        match self.write(&pool, id, bytes).await {
            Ok(()) => drop(self.written_digests.insert(id, digest)),
            Err(error) => {
                tracing::debug!(volume = %id, %pool, %error, "its record cannot be written yet");
                self.unwritten_volumes.insert(id);
            }
        }
    }

    async fn write(&self, pool: &PoolName, id: VolumeId, bytes: Vec<u8>) -> Result<(), BoxError> {
        let store = self.pools.get(pool)?;
        let _volume_lock = tokio::time::timeout(LOCK_TIMEOUT, self.pools.volume_lock(id).read()).await?;
        let attached_volume = store.volumes.open(id).await?.ok_or("the volume is not there")?;
        let directory = attached_volume.volume_directory().to_owned();
        Ok(spawn_blocking("write record", move || Record::write(&directory, &bytes)).await??)
    }

    async fn save_digests(&self) {
        let directory = self.state_dir.clone();
        let digests_json = serde_json::to_vec(&self.written_digests).unwrap_or_default();
        let write_file = move || Tree::open(&directory)?.replace(DIGESTS_FILE, &digests_json, 0o600);
        if let Ok(Err(error)) = spawn_blocking("store digests", write_file).await {
            tracing::debug!(%error, "all volume records will be rewritten after a restart");
        }
    }
}

/// Returns the digest of a record. The digest includes `replacement_number`, the number of the volume's last restore or
/// refresh. Such a job overwrites the record file, and the changed digest causes the record to be written again.
fn digest(record: &[u8], replacement_number: u64) -> String {
    let digest = Sha256::new().chain_update(record).chain_update(replacement_number.to_le_bytes()).finalize();
    digest.iter().take(16).map(|byte| format!("{byte:02x}")).collect()
}

/// Whether the volume belongs on this member, even if no record is expected for it at present.
fn belongs_on_member(state: &ClusterState, local_member: NodeId, id: VolumeId) -> bool {
    let instance = state.instances.get(&InstanceId(id.0));
    instance.is_some_and(|instance| instance.placement.is_on_or_moving_to(local_member))
        || state.volumes.get(&id).is_some_and(|volume| volume.owner == local_member)
}

/// Returns the volumes on this member whose records may have to change.
fn changed_volumes(previous_state: &ClusterState, state: &ClusterState, local_member: NodeId) -> BTreeSet<VolumeId> {
    let is_common_state_unchanged = common_state(previous_state) == common_state(state);
    let instances =
        if is_common_state_unchanged { state.instances.changed_since(&previous_state.instances) } else { None };
    // Check all instances on this member if the common state has changed, or if the changed instances are unknown.
    let instances = instances
        .unwrap_or_else(|| state.instances_on_or_moving_to(local_member).map(|instance| instance.id).collect());
    let volumes = state.volumes.values().filter(|volume| {
        volume.owner == local_member
            && (!is_common_state_unchanged
                || previous_state.volumes.get(&volume.id) != Some(*volume)
                || !previous_state.snapshots_of_volume(volume.id).eq(state.snapshots_of_volume(volume.id)))
    });
    instances.into_iter().map(VolumeId::from).chain(volumes.map(|volume| volume.id)).collect()
}

/// State that many records include: the definitions of pools, and the generations of projects and networks.
type CommonState<'a> = (Vec<Pool>, Vec<(&'a ProjectName, Generation)>, Vec<(&'a NetworkName, Generation)>);

fn common_state(state: &ClusterState) -> CommonState<'_> {
    let pools = state.pools.values().map(|pool| Pool { status: BTreeMap::new(), ..pool.clone() });
    let projects = state.projects.values().map(|project| (&project.name, project.generation));
    let networks = state.networks.values().map(|network| (&network.name, network.generation));
    (pools.collect(), projects.collect(), networks.collect())
}

#[cfg(test)]
mod tests {
    use basalt_model::command::{PoolCommand, VolumeCommand};
    use basalt_model::volume::{CustomVolume, Origin};
    use basalt_model::{Command, testing};
    use basalt_raft::testing::LocalCluster;

    use super::*;

    #[test]
    fn only_records_that_may_differ_are_written() {
        let cluster = LocalCluster::initialised_with(testing::init());
        cluster.apply(&Command::Pool(PoolCommand::Add(testing::pool("p")))).unwrap();
        let [first, second] = ["a", "b"].map(|name| {
            let volume = CustomVolume { origin: Origin::Recovered, ..testing::volume("p", name) };
            let id = volume.id;
            let create = VolumeCommand::Create { volume: Box::new(volume), snapshots: Vec::new() };
            cluster.apply(&Command::Volume(create)).unwrap();
            id
        });
        let seen = cluster.view();
        let after = |command: Command| {
            cluster.apply(&command).unwrap();
            changed_volumes(&seen, &cluster.view(), NodeId(1))
        };
        assert_eq!(changed_volumes(&StateView::default(), &seen, NodeId(1)), BTreeSet::from([first, second]));
        assert_eq!(changed_volumes(&seen, &seen, NodeId(1)), BTreeSet::new());
        let edit = VolumeCommand::Update {
            id: first,
            expected_generation: None,
            description: "d".into(),
            config: BTreeMap::new(),
        };
        assert_eq!(after(Command::Volume(edit)), BTreeSet::from([first]));
        let name = PoolName::new("p").unwrap();
        let config = testing::map(&[("source", "/srv/p")]);
        let set_source = PoolCommand::SetMemberConfig { name, node: NodeId(1), config };
        assert_eq!(after(Command::Pool(set_source)), BTreeSet::from([first, second]), "all name their pool");
    }
}
