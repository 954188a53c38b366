//! Background maintenance of a pool. It saves the small files of disks (such as firmware state), claims the volumes
//! that a live migration has opened on this member, closes idle exports (the local devices of volumes), and removes
//! temporary (scratch) images. Each volume has its own task, so a blocked volume does not delay the others.
//!
//! In this module, an image is an RBD image or a file in the shared storage that holds a volume's data, and a volume's
//! manifest lists its images and snapshots. To claim a volume is to become the one member that may write to it. The
//! custodian tells from the cluster state what this member may do with a volume, and whether a guest uses it.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use basalt_model::VolumeId;
use basalt_model::volume::Custody;
use basalt_runtime::{Task, error_chain, spawn};
use basalt_storage::Error;

use crate::SharedPool;
use crate::claim::Access;
use crate::commit::LockedVolume;
use crate::export::Export;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// How long the export of a volume without guests stays open. The `qemu-storage-daemon` that serves an export takes
/// about 45 MB of memory, and holds a lock on the image.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the measured usage of an image is valid.
const USAGE_CACHE_TIME: Duration = Duration::from_secs(300);

/// In-memory state of a volume, for background maintenance.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    /// When the volume was last attached. `None` if it has been closed since.
    last_attached: Option<Instant>,
    /// Whether a snapshot may have left the volume's file system frozen.
    is_frozen: bool,
    /// An image, its usage in bytes, and when that was measured.
    usage: Option<(String, u64, Instant)>,
}

/// Runs the maintenance of the pool: starts a task for each volume that has none, once per `POLL_INTERVAL`.
pub(crate) async fn run(pool: Weak<SharedPool>) {
    // The key `None` belongs to the task that sweeps temporary images.
    let mut tasks: BTreeMap<Option<VolumeId>, Task<()>> = BTreeMap::new();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Some(pool) = pool.upgrade() else { continue };
        tasks.retain(|_, task| !task.is_finished());
        for id in pool.records.volume_ids().into_iter().map(Some).chain([None]) {
            tasks.entry(id).or_insert_with(|| spawn("shared volume", maintain(Arc::clone(&pool), id)));
        }
    }
}

async fn maintain(pool: Arc<SharedPool>, id: Option<VolumeId>) {
    let Some(id) = id else { return pool.sweep_scratch().await };
    if let Err(error) = Box::pin(pool.maintain(id)).await {
        tracing::warn!(volume = %id, error = error_chain(&error), "cannot save or close a shared volume; trying again");
        drop(pool);
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

impl SharedPool {
    fn with_activity<T>(&self, id: VolumeId, change: impl FnOnce(&mut Activity) -> T) -> T {
        change(self.activity.lock().entry(id).or_default())
    }

    pub(crate) fn record_use(&self, id: VolumeId) {
        self.with_activity(id, |activity| activity.last_attached = Some(Instant::now()));
    }

    pub(crate) fn record_frozen(&self, id: VolumeId) {
        self.with_activity(id, |activity| activity.is_frozen = true);
    }

    pub(crate) fn cache_usage(&self, id: VolumeId, image: String, bytes: u64) {
        self.with_activity(id, |activity| activity.usage = Some((image, bytes, Instant::now())));
    }

    pub(crate) fn cached_usage(&self, id: VolumeId, image: &str) -> Option<u64> {
        let (cached_image, bytes, measured_at) = self.with_activity(id, |activity| activity.usage.clone())?;
        (cached_image == image && measured_at.elapsed() < USAGE_CACHE_TIME).then_some(bytes)
    }

    /// Takes over the exports and temporary directories of an earlier process. That process may have been killed during
    /// a snapshot, so mounted file systems are assumed to be frozen.
    pub(crate) fn adopt_leftovers(&self) -> Result<(), Error> {
        let is_open = |export: Export<'_>| {
            // `mapping` is the kernel's block device for the image, if there is one.
            export.is_up() || export.is_mounted() || export.mapping().find_device_number().is_some()
        };
        for id in self.records.volume_ids().into_iter().filter(|id| is_open(self.export(*id))) {
            self.record_use(id);
            if self.export(id).is_mounted() {
                self.record_frozen(id);
            }
        }
        self.adopt_scratch()
    }

    async fn maintain(&self, id: VolumeId) -> Result<(), Error> {
        // Whether the cluster's state assigns the volume to this member.
        let should_hold = matches!(self.member.custodian.custody(id), Custody::Hold(_));
        let volume = self.lock(id).await;
        volume.thaw().await;
        let record = volume.local_record();
        let Some(manifest) = &record.manifest else { return Ok(()) };
        let is_storage_unreachable = self.backend.link().fault().is_some();
        if !should_hold || is_storage_unreachable {
            return Ok(());
        }
        // `is_joined_for_migration`: the volume is open for a live migration, but not claimed yet.
        // `is_commit_in_doubt`: the last commit of its manifest failed, and may still have taken effect.
        if record.is_joined_for_migration || record.is_commit_in_doubt || volume.unsaved_files_digest().await?.is_some()
        {
            drop(volume);
            return self.lock_and_claim(id, Access::Change).await?.save_files().await;
        }
        let has_idle_timeout_passed = self.with_activity(id, |activity| {
            activity.last_attached.is_some_and(|attached_at| attached_at.elapsed() > IDLE_TIMEOUT)
        });
        // An image that QEMU opens with its own storage client has no export to close.
        if has_idle_timeout_passed && !manifest.is_opened_by_qemu {
            volume.close_if_idle().await?;
        }
        Ok(())
    }
}

impl LockedVolume<'_> {
    /// Thaws the file system if a snapshot has frozen it.
    pub(crate) async fn thaw(&self) {
        if self.pool.with_activity(self.id, |activity| activity.is_frozen) {
            // Thawing fails harmlessly if the file system is not frozen.
            let _ = self.export().set_frozen(false).await;
            self.pool.with_activity(self.id, |activity| activity.is_frozen = false);
        }
    }

    /// Closes the export, unless a guest uses the volume. If the export stays open, its idle timeout starts again.
    async fn close_if_idle(&self) -> Result<(), Error> {
        self.pool.record_use(self.id);
        if !self.pool.member.custodian.is_idle(self.id) {
            return Ok(());
        }
        match self.detach().await {
            Ok(()) => self.pool.with_activity(self.id, |activity| activity.last_attached = None),
            Err(Error::Busy { .. }) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }
}
