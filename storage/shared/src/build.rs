//! Creates volumes and replaces the content of existing volumes, either snapshot by snapshot or by cloning.
//!
//! In this module, an image is an RBD image or a file in the shared storage, and a state is one version of a volume's
//! content: a snapshot, or the current content. The content is built in a draft: images that no volume refers to yet.
//! It takes effect when the volume's manifest, the list of its images and snapshots, is committed. The manifests are
//! kept in the volume's register, a key-value store in the shared storage.
//!
//! A member claims a volume to become its holder, the only member that may write to it. A draft's export makes its
//! image available on this host, as a device or a mounted file system. Its `scratch` owns the temporary directory and
//! images, which are removed unless the draft is committed.

use async_trait::async_trait;
use basalt_model::volume::Custody;
use basalt_model::{SnapshotId, VolumeId};
use basalt_storage::{
    Attached, Build, BuildStart, Content, Error, NewVolume, Point, Progress, Selection, StateGuid, Streams,
    VolumePurpose, disk, make_empty, shift,
};

use crate::SharedPool;
use crate::claim::Access;
use crate::commit::LockedVolume;
use crate::draft::{Draft, ORIGIN_IN_ERRORS, make_empty_directory};
use crate::manifest::{Manifest, Snapshot, Version, snapshot_name};
use crate::register;

/// Size of the file system for an ISO image of unknown length.
const DEFAULT_ISO_FILE_SYSTEM_BYTES: u64 = 64 << 30;

#[derive(Debug)]
pub(crate) struct SharedBuild {
    pub(crate) draft: Draft,
    new_volume: NewVolume,
    snapshots: Vec<Snapshot>,
    /// Whether an existing volume is refreshed, in which case it keeps its snapshots.
    is_refresh: bool,
    /// Whether the current state is a disk of unknown size, which is staged in a local file.
    is_staged: bool,
}

impl SharedPool {
    /// Starts to build a volume. If the volume is already complete, attaches it and returns it as the inner `Err`.
    pub(crate) async fn begin_build(&self, new_volume: &NewVolume) -> Result<Result<SharedBuild, Attached>, Error> {
        let volume = self.lock_and_claim(new_volume.id, Access::Change).await?;
        match volume.local_record().stamped_epoch() {
            Some(existing_epoch) if existing_epoch == new_volume.epoch => return volume.attach().await.map(Err),
            Some(existing_epoch) if new_volume.may_replace && existing_epoch < new_volume.epoch => {}
            Some(existing_epoch) => {
                return Err(Error::EpochMismatch {
                    id: new_volume.id,
                    found: existing_epoch,
                    wanted: new_volume.epoch,
                });
            }
            None => {
                volume.check_unused(new_volume).await?;
                self.check_space().await?;
                // Fence the members that have held the volume under earlier epochs.
                volume.supersede_holders(new_volume.epoch).await?;
            }
        }
        let is_refresh = false;
        Ok(Ok(SharedBuild::new(self, new_volume, is_refresh)))
    }
}

impl LockedVolume<'_> {
    /// Refuses to create a volume over existing data in the storage, unless the cluster confirms that the data is
    /// obsolete.
    async fn check_unused(&self, new_volume: &NewVolume) -> Result<(), Error> {
        let keys = self.volume_register().list_keys().await?;
        let Some(existing_epoch) = register::latest_manifest_key(&keys).map(|key| key.epoch) else { return Ok(()) };
        // Custody is the access to the data that the cluster state grants this member. Only `Discard` allows the member
        // to replace the data, and only up to the given epoch.
        match self.pool.member.custodian.confirm_custody(self.id).await? {
            Custody::Discard(max_epoch) if existing_epoch <= max_epoch => Ok(()),
            Custody::Hold(_) | Custody::OpenForMigration(_) | Custody::Discard(_) | Custody::Delete | Custody::None => {
                Err(Error::EpochMismatch { id: self.id, found: existing_epoch, wanted: new_volume.epoch })
            }
        }
    }

    pub(crate) fn new_draft(&self, content: Content) -> Draft {
        Draft::new(self.pool, self.volume_register().name, self.local_record().epoch, content)
    }

    /// Clones this volume's content at `point`, a snapshot or the current state, into a draft.
    pub(crate) async fn clone_into_draft(&self, draft: &mut Draft, point: Point) -> Result<(), Error> {
        let Point::Snapshot(id) = point else {
            let temporary_name = snapshot_name("clone", self.local_record().epoch);
            let state = self.snapshot_current(&temporary_name).await?;
            let clone_result = draft.clone_snapshot(&self.volume_register(), &state, &temporary_name).await;
            return clone_result.and(self.pool.backend.remove_snapshot(&state.image, &temporary_name).await);
        };
        let Snapshot { name, state, .. } = self.manifest()?.snapshot(id)?.clone();
        draft.clone_snapshot(&self.volume_register(), &state, &name).await
    }

    /// Commits a manifest whose current state is that of a sealed (finished and closed) draft. No guest may use the
    /// volume.
    pub(crate) async fn commit_draft(&self, mut draft: Draft, manifest: Manifest) -> Result<Attached, Error> {
        self.detach().await?;
        draft.prepare_commit(&self.volume_register(), manifest.states().collect()).await?;
        self.commit(manifest).await?;
        drop(draft);
        self.collect_garbage().await;
        self.attach().await
    }
}

impl SharedBuild {
    fn new(pool: &SharedPool, new_volume: &NewVolume, is_refresh: bool) -> Self {
        let draft = Draft::new(pool, pool.volume_register(new_volume.id).name, new_volume.epoch, new_volume.content);
        SharedBuild { draft, new_volume: *new_volume, snapshots: Vec::new(), is_refresh, is_staged: false }
    }

    /// Replaces the current state with an empty one. `size` is the size of a disk or an ISO image, if known.
    pub(crate) async fn reset_to_empty(&mut self, size: Option<u64>) -> Result<(), Error> {
        self.draft.reset().await?;
        let new_volume = self.new_volume;
        let directory = self.draft.export().volume_directory;
        self.is_staged = new_volume.content == Content::Block && size.is_none();
        match (new_volume.content, size) {
            (Content::Block, Some(size)) => return self.draft.create(size).await,
            (Content::Block, None) => make_empty_directory(&*self.draft.scratch.pool.backend, &directory).await?,
            (Content::Files, _) => self.draft.create(new_volume.size.unwrap_or(disk::DEFAULT_SIZE)).await?,
            (Content::Iso, size) => {
                // The ISO image is a file in a file system, which gets an eighth plus 64 MiB for its own overhead.
                let file_system_bytes = size
                    .or(new_volume.size)
                    .map_or(DEFAULT_ISO_FILE_SYSTEM_BYTES, |size| size.saturating_add(size / 8 + (64 << 20)));
                self.draft.create(file_system_bytes).await?;
            }
        }
        self.draft
            .scratch
            .pool
            .backend
            .run_blocking("make empty state", move || make_empty(&directory, &new_volume))
            .await
    }

    /// Validates what the caller has written, and uploads a disk that was staged as a file into an image.
    async fn validate_state(&mut self) -> Result<(), Error> {
        if self.draft.size().is_none() && !self.is_staged {
            self.reset_to_empty(None).await?;
        }
        let export = self.draft.export();
        let directory = export.volume_directory.clone();
        let is_mounted = export.is_mounted();
        if self.new_volume.content != Content::Block {
            let content = self.new_volume.content;
            let backend = &*self.draft.scratch.pool.backend;
            let check_directory = move || Ok(disk::check_directory(&directory, content, ORIGIN_IN_ERRORS).map(drop));
            return if is_mounted { backend.run_blocking("check state", check_directory).await? } else { Ok(()) };
        }
        disk::refuse_links(&directory, ORIGIN_IN_ERRORS)?;
        if std::mem::take(&mut self.is_staged) || !disk::has_external_disk(&directory).unwrap_or(false) {
            self.draft.upload_disk_file().await?;
        }
        Ok(())
    }

    /// Resizes the current state to the size of the volume. If the volume has no size, it gets at least `min_bytes`
    /// bytes. `origin` names the source of the content in errors.
    pub(crate) async fn fit_to_volume_size(&mut self, min_bytes: u64, origin: &str) -> Result<(), Error> {
        self.validate_state().await?;
        let current_size = self.draft.size().unwrap_or_default();
        let size = self.new_volume.size;
        match self.new_volume.content {
            Content::Block => {
                self.draft.resize_with_content(disk::new_size(current_size, size, min_bytes, origin)?).await
            }
            Content::Files => self.draft.resize_with_content(size.unwrap_or(current_size.max(min_bytes))).await,
            Content::Iso => {
                disk::check_and_resize(self.draft.attach().await?.volume_directory(), Content::Iso, size, 0, origin)
            }
        }
    }

    /// Commits the current state as the volume's content.
    pub(crate) async fn commit_as_content(mut self) -> Result<Attached, Error> {
        let current_state = self.draft.seal().await?;
        let pool = self.draft.scratch.pool.clone();
        let new_volume = self.new_volume;
        let volume = pool.lock_and_claim(new_volume.id, Access::Change).await?;
        let manifest = if self.is_refresh {
            let old_manifest = volume.manifest()?;
            Manifest { current_state, snapshots: [old_manifest.snapshots, self.snapshots].concat(), ..old_manifest }
        } else {
            if !pool.has_volume(new_volume.id) {
                return Err(Error::not_found(format!("volume {}, which was deleted meanwhile,", new_volume.id)));
            }
            let epoch = new_volume.epoch;
            let is_custom = new_volume.belongs_to == VolumePurpose::Custom;
            let content = new_volume.content;
            // In a shared pool, `is_layered` means that QEMU opens the image with its own storage client.
            let is_opened_by_qemu = new_volume.is_layered;
            Manifest {
                version: Version::CURRENT,
                epoch,
                is_custom_volume: is_custom,
                content,
                is_opened_by_qemu,
                current_state,
                snapshots: self.snapshots,
            }
        };
        volume.commit_draft(self.draft, manifest).await
    }
}

#[async_trait]
impl Build for SharedBuild {
    async fn begin_state(&mut self, keeps_content: bool, size: Option<u64>) -> Result<Attached, Error> {
        if !keeps_content || self.draft.size().is_none() && !self.is_staged {
            self.reset_to_empty(size).await?;
        }
        if self.is_staged {
            disk::set_size(&self.draft.export().volume_directory, size)?;
            return self.draft.export().attached_files().await;
        }
        if let Some(size) = size
            && self.new_volume.content == Content::Block
        {
            self.draft.set_size(size).await?;
        }
        match self.draft.attach().await? {
            // The caller expects files with the guest's own user and group ids, so undo the shift to host ids.
            Attached::Directory(root) => shift::unshift(&root.path).await.map(|()| Attached::Directory(root)),
            iso if self.new_volume.content == Content::Iso => {
                disk::set_size(iso.volume_directory(), size)?;
                self.draft.attach().await
            }
            disk => Ok(disk),
        }
    }

    async fn snapshot(&mut self, id: SnapshotId, guid: StateGuid) -> Result<(), Error> {
        let old_manifest = self.draft.scratch.pool.records.get(self.new_volume.id).and_then(|record| record.manifest);
        let kept_snapshots = match &old_manifest {
            Some(old_manifest) if self.is_refresh => old_manifest.snapshots.as_slice(),
            Some(_) | None => &[],
        };
        if kept_snapshots.iter().chain(&self.snapshots).any(|snapshot| snapshot.id == id) {
            return Err(Error::invalid(format!("snapshot {id}"), "exists already"));
        }
        self.validate_state().await?;
        let snapshot = self.draft.snapshot(id, guid).await?;
        self.snapshots.push(snapshot);
        Ok(())
    }

    async fn finish(mut self: Box<Self>) -> Result<Attached, Error> {
        self.fit_to_volume_size(0, ORIGIN_IN_ERRORS).await?;
        self.commit_as_content().await
    }
}

#[async_trait]
impl Streams for SharedPool {
    async fn copy(
        &self,
        source_id: VolumeId,
        selection: &Selection,
        new_volume: &NewVolume,
        _: &Progress,
    ) -> Result<Attached, Error> {
        let mut build = match self.begin_build(new_volume).await? {
            Ok(build) => build,
            Err(attached) => return Ok(attached),
        };
        let source = self.lock_and_claim(source_id, Access::Change).await?;
        let manifest = source.manifest()?;
        disk::check_content(manifest.content, new_volume.content, ORIGIN_IN_ERRORS)?;
        for (old_id, new_id) in &selection.snapshots {
            let Snapshot { guid, started_at, .. } = *manifest.snapshot(*old_id)?;
            source.clone_into_draft(&mut build.draft, Point::Snapshot(*old_id)).await?;
            let snapshot = build.draft.snapshot(*new_id, guid).await?;
            build.snapshots.push(Snapshot { started_at, ..snapshot });
        }
        source.clone_into_draft(&mut build.draft, selection.content_point).await?;
        drop(source);
        Box::new(build).finish().await
    }

    async fn build(&self, new_volume: &NewVolume, base: Option<SnapshotId>) -> Result<BuildStart, Error> {
        let Some(base) = base else {
            return Ok(self
                .begin_build(new_volume)
                .await?
                .map_or_else(BuildStart::AlreadyComplete, |build| BuildStart::New(Box::new(build))));
        };
        let volume = self.lock_and_claim(new_volume.id, Access::Change).await?;
        let existing_epoch = volume.manifest()?.epoch;
        if existing_epoch != new_volume.epoch {
            return Err(Error::EpochMismatch { id: new_volume.id, found: existing_epoch, wanted: new_volume.epoch });
        }
        let is_refresh = true;
        let mut build = SharedBuild::new(self, new_volume, is_refresh);
        volume.clone_into_draft(&mut build.draft, Point::Snapshot(base)).await?;
        Ok(BuildStart::New(Box::new(build)))
    }
}
