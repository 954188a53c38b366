//! Creates volumes and replaces the content of existing volumes, either snapshot by snapshot or by cloning.

use async_trait::async_trait;
use basalt_model::volume::Custody;
use basalt_model::{SnapshotId, VolumeId};
use basalt_storage::{
    Attached, Build, Built, Content, Error, Guid, NewVolume, Owner, Point, Progress, Selection, Streams, disk,
    make_empty, shift,
};

use crate::SharedPool;
use crate::claim::Access;
use crate::commit::Volume;
use crate::draft::{Draft, ORIGIN, empty_directory};
use crate::manifest::{Manifest, Snapshot, Version, snapshot_name};
use crate::register;

/// Size of the file system for an ISO image of unknown length.
const ISO_SPACE: u64 = 64 << 30;

#[derive(Debug)]
pub(crate) struct SharedBuild {
    pub(crate) draft: Draft,
    to: NewVolume,
    snapshots: Vec<Snapshot>,
    /// Whether an existing volume is refreshed, in which case it keeps its snapshots.
    refreshes: bool,
    /// Whether the current state is a disk of unknown size, which is staged in a local file.
    is_staged: bool,
}

impl SharedPool {
    /// Starts to build a volume. If the volume is already complete, attaches it and returns it as the inner `Err`.
    pub(crate) async fn begin(&self, to: &NewVolume) -> Result<Result<SharedBuild, Attached>, Error> {
        let volume = self.enter(to.id, Access::Change).await?;
        match volume.record().stamp() {
            Some(found) if found == to.epoch => return volume.attach().await.map(Err),
            Some(found) if to.replaces && found < to.epoch => {}
            Some(found) => return Err(Error::Epoch { id: to.id, found, wanted: to.epoch }),
            None => {
                volume.check_unused(to).await?;
                self.check_space().await?;
                volume.take(to.epoch).await?;
            }
        }
        Ok(Ok(SharedBuild::new(self, to, false)))
    }
}

impl Volume<'_> {
    /// Refuses to create a volume over existing data in the storage, unless the cluster confirms that the data is
    /// obsolete.
    async fn check_unused(&self, to: &NewVolume) -> Result<(), Error> {
        let keys = self.register().keys().await?;
        let Some(found) = register::latest(&keys).map(|key| key.epoch) else { return Ok(()) };
        match self.pool.member.custodian.confirm(self.id).await? {
            Custody::Discard(up_to) if found <= up_to => Ok(()),
            Custody::Hold(_) | Custody::Join(_) | Custody::Discard(_) | Custody::Delete | Custody::None => {
                Err(Error::Epoch { id: self.id, found, wanted: to.epoch })
            }
        }
    }

    pub(crate) fn draft(&self, content: Content) -> Draft {
        Draft::new(self.pool, self.register().object, self.record().epoch, content)
    }

    /// Clones this volume's content at `point` into a draft.
    pub(crate) async fn clone_into(&self, draft: &mut Draft, point: Point) -> Result<(), Error> {
        let Point::Snapshot(id) = point else {
            let temporary = snapshot_name("clone", self.record().epoch);
            let state = self.snapshot_current(&temporary).await?;
            let cloned = draft.clone_of(&self.register(), &state, &temporary).await;
            return cloned.and(self.pool.backend.remove_snapshot(&state.image, &temporary).await);
        };
        let Snapshot { name, state, .. } = self.manifest()?.snapshot(id)?.clone();
        draft.clone_of(&self.register(), &state, &name).await
    }

    /// Commits a manifest whose current state is that of a sealed draft. No guest may use the volume.
    pub(crate) async fn replace(&self, mut draft: Draft, manifest: Manifest) -> Result<Attached, Error> {
        self.detach().await?;
        draft.prepare_commit(&self.register(), manifest.states().collect()).await?;
        self.commit(manifest).await?;
        drop(draft);
        self.collect_garbage().await;
        self.attach().await
    }
}

impl SharedBuild {
    fn new(pool: &SharedPool, to: &NewVolume, refreshes: bool) -> Self {
        let draft = Draft::new(pool, pool.register(to.id).object, to.epoch, to.content);
        SharedBuild { draft, to: *to, snapshots: Vec::new(), refreshes, is_staged: false }
    }

    /// Replaces the current state with an empty one. `size` is the size of a disk or an ISO image, if known.
    pub(crate) async fn empty(&mut self, size: Option<u64>) -> Result<(), Error> {
        self.draft.reset().await?;
        let to = self.to;
        let directory = self.draft.export().volume;
        self.is_staged = to.content == Content::Block && size.is_none();
        match (to.content, size) {
            (Content::Block, Some(size)) => return self.draft.create(size).await,
            (Content::Block, None) => empty_directory(&*self.draft.scratch.pool.backend, &directory).await?,
            (Content::Files, _) => self.draft.create(to.size.unwrap_or(disk::DEFAULT_SIZE)).await?,
            (Content::Iso, size) => {
                let space = size.or(to.size).map_or(ISO_SPACE, |size| size.saturating_add(size / 8 + (64 << 20)));
                self.draft.create(space).await?;
            }
        }
        self.draft.scratch.pool.backend.blocking("make empty state", move || make_empty(&directory, &to)).await
    }

    /// Validates what the caller has written, and uploads a disk that was staged as a file into an image.
    async fn validate_state(&mut self) -> Result<(), Error> {
        if self.draft.size().is_none() && !self.is_staged {
            self.empty(None).await?;
        }
        let export = self.draft.export();
        let directory = export.volume.clone();
        let is_mounted = export.is_mounted();
        if self.to.content != Content::Block {
            let content = self.to.content;
            let backend = &*self.draft.scratch.pool.backend;
            let check = move || Ok(disk::check(&directory, content, ORIGIN).map(drop));
            return if is_mounted { backend.blocking("check state", check).await? } else { Ok(()) };
        }
        disk::refuse_links(&directory, ORIGIN)?;
        if std::mem::take(&mut self.is_staged) || !disk::has_external_disk(&directory).unwrap_or(false) {
            self.draft.upload().await?;
        }
        Ok(())
    }

    /// Resizes the current state to the size of the volume. If the volume has no size, it gets at least `least` bytes.
    pub(crate) async fn fit(&mut self, least: u64, origin: &str) -> Result<(), Error> {
        self.validate_state().await?;
        let found = self.draft.size().unwrap_or_default();
        let size = self.to.size;
        match self.to.content {
            Content::Block => self.draft.fit(disk::new_size(found, size, least, origin)?).await,
            Content::Files => self.draft.fit(size.unwrap_or(found.max(least))).await,
            Content::Iso => disk::fit(self.draft.attach().await?.volume(), Content::Iso, size, 0, origin),
        }
    }

    /// Commits the current state as the volume's content.
    pub(crate) async fn install(mut self) -> Result<Attached, Error> {
        let current = self.draft.seal().await?;
        let pool = self.draft.scratch.pool.clone();
        let to = self.to;
        let volume = pool.enter(to.id, Access::Change).await?;
        let manifest = if self.refreshes {
            let old = volume.manifest()?;
            Manifest { current, snapshots: [old.snapshots, self.snapshots].concat(), ..old }
        } else {
            if !pool.has_volume(to.id) {
                return Err(Error::not_found(format!("volume {}, which was deleted meanwhile,", to.id)));
            }
            let epoch = to.epoch;
            let custom = to.owner == Owner::Custom;
            let content = to.content;
            let remote = to.layered;
            Manifest { version: Version::CURRENT, epoch, custom, content, remote, current, snapshots: self.snapshots }
        };
        volume.replace(self.draft, manifest).await
    }
}

#[async_trait]
impl Build for SharedBuild {
    async fn state(&mut self, keep: bool, size: Option<u64>) -> Result<Attached, Error> {
        if !keep || self.draft.size().is_none() && !self.is_staged {
            self.empty(size).await?;
        }
        if self.is_staged {
            disk::set_size(&self.draft.export().volume, size)?;
            return self.draft.export().attached_files().await;
        }
        if let Some(size) = size
            && self.to.content == Content::Block
        {
            self.draft.set_size(size).await?;
        }
        match self.draft.attach().await? {
            Attached::Directory(root) => shift::unshift(&root.path).await.map(|()| Attached::Directory(root)),
            iso if self.to.content == Content::Iso => {
                disk::set_size(iso.volume(), size)?;
                self.draft.attach().await
            }
            disk => Ok(disk),
        }
    }

    async fn snapshot(&mut self, id: SnapshotId, guid: Guid) -> Result<(), Error> {
        let old = self.draft.scratch.pool.records.get(self.to.id).and_then(|record| record.manifest);
        let kept = match &old {
            Some(old) if self.refreshes => old.snapshots.as_slice(),
            Some(_) | None => &[],
        };
        if kept.iter().chain(&self.snapshots).any(|snapshot| snapshot.id == id) {
            return Err(Error::invalid(format!("snapshot {id}"), "exists already"));
        }
        self.validate_state().await?;
        let snapshot = self.draft.snapshot(id, guid).await?;
        self.snapshots.push(snapshot);
        Ok(())
    }

    async fn finish(mut self: Box<Self>) -> Result<Attached, Error> {
        self.fit(0, ORIGIN).await?;
        self.install().await
    }
}

#[async_trait]
impl Streams for SharedPool {
    async fn copy(
        &self,
        from: VolumeId,
        selection: &Selection,
        to: &NewVolume,
        _: &Progress,
    ) -> Result<Attached, Error> {
        let mut build = match self.begin(to).await? {
            Ok(build) => build,
            Err(attached) => return Ok(attached),
        };
        let source = self.enter(from, Access::Change).await?;
        let manifest = source.manifest()?;
        disk::check_content(manifest.content, to.content, ORIGIN)?;
        for (old, new) in &selection.snapshots {
            let Snapshot { guid, begun, .. } = *manifest.snapshot(*old)?;
            source.clone_into(&mut build.draft, Point::Snapshot(*old)).await?;
            let snapshot = build.draft.snapshot(*new, guid).await?;
            build.snapshots.push(Snapshot { begun, ..snapshot });
        }
        source.clone_into(&mut build.draft, selection.point).await?;
        drop(source);
        Box::new(build).finish().await
    }

    async fn build(&self, to: &NewVolume, base: Option<SnapshotId>) -> Result<Built, Error> {
        let Some(base) = base else {
            return Ok(self.begin(to).await?.map_or_else(Built::Already, |build| Built::New(Box::new(build))));
        };
        let volume = self.enter(to.id, Access::Change).await?;
        let found = volume.manifest()?.epoch;
        if found != to.epoch {
            return Err(Error::Epoch { id: to.id, found, wanted: to.epoch });
        }
        let mut build = SharedBuild::new(self, to, true);
        volume.clone_into(&mut build.draft, Point::Snapshot(base)).await?;
        Ok(Built::New(Box::new(build)))
    }
}
