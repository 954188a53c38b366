//! Unpacked instance images in a shared pool.
//!
//! The data of an instance image is in a backend image, which is an RBD image or a file in the shared storage. Volumes
//! are cloned from the only snapshot of that backend image. Each instance image also has a register, a key-value store
//! in the shared storage, with a manifest that names the backend image. A draft is a backend image under construction,
//! which no manifest names yet. Members that unpack the same instance image at once each add a complete copy.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use async_trait::async_trait;
use basalt_model::{Epoch, Fingerprint, SnapshotId};
use basalt_runtime::fs;
use basalt_storage::confined::{Tree, Visit};
use basalt_storage::image::{ImageFiles, Limits, UnpackJob, reserve, unpack};
use basalt_storage::{Content, Error, Images, Progress, disk};
use uuid::Uuid;

use crate::SharedPool;
use crate::backend::Backend;
use crate::draft::{Draft, make_empty_directory};
use crate::manifest::{Manifest, Version, image_epoch, snapshot_name};
use crate::register::{self, Entry, Key, Register};
use crate::scratch::Scratch;

const BASE_SNAPSHOT: SnapshotId = SnapshotId(Uuid::nil());
const REGISTER_PREFIX: &str = "img.";

fn image_register<'a>(backend: &'a dyn Backend, fingerprint: &Fingerprint) -> Register<'a> {
    Register { backend, name: format!("{REGISTER_PREFIX}{fingerprint}") }
}

/// Returns the fingerprints of the unpacked images among these backend image names.
pub(crate) fn fingerprints(images: &[String]) -> BTreeSet<Fingerprint> {
    let parse_fingerprint =
        |image: &String| Fingerprint::new(image.strip_prefix(REGISTER_PREFIX)?.split_once('.')?.0).ok();
    images.iter().filter_map(parse_fingerprint).collect()
}

pub(crate) async fn destroy(backend: &dyn Backend, fingerprint: &Fingerprint) -> Result<(), Error> {
    // List before removing the register, so that a copy that another member registers concurrently is not removed.
    let images = backend.list_images().await?;
    let register = image_register(backend, fingerprint);
    register.destroy().await?;
    // `image_epoch` parses the name of a backend image, and succeeds only if the name belongs to this register.
    for image in images.iter().filter(|image| image_epoch(&register.name, image).is_some()) {
        backend.remove_image(image).await?;
    }
    Ok(())
}

/// Returns the size of an ext4 file system that can hold the files of a directory. An eighth and 128 MiB are added, to
/// leave room for a journal that also suits the file system after it has been enlarged. Does blocking I/O.
fn file_system_size_for(directory: &Path) -> io::Result<u64> {
    // The default bytes-per-inode ratio of ext4.
    const BYTES_PER_INODE: u64 = 16 << 10;
    let mut bytes: u64 = 0;
    Tree::open(directory)?.walk(&mut |_, node, visit| -> io::Result<()> {
        if matches!(visit, Visit::Enter) {
            bytes = bytes.saturating_add(node.attributes().allocated_bytes + BYTES_PER_INODE);
        }
        Ok(())
    })?;
    Ok(bytes.saturating_add(bytes / 8 + (128 << 20)))
}

impl SharedPool {
    pub(crate) async fn clone_image(&self, fingerprint: &Fingerprint, draft: &mut Draft) -> Result<(), Error> {
        let register = image_register(&*self.backend, fingerprint);
        let origin = format!("image {fingerprint}");
        let keys = register.list_keys().await?;
        let clone_result = match register.read_manifest(&keys).await? {
            Some(manifest) => {
                disk::check_content(manifest.content, draft.content, &origin)?;
                draft
                    .clone_snapshot(&register, &manifest.current_state, &snapshot_name(BASE_SNAPSHOT, manifest.epoch))
                    .await
            }
            None => Err(Error::not_found(format!("{origin} in {}", self.backend.error_context()))),
        };
        if matches!(clone_result, Err(Error::NotFound { .. })) {
            // The backend image is missing if the image was removed, or the agent was killed, while the image was being
            // registered. Remove the manifest, so that the next request unpacks the image again.
            register.remove(register::latest_manifest_key(&keys).into_iter().collect()).await?;
        }
        clone_result
    }

    /// Unpacks an instance image on the host, where its size and content type are determined, and writes it into a
    /// draft.
    async fn unpack(&self, register_name: String, files: &ImageFiles, progress: &Progress) -> Result<Draft, Error> {
        let backend = &*self.backend;
        // A `Scratch` is a temporary working area on this host; `export` returns its local paths.
        let scratch = Scratch::new(self);
        let staging_directory = scratch.export().volume_directory;
        make_empty_directory(backend, &staging_directory).await?;
        let limits = Limits { max_bytes: reserve::bytes_above_reserve(&staging_directory).await?, ..Limits::default() };
        let job =
            UnpackJob { error_context: "the state directory", files, target: &staging_directory, limits, progress };
        unpack::unpack(backend.runner(), job).await?;
        let content = if fs::exists(staging_directory.join(disk::DISK_FILE)) { Content::Block } else { Content::Files };
        let mut draft = Draft::new(self, register_name, Epoch::default(), content);
        if content == Content::Block {
            let draft_directory = draft.export().volume_directory;
            make_empty_directory(backend, &draft_directory).await?;
            backend.run_blocking("unpack image", move || std::fs::rename(staging_directory, draft_directory)).await?;
            draft.upload_disk_file().await?;
        } else {
            let directory_to_measure = staging_directory.clone();
            draft
                .copy_directory(
                    staging_directory,
                    backend.run_blocking("measure image", move || file_system_size_for(&directory_to_measure)).await?,
                )
                .await?;
        }
        Ok(draft)
    }
}

#[async_trait]
impl Images for SharedPool {
    async fn has(&self, fingerprint: &Fingerprint) -> Result<bool, Error> {
        Ok(register::latest_manifest_key(&image_register(&*self.backend, fingerprint).list_keys().await?).is_some())
    }

    async fn ensure(&self, fingerprint: &Fingerprint, files: &ImageFiles, progress: &Progress) -> Result<(), Error> {
        if self.has(fingerprint).await? {
            return Ok(());
        }
        let register = image_register(&*self.backend, fingerprint);
        let store_image = async {
            let mut draft = self.unpack(register.name.clone(), files, progress).await?;
            // The second argument is the id of the snapshot's content. A state says where that content is stored.
            let current_state = draft.snapshot(BASE_SNAPSHOT, BASE_SNAPSHOT.into()).await?.state;
            if self.has(fingerprint).await? {
                return Ok(());
            }
            draft.prepare_commit(&register, vec![&current_state]).await?;
            let epoch = Epoch::default();
            let content = draft.content;
            let manifest = Manifest {
                version: Version::CURRENT,
                epoch,
                is_custom_volume: false,
                content,
                // True would mean that QEMU connects to the shared storage itself, instead of opening a local device.
                is_opened_by_qemu: false,
                current_state,
                snapshots: Vec::new(),
            };
            let json =
                serde_json::to_vec(&manifest).map_err(|error| self.backend.io_error("store image", error.into()))?;
            // The manifest gets a random sequence number, so that members that store the image concurrently do not
            // overwrite each other's manifests. The manifest with the highest number is the one in use.
            register.put(&Key { epoch, entry: Entry::Manifest(Uuid::new_v4().as_u64_pair().0) }, &json).await
        };
        let result = Box::pin(store_image).await;
        // Removes what dropped drafts and scratch areas have left.
        self.sweep_scratch().await;
        result
    }

    async fn destroy(&self, fingerprint: &Fingerprint) -> Result<(), Error> {
        destroy(&*self.backend, fingerprint).await
    }

    async fn list(&self) -> Result<Vec<Fingerprint>, Error> {
        Ok(fingerprints(&self.backend.list_images().await?).into_iter().collect())
    }
}
