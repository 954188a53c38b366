//! Scratch space: temporary exports for images that are being built or read. An image here is the block image that
//! holds a volume in the shared pool, and an export presents such an image as a device on this host. Closing an export
//! is asynchronous and cannot run in `Drop`, so dropped exports are closed by the next call of `sweep_scratch`.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use basalt_runtime::fs;
use basalt_storage::Error;
use parking_lot::Mutex;

use crate::export::Export;
use crate::{SharedPool, random_suffix};

#[derive(Debug, Default)]
pub(crate) struct ScratchRegistry {
    /// Images that do not belong to a volume yet. The garbage collection of unused images skips them.
    building_images: Mutex<BTreeSet<String>>,
    dropped: Mutex<Vec<DroppedScratch>>,
    sweep_lock: tokio::sync::Mutex<()>,
}

#[derive(Debug, Clone)]
struct DroppedScratch {
    directory: PathBuf,
    images: Vec<String>,
}

impl ScratchRegistry {
    pub(crate) fn is_building(&self, image: &str) -> bool {
        self.building_images.lock().contains(image)
    }
}

/// A directory for one temporary export, and the images that are being built through it.
#[derive(Debug)]
pub(crate) struct Scratch {
    pub(crate) pool: Arc<SharedPool>,
    directory: PathBuf,
    /// Images that are removed after this value is dropped.
    images: Vec<String>,
}

impl Scratch {
    pub(crate) fn new(pool: &SharedPool) -> Self {
        Scratch {
            pool: pool.arc(),
            directory: pool.local_directory.join("tmp").join(random_suffix()),
            images: Vec::new(),
        }
    }

    pub(crate) fn export(&self) -> Export<'_> {
        self.pool.export_in(self.directory.clone())
    }

    /// Takes ownership of an image that is about to be created.
    pub(crate) fn add_image(&mut self, image: &str) {
        self.pool.scratch.building_images.lock().insert(image.to_owned());
        self.images.push(image.to_owned());
    }

    /// Keeps the images from being removed with this value, and leaves them to their volume's garbage collection. Call
    /// this before writing the volume's metadata that refers to the images, because even a write that reports an error
    /// may have taken effect.
    pub(crate) fn disown_images(&mut self) {
        let images = std::mem::take(&mut self.images);
        self.pool.scratch.building_images.lock().retain(|image| !images.contains(image));
    }

    /// Takes ownership of the images of `other`.
    pub(crate) fn adopt_images(&mut self, other: &mut Scratch) {
        self.images.append(&mut other.images);
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let dropped_scratch = DroppedScratch { directory: self.directory.clone(), images: self.images.clone() };
        self.disown_images();
        self.pool.scratch.dropped.lock().push(dropped_scratch);
    }
}

impl SharedPool {
    fn export_in(&self, directory: PathBuf) -> Export<'_> {
        Export { backend: &*self.backend, volume_directory: directory.join("volume"), directory }
    }

    /// Queues the temporary directories of an earlier process for the next sweep. The corresponding images are left to
    /// the garbage collection of their volumes.
    pub(crate) fn adopt_scratch(&self) -> Result<(), Error> {
        let entries =
            fs::read_dir(self.local_directory.join("tmp")).map_err(|error| self.backend.io_error("open", error))?;
        let leftovers = entries.flatten().map(|entry| DroppedScratch { directory: entry.path(), images: Vec::new() });
        self.scratch.dropped.lock().extend(leftovers);
        Ok(())
    }

    /// Closes and removes the dropped exports. Failures are retried by the next sweep.
    pub(crate) async fn sweep_scratch(&self) {
        let _guard = self.scratch.sweep_lock.lock().await;
        let dropped_scratches = self.scratch.dropped.lock().clone();
        for dropped_scratch in dropped_scratches {
            match self.remove_scratch(&dropped_scratch).await {
                Ok(()) => self.scratch.dropped.lock().retain(|entry| entry.directory != dropped_scratch.directory),
                Err(error) => tracing::debug!(%error, "cannot remove a temporary image yet"),
            }
        }
    }

    async fn remove_scratch(&self, dropped_scratch: &DroppedScratch) -> Result<(), Error> {
        let export = self.export_in(dropped_scratch.directory.clone());
        export.force_close().await?;
        export.remove().await?;
        // Reverse order removes clones before their parents.
        for image in dropped_scratch.images.iter().rev() {
            self.backend.remove_image(image).await?;
        }
        Ok(())
    }
}
