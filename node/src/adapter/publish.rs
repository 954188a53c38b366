//! Creates images of instances that this member owns.

use std::time::Duration;

use basalt_model::Fingerprint;
use basalt_model::instance::Instance;
use basalt_port::PortError;
use basalt_port::image::{ImageFacts, PublishRequest};
use basalt_remote::image_facts::to_image_facts;
use basalt_step::port_error::from_storage_error;
use basalt_storage::image::{ImageInfo, Publication};
use basalt_storage::{Point, Progress, TreeView};

use super::images::NodeImages;

/// Time between two progress reports.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

impl NodeImages {
    /// Creates the image. Fails if the instance was started in the meantime: its files would not be from a single point
    /// in time.
    pub(super) async fn create_from_instance(
        &self,
        request: PublishRequest,
        report_progress: &(dyn Fn(u64) + Send + Sync),
    ) -> Result<ImageFacts, PortError> {
        let instance = self.instance(&request)?;
        let running_error = || PortError::Conflict("Cannot export a running instance as an image".into());
        if request.snapshot.is_none() && !is_stopped(&instance) {
            return Err(running_error());
        }
        let pool = self.cluster.view().root_pool(&instance.project, &instance.spec);
        let pool = pool.ok_or_else(|| PortError::Invalid("the instance has no root disk".into()))?;
        let store = self.pools.get(&pool).map_err(PortError::Unavailable)?;
        let point = request.snapshot.map_or(Point::Now, Point::Snapshot);
        let tree = store.snapshots.view(instance.id.into(), point).await.map_err(from_storage_error)?;
        let info = self.pack(tree, &instance, &request, report_progress).await?;
        // Every user request to start or stop changes `instance.desired_run`. The comparison therefore also detects an
        // instance that was started and stopped again during the packing.
        if request.snapshot.is_none() && self.instance(&request)?.desired_run != instance.desired_run {
            self.discard(&info.fingerprint).await?;
            return Err(running_error());
        }
        // If the snapshot was deleted during the read, files are missing from the image without any error.
        if let Some(snapshot) = request.snapshot
            && !store.snapshots.list(instance.id.into()).await.map_err(from_storage_error)?.contains(&snapshot)
        {
            self.discard(&info.fingerprint).await?;
            return Err(PortError::Conflict("the snapshot was deleted in the meantime".into()));
        }
        // Keep the cache's cleanup from removing the files before the image is added to a project.
        self.image_cache.protect(info.fingerprint.clone(), &self.cluster.view());
        Ok(to_image_facts(info))
    }

    /// Packs the files of `tree`, a read-only view of the root volume or its snapshot, into an image in the image
    /// cache.
    async fn pack(
        &self,
        tree: TreeView,
        instance: &Instance,
        request: &PublishRequest,
        report_progress: &(dyn Fn(u64) + Send + Sync),
    ) -> Result<ImageInfo, PortError> {
        let publication = Publication {
            architecture: instance.spec.architecture.clone(),
            created_at: request.created_at,
            expires_at: request.expires_at,
            properties: request.properties.clone(),
            compression: request.compression,
        };
        let progress = Progress::new();
        let mut packing = Box::pin(self.image_cache.store.publish(self.pools.runner(), tree, publication, &progress));
        loop {
            // `packing` is polled again after each report, so it continues where it was.
            tokio::select! {
                result = &mut packing => return result.map_err(from_storage_error),
                () = tokio::time::sleep(PROGRESS_INTERVAL) => report_progress(progress.done_and_total().0),
            }
        }
    }

    /// Removes the files of a discarded image, unless another image has the same files.
    async fn discard(&self, fingerprint: &Fingerprint) -> Result<(), PortError> {
        match self.cluster.view().image_with_fingerprint(fingerprint) {
            Some(_) => Ok(()),
            None => self.image_cache.store.remove(fingerprint).await.map_err(from_storage_error),
        }
    }

    fn instance(&self, request: &PublishRequest) -> Result<Instance, PortError> {
        let view = self.cluster.view();
        view.instances.get(&request.instance).cloned().ok_or_else(|| PortError::NotFound("Instance".into()))
    }
}

fn is_stopped(instance: &Instance) -> bool {
    !instance.is_running_or_frozen() && instance.is_settled()
}
