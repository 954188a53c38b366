//! Snapshots of shared volumes. A restore clones the snapshot into a new current image, which is atomic and fast.
//!
//! An image here is the RBD image or file that holds a volume's data. A volume's manifest lists its current image and
//! its snapshots; to commit is to write a new manifest to the shared storage. An export makes an image accessible on
//! this host as a file or block device. `Content::Files` means that the image holds a file system that the host mounts.
//!
//! A `State` describes a volume's content at one point: its image, its size and, for a disk only,
//! `small_files_archive`, the name of an archive with small files such as the firmware state.

use std::fs::File;

use async_trait::async_trait;
use basalt_model::{SnapshotId, VolumeId};
use basalt_runtime::spawn_blocking;
use basalt_storage::volume::ROOTFS;
use basalt_storage::{Attached, Content, Error, ErrorKind, Point, Snapshots, StateGuid, TreeView, filesystem, shift};

use crate::claim::Access;
use crate::commit::LockedVolume;
use crate::export::Source;
use crate::manifest::{Manifest, Snapshot, State, snapshot_name};
use crate::scratch::Scratch;
use crate::{SharedPool, files};

impl LockedVolume<'_> {
    /// Takes a snapshot of the current image, and returns the description of its content.
    pub(crate) async fn snapshot_current(&self, snapshot: &str) -> Result<State, Error> {
        let manifest = self.manifest()?;
        self.pool.check_space().await?;
        if manifest.content != Content::Files {
            self.flush().await?;
            self.pool.backend.take_snapshot(&manifest.current_state.image, snapshot).await?;
            return Ok(self.manifest()?.current_state);
        }
        // `attach` mounts the file system, which also replays any journal that a failed member has left in it.
        let root = self.attach().await?.volume_directory().join(ROOTFS);
        // If a crash has interrupted a shift of the files' uids and gids, complete that shift.
        self.run_blocking("finish id map", move || Ok(shift::finish_interrupted_shift(&root))).await??;
        // Record the freeze in advance, so that `thaw` also runs if freezing reports an error.
        self.pool.record_frozen(self.id);
        let snapshot_result = match self.export().set_frozen(true).await {
            Ok(()) => self.pool.backend.take_snapshot(&manifest.current_state.image, snapshot).await,
            failure => failure,
        };
        self.thaw().await;
        snapshot_result.map(|()| manifest.current_state)
    }

    /// Opens the volume's current content or one of its snapshots for reading.
    async fn view(&self, point: Point) -> Result<TreeView, Error> {
        let manifest = self.manifest()?;
        let backend = &*self.pool.backend;
        if point == Point::Now && !manifest.is_disk() {
            let directory = self.attach().await?.volume_directory().to_owned();
            let root = directory.join(ROOTFS);
            let open_directory = directory.clone();
            // An open directory keeps the file system mounted.
            let open_directory = backend.run_blocking("view volume", move || File::open(open_directory)).await?;
            let id_map = spawn_blocking("read id map", move || shift::finish_interrupted_shift(&root)).await??;
            return Ok(TreeView::new(directory, id_map, Some(Box::new(open_directory))));
        }
        let snapshot = match point {
            Point::Now => self.flush().await.map(|()| None)?,
            Point::Snapshot(id) => Some(manifest.snapshot(id)?),
        };
        self.pool.view_state(self.id, self.manifest()?.state(point)?, snapshot).await
    }
}

impl SharedPool {
    /// Opens the current image of a volume, or its snapshot, for reading. This member need not hold the volume.
    pub(crate) async fn view_state(
        &self,
        id: VolumeId,
        state: &State,
        snapshot: Option<&Snapshot>,
    ) -> Result<TreeView, Error> {
        // `Scratch` provides a temporary export, which is closed some time after `scratch` is dropped.
        let scratch = Scratch::new(self);
        let export = scratch.export();
        let name = snapshot.map(|snapshot| snapshot.name.as_str());
        // Only the file system of a snapshot is certain to have an empty journal.
        let replays_journal = snapshot.is_none() && state.small_files_archive.is_none();
        // An overlay leaves the image unchanged: the writes of the journal replay go to a local file.
        export
            .start(if replays_journal { Source::Overlay(state) } else { Source::ReadOnly(&state.image, name) })
            .await?;
        export.mark_ready()?;
        let directory = export.volume_directory.clone();
        let device = export.device();
        let Some(archive) = &state.small_files_archive else {
            let is_writable = replays_journal;
            export.mount(is_writable).await?;
            let root = directory.join(ROOTFS);
            let id_map = spawn_blocking("read id map", move || shift::finish_interrupted_shift(&root)).await??;
            let view = TreeView::new(directory, id_map, Some(Box::new(scratch)));
            return Ok(view.with_start_time(snapshot.map(|snapshot| snapshot.started_at)));
        };
        // A volume's register is a key-value store in the shared storage for its claims, manifests and archives.
        let bytes = self.volume_register(id).get(&archive.key()).await?;
        let target_directory = directory.clone();
        self.backend.run_blocking("unpack files of disk", move || files::unpack(&bytes, &target_directory)).await?;
        Ok(TreeView::new(directory, None, Some(Box::new(scratch))).with_device(device))
    }
}

#[async_trait]
impl Snapshots for SharedPool {
    async fn take(&self, id: VolumeId, snapshot: SnapshotId) -> Result<(), Error> {
        let volume = self.lock_and_claim(id, Access::Change).await?;
        let begun_at = filesystem::unix_time();
        if volume.manifest()?.snapshot(snapshot).is_ok() {
            return Ok(());
        }
        let name = snapshot_name(snapshot, volume.local_record().epoch);
        let state = volume.snapshot_current(&name).await?;
        let mut manifest = volume.manifest()?;
        manifest.snapshots.push(Snapshot { id: snapshot, name, guid: snapshot.into(), started_at: begun_at, state });
        volume.commit(manifest).await
    }

    async fn list(&self, id: VolumeId) -> Result<Vec<SnapshotId>, Error> {
        Ok(self.guids(id).await?.into_iter().map(|(snapshot, _)| snapshot).collect())
    }

    async fn guids(&self, id: VolumeId) -> Result<Vec<(SnapshotId, StateGuid)>, Error> {
        let manifest = self.current_record(id).await?.and_then(|record| record.manifest);
        Ok(manifest
            .into_iter()
            .flat_map(|manifest| manifest.snapshots)
            .map(|snapshot| (snapshot.id, snapshot.guid))
            .collect())
    }

    async fn restore(&self, id: VolumeId, snapshot: SnapshotId) -> Result<Attached, Error> {
        let volume = self.lock_and_claim(id, Access::Change).await?;
        let manifest = volume.manifest()?;
        // A draft is a new image under construction. `seal` closes it and returns its `State`.
        let mut draft = volume.new_draft(manifest.content);
        volume.clone_into_draft(&mut draft, Point::Snapshot(snapshot)).await?;
        if manifest.content == Content::Files {
            match draft.resize_with_content(manifest.current_state.size).await {
                // If the files do not fit into the current size, the volume keeps the snapshot's size.
                Err(error) if error.kind() == ErrorKind::Invalid => {}
                result => result?,
            }
        }
        let current_state = draft.seal().await?;
        volume.commit_draft(draft, Manifest { current_state, ..manifest }).await
    }

    async fn remove(&self, id: VolumeId, snapshot: SnapshotId) -> Result<(), Error> {
        // A commit of the volume's manifest may have failed because the pool is full. Free the snapshot's space first,
        // so that the commit can be repeated.
        let manifest_in_doubt =
            self.records.get(id).filter(|record| record.is_commit_in_doubt).and_then(|record| record.manifest);
        if let Some(Ok(Snapshot { name, state, .. })) =
            manifest_in_doubt.as_ref().map(|manifest| manifest.snapshot(snapshot))
        {
            self.backend.remove_snapshot(&state.image, name).await?;
        }
        let volume = self.lock_and_claim(id, Access::Change).await?;
        let Some(mut manifest) = volume.local_record().manifest else { return Ok(()) };
        let Ok(Snapshot { name, state, .. }) = manifest.snapshot(snapshot).cloned() else { return Ok(()) };
        // Remove the snapshot before the commit, because a retry after the commit could not find the image.
        self.backend.remove_snapshot(&state.image, &name).await?;
        manifest.snapshots.retain(|entry| entry.id != snapshot);
        let is_unused = manifest.states().all(|other_state| other_state.image != state.image);
        volume.commit(manifest).await?;
        if is_unused {
            volume.collect_garbage().await;
        }
        Ok(())
    }

    async fn usage(&self, id: VolumeId, snapshot: SnapshotId) -> Result<u64, Error> {
        self.current_manifest(id).await?.snapshot(snapshot)?;
        Err(Error::unsupported(format!("snapshot {snapshot}"), "its usage is not tracked on shared storage"))
    }

    async fn size(&self, id: VolumeId, snapshot: SnapshotId) -> Result<u64, Error> {
        Ok(self.current_manifest(id).await?.snapshot(snapshot)?.state.size)
    }

    async fn view(&self, id: VolumeId, point: Point) -> Result<TreeView, Error> {
        self.lock_and_claim(id, Access::Change).await?.view(point).await
    }
}
