//! Writes a guest's file so that its old content stays until the new content is complete.
//!
//! ```text
//!   begin --> temporary file beside the destination --> commit --+--> rename, if that changes only the content
//!                              '--> discard                      '--> copy into the existing file
//! ```
//! A rename would detach hard links and drop ACLs and security labels, and it cannot replace a mount point. Files that
//! have or may have any of these are overwritten in place, and keep their inode. If that copy fails, the complete
//! temporary file is kept.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{FileError, FileKind, Files, MAX_LINKS, OpenFile, OpenOptions, SetAttributes, Tree, link_destination};
use crate::secret::random_secret;

/// Start of the names of temporary files.
const TEMPORARY_PREFIX: &str = ".basalt-upload-";
/// Directory for the temporary file if the destination file is writable, but its directory is not.
const FALLBACK_DIRECTORY: &str = "/tmp";
/// Bytes that are copied at once.
const COPY_SIZE: usize = 1 << 20;

/// New content of a file, which the guest does not see yet. It must be committed or discarded.
pub struct Upload {
    /// Access to the files of guests and volumes.
    files: Arc<dyn Files>,
    /// The guest or volume that contains the file.
    tree: Tree,
    /// The destination path, with links in its last component resolved.
    path: PathBuf,
    options: OpenOptions,
    /// The file at `path`, if there is one.
    existing_file: Option<Arc<dyn OpenFile>>,
    temporary_path: PathBuf,
    temporary_file: Arc<dyn OpenFile>,
}

impl std::fmt::Debug for Upload {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Upload").field("path", &self.path).finish_non_exhaustive()
    }
}

impl Upload {
    /// Starts to replace a file, or with `options.append` to extend it. A link at `path` is followed.
    ///
    /// # Errors
    /// The file could not be opened with these options, or the temporary file could not be created.
    pub async fn begin(
        files: Arc<dyn Files>,
        tree: Tree,
        path: &Path,
        options: OpenOptions,
    ) -> Result<Self, FileError> {
        let (path, exists) = follow_links(&*files, tree, path).await?;
        let existing = if exists || options.create_mode.is_none() {
            let non_modifying_options = OpenOptions { truncate: false, create_mode: None, ..options };
            Some(files.open(tree, &path, non_modifying_options).await?)
        } else {
            None
        };
        let name = format!("{TEMPORARY_PREFIX}{}", &random_secret()[..16]);
        let temporary_options = OpenOptions {
            read: true,
            write: true,
            create_mode: Some(0o600),
            exclusive: true,
            ..OpenOptions::default()
        };
        let mut temporary_path = path.with_file_name(&name);
        let temporary_file = match files.open(tree, &temporary_path, temporary_options).await {
            Err(error @ (FileError::Permission | FileError::ReadOnly | FileError::NotFound)) if exists => {
                temporary_path = Path::new(FALLBACK_DIRECTORY).join(&name);
                files.open(tree, &temporary_path, temporary_options).await.map_err(|_| error)?
            }
            result => result?,
        };
        Ok(Upload { files, tree, path, options, existing_file: existing, temporary_path, temporary_file })
    }

    /// Returns the file that takes the new content.
    pub fn new_content_file(&self) -> &Arc<dyn OpenFile> {
        &self.temporary_file
    }

    /// Returns the file that the guest still sees, if there is one.
    pub fn existing_file(&self) -> Option<&Arc<dyn OpenFile>> {
        self.existing_file.as_ref()
    }

    /// Removes the temporary file.
    pub async fn discard(&self) {
        // This fails only if the guest has removed the file, or has become unreachable.
        let _ = self.files.remove_file(self.tree, &self.temporary_path).await;
    }

    /// Makes the new content visible to the guest, and returns the resulting file. An existing file keeps the
    /// attributes that `attributes` does not set.
    ///
    /// # Errors
    /// After an error, the file's content is unchanged, with two exceptions. If overwriting in place fails, the error
    /// names the temporary file, which has the complete new content. If only setting `attributes` fails afterwards, the
    /// file already has the new content.
    pub async fn commit(&self, attributes: SetAttributes) -> Result<Arc<dyn OpenFile>, FileError> {
        // Try the new file owner on the temporary file first, so that a refusal leaves the existing file unchanged.
        if let Err(error) = self.try_new_file_owner(attributes).await {
            self.discard().await;
            return Err(error);
        }
        let Some(existing_file) = &self.existing_file else {
            let rename_result =
                self.rename(SetAttributes { mode: attributes.mode.or(self.options.create_mode), ..attributes }).await;
            if rename_result.is_err() {
                self.discard().await;
            }
            return rename_result.map(|()| Arc::clone(&self.temporary_file));
        };
        let is_replaceable = !self.options.append && self.prepare_replacement(&**existing_file).await;
        if is_replaceable && self.replace(&**existing_file, attributes).await.is_ok() {
            return Ok(Arc::clone(&self.temporary_file));
        }
        self.copy_into(&**existing_file).await?;
        // Sync before the temporary file is removed. Errors are ignored, because the guest agent of a VM does not
        // support syncing a file.
        let _ = existing_file.sync().await;
        self.discard().await;
        // The attributes are set last, since writing clears set-uid bits.
        if attributes != SetAttributes::default() {
            existing_file.set_attributes(attributes).await?;
        }
        Ok(Arc::clone(existing_file))
    }

    async fn try_new_file_owner(&self, attributes: SetAttributes) -> Result<(), FileError> {
        if self.existing_file.is_none() || (attributes.uid.is_none() && attributes.gid.is_none()) {
            return Ok(());
        }
        self.temporary_file
            .set_attributes(SetAttributes { uid: attributes.uid, gid: attributes.gid, ..SetAttributes::default() })
            .await
    }

    /// Makes the new content durable: otherwise a power cut could lose both the old and the new content. Returns
    /// whether the temporary file can be renamed over the existing file.
    async fn prepare_replacement(&self, existing_file: &dyn OpenFile) -> bool {
        // First ask the guest to sync the temporary file, and to give it the extended attributes of the existing file.
        if self.files.prepare_replacement(self.tree, &self.path, &self.temporary_path).await {
            return true;
        }
        // A plain file has only one name and no extended attributes.
        self.temporary_file.sync().await.is_ok()
            && existing_file.has_no_links_or_xattrs().await
            && self.temporary_file.has_no_links_or_xattrs().await
    }

    async fn replace(&self, existing_file: &dyn OpenFile, attributes: SetAttributes) -> Result<(), FileError> {
        let current_attributes = existing_file.attributes().await?;
        // The old attributes are applied before `attributes`, so that a new file owner clears the set-uid bits, as it
        // would on the old file.
        let old_attributes = SetAttributes {
            uid: Some(current_attributes.uid),
            gid: Some(current_attributes.gid),
            mode: Some(current_attributes.mode),
            ..SetAttributes::default()
        };
        self.temporary_file.set_attributes(old_attributes).await?;
        self.rename(attributes).await
    }

    async fn rename(&self, attributes: SetAttributes) -> Result<(), FileError> {
        self.temporary_file.set_attributes(attributes).await?;
        let replace_existing = true;
        self.files.rename(self.tree, &self.temporary_path, &self.path, replace_existing).await
    }

    async fn copy_into(&self, existing_file: &dyn OpenFile) -> Result<(), FileError> {
        let (old_size, new_size) = match self.extend(existing_file).await {
            Ok(sizes) => sizes,
            Err(error) => {
                self.discard().await;
                return Err(error);
            }
        };
        if self.options.append {
            return Ok(());
        }
        let overwrite = async {
            self.copy(existing_file, 0, old_size.min(new_size)).await?;
            if new_size < old_size { truncate(existing_file, new_size).await } else { Ok(()) }
        };
        overwrite.await.map_err(|error| {
            let temporary_path = self.temporary_path.display();
            FileError::Other(format!("{error}: the file is incomplete; restore it from {temporary_path} in the guest"))
        })
    }

    /// Copies the data beyond the old end of the file. This step comes first, because it needs new space and can be
    /// undone. Returns the old and the new size.
    async fn extend(&self, existing_file: &dyn OpenFile) -> Result<(u64, u64), FileError> {
        let old_size = existing_file.attributes().await?.size;
        let new_size = self.temporary_file.attributes().await?.size;
        let start = if self.options.append { 0 } else { old_size };
        if let Err(error) = self.copy(existing_file, start, new_size).await {
            truncate(existing_file, old_size).await?;
            return Err(error);
        }
        Ok((old_size, new_size))
    }

    async fn copy(&self, destination: &dyn OpenFile, start: u64, end: u64) -> Result<(), FileError> {
        let mut offset = start;
        while offset < end {
            let length = usize::try_from(end - offset).unwrap_or(usize::MAX).min(COPY_SIZE);
            let chunk = self.temporary_file.read_at(offset, length).await?;
            if chunk.is_empty() {
                return Err(FileError::Other("the guest has changed the temporary file".into()));
            }
            let next_offset = offset + chunk.len() as u64;
            destination.write_at(offset, chunk).await?;
            offset = next_offset;
        }
        Ok(())
    }
}

async fn truncate(file: &dyn OpenFile, size: u64) -> Result<(), FileError> {
    file.set_attributes(SetAttributes { size: Some(size), ..SetAttributes::default() }).await
}

/// Follows the links in the last component of `path`. Returns the resulting path, and whether it exists.
async fn follow_links(files: &dyn Files, tree: Tree, path: &Path) -> Result<(PathBuf, bool), FileError> {
    let mut path = path.to_owned();
    let follow_symlinks = false;
    for _ in 0..MAX_LINKS {
        match files.stat(tree, &path, follow_symlinks).await {
            Ok(attributes) if attributes.kind == FileKind::Symlink => {
                path = link_destination(&path, &files.readlink(tree, &path).await?);
            }
            Ok(_) => return Ok((path, true)),
            Err(FileError::NotFound) => return Ok((path, false)),
            Err(error) => return Err(error),
        }
    }
    Err(FileError::Loop)
}
