//! Makes an image of a volume: a unified tarball of its root or disk, its templates and new metadata, written straight
//! into the image store. Owner ids are the guest's own. A disk is first packed as qcow2 into a file of its own, because
//! the tarball's header states the length.
//!
//! Left out are sockets, which mean nothing without a listener, and device nodes, which images must not contain.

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

/// A larger metadata file cannot come from an imported image, and is ignored.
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
    /// Replaces the properties of the image that the volume was created from; `None` keeps those.
    pub properties: Option<BTreeMap<String, String>>,
    /// Compression of the tarball.
    pub compression: Compression,
}

impl ImageStore {
    /// Makes an image of a view, which nobody may change meanwhile. `progress` counts bytes of the volume's files. An
    /// image that exists already is made again, with the same result.
    pub async fn publish(
        &self,
        runner: &dyn CommandRunner,
        view: TreeView,
        publication: Publication,
        progress: &Progress,
    ) -> Result<ImageInfo, Error> {
        let mut import = self.begin_import().await?;
        let disk = match disk_of(&view).map_err(|error| Error::io("volume", "look for disk", error))? {
            Some(raw) => {
                let packed = import.temporary_file("disk");
                super::reserve::run_while_space_remains(self.directory(), qcow2::pack(runner, &raw, &packed.0)).await?;
                Some(packed)
            }
            None => None,
        };
        let (chunks, mut receiver) = mpsc::channel(8);
        let progress = progress.clone();
        let pack = spawn_blocking("pack image", move || pack(&view, disk.as_ref(), &publication, &progress, chunks));
        let store = async {
            while let Some(chunk) = receiver.recv().await {
                // Close the channel on failure, or the packer would wait forever for space in it.
                import.write(&chunk).await.inspect_err(|_| receiver.close())?;
            }
            Ok::<_, Error>(())
        };
        let (packed, stored) = tokio::join!(pack, store);
        // If the store is full, packing fails as well: report the cause.
        stored?;
        packed?.map_err(|error| Error::io("volume", "pack image", error))?;
        import.finish(None).await
    }
}

fn pack(
    view: &TreeView,
    disk: Option<&TemporaryFile>,
    publication: &Publication,
    progress: &Progress,
    chunks: mpsc::Sender<bytes::Bytes>,
) -> io::Result<()> {
    let volume = Tree::open(view.volume())?;
    let out = Compressor::new(publication.compression, ChunkWriter::new(chunks))?;
    let mut archive = Archive::new(out);
    let metadata = render_metadata(&volume, publication)?;
    archive.append_file(&generated_entry(METADATA, publication), &dense_layout(metadata.len() as u64), &mut |out| {
        out.write_all(&metadata)
    })?;
    let ids = Unshift::of(view.id_map());
    let mut packer = Packer::new(&mut archive, progress, Fidelity::IMAGE, ids);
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
    archive.finish()?.finish()?.finish()
}

/// An entry that does not come from the guest.
fn generated_entry(path: &str, publication: &Publication) -> Entry {
    let modified = (i64::try_from(publication.created_at.secs()).unwrap_or(0), 0);
    Entry { modified, ..Entry::new(path.into(), Kind::File) }
}

/// What a new image keeps of the metadata of the volume's image.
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
    #[serde(flatten)]
    rest: BTreeMap<String, Value>,
}

/// `metadata.yaml`, written as JSON, which is valid YAML.
fn render_metadata(volume: &Tree, publication: &Publication) -> io::Result<Vec<u8>> {
    let old = match volume.open_file(METADATA) {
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
    let old: InheritedMetadata = super::metadata::from_yaml(&old).unwrap_or_default();
    let mut new = json!({
        "architecture": publication.architecture,
        "creation_date": publication.created_at.secs(),
        "properties": match &publication.properties {
            Some(properties) => json!(properties),
            None => json!(old.properties.unwrap_or_default()),
        },
    });
    if publication.expires_at != Timestamp::NEVER {
        new["expiry_date"] = json!(publication.expires_at.secs());
    }
    if let Some(templates) = old.templates {
        new[TEMPLATES] = json!(templates);
    }
    Ok(serde_json::to_vec_pretty(&new)?)
}

#[cfg(test)]
mod tests;
