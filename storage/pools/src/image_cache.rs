//! Image cache of this host: files are fetched from a member that holds them, and unpacked once into each pool that
//! needs them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use basalt_model::command::ImageCommand;
use basalt_model::image::Image;
use basalt_model::instance::{self, Instance};
use basalt_model::keys::project::LIMITS_IMAGES;
use basalt_model::project::Project;
use basalt_model::{Cluster, Command, Fingerprint, NodeId, PoolName, ProjectName, StateView, quota, restriction};
use basalt_runtime::KeyedLocks;
use basalt_step::StepError;
use basalt_storage::image::{ImageFiles, ImageStore};
use basalt_storage::{Origin, Progress, Store};
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

use crate::{Pools, forgotten_images};

/// Transport for image files of other members.
#[async_trait]
pub trait ImageFetcher: Send + Sync + std::fmt::Debug {
    /// Fetches the image's files into `store` and verifies them; the error names the member and the reason.
    async fn fetch(&self, image: &Image, holder: NodeId, store: &ImageStore) -> Result<(), String>;
}

/// Image files of this host.
#[derive(Debug)]
pub struct ImageCache {
    pub store: ImageStore,
    fetcher: Arc<dyn ImageFetcher>,
    /// Serialises work on the same image: a second caller waits, and then finds the work done.
    locks: KeyedLocks<LockKey>,
    /// Images that were uploaded or fetched but are not in the replicated state yet. `sweep` does not remove them.
    pending: Mutex<BTreeMap<Fingerprint, PendingImage>>,
}

/// Lock key: an image's files (`None`), or its unpacked copy in a pool.
type LockKey = (Fingerprint, Option<PoolName>);

/// Files whose image is not in the replicated state yet.
#[derive(Debug)]
struct PendingImage {
    protected_at: Instant,
    /// The projects that already had an image with these files when the protection began. The pending image counts as
    /// registered only once a project outside this set has it.
    earlier_projects: BTreeSet<ProjectName>,
}

impl PendingImage {
    fn is_registered(&self, fingerprint: &Fingerprint, view: &StateView) -> bool {
        projects_with_image(view, fingerprint).any(|project| !self.earlier_projects.contains(project))
    }
}

fn projects_with_image<'a>(view: &'a StateView, fingerprint: &'a Fingerprint) -> impl Iterator<Item = &'a ProjectName> {
    view.images.keys().filter(move |id| id.name == *fingerprint).map(|id| &id.project)
}

/// Whether the unpacked copy of an image takes space that no quota covers. A tenant is charged only for the packed
/// files, and for the root disks that are made from them.
fn is_uncharged(view: &StateView, local_member: NodeId, pool: &PoolName, fingerprint: &Fingerprint) -> bool {
    let has_quota = |project: &Project| {
        restriction::is_restricted(project)
            && (quota::has_disk_quota(project, pool) || project.config.contains_key(LIMITS_IMAGES.name()))
    };
    let is_tenant_image = |image: &Image| view.projects.get(image.quota_project()).is_some_and(has_quota);
    let uses_image = |instance_record: &Instance| {
        matches!(&instance_record.spec.origin, instance::Origin::Image(origin) if origin == fingerprint)
            && (instance_record.has_root_volume() || !instance_record.is_settled())
            && view.root_pool(&instance_record.project, &instance_record.spec).as_ref() == Some(pool)
    };
    let mut images = view.images.values().filter(|image| image.fingerprint == *fingerprint).peekable();
    let is_used = || {
        if view.is_shared_pool(pool) {
            view.instances.values().any(uses_image)
        } else {
            view.instances_on_or_moving_to(local_member).any(uses_image)
        }
    };
    images.peek().is_some() && images.all(is_tenant_image) && !is_used()
}

/// How long the files of a pending image are protected. If the image is not in the replicated state by then, the
/// operation that adds it has failed.
const PENDING_TIMEOUT: Duration = Duration::from_secs(900);

impl ImageCache {
    /// Creates a cache that keeps images in `store` and gets missing ones through `fetcher`.
    pub fn new(store: ImageStore, fetcher: Arc<dyn ImageFetcher>) -> Self {
        ImageCache { store, fetcher, locks: KeyedLocks::default(), pending: Mutex::default() }
    }

    /// Protects `fingerprint` from `sweep` until the image is added to a project that does not have it in `view`.
    pub fn protect(&self, fingerprint: Fingerprint, view: &StateView) {
        let earlier_projects = projects_with_image(view, &fingerprint).cloned().collect();
        self.pending.lock().insert(fingerprint, PendingImage { protected_at: Instant::now(), earlier_projects });
    }

    /// Ends the protection of files that will not become an image, because the project already has the image or has
    /// reached its limit.
    pub fn release(&self, fingerprint: &Fingerprint) {
        self.pending.lock().remove(fingerprint);
    }

    /// Ends the protection of images that the replicated state has, so that `sweep` may remove them once they are
    /// deleted there.
    pub fn release_registered(&self, view: &StateView) {
        self.pending.lock().retain(|fingerprint, entry| !entry.is_registered(fingerprint, view));
    }

    /// Returns the lock to hold while making or removing an image's files, or its copy in `pool`.
    fn lock(&self, fingerprint: &Fingerprint, pool: Option<&PoolName>) -> Arc<tokio::sync::Mutex<()>> {
        self.locks.lock_for((fingerprint.clone(), pool.cloned()))
    }

    /// Takes all locks of an image in order to remove it; `None` if any of them is in use.
    fn try_lock_all(&self, fingerprint: &Fingerprint, pools: &[PoolName]) -> Option<Vec<OwnedMutexGuard<()>>> {
        let lock_pools = std::iter::once(None).chain(pools.iter().map(Some));
        lock_pools.map(|pool| self.lock(fingerprint, pool).try_lock_owned().ok()).collect()
    }

    /// Returns the files of an image, fetched from another holder if necessary.
    pub async fn ensure_files(
        &self,
        local_member: NodeId,
        image: &Image,
        is_online: impl Fn(NodeId) -> bool,
    ) -> Result<ImageFiles, StepError> {
        let fingerprint = &image.fingerprint;
        let _guard = self.lock(fingerprint, None).lock_owned().await;
        if let Some(files) = self.store.get(fingerprint).await? {
            return Ok(files);
        }
        self.fetch_from_any_holder(local_member, image, is_online).await?;
        let files = self.store.get(fingerprint).await?;
        files.ok_or_else(|| StepError::Host(format!("image {fingerprint} disappeared after it was fetched")))
    }

    async fn fetch_from_any_holder(
        &self,
        local_member: NodeId,
        image: &Image,
        is_online: impl Fn(NodeId) -> bool,
    ) -> Result<(), StepError> {
        let mut reasons = Vec::new();
        let mut holders: Vec<NodeId> = image.holders.iter().copied().filter(|node| *node != local_member).collect();
        holders.sort_by_key(|node| !is_online(*node));
        for holder in holders {
            match self.fetcher.fetch(image, holder, &self.store).await {
                Ok(()) => return Ok(()),
                Err(reason) => reasons.push(reason),
            }
        }
        let image = &image.fingerprint;
        let reasons = reasons.join("; ");
        Err(StepError::PeerGone(format!("image {image} cannot be fetched from any member that holds it: {reasons}")))
    }

    /// Makes sure that `pool` has the image unpacked; returns the origin for a volume.
    pub async fn ensure_unpacked<'a>(
        &self,
        cluster: &dyn Cluster,
        view: &StateView,
        pool: &PoolName,
        store: &Store,
        fingerprint: &'a Fingerprint,
    ) -> Result<Origin<'a>, StepError> {
        // Lock even if the pool has the image: `evict_unused_tenant_images` may be removing it, because the instance
        // that needs the image did not exist yet when that function looked for instances that use it.
        let _guard = self.lock(fingerprint, Some(pool)).lock_owned().await;
        if !store.images.has(fingerprint).await? {
            let image = view.image_with_fingerprint(fingerprint);
            let deleted_error = || StepError::Refused(format!("image {fingerprint} no longer exists"));
            let image = image.ok_or_else(deleted_error)?;
            let local_member = cluster.raft_status().local_id;
            let files = self.ensure_files(local_member, image, |node| view.is_online(node)).await?;
            tracing::info!(image = %fingerprint, %pool, "unpacking");
            store.images.ensure(fingerprint, &files, &Progress::new()).await?;
            if !image.holders.contains(&local_member) {
                let command = ImageCommand::AddHolder { fingerprint: fingerprint.clone(), node: local_member };
                // The record is only a hint for the next member that needs the image, so a failure is not an error.
                if let Err(error) = cluster.propose(Command::Image(command)).await {
                    tracing::debug!(%error, "the new copy of the image was not announced");
                }
            }
        }
        Ok(Origin::Image(fingerprint))
    }

    /// Removes the unpacked copy of an image from a pool. It is unpacked again when the next volume needs it.
    pub async fn discard_unpacked(
        &self,
        pool: &PoolName,
        store: &Store,
        fingerprint: &Fingerprint,
    ) -> Result<(), basalt_storage::Error> {
        let _guard = self.lock(fingerprint, Some(pool)).lock_owned().await;
        store.images.destroy(fingerprint).await
    }

    /// Removes the unpacked images of tenants with a quota from the pools in which no instance uses them.
    pub async fn evict_unused_tenant_images(&self, cluster: &dyn Cluster, pools: &Pools) {
        for (pool, store) in pools.ready_pools() {
            let fingerprints = match store.images.list().await {
                Ok(fingerprints) => fingerprints,
                Err(error) => {
                    tracing::warn!(%pool, %error, "cannot list the unpacked images: unused ones stay until the next attempt");
                    continue;
                }
            };
            for fingerprint in fingerprints {
                let Ok(_guard) = self.lock(&fingerprint, Some(&pool)).try_lock_owned() else { continue };
                if is_uncharged(&cluster.view(), cluster.raft_status().local_id, &pool, &fingerprint)
                    && let Err(error) = store.images.destroy(&fingerprint).await
                {
                    tracing::warn!(image = %fingerprint, %pool, %error, "cannot remove an unpacked image");
                }
            }
        }
    }

    /// Moves the files of all images that are missing from the replicated state to a directory that `sweep` ignores.
    async fn preserve_forgotten(&self, cluster: &dyn Cluster) -> Result<(), String> {
        let mut unknown_images = self.store.list().await.map_err(|error| error.to_string())?;
        // An image enters the replicated state before its protection ends. Checking the protection first, and reading
        // the state afterwards, therefore finds a new image in at least one of the two.
        unknown_images.retain(|fingerprint| !self.pending.lock().contains_key(fingerprint));
        let confirmed_view = cluster.linearizable().await.map_err(|error| error.to_string())?;
        let registered_images = confirmed_view.image_fingerprints();
        unknown_images.retain(|fingerprint| !registered_images.contains(fingerprint));
        forgotten_images::preserve(self.store.directory(), &unknown_images, confirmed_view.version)
            .await
            .map_err(|error| error.to_string())
    }

    /// Removes files and unpacked copies of images that no project has any more. Images that are being fetched or
    /// unpacked are left for the next sweep.
    pub async fn sweep(&self, cluster: &dyn Cluster, pools: &Pools, view: &StateView) {
        // After a disaster recovery, the replicated state may lack images that no user has deleted. Their files are
        // set aside instead of being removed.
        if forgotten_images::may_be_recovered_since_last_check(self.store.directory(), view.version).await
            && let Err(error) = self.preserve_forgotten(cluster).await
        {
            tracing::warn!(error, "cannot keep the images that a recovered state lacks; removing none yet");
            return;
        }
        let mut stored_images: BTreeSet<Fingerprint> =
            self.store.list().await.unwrap_or_default().into_iter().collect();
        for (_, store) in pools.ready_pools() {
            stored_images.extend(store.images.list().await.unwrap_or_default());
        }
        {
            let mut pending_images = self.pending.lock();
            pending_images.retain(|fingerprint, entry| {
                !entry.is_registered(fingerprint, view) && entry.protected_at.elapsed() < PENDING_TIMEOUT
            });
            let registered_images = view.image_fingerprints();
            stored_images.retain(|fingerprint| {
                !registered_images.contains(fingerprint) && !pending_images.contains_key(fingerprint)
            });
        }
        if stored_images.is_empty() {
            return;
        }
        let Ok(confirmed_view) = cluster.linearizable().await else { return };
        let registered_images = confirmed_view.image_fingerprints();
        for fingerprint in stored_images.into_iter().filter(|fingerprint| !registered_images.contains(fingerprint)) {
            let pools = pools.ready_pools();
            let names: Vec<PoolName> = pools.iter().map(|(name, _)| name.clone()).collect();
            let Some(_guards) = self.try_lock_all(&fingerprint, &names) else { continue };
            // Check again, now that the locks are held. The protection must be checked before the state, because an
            // image enters the replicated state before its protection ends.
            if self.pending.lock().contains_key(&fingerprint)
                || cluster.view().image_fingerprints().contains(&fingerprint)
            {
                continue;
            }
            for (pool, store) in pools {
                if let Err(error) = store.images.destroy(&fingerprint).await {
                    tracing::debug!(%pool, %error, "the unpacked image is still in use");
                }
            }
            if let Err(error) = self.store.remove(&fingerprint).await {
                tracing::warn!(image = %fingerprint, %error, "the image's files could not be removed");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use basalt_model::{ClusterState, Version, testing};

    use super::*;

    #[derive(Debug)]
    struct FailingFetcher;

    #[async_trait]
    impl ImageFetcher for FailingFetcher {
        async fn fetch(&self, _: &Image, _: NodeId, _: &ImageStore) -> Result<(), String> {
            Err("nobody has it".into())
        }
    }

    fn fingerprint() -> Fingerprint {
        testing::fingerprint("a")
    }

    /// Returns a state in which these projects have the image.
    fn view_with_image_in_projects(projects: &[&str]) -> StateView {
        let mut state = ClusterState::default();
        for project in projects {
            let project = ProjectName::new(*project).unwrap();
            let image = Image { project, fingerprint: fingerprint(), ..testing::image("a") };
            state.images.insert(image.id(), image);
        }
        StateView::new(Version(1), Arc::new(state))
    }

    #[test]
    fn nothing_is_removed_while_somebody_works_on_it() {
        let dir = tempfile::tempdir().unwrap();
        let image_cache = ImageCache::new(ImageStore::new(dir.path()), Arc::new(FailingFetcher));
        let pool = PoolName::new("fast").unwrap();
        let other = testing::fingerprint("b");
        for locked_pool in [None, Some(&pool)] {
            let guard = image_cache.lock(&fingerprint(), locked_pool).try_lock_owned().unwrap();
            assert!(image_cache.try_lock_all(&fingerprint(), std::slice::from_ref(&pool)).is_none());
            assert!(
                image_cache.try_lock_all(&other, std::slice::from_ref(&pool)).is_some(),
                "another image is not in its way"
            );
            drop(guard);
            assert!(image_cache.try_lock_all(&fingerprint(), std::slice::from_ref(&pool)).is_some());
        }
    }

    #[test]
    fn files_are_kept_for_the_project_that_awaits_them() {
        let dir = tempfile::tempdir().unwrap();
        let image_cache = ImageCache::new(ImageStore::new(dir.path()), Arc::new(FailingFetcher));
        // `before` and `after` are the projects that have the image when its protection begins, and later.
        let stays_protected = |before: &[&str], after: &[&str]| {
            image_cache.pending.lock().clear();
            image_cache.protect(fingerprint(), &view_with_image_in_projects(before));
            image_cache.release_registered(&view_with_image_in_projects(after));
            !image_cache.pending.lock().is_empty()
        };
        assert!(stays_protected(&[], &[]));
        assert!(!stays_protected(&[], &["default"]));
        assert!(stays_protected(&["default"], &["default"]), "another project's image is not the one");
        assert!(stays_protected(&["default"], &[]), "nor is it when that one goes");
        assert!(!stays_protected(&["default"], &["default", "own"]));
        assert!(stays_protected(&["default"], &["default"]));
        image_cache.release(&fingerprint());
        assert!(image_cache.pending.lock().is_empty(), "it came for nothing");
    }
}
