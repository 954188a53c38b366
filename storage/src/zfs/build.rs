//! Volumes that are built state by state. Each is a dataset in `views`, mounted there, with its snapshots. Once it is
//! complete it is renamed, and then it is the volume: a new one, or one that [replaces](super::place) or refreshes
//! another. Volumes that [follow](super::follow) another one are different.

use async_trait::async_trait;
use basalt_model::SnapshotId;
use basalt_runtime::spawn_blocking;

use super::branches::UserSnapshot;
use super::cut::Cut;
use super::names::{self, Dataset, GUID};
use super::place::Place;
use super::quotas::Quotas;
use super::snapshots::Lease;
use super::{ZfsStore, argv};
use crate::confined::Tree;
use crate::dir::make_empty;
use crate::{Accounting, Attached, Build, Built, Content, Error, Guid, NewVolume, disk, shift};

/// Names the origin of a volume that is made from other content, in errors.
pub(super) const ORIGIN: &str = "the volume's origin";

/// A volume under construction.
#[derive(Debug)]
pub(super) struct ZfsBuild {
    pub(super) store: ZfsStore,
    pub(super) to: NewVolume,
    pub(super) dataset: Dataset,
    /// For a refresh of an existing volume: the snapshot that the build starts from.
    pub(super) base: Option<UserSnapshot>,
    /// Whether the dataset exists.
    pub(super) begun: bool,
    /// Whether the volume's disk will be a zvol.
    pub(super) makes_zvol: bool,
    /// Whether the size limit is already set on the dataset.
    pub(super) is_limited: bool,
    /// Where the last native stream was interrupted, if it was.
    pub(super) cut: Option<Cut>,
    /// Destroys the dataset on drop, unless it has become the volume.
    pub(super) lease: Lease,
}

impl ZfsStore {
    pub(super) async fn begin_build(&self, to: &NewVolume, base: Option<SnapshotId>) -> Result<Built, Error> {
        match self.prepare_build(to, base).await? {
            Prepared::Already(attached) => Ok(Built::Already(attached)),
            Prepared::New(mut build) => {
                build.begin().await?;
                Ok(Built::New(build))
            }
        }
    }

    /// Makes sure that the volume may be built. Its dataset does not exist yet, unless the volume follows another one.
    pub(super) async fn prepare_build(&self, to: &NewVolume, base: Option<SnapshotId>) -> Result<Prepared, Error> {
        self.destroy_released_views().await;
        let base = match base {
            Some(base) => {
                let found = self.require(to.id).await?.epoch;
                if found != to.epoch {
                    return Err(Error::Epoch { id: to.id, found, wanted: to.epoch });
                }
                Some(self.find_snapshot(to.id, base).await?)
            }
            None => match self.place(to).await? {
                Place::Taken(attached) => return Ok(Prepared::Already(attached)),
                Place::Free(_) => None,
            },
        };
        let dataset = self.names.new_view();
        let lease = self.lease(dataset.clone());
        // A disk that is a file stays one.
        let makes_zvol = self.makes_zvol(to.content) && base.as_ref().is_none_or(|base| base.has_zvol);
        let store = self.clone();
        let mut to = *to;
        let begun = false;
        let is_limited = true;
        let cut = None;
        // A refreshed volume keeps its existing reservation.
        to.accounting.reserves &= base.is_none();
        let build = ZfsBuild { store, to, dataset, base, begun, makes_zvol, is_limited, cut, lease };
        Ok(Prepared::New(Box::new(build).follow().await?))
    }
}

/// See [`ZfsStore::prepare_build`].
pub(super) enum Prepared {
    Already(Attached),
    New(Box<ZfsBuild>),
}

impl ZfsBuild {
    /// Makes the dataset unless it exists: empty, or a clone of the base.
    async fn begin(&mut self) -> Result<(), Error> {
        if self.begun {
            return Ok(());
        }
        match self.base.clone() {
            Some(base) => self.clone_base(&base).await?,
            None => self.store.create(&self.to, &self.dataset).await?,
        }
        self.begun = true;
        Ok(())
    }

    async fn clone_base(&self, base: &UserSnapshot) -> Result<(), Error> {
        let zfs = &self.store.zfs;
        let stamps = self.store.stamps(&self.to);
        let base = base.name();
        let properties = stamps.properties();
        let reading = self.store.origins.read().await;
        if let Err(error) = zfs.try_run(argv::clone(&base, &self.dataset, &properties)).await {
            return Err(zfs.clone_failed(error, &base, &properties).await);
        }
        if self.makes_zvol {
            self.store.clone_zvol(&base, &self.dataset.name).await?;
        }
        drop(reading);
        zfs.mount(&self.dataset).await
    }

    /// Refuses a snapshot id that the volume or the build already has.
    pub(super) async fn check_snapshot_unused(&self, id: SnapshotId) -> Result<(), Error> {
        let name = names::user_snapshot(&self.dataset.name, id);
        let taken = if self.base.is_some() { self.store.user_snapshots(self.to.id).await? } else { Vec::new() };
        if taken.iter().any(|taken| taken.id == id) || self.store.zfs.exists(&name).await? {
            Err(Error::invalid(format!("snapshot {id}"), "exists already"))
        } else {
            Ok(())
        }
    }

    /// Validates the current state, and moves a disk that is still a file into its zvol.
    async fn validate_state(&self) -> Result<(), Error> {
        self.store.zfs.mount(&self.dataset).await?;
        let directory = self.dataset.mount.clone();
        spawn_blocking("check state", move || disk::refuse_links(&directory, ORIGIN)).await??;
        if self.makes_zvol {
            self.store.move_to_zvol(&self.dataset, None, self.to.block_size).await?;
        }
        if !self.store.has_zvol(&self.dataset).await? {
            let content = self.to.content;
            let directory = self.dataset.mount.clone();
            return spawn_blocking("check state", move || disk::check(&directory, content, ORIGIN)).await?.map(drop);
        }
        disk::check_content(Content::Block, self.to.content, ORIGIN)
    }

    /// Makes the complete dataset the volume.
    async fn install(&mut self) -> Result<Attached, Error> {
        self.begin().await?;
        self.validate_state().await?;
        let store = &self.store;
        let to = &self.to;
        store.fit(&self.dataset, to, 0, ORIGIN).await?;
        if !self.is_limited && to.content == Content::Files {
            let limits = Quotas::of_files(to.size, Accounting { reserves: false, ..to.accounting });
            store.set_quotas(&self.dataset.name, Quotas::default(), limits).await?;
        }
        store.sync(&self.dataset).await?;
        store.complete(to, &self.dataset).await?;
        store.release(&self.dataset).await?;
        if self.base.is_some() {
            store.refresh(to.id, &self.dataset).await?;
            self.lease.end();
            return store.attach(&store.names.volume(to.id)).await;
        }
        match store.place(to).await? {
            Place::Taken(attached) => Ok(attached),
            Place::Free(place) => {
                store.move_into_place(&self.dataset, &place).await?;
                self.lease.end();
                store.put(to, &place).await
            }
        }
    }
}

#[async_trait]
impl Build for ZfsBuild {
    async fn state(&mut self, keep: bool, size: Option<u64>) -> Result<Attached, Error> {
        self.begin().await?;
        self.store.zfs.mount(&self.dataset).await?;
        let to = self.to;
        let directory = self.dataset.mount.clone();
        let place = self.store.zfs.place.clone();
        let begin = move || -> Result<(), Error> {
            if keep {
                disk::refuse_links(&directory, ORIGIN)?;
            } else {
                let emptied = Tree::open(&directory)
                    .and_then(|tree| tree.forced().clear())
                    .and_then(|()| make_empty(&directory, &to));
                emptied.map_err(|error| Error::io(place, "make empty state", error))?;
            }
            disk::set_size(&directory, size)
        };
        spawn_blocking("begin state", begin).await??;
        if let Some(size) = size
            && self.makes_zvol
        {
            // A disk whose size was unknown so far is still a file.
            if self.store.has_zvol(&self.dataset).await? {
                self.store.set_zvol_size(&self.dataset, size).await?
            } else {
                self.store.move_to_zvol(&self.dataset, None, self.to.block_size).await?
            }
        }
        let attached = self.store.attach(&self.dataset).await?;
        if let Attached::Directory(root) = &attached {
            shift::unshift(&root.path).await?;
        }
        Ok(attached)
    }

    async fn snapshot(&mut self, id: SnapshotId, guid: Guid) -> Result<(), Error> {
        self.begin().await?;
        self.check_snapshot_unused(id).await?;
        self.validate_state().await?;
        self.store.sync(&self.dataset).await?;
        let name = names::user_snapshot(&self.dataset.name, id);
        let guid = guid.to_string();
        self.store.zfs.run("take snapshot", argv::snapshot_with(&name, (GUID, &guid))).await
    }

    async fn finish(mut self: Box<Self>) -> Result<Attached, Error> {
        self.install().await
    }
}
