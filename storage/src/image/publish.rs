//! Publishes a volume as an image: a unified tarball with its root file system or disk, its templates and new metadata,
//! written directly into the image store. User and group ids are written as the guest sees them. A disk is first packed
//! as qcow2 into a temporary file, because the tar header must state its length.
//!
//! Sockets are skipped, because they are useless without a listening process. So are device nodes, which images must
//! not contain.

pub mod output;

use std::collections::BTreeMap;
use std::fs::File;
use std::io;

use basalt_model::Timestamp;
use basalt_model::image::Compression;
use basalt_runtime::{CommandRunner, spawn_blocking};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use self::output::{ChunkWriter, Compressor};
use super::archive::{Archive, Entry, Kind};
use super::metadata::Properties;
use super::pack::{Fidelity, Packer, dense_layout};
use super::rules::{METADATA, PACKED_DISK, ROOTFS, TEMPLATES};
use super::store::TemporaryFile;
use super::{ImageInfo, ImageStore, qcow2};
use crate::confined::Tree;
use crate::shift::Unshift;
use crate::{Error, Progress, TreeView, disk_of};

/// The maximum size of the volume's `metadata.yaml`. A larger file cannot come from an imported image, and is ignored.
const MAX_METADATA_BYTES: u64 = 1 << 20;

/// Description of an image to be made.
#[derive(Debug, Clone, Default)]
pub struct Publication {
    /// The kernel's name for the architecture.
    pub architecture: String,
    /// When the image was created.
    pub created_at: Timestamp,
    /// When the image expires; never if zero.
    pub expires_at: Timestamp,
    /// Replaces the properties of the image that the volume was created from; `None` keeps its properties.
    pub properties: Option<BTreeMap<String, String>>,
    /// Compression of the tarball.
    pub compression: Compression,
}

impl ImageStore {
    /// Makes an image of the volume or snapshot in `view`, which must not change meanwhile. `progress` counts the bytes
    /// of the volume's files. An image that already exists is made again, with the same result.
    pub async fn publish(
        &self,
        runner: &dyn CommandRunner,
        view: TreeView,
        publication: Publication,
        progress: &Progress,
    ) -> Result<ImageInfo, Error> {
        let mut import = self.begin_import().await?;
        let disk = match disk_of(&view).map_err(|error| Error::io("volume", "look for disk", error))? {
            Some(raw_disk) => {
                let packed_disk = import.temporary_file("disk");
                super::reserve::run_while_space_remains(
                    self.directory(),
                    qcow2::pack(runner, &raw_disk, &packed_disk.0),
                )
                .await?;
                Some(packed_disk)
            }
            None => None,
        };
        let (chunks, mut receiver) = mpsc::channel(8);
        let progress = progress.clone();
        let pack_task =
            spawn_blocking("pack image", move || pack(&view, disk.as_ref(), &publication, &progress, chunks));
        let store_chunks = async {
            while let Some(chunk) = receiver.recv().await {
                // Close the channel on failure, or the packer would wait forever for space in it.
                import.write(&chunk).await.inspect_err(|_| receiver.close())?;
            }
            Ok::<_, Error>(())
        };
        let (pack_result, store_result) = tokio::join!(pack_task, store_chunks);
        // If writing to the image store fails, packing fails as a consequence, so the store's error is reported first.
        store_result?;
        pack_result?.map_err(|error| Error::io("volume", "pack image", error))?;
        let expected_fingerprint = None;
        import.finish(expected_fingerprint).await
    }
}

fn pack(
    view: &TreeView,
    disk: Option<&TemporaryFile>,
    publication: &Publication,
    progress: &Progress,
    chunks: mpsc::Sender<bytes::Bytes>,
) -> io::Result<()> {
    let volume = Tree::open(view.volume_directory())?;
    let out = Compressor::new(publication.compression, ChunkWriter::new(chunks))?;
    let mut archive = Archive::new(out);
    let metadata = render_metadata(&volume, publication)?;
    archive.append_file(&generated_entry(METADATA, publication), &dense_layout(metadata.len() as u64), &mut |out| {
        out.write_all(&metadata)
    })?;
    // Translates the host's user and group ids of files to the ids that the guest sees.
    let id_translation = Unshift::of(view.id_map());
    // `Fidelity::IMAGE` omits what is not valid in every guest, such as device nodes and `chattr` flags.
    let mut packer = Packer::new(&mut archive, progress, Fidelity::IMAGE, id_translation);
    match disk {
        None => packer.pack_tree(&volume, ROOTFS, ROOTFS)?,
        Some(disk) => {
            let file = File::open(&disk.0)?;
            let size = file.metadata()?.len();
            packer.pack_file(&generated_entry(PACKED_DISK, publication), &file, &dense_layout(size))?;
        }
    }
    if volume.exists(TEMPLATES)? {
        let mut packer = Packer::new(&mut archive, progress, Fidelity::IMAGE, Unshift::of(None));
        packer.pack_tree(&volume, TEMPLATES, TEMPLATES)?;
    }
    // Finishes the tar archive, then the compressor, then the chunk writer.
    archive.finish()?.finish()?.finish()
}

/// Returns the tar entry for a file that is generated for the image, instead of being copied from the volume.
fn generated_entry(path: &str, publication: &Publication) -> Entry {
    // Seconds and nanoseconds.
    let modified = (i64::try_from(publication.created_at.secs()).unwrap_or(0), 0);
    Entry { modified, ..Entry::new(path.into(), Kind::File) }
}

/// The metadata that a new image inherits from the image that the volume was created from.
#[derive(Default, Deserialize)]
#[serde(default)]
struct InheritedMetadata {
    properties: Option<Properties>,
    templates: Option<BTreeMap<String, Template>>,
}

#[derive(Serialize, Deserialize)]
struct Template {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    properties: Option<Properties>,
    /// All other keys of the template, which are copied unchanged.
    #[serde(flatten)]
    rest: BTreeMap<String, Value>,
}

/// `metadata.yaml`, written as JSON, which is valid YAML.
fn render_metadata(volume: &Tree, publication: &Publication) -> io::Result<Vec<u8>> {
    let old_text = match volume.open_file(METADATA) {
        Ok(mut file) if file.metadata()?.len() <= MAX_METADATA_BYTES => {
            let mut bytes = Vec::new();
            io::Read::read_to_end(&mut file, &mut bytes)?;
            basalt_runtime::fs::decode_text(&bytes)?
        }
        Ok(_) => String::new(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        Err(error) => return Err(error),
    };
    // Invalid or missing metadata has nothing to keep.
    let inherited: InheritedMetadata = super::metadata::from_yaml(&old_text).unwrap_or_default();
    let mut new_metadata = json!({
        "architecture": publication.architecture,
        "creation_date": publication.created_at.secs(),
        "properties": match &publication.properties {
            Some(properties) => json!(properties),
            None => json!(inherited.properties.unwrap_or_default()),
        },
    });
    if publication.expires_at != Timestamp::NEVER {
        new_metadata["expiry_date"] = json!(publication.expires_at.secs());
    }
    if let Some(templates) = inherited.templates {
        new_metadata[TEMPLATES] = json!(templates);
    }
    Ok(serde_json::to_vec_pretty(&new_metadata)?)
}

#[cfg(test)]
mod tests;
