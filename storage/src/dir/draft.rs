//! Drafts of volumes in plain directories. A [draft](Draft) is a copy of a volume that is made while its guests run,
//! and completed during a short pause. It then becomes a snapshot or a new volume. Drafts are in the pool's `tmp`
//! directory, which is cleaned up after a crash.
//!
//! Drafts of a volume can be periodic. When the snapshot of a periodic draft is removed, its files are kept as a spare,
//! which the next draft updates incrementally. In this module, a pass is one run that copies the changes to a draft.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use basalt_model::{SnapshotId, VolumeId};
use parking_lot::Mutex;

use super::stamp::STAMP_FILE_NAMES;
use super::temp::TempDirectory;
use super::{DirStore, DirStoreInner, make_directory};
use crate::cancellation::Cancellation;
use crate::copy::mirror::{Mirror, Pass, Writers};
use crate::transfer::CHECKSUMS_FILE;
use crate::{Attached, Draft, Error, NewVolume, Progress, ROOTFS, Recurrence, Selection, shift};

/// Maximum number of passes while the guests run. Each pass copies what has changed during the previous one.
const MAX_PASSES: usize = 3;
/// After a pass as short as this, another one would not shorten the pause.
const SHORT_PASS: Duration = Duration::from_millis(500);
/// How long the files of a periodic draft are kept for the next one.
const SPARE_LIFETIME: Duration = Duration::from_secs(3600);
/// Files that a draft does not mirror: the stamp files of the volume and of its snapshots, and the cached checksums,
/// which are valid only for the inodes that they were computed from.
const EXCLUDED: [&str; 3] = [STAMP_FILE_NAMES[0], STAMP_FILE_NAMES[1], CHECKSUMS_FILE];

/// The files of a draft.
#[derive(Debug)]
struct DraftFiles {
    directory: TempDirectory,
    /// Tracks the state of each copied entry, so that a pass copies only changes.
    mirror: Mirror,
}

impl DraftFiles {
    fn path(&self) -> PathBuf {
        self.directory.path.join("volume")
    }

    fn move_to(&self, inner: &DirStoreInner, to: &Path) -> Result<(), Error> {
        std::fs::rename(self.path(), to).map_err(|error| inner.io_error("move copy into place", error))
    }
}

/// State that is kept between periodic drafts, so that the next draft copies only changes.
#[derive(Debug, Default)]
pub(super) struct PeriodicDraftCache(Mutex<DraftCache>);

#[derive(Debug, Default)]
struct DraftCache {
    /// Mirror state of the drafts that have become snapshots.
    snapshots: BTreeMap<(VolumeId, SnapshotId), Mirror>,
    /// Files of the drafts whose snapshots were removed, with the time of the removal.
    spare_files: BTreeMap<VolumeId, (DraftFiles, Instant)>,
}

impl PeriodicDraftCache {
    /// Releases the files that no draft has needed for a long time.
    pub(super) fn expire(&self) {
        self.0.lock().spare_files.retain(|_, (_, removed_at)| removed_at.elapsed() < SPARE_LIFETIME);
    }

    /// Releases the spare files and mirror state of a volume.
    pub(super) fn forget(&self, id: VolumeId) {
        let mut cache = self.0.lock();
        cache.spare_files.remove(&id);
        cache.snapshots.retain(|(volume, _), _| *volume != id);
    }
}

#[derive(Debug)]
struct DirDraft {
    store: DirStore,
    id: VolumeId,
    recurrence: Recurrence,
    files: DraftFiles,
}

impl DirStore {
    /// Copies a volume into a draft while its guests run. Returns `None` if the volume needs no draft. Implements
    /// [`Snapshots::begin_draft_copy`](crate::Snapshots::begin_draft_copy).
    pub(super) async fn begin_draft(
        &self,
        id: VolumeId,
        recurrence: Recurrence,
        progress: &Progress,
    ) -> Result<Option<Box<dyn Draft>>, Error> {
        let progress = progress.clone();
        let mirror_volume = move |inner: &DirStoreInner, cancellation: &Cancellation| {
            let result = inner.mirror_running_volume(id, recurrence, &progress, cancellation);
            // Remove the temporary directories that were dropped: after a failure, the draft may have filled the pool.
            inner.remove_dropped_temp_directories();
            result
        };
        let Some(files) = self.run_cancellable("copy volume in use", mirror_volume).await? else { return Ok(None) };
        Ok(Some(Box::new(DirDraft { store: self.clone(), id, recurrence, files })))
    }
}

#[async_trait]
impl Draft for DirDraft {
    async fn catch_up(self: Box<Self>) -> Result<Box<dyn Draft>, Error> {
        let DirDraft { store, id, recurrence, mut files } = *self;
        let run_last_pass = move |inner: &DirStoreInner, cancellation: &Cancellation| {
            inner.run_mirror_pass(id, &mut files, Writers::Paused, &Progress::new(), cancellation).map(|()| files)
        };
        let files = store.run_cancellable("copy last changes", run_last_pass).await?;
        Ok(Box::new(DirDraft { store, id, recurrence, files }))
    }

    async fn into_snapshot(self: Box<Self>, snapshot: SnapshotId) -> Result<(), Error> {
        let DirDraft { store, id, recurrence, files } = *self;
        let take_snapshot = move |inner: &DirStoreInner, cancellation: &Cancellation| {
            let mut has_moved_files = false;
            let result = inner.take_snapshot_with(id, snapshot, cancellation, &mut |to| {
                has_moved_files = true;
                // `false` says that the result does not consist of qcow2 layers.
                files.move_to(inner, to).map(|()| false)
            });
            let DraftFiles { directory, mirror } = files;
            drop(directory);
            inner.remove_dropped_temp_directories();
            if result.is_ok() && has_moved_files && recurrence == Recurrence::Periodic {
                inner.periodic_draft_cache.0.lock().snapshots.insert((id, snapshot), mirror);
            }
            result
        };
        store.run_cancellable("take snapshot", take_snapshot).await
    }

    async fn into_volume(
        self: Box<Self>,
        selection: &Selection,
        to: &NewVolume,
        progress: &Progress,
    ) -> Result<Attached, Error> {
        let DirDraft { store, id, files, .. } = *self;
        let selection = selection.clone();
        let to = *to;
        let progress = progress.clone();
        let copy = move |inner: &DirStoreInner, cancellation: &Cancellation| {
            // `false` says that the result does not consist of qcow2 layers.
            let mut move_content = |directory: &Path| files.move_to(inner, directory).map(|()| false);
            let result = inner.copy_with(id, &selection, &to, &progress, cancellation, &mut move_content);
            drop(files);
            inner.remove_dropped_temp_directories();
            result
        };
        store.run_cancellable("copy volume", copy).await
    }
}

impl DirStoreInner {
    /// Copies a volume while its guests run. Returns `None` if it needs no draft: the pool's copies are atomic, or the
    /// volume has no file tree.
    fn mirror_running_volume(
        &self,
        id: VolumeId,
        recurrence: Recurrence,
        progress: &Progress,
        cancellation: &Cancellation,
    ) -> Result<Option<DraftFiles>, Error> {
        self.require_volume(id)?;
        let root = self.volume_path(id).join(ROOTFS);
        if self.capabilities.tree_operations.has_atomic_copies() || !root.is_dir() {
            return Ok(None);
        }
        // Complete a change of the files' owners (ID shift) that a crash has interrupted.
        shift::finish_interrupted_shift(&root)?;
        let spare = match recurrence {
            Recurrence::Once => None,
            Recurrence::Periodic => self.periodic_draft_cache.0.lock().spare_files.remove(&id),
        };
        let mut files = match spare {
            Some((files, _)) => files,
            None => DraftFiles { directory: self.temp_directory()?, mirror: Mirror::default() },
        };
        if !files.path().exists() {
            make_directory(&files.path(), 0o700).map_err(|error| self.io_error("make directory", error))?;
        }
        let mut progress = progress.clone();
        for _ in 0..MAX_PASSES {
            let started_at = Instant::now();
            self.run_mirror_pass(id, &mut files, Writers::Running, &progress, cancellation)?;
            if started_at.elapsed() < SHORT_PASS {
                break;
            }
            // Do not report the progress of later passes, which copy the same files again.
            progress = Progress::new();
        }
        Ok(Some(files))
    }

    fn run_mirror_pass(
        &self,
        id: VolumeId,
        files: &mut DraftFiles,
        writers: Writers,
        progress: &Progress,
        cancellation: &Cancellation,
    ) -> Result<(), Error> {
        let source = self.volume_path(id);
        let target = files.path();
        let pass = Pass {
            source: &source,
            target: &target,
            exclude: &EXCLUDED,
            writer_state: writers,
            progress,
            cancellation,
        };
        files.mirror.update(&pass).map_err(|error| self.io_error("copy volume", error))
    }

    /// If the snapshot was made from a periodic draft, moves its files aside for reuse by the next draft.
    pub(super) fn keep_for_next_draft(&self, id: VolumeId, snapshot: SnapshotId, directory: &Path) {
        let Some(mirror) = self.periodic_draft_cache.0.lock().snapshots.remove(&(id, snapshot)) else { return };
        // On failure, the caller removes the snapshot as usual.
        let Ok(temp_directory) = self.temp_directory() else { return };
        let files = DraftFiles { directory: temp_directory, mirror };
        if std::fs::rename(directory, files.path()).is_ok() {
            self.periodic_draft_cache.0.lock().spare_files.insert(id, (files, Instant::now()));
        }
    }
}
