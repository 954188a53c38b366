//! An instance's copy of its image's metadata: `metadata.yaml` and `templates/`, in the volume's directory beside the
//! root file system.
//!
//! The API reaches these files through the trait `ImageParts`. A side file is any small file that the agent keeps in
//! that directory. Guests cannot access the directory. Files are replaced atomically: after a crash, either the old or
//! the new one exists.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use basalt_model::{Cluster, InstanceId, PoolName};
use basalt_pools::Pools;
use basalt_port::PortError;
use basalt_port::parts::{ImageParts, MAX_TEMPLATE_SIZE, is_template_name};
use basalt_runtime::spawn_blocking;
use basalt_step::user_error::redact_for_response;
use basalt_storage::confined::Tree;
use basalt_types::image_metadata::{ImageMetadata, MetadataYaml};

const METADATA_FILE: &str = "metadata.yaml";
const TEMPLATES_DIRECTORY: &str = "templates";
/// Directory of rendered templates for the guest agent of a virtual machine.
pub(crate) const RENDERED_DIRECTORY: &str = "rendered";
/// Maximum size of metadata in bytes; larger files are not read.
const MAX_METADATA_BYTES: u64 = 1 << 20;

/// Access to image metadata and templates, through the pools.
#[derive(Debug)]
pub struct VolumeMetadataFiles {
    pub cluster: Arc<dyn Cluster>,
    pub pools: Arc<Pools>,
    /// Directory of the volume, if the caller has already opened the volume. If this field is set, the
    /// `VolumeMetadataFiles` must only be used for the instance with that volume.
    pub opened_directory: Option<PathBuf>,
}

impl VolumeMetadataFiles {
    async fn open_volume_directory(&self, id: InstanceId) -> Result<(PathBuf, PoolName), PortError> {
        let view = self.cluster.view();
        let instance = view.instances.get(&id).ok_or_else(|| PortError::NotFound("Instance".into()))?;
        let pool = view.root_pool(&instance.project, &instance.spec);
        let pool = pool.ok_or_else(|| PortError::Invalid("the instance has no root disk".into()))?;
        if let Some(directory) = &self.opened_directory {
            return Ok((directory.clone(), pool));
        }
        let store = self.pools.get(&pool).map_err(PortError::Unavailable)?;
        let storage_error = |error: basalt_storage::Error| {
            PortError::Internal(redact_for_response(basalt_runtime::error_chain(&error)))
        };
        let attachment = store.volumes.open(id.into()).await.map_err(storage_error)?;
        let attachment =
            attachment.ok_or_else(|| PortError::Conflict("the instance's root volume is not there yet".into()))?;
        Ok((attachment.volume_directory().to_owned(), pool))
    }

    /// Runs `work` on a blocking thread. Its `Tree` gives access to the files below the volume's directory.
    async fn run_in_volume_directory<T: Send + 'static>(
        &self,
        id: InstanceId,
        work: impl FnOnce(&Tree) -> io::Result<T> + Send + 'static,
    ) -> Result<T, PortError> {
        let (directory, pool) = self.open_volume_directory(id).await?;
        let result = spawn_blocking("parts of an image", move || work(&Tree::open(&directory)?)).await;
        result.map_err(|join_error| PortError::Internal(join_error.to_string()))?.map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => PortError::NotFound("Template".into()),
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                PortError::NoSpace(format!("storage pool {pool}: {error}"))
            }
            _ => PortError::Internal(format!("parts of an image: {error}")),
        })
    }
}

impl VolumeMetadataFiles {
    /// Reads a small file that the agent keeps in the volume's directory, beside the root; `None` if it does not exist.
    pub(crate) async fn read_side_file(
        &self,
        id: InstanceId,
        name: &'static str,
    ) -> Result<Option<Vec<u8>>, PortError> {
        let read_if_present = |tree: &Tree| match read(tree, Path::new(name), MAX_METADATA_BYTES) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            other => other.map(Some),
        };
        self.run_in_volume_directory(id, read_if_present).await
    }

    /// Replaces a small file that the agent keeps in the volume's directory.
    pub(crate) async fn write_side_file(
        &self,
        id: InstanceId,
        name: &'static str,
        text: Vec<u8>,
    ) -> Result<(), PortError> {
        self.run_in_volume_directory(id, move |tree| tree.replace(name, &text, 0o600)).await
    }
}

impl VolumeMetadataFiles {
    /// Replaces the rendered templates that a VM's guest agent installs, keyed by template name. A copy of the
    /// metadata, which gives the destination of each, is stored beside them.
    pub(crate) async fn store_rendered_templates(
        &self,
        id: InstanceId,
        files: BTreeMap<String, Vec<u8>>,
    ) -> Result<(), PortError> {
        let metadata = self.read_side_file(id, METADATA_FILE).await?.unwrap_or_default();
        let work = move |tree: &Tree| {
            let directory = Path::new(RENDERED_DIRECTORY);
            if tree.exists(directory)? {
                tree.read_dir(directory)?.iter().try_for_each(|entry| tree.remove(directory.join(&entry.name)))?
            } else {
                tree.mkdir(directory, 0o700)?
            }
            tree.replace(directory.join(METADATA_FILE), &metadata, 0o600)?;
            files.iter().try_for_each(|(name, content)| tree.replace(directory.join(name), content, 0o600))
        };
        self.run_in_volume_directory(id, work).await
    }
}

fn read(tree: &Tree, path: &Path, max_bytes: u64) -> io::Result<Vec<u8>> {
    use std::io::Read as _;
    let mut content = Vec::new();
    let count = tree.open_file(path)?.take(max_bytes + 1).read_to_end(&mut content)?;
    if count as u64 <= max_bytes {
        Ok(content)
    } else {
        Err(io::Error::other(format!("{} is larger than {max_bytes} bytes", path.display())))
    }
}

fn template_path(name: &str) -> Result<PathBuf, PortError> {
    if is_template_name(name) {
        Ok(Path::new(TEMPLATES_DIRECTORY).join(name))
    } else {
        Err(PortError::Invalid(format!("{name:?} is not the name of a template")))
    }
}

#[async_trait]
impl ImageParts for VolumeMetadataFiles {
    async fn metadata(&self, id: InstanceId) -> Result<ImageMetadata, PortError> {
        let Some(text) = self.read_side_file(id, METADATA_FILE).await? else { return Ok(ImageMetadata::default()) };
        let unreadable_error = |reason: String| PortError::Conflict(format!("metadata.yaml cannot be read: {reason}"));
        let text = basalt_runtime::fs::decode_text(&text).map_err(|error| unreadable_error(error.to_string()))?;
        let options = serde_saphyr::options! { coerce_quoted_scalars: true };
        let parse_result = serde_saphyr::from_str_with_options::<MetadataYaml>(&text, options).map(Into::into);
        parse_result.map_err(|error| unreadable_error(error.to_string()))
    }

    async fn set_metadata(&self, id: InstanceId, metadata: ImageMetadata) -> Result<(), PortError> {
        let text = serde_saphyr::to_string(&metadata).map_err(|error| PortError::Invalid(error.to_string()))?;
        // Parse the text again: an error now is better than metadata that cannot be read later.
        let parsed_metadata = serde_saphyr::from_str::<MetadataYaml>(&text).map(ImageMetadata::from);
        if parsed_metadata.map_err(|error| PortError::Invalid(error.to_string()))? != metadata {
            return Err(PortError::Invalid("the metadata cannot be written as YAML".into()));
        }
        self.write_side_file(id, METADATA_FILE, text.into_bytes()).await
    }

    async fn templates(&self, id: InstanceId) -> Result<Vec<String>, PortError> {
        let listing = self.run_in_volume_directory(id, |tree| {
            if tree.exists(TEMPLATES_DIRECTORY)? { tree.read_dir(TEMPLATES_DIRECTORY) } else { Ok(Vec::new()) }
        });
        let entries = listing.await?;
        let mut names: Vec<String> = entries.iter().filter_map(|e| Some(e.name.to_str()?.to_owned())).collect();
        names.retain(|name| is_template_name(name));
        names.sort();
        Ok(names)
    }

    async fn template(&self, id: InstanceId, name: &str) -> Result<Vec<u8>, PortError> {
        let path = template_path(name)?;
        self.run_in_volume_directory(id, move |tree| read(tree, &path, MAX_TEMPLATE_SIZE as u64)).await
    }

    async fn set_template(&self, id: InstanceId, name: &str, content: Vec<u8>) -> Result<(), PortError> {
        let path = template_path(name)?;
        let write = move |tree: &Tree| {
            if !tree.exists(TEMPLATES_DIRECTORY)? {
                tree.mkdir(TEMPLATES_DIRECTORY, 0o700)?;
            }
            tree.replace(&path, &content, 0o600)
        };
        self.run_in_volume_directory(id, write).await
    }

    async fn remove_template(&self, id: InstanceId, name: &str) -> Result<(), PortError> {
        let path = template_path(name)?;
        self.run_in_volume_directory(id, move |tree| tree.remove(&path)).await
    }
}
