//! Builds a ZFS volume one state at a time: the content of each snapshot, then the current content. The volume under
//! construction is a temporary dataset below the dataset `views`. Once it is complete, it is renamed and becomes a new
//! volume, or [replaces](super::place) an existing one, or refreshes (updates) an existing one.
//! [Replicas](super::follow), which change only by receiving snapshots of another volume, are instead updated in place.

use async_trait::async_trait;
use basalt_model::SnapshotId;
use basalt_runtime::spawn_blocking;

use super::branches::UserSnapshot;
use super::cut::Interruption;
use super::names::{self, Dataset, GUID};
use super::place::Destination;
use super::quotas::Quotas;
use super::snapshots::CleanupGuard;
use super::{ZfsStore, argv};
use crate::confined::Tree;
use crate::dir::make_empty;
use crate::{Accounting, Attached, Build, BuildStart, Content, Error, NewVolume, StateGuid, disk, shift};

/// How error messages refer to the content that a volume is made from.
pub(super) const ORIGIN_IN_ERRORS: &str = "the volume's origin";

/// A volume under construction.
#[derive(Debug)]
pub(super) struct ZfsBuild {
    pub(super) store: ZfsStore,
    pub(super) new_volume: NewVolume,
    pub(super) dataset: Dataset,
    /// For a refresh of an existing volume: the snapshot that the build starts from.
    pub(super) base: Option<UserSnapshot>,
    /// Whether the dataset exists.
    pub(super) has_dataset: bool,
    /// Whether the volume's disk will be a zvol.
    pub(super) makes_zvol: bool,
    /// Whether the size limit is already set on the dataset.
    pub(super) has_size_limit: bool,
    /// Where the last `zfs send` stream was interrupted, if it was.
    pub(super) interruption: Option<Interruption>,
    /// When this guard is dropped, the dataset is queued for destruction, unless it has become the volume.
    pub(super) cleanup_guard: CleanupGuard,
}

impl ZfsStore {
    pub(super) async fn begin_build(
        &self,
        new_volume: &NewVolume,
        base: Option<SnapshotId>,
    ) -> Result<BuildStart, Error> {
        match self.prepare_build(new_volume, base).await? {
            PreparedBuild::AlreadyComplete(attached) => Ok(BuildStart::AlreadyComplete(attached)),
            PreparedBuild::New(mut build) => {
                build.ensure_dataset().await?;
                Ok(BuildStart::New(build))
            }
        }
    }

    /// Checks that the volume may be built. Does not create the dataset: it exists only if the volume is a replica that
    /// is updated in place.
    pub(super) async fn prepare_build(
        &self,
        new_volume: &NewVolume,
        base: Option<SnapshotId>,
    ) -> Result<PreparedBuild, Error> {
        // Views are temporary datasets, such as those of earlier builds.
        self.destroy_released_datasets().await;
        let base = match base {
            Some(base) => {
                let existing_epoch = self.require_volume(new_volume.id).await?.epoch;
                if existing_epoch != new_volume.epoch {
                    return Err(Error::EpochMismatch {
                        id: new_volume.id,
                        found: existing_epoch,
                        wanted: new_volume.epoch,
                    });
                }
                Some(self.find_snapshot(new_volume.id, base).await?)
            }
            None => match self.prepare_destination(new_volume).await? {
                Destination::AlreadyComplete(attached) => return Ok(PreparedBuild::AlreadyComplete(attached)),
                Destination::Free(_) => None,
            },
        };
        let dataset = self.dataset_names.new_view();
        let cleanup_guard = self.cleanup_guard(dataset.clone());
        // If the base's disk is a file and not a zvol, it stays a file.
        let makes_zvol = self.makes_zvol(new_volume.content) && base.as_ref().is_none_or(|base| base.has_zvol);
        let store = self.clone();
        let mut new_volume = *new_volume;
        // A refreshed volume keeps its existing reservation.
        new_volume.size_accounting.reserves_space &= base.is_none();
        let build = ZfsBuild {
            store,
            new_volume,
            dataset,
            base,
            has_dataset: false,
            makes_zvol,
            has_size_limit: true,
            interruption: None,
            cleanup_guard,
        };
        Ok(PreparedBuild::New(Box::new(build).in_place_if_replica().await?))
    }
}

/// See [`ZfsStore::prepare_build`].
pub(super) enum PreparedBuild {
    /// The volume already exists and is complete.
    AlreadyComplete(Attached),
    New(Box<ZfsBuild>),
}

impl ZfsBuild {
    /// Makes the dataset unless it exists: empty, or a clone of the base.
    async fn ensure_dataset(&mut self) -> Result<(), Error> {
        if self.has_dataset {
            return Ok(());
        }
        match self.base.clone() {
            Some(base) => self.clone_base(&base).await?,
            None => self.store.create_empty(&self.new_volume, &self.dataset).await?,
        }
        self.has_dataset = true;
        Ok(())
    }

    async fn clone_base(&self, base: &UserSnapshot) -> Result<(), Error> {
        let zfs = &self.store.zfs;
        let stamps = self.store.new_volume_properties(&self.new_volume);
        let base = base.name();
        let properties = stamps.properties();
        // The lock keeps the base from being moved or removed while it is cloned.
        let origins_guard = self.store.origins_lock.read().await;
        if let Err(error) = zfs.try_run(argv::clone(&base, &self.dataset, &properties)).await {
            return Err(zfs.clone_error(error, &base, &properties).await);
        }
        if self.makes_zvol {
            self.store.clone_zvol(&base, &self.dataset.name).await?;
        }
        drop(origins_guard);
        zfs.mount(&self.dataset).await
    }

    /// Refuses a snapshot id that the volume or the build already has.
    pub(super) async fn check_snapshot_unused(&self, id: SnapshotId) -> Result<(), Error> {
        let name = names::user_snapshot(&self.dataset.name, id);
        let existing_snapshots =
            if self.base.is_some() { self.store.user_snapshots(self.new_volume.id).await? } else { Vec::new() };
        if existing_snapshots.iter().any(|snapshot| snapshot.id == id) || self.store.zfs.exists(&name).await? {
            Err(Error::invalid(format!("snapshot {id}"), "exists already"))
        } else {
            Ok(())
        }
    }

    /// Validates the current state, and moves a disk that is still a file into its zvol.
    async fn validate_state(&self) -> Result<(), Error> {
        self.store.zfs.mount(&self.dataset).await?;
        let directory = self.dataset.mount_point.clone();
        spawn_blocking("check state", move || disk::refuse_links(&directory, ORIGIN_IN_ERRORS)).await??;
        if self.makes_zvol {
            self.move_disk_file_to_zvol().await?;
        }
        if !self.store.has_zvol(&self.dataset).await? {
            let content = self.new_volume.content;
            let directory = self.dataset.mount_point.clone();
            return spawn_blocking("check state", move || disk::check_directory(&directory, content, ORIGIN_IN_ERRORS))
                .await?
                .map(drop);
        }
        disk::check_content(Content::Block, self.new_volume.content, ORIGIN_IN_ERRORS)
    }

    /// Moves the disk, if it is a file, into a zvol of the same size.
    async fn move_disk_file_to_zvol(&self) -> Result<(), Error> {
        let new_size = None;
        self.store.move_to_zvol(&self.dataset, new_size, self.new_volume.block_size).await
    }

    /// Turns the complete dataset into the volume.
    async fn install(&mut self) -> Result<Attached, Error> {
        self.ensure_dataset().await?;
        self.validate_state().await?;
        let store = &self.store;
        let new_volume = &self.new_volume;
        let min_disk_bytes = 0;
        store.check_and_resize(&self.dataset, new_volume, min_disk_bytes, ORIGIN_IN_ERRORS).await?;
        if !self.has_size_limit && new_volume.content == Content::Files {
            let limits =
                Quotas::of_files(new_volume.size, Accounting { reserves_space: false, ..new_volume.size_accounting });
            let old_limits = Quotas::default();
            store.set_quotas(&self.dataset.name, old_limits, limits).await?;
        }
        store.sync(&self.dataset).await?;
        store.mark_complete(new_volume, &self.dataset).await?;
        store.unmount_when_idle(&self.dataset).await?;
        if self.base.is_some() {
            store.refresh(new_volume.id, &self.dataset).await?;
            self.cleanup_guard.keep_dataset();
            return store.attach(&store.dataset_names.volume(new_volume.id)).await;
        }
        match store.prepare_destination(new_volume).await? {
            Destination::AlreadyComplete(attached) => Ok(attached),
            Destination::Free(target) => {
                store.move_into_place(&self.dataset, &target).await?;
                self.cleanup_guard.keep_dataset();
                store.activate(new_volume, &target).await
            }
        }
    }
}

#[async_trait]
impl Build for ZfsBuild {
    async fn begin_state(&mut self, keep_content: bool, size: Option<u64>) -> Result<Attached, Error> {
        self.ensure_dataset().await?;
        self.store.zfs.mount(&self.dataset).await?;
        let new_volume = self.new_volume;
        let directory = self.dataset.mount_point.clone();
        let error_context = self.store.zfs.error_context.clone();
        let prepare_state = move || -> Result<(), Error> {
            if keep_content {
                disk::refuse_links(&directory, ORIGIN_IN_ERRORS)?;
            } else {
                // `clearing_protection` allows the removal of immutable and append-only files.
                let result = Tree::open(&directory)
                    .and_then(|tree| tree.clearing_protection().clear())
                    .and_then(|()| make_empty(&directory, &new_volume));
                result.map_err(|error| Error::io(error_context, "make empty state", error))?;
            }
            disk::set_size(&directory, size)
        };
        spawn_blocking("begin state", prepare_state).await??;
        if let Some(size) = size
            && self.makes_zvol
        {
            // A disk whose size was unknown so far is still a file.
            if self.store.has_zvol(&self.dataset).await? {
                self.store.set_zvol_size(&self.dataset, size).await?
            } else {
                self.move_disk_file_to_zvol().await?
            }
        }
        let attached = self.store.attach(&self.dataset).await?;
        if let Attached::Directory(root) = &attached {
            // Give the files the guest's own user and group IDs, in place of those of the host.
            shift::unshift(&root.path).await?;
        }
        Ok(attached)
    }

    async fn snapshot(&mut self, id: SnapshotId, guid: StateGuid) -> Result<(), Error> {
        self.ensure_dataset().await?;
        self.check_snapshot_unused(id).await?;
        self.validate_state().await?;
        self.store.sync(&self.dataset).await?;
        let name = names::user_snapshot(&self.dataset.name, id);
        let guid = guid.to_string();
        self.store.zfs.run("take snapshot", argv::snapshot_with_property(&name, (GUID, &guid))).await
    }

    async fn finish(mut self: Box<Self>) -> Result<Attached, Error> {
        self.install().await
    }
}
