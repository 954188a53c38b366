//! Storage volumes of members that only exist as records: their port, and what their owners report.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use basalt_model::command::VolumeCommand;
use basalt_model::snapshot::{Snapshot, VolumeSpec};
use basalt_model::volume::{CustomVolume, Origin, Report, Stage, Work};
use basalt_model::{Cluster, Command, Fingerprint, PoolName, StateView, VolumeId, snapshot};
use basalt_port::PortError;
use basalt_port::volumes::{IncomingVolume, VolumeUpload, VolumeUsage, Volumes};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::world::LocalCluster;

/// Returns the volume owners' next reports. Volumes and snapshots named `full…` fail, and so does any work on such a
/// volume.
pub(crate) fn reports(view: &StateView) -> Vec<Command> {
    let volumes = view.volumes.values().filter(|volume| view.is_online(volume.owner));
    let volumes = volumes.filter_map(|volume| Some((volume, of_volume(volume)?)));
    let snapshots = view.volume_snapshots.values().filter_map(|snapshot| {
        let volume = view.volumes.get(&snapshot.volume).filter(|volume| view.is_online(volume.owner))?;
        Some((volume, of_snapshot(snapshot)?))
    });
    let report = |(volume, report): (&CustomVolume, Report)| {
        Command::Volume(VolumeCommand::Report { id: volume.id, epoch: volume.epoch, report })
    };
    snapshots.chain(volumes).map(report).collect()
}

fn of_volume(volume: &CustomVolume) -> Option<Report> {
    let fails = volume.name.as_str().starts_with("full");
    match (&volume.stage, &volume.job.work) {
        (Stage::Pending, _) if volume.origin == Origin::External => None,
        (Stage::Pending, _) if fails => Some(Report::Failed { reason: "no space".into() }),
        (Stage::Pending, _) => Some(Report::Ready),
        (Stage::Ready, Some(Work::Receive)) => None,
        (Stage::Ready, Some(_)) => {
            Some(Report::JobEnded { job_number: volume.job.number, failure: fails.then(|| "no space".into()) })
        }
        (Stage::Deleting, _) => Some(Report::Gone),
        (Stage::Ready | Stage::Failed { .. }, _) => None,
    }
}

fn of_snapshot(snapshot: &Snapshot<VolumeSpec>) -> Option<Report> {
    let id = snapshot.id;
    match snapshot.stage {
        snapshot::Stage::Pending if snapshot.name.as_str().starts_with("full") => {
            Some(Report::SnapshotFailed { snapshot: id, reason: "no space".into() })
        }
        snapshot::Stage::Pending => Some(Report::SnapshotTaken { snapshot: id, size: 4096 }),
        snapshot::Stage::Deleting => Some(Report::SnapshotRemoved(id)),
        snapshot::Stage::Ready
        | snapshot::Stage::Failed { .. }
        | snapshot::Stage::Receiving
        | snapshot::Stage::Obsolete => None,
    }
}

/// Volumes of one member. Pools called `plain…` cannot limit files; all have 5 GiB, and only seem to grow.
#[derive(Debug)]
pub(crate) struct FakeVolumes {
    cluster: LocalCluster,
    uploads: Arc<Mutex<BTreeMap<VolumeId, usize>>>,
    /// Images that are unpacked in each pool.
    pub(crate) images: Mutex<Vec<Fingerprint>>,
    /// If set, the next estimate reports its start here, and never ends.
    pub(crate) stalled: Mutex<Option<oneshot::Sender<()>>>,
}

impl FakeVolumes {
    pub(crate) fn new(cluster: LocalCluster) -> Self {
        FakeVolumes { cluster, uploads: Arc::default(), images: Mutex::default(), stalled: Mutex::default() }
    }
}

#[async_trait]
impl Volumes for FakeVolumes {
    async fn usage(&self, id: VolumeId) -> Result<Option<VolumeUsage>, PortError> {
        let size = self.uploads.lock().get(&id).map(|length| *length as u64);
        Ok(Some(VolumeUsage { used_bytes: 4096, size }))
    }

    async fn bytes_to_move(&self, _: VolumeId, _: basalt_model::NodeId, _: &PoolName) -> Option<u64> {
        self.stalled.lock().take()?.send(()).unwrap();
        std::future::pending().await
    }

    async fn minimum_size(&self, _: VolumeId) -> Option<u64> {
        Some(50 << 20)
    }

    fn flattened_subvolumes(&self, _: VolumeId) -> u64 {
        0
    }

    async fn in_use_reason(&self, _: VolumeId) -> Option<String> {
        None
    }

    fn can_limit_files(&self, pool: &PoolName) -> bool {
        !pool.as_str().starts_with("plain")
    }

    async fn receive(&self, volume: &CustomVolume) -> Result<Box<dyn VolumeUpload>, PortError> {
        assert!(!self.cluster.view().volumes.contains_key(&volume.id), "there is no record yet");
        let letter = Letter { volume: volume.clone(), cluster: self.cluster.clone(), uploads: self.uploads.clone() };
        Ok(Box::new(Upload { letter, content: Vec::new() }))
    }

    async fn unpacked_images(&self, _: &PoolName) -> Vec<Fingerprint> {
        self.images.lock().clone()
    }

    async fn remove_image(&self, _: &PoolName, fingerprint: &Fingerprint) -> Result<(), PortError> {
        self.images.lock().retain(|held| held != fingerprint);
        Ok(())
    }

    async fn grow_pool(&self, _: &PoolName, size: u64) -> Result<(), PortError> {
        if size < 5 << 30 { Err(PortError::Invalid("a pool can only grow".into())) } else { Ok(()) }
    }

    async fn remount_pool(&self, _: &PoolName, options: &str) -> Result<(), PortError> {
        if options == "fubar" { Err(PortError::Invalid("btrfs.mount_options: bad option".into())) } else { Ok(()) }
    }
}

/// An upload of at most 1 MiB.
struct Upload {
    letter: Letter,
    content: Vec<u8>,
}

#[async_trait]
impl VolumeUpload for Upload {
    async fn write(&mut self, bytes: Bytes) -> Result<(), PortError> {
        self.content.extend_from_slice(&bytes);
        if self.content.len() > 1 << 20 {
            Err(PortError::NoSpace("storage pool default is full".into()))
        } else {
            Ok(())
        }
    }

    async fn finish(self: Box<Self>) -> Result<(u64, Box<dyn IncomingVolume>), PortError> {
        let length = self.content.len();
        self.letter.uploads.lock().insert(self.letter.volume.id, length);
        Ok((length as u64, Box::new(self.letter)))
    }
}

/// A whole upload. Those for volumes called `lost…` never become one.
struct Letter {
    volume: CustomVolume,
    cluster: LocalCluster,
    uploads: Arc<Mutex<BTreeMap<VolumeId, usize>>>,
}

#[async_trait]
impl IncomingVolume for Letter {
    async fn deliver(self: Box<Self>) -> Result<(), PortError> {
        let CustomVolume { id, epoch, ref name, .. } = self.volume;
        if name.as_str().starts_with("lost") {
            return Err(PortError::Unavailable("the pool is gone".into()));
        }
        let ready = Command::Volume(VolumeCommand::Report { id, epoch, report: Report::Ready });
        self.cluster.propose(ready).await.map(drop).map_err(|error| PortError::Internal(error.to_string()))
    }
}
