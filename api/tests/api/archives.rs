//! Backup files of members that only exist as records: their port, and what the owners report on backups.
//!
//! Such a file is its index as one line of JSON, and then the names of its states, one in a line.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;
use basalt_model::backup::Backup;
use basalt_model::command::{InstanceCommand, SnapshotCommand, VolumeCommand};
use basalt_model::instance::{Phase, Report};
use basalt_model::snapshot::Stage;
use basalt_model::{Cluster, Command, InstanceId, SnapshotId, StateView, VolumeId, volume};
use basalt_port::PortError;
use basalt_port::backups::{BackupFile, Backups, ChunkStream, Export, GrowthAllowance};
use basalt_port::volumes::IncomingVolume;
use basalt_types::backup_file::Index;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncRead, BufReader};

use crate::world::LocalCluster;

/// Returns the owners' next reports on backups. Those named `full…` fail.
pub(crate) fn reports(view: &StateView) -> Vec<Command> {
    view.backups.values().filter_map(|backup| report(view, backup)).collect()
}

fn report(view: &StateView, backup: &Backup) -> Option<Command> {
    let id = backup.id;
    let fails = backup.name.as_str().starts_with("full");
    let instance = InstanceId(backup.volume.0);
    if let Some(volume) = view.volumes.get(&backup.volume) {
        let report = match backup.stage {
            Stage::Pending if fails => volume::Report::SnapshotFailed { snapshot: id, reason: "no space".into() },
            Stage::Pending => volume::Report::SnapshotTaken { snapshot: id, size: 0 },
            Stage::Deleting => volume::Report::SnapshotRemoved(id),
            Stage::Ready | Stage::Failed { .. } | Stage::Receiving | Stage::Obsolete => return None,
        };
        return Some(Command::Volume(VolumeCommand::Report { id: volume.id, epoch: volume.epoch, report }));
    }
    let (_, epoch) = view.instances.get(&instance)?.placement.owner()?;
    Some(Command::Snapshot(match backup.stage {
        Stage::Pending if fails => SnapshotCommand::Failed { instance, id, epoch, reason: "no space".into() },
        Stage::Pending => SnapshotCommand::Taken { instance, id, epoch, size: 0 },
        Stage::Deleting => SnapshotCommand::Forget { instance, id, epoch },
        Stage::Ready | Stage::Failed { .. } | Stage::Receiving | Stage::Obsolete => return None,
    }))
}

/// Backup files of one member.
#[derive(Debug)]
pub(crate) struct FakeBackups {
    cluster: LocalCluster,
    /// What was asked for last.
    pub(crate) last: Mutex<Option<Export>>,
    /// Each open file has a clone.
    decoders: Arc<()>,
    /// The most files that were open at the same time.
    pub(crate) most_open: AtomicUsize,
}

impl FakeBackups {
    pub(crate) fn new(cluster: LocalCluster) -> Self {
        FakeBackups { cluster, last: Mutex::default(), decoders: Arc::default(), most_open: AtomicUsize::new(0) }
    }
}

#[async_trait]
impl Backups for FakeBackups {
    async fn export(&self, export: Export) -> Result<ChunkStream, PortError> {
        let index = serde_json::to_string(&export.index).unwrap();
        let states = export.index.snapshots.iter().map(String::as_str).chain([""]);
        let lines: Vec<String> = [index.as_str()].into_iter().chain(states).map(|line| format!("{line}\n")).collect();
        *self.last.lock() = Some(export);
        Ok(stream::iter(lines).map(|line| Ok(Bytes::from(line))).boxed())
    }

    async fn open(&self, file: Box<dyn AsyncRead + Send + Unpin>) -> Result<Box<dyn BackupFile>, PortError> {
        let mut rest = BufReader::new(file);
        let mut line = String::new();
        let bad = |error: &dyn std::fmt::Display| PortError::Invalid(format!("no backup: {error}"));
        rest.read_line(&mut line).await.map_err(|error| bad(&error))?;
        let index = serde_json::from_str(&line).map_err(|error| bad(&error))?;
        self.most_open.fetch_max(Arc::strong_count(&self.decoders), Ordering::Relaxed);
        Ok(Box::new(File { index, rest, cluster: self.cluster.clone(), _decoder: self.decoders.clone() }))
    }
}

type Rest = BufReader<Box<dyn AsyncRead + Send + Unpin>>;

struct File {
    index: Index,
    rest: Rest,
    cluster: LocalCluster,
    _decoder: Arc<()>,
}

impl BackupFile for File {
    fn index(&self) -> &Index {
        &self.index
    }

    fn enclosed_files(&self) -> Vec<Box<dyn BackupFile>> {
        let file = |index: &Index| -> Box<dyn BackupFile> {
            let states = index.snapshots.iter().fold(String::new(), |text, name| text + name + "\n") + "\n";
            let rest: Rest = BufReader::new(Box::new(std::io::Cursor::new(states.into_bytes())));
            Box::new(File { index: index.clone(), rest, cluster: self.cluster.clone(), _decoder: Arc::default() })
        };
        self.index.enclosed_volume_indexes.iter().map(file).collect()
    }

    fn restore(
        self: Box<Self>,
        id: VolumeId,
        snapshots: Vec<SnapshotId>,
        _: GrowthAllowance,
    ) -> Box<dyn IncomingVolume> {
        assert_eq!(snapshots.len(), self.index.snapshots.len(), "each needs an id");
        Box::new(Content { id, file: *self })
    }
}

struct Content {
    id: VolumeId,
    file: File,
}

#[async_trait]
impl IncomingVolume for Content {
    async fn deliver(self: Box<Self>) -> Result<(), PortError> {
        let Content { id, file: File { index, rest, cluster, .. } } = *self;
        let mut lines = rest.lines();
        let states = index.snapshots.iter().map(|name| Some(name.as_str()));
        for state in states.chain([Some(""), None]) {
            let line = lines.next_line().await.map_err(|error| PortError::Invalid(error.to_string()))?;
            if line.as_deref() != state {
                return Err(PortError::Invalid(format!("the backup lacks {state:?}")));
            }
        }
        arrived(&cluster, id).await
    }
}

/// Reports that an instance or a volume has its content from outside.
pub(crate) async fn arrived(cluster: &LocalCluster, id: VolumeId) -> Result<(), PortError> {
    let view = cluster.view();
    let made = match view.instances.get(&InstanceId(id.0)) {
        Some(instance) => Command::Instance(InstanceCommand::Report {
            id: instance.id,
            report: Report {
                epoch: instance.placement.owner().unwrap().1,
                generation: instance.generation,
                phase: Phase::Stopped,
                is_root_created: true,
                request_number: instance.desired_run.request_number,
                reason: None,
                at: basalt_port::clock::now(),
            },
        }),
        None => {
            let volume = view.volumes.get(&id).unwrap();
            let report = match volume.job.work {
                Some(_) => volume::Report::JobEnded { job_number: volume.job.number, failure: None },
                None => volume::Report::Ready,
            };
            Command::Volume(VolumeCommand::Report { id, epoch: volume.epoch, report })
        }
    };
    cluster.propose(made).await.map(drop).map_err(|error| PortError::Internal(error.to_string()))
}
