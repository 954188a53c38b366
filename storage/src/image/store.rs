//! The image archives of this member, by fingerprint. As in Incus, an image is either unified (one tarball) or split (a
//! metadata tarball and a separate root file system, "the root").
//!
//! ```text
//! <dir>/<fingerprint>           metadata tarball, or the whole of a unified image
//! <dir>/<fingerprint>.rootfs    root of a split image
//! <dir>/import-*                uploads in progress; leftovers of a crash are removed on first use
//! ```
//!
//! An archive is renamed into place only after it is complete, hashed, validated and synced. The root file system is
//! renamed first, because an image counts as existing once its metadata file exists. The same bytes may be imported
//! again, for another project, but only if they are split into files in the same way.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use basalt_model::image::Format;
use basalt_model::instance::Kind;
use basalt_model::{Fingerprint, Timestamp};
use basalt_runtime::{fs, spawn_blocking};
use sha2::{Digest, Sha256};
use tokio::io::AsyncWriteExt;
use tokio::sync::OnceCell;

use super::{ImageFiles, Limits, reserve, scan};
use crate::Error;

const IMPORT_PREFIX: &str = "import-";

/// Result of an import.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageInfo {
    /// SHA-256 of the metadata's bytes followed by the root's, or of the unified file.
    pub fingerprint: Fingerprint,
    /// Total size of its files in bytes.
    pub size: u64,
    /// Unified or split.
    pub format: Format,
    /// The kernel's name for the architecture.
    pub architecture: String,
    /// Container, or virtual machine when its root is a disk image.
    pub kind: Kind,
    /// Properties from the image's metadata.
    pub properties: BTreeMap<String, String>,
    /// When the image was created.
    pub creation_date: Timestamp,
    /// When the image expires; never if zero.
    pub expiry: Timestamp,
}

/// The image archives of one cluster member. Clones share the store.
#[derive(Debug, Clone)]
pub struct ImageStore {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    dir: PathBuf,
    /// Set once the directory exists and the leftovers of a crash have been removed.
    ready: OnceCell<()>,
    /// Number of imports started, which gives each temporary file a unique name.
    import_count: AtomicU64,
}

impl ImageStore {
    /// A store in `dir`, which is created on first use. Only one process at a time may use it.
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        let inner = Inner { dir: dir.into(), ready: OnceCell::new(), import_count: AtomicU64::new(0) };
        ImageStore { inner: Arc::new(inner) }
    }

    /// Starts an upload: metadata (or the unified file) first, then, after [`Import::start_rootfs`], the root.
    pub async fn begin_import(&self) -> Result<Import, Error> {
        self.prepare().await?;
        let number = self.inner.import_count.fetch_add(1, Ordering::Relaxed);
        let temp = self.inner.dir.join(format!("{IMPORT_PREFIX}{}-{number}", std::process::id()));
        let file = create_upload_file(&temp).await?;
        let metadata = TemporaryFile(temp);
        Ok(Import {
            store: self.clone(),
            hash: Sha256::new(),
            size: 0,
            reserve_meter: reserve::ReserveMeter::new(self.directory()),
            file,
            metadata,
            rootfs: None,
        })
    }

    /// The archives of an image, if this member holds it.
    pub async fn get(&self, fingerprint: &Fingerprint) -> Result<Option<ImageFiles>, Error> {
        let files = self.file_paths(fingerprint);
        let exists = |path: PathBuf| async move {
            tokio::fs::try_exists(&path).await.map_err(|error| io_error(&path, "look for archive", error))
        };
        if !exists(files.metadata.clone()).await? {
            return Ok(None);
        }
        let rootfs = match files.rootfs {
            Some(path) if exists(path.clone()).await? => Some(path),
            Some(_) | None => None,
        };
        Ok(Some(ImageFiles { metadata: files.metadata, rootfs }))
    }

    /// Removes an image's archives. Succeeds if they do not exist.
    pub async fn remove(&self, fingerprint: &Fingerprint) -> Result<(), Error> {
        let files = self.file_paths(fingerprint);
        for path in std::iter::once(files.metadata).chain(files.rootfs) {
            match tokio::fs::remove_file(&path).await {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(io_error(&path, "remove archive", error));
                }
                Ok(()) | Err(_) => {}
            }
        }
        Ok(())
    }

    /// Every image that this member holds.
    pub async fn list(&self) -> Result<Vec<Fingerprint>, Error> {
        self.prepare().await?;
        let dir = self.inner.dir.clone();
        let names = spawn_blocking("list images", move || list_names(&dir)).await??;
        Ok(names.into_iter().filter_map(|name| Fingerprint::new(name).ok()).collect())
    }

    /// The directory of the archives.
    pub fn directory(&self) -> &Path {
        &self.inner.dir
    }

    fn file_paths(&self, fingerprint: &Fingerprint) -> ImageFiles {
        let metadata = self.inner.dir.join(fingerprint.as_str());
        let rootfs = Some(self.inner.dir.join(format!("{fingerprint}.rootfs")));
        ImageFiles { metadata, rootfs }
    }

    async fn prepare(&self) -> Result<(), Error> {
        let dir = self.inner.dir.clone();
        let initialize = || async { spawn_blocking("sweep images", move || create_or_clean_directory(&dir)).await? };
        self.inner.ready.get_or_try_init(initialize).await.copied()
    }
}

/// An upload in progress. Dropping it removes what was written.
#[derive(Debug)]
pub struct Import {
    store: ImageStore,
    hash: Sha256,
    size: u64,
    /// Stops the upload before it uses the reserve of the file system.
    reserve_meter: reserve::ReserveMeter,
    file: tokio::fs::File,
    /// The metadata tarball or unified image, which `finish` renames into place.
    metadata: TemporaryFile,
    rootfs: Option<TemporaryFile>,
}

impl Import {
    /// Appends bytes to the part (metadata or root) that is being uploaded.
    pub async fn write(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.hash.update(bytes);
        self.size += bytes.len() as u64;
        self.reserve_meter.check_write(bytes.len() as u64).await?;
        self.file.write_all(bytes).await.map_err(|error| io_error(&self.store.inner.dir, "write upload", error))
    }

    /// Ends the metadata part; the root follows.
    pub async fn start_rootfs(&mut self) -> Result<(), Error> {
        if self.rootfs.is_some() {
            return Err(Error::invalid("image", "has two roots"));
        }
        self.close_part().await?;
        let mut name = self.metadata.0.clone().into_os_string();
        name.push(".rootfs");
        let temp = PathBuf::from(name);
        self.file = create_upload_file(&temp).await?;
        self.rootfs = Some(TemporaryFile(temp));
        Ok(())
    }

    /// Returns a path for an additional temporary file in the store's directory. The file is not part of the image.
    pub(super) fn temporary_file(&self, extension: &str) -> TemporaryFile {
        TemporaryFile(self.metadata.0.with_extension(extension))
    }

    /// Number of bytes uploaded so far.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Checks the whole image and adds it to the store. If `expected` is given, any other fingerprint is refused.
    pub async fn finish(mut self, expected: Option<&Fingerprint>) -> Result<ImageInfo, Error> {
        self.close_part().await?;
        let digest: String = self.hash.finalize_reset().iter().map(|byte| format!("{byte:02x}")).collect();
        let fingerprint = Fingerprint::new(digest).map_err(|error| Error::invalid("image", error.to_string()))?;
        if let Some(expected) = expected
            && *expected != fingerprint
        {
            return Err(Error::invalid("image", format!("has fingerprint {fingerprint}, not {expected}")));
        }
        let rootfs = self.rootfs.as_ref().map(|rootfs| rootfs.0.clone());
        let files = ImageFiles { metadata: self.metadata.0.clone(), rootfs };
        let scan_result = spawn_blocking("read image", move || scan::scan_image(&files, &Limits::default())).await??;
        self.check_split(&fingerprint).await?;
        self.install(&fingerprint).await?;
        Ok(ImageInfo {
            fingerprint,
            size: self.size,
            format: if self.rootfs.is_some() { Format::Split } else { Format::Unified },
            architecture: scan_result.metadata.architecture,
            kind: scan_result.kind,
            properties: scan_result.metadata.properties,
            creation_date: scan_result.metadata.creation_date,
            expiry: scan_result.metadata.expiry,
        })
    }

    /// Flushes and syncs the file (metadata or root) that is being uploaded.
    async fn close_part(&mut self) -> Result<(), Error> {
        let sync_file = async {
            self.file.flush().await?;
            self.file.sync_all().await
        };
        sync_file.await.map_err(|error| io_error(&self.store.inner.dir, "sync upload", error))
    }

    /// Refuses an upload that splits the bytes of an existing image differently. The fingerprint covers only the
    /// concatenated bytes, so installing the upload would corrupt that image.
    async fn check_split(&self, fingerprint: &Fingerprint) -> Result<(), Error> {
        let Some(existing) = self.store.get(fingerprint).await? else { return Ok(()) };
        let file_size = |path: PathBuf| async move {
            let result = tokio::fs::metadata(&path).await;
            result.map(|metadata| metadata.len()).map_err(|error| io_error(&path, "look at archive", error))
        };
        let is_split_alike = existing.rootfs.is_some() == self.rootfs.is_some()
            && file_size(existing.metadata).await? == file_size(self.metadata.0.clone()).await?;
        if is_split_alike { Ok(()) } else { Err(Error::invalid("image", "exists already, split into other files")) }
    }

    async fn install(&self, fingerprint: &Fingerprint) -> Result<(), Error> {
        let target = self.store.file_paths(fingerprint);
        let moves: Vec<_> = self.rootfs.iter().zip(target.rootfs).map(|(from, to)| (from.0.clone(), to)).collect();
        let moves: Vec<_> = moves.into_iter().chain([(self.metadata.0.clone(), target.metadata)]).collect();
        let dir = self.store.inner.dir.clone();
        let install = move || {
            for (from, to) in &moves {
                fs::rename(from, to)?;
            }
            File::open(&dir)?.sync_all()
        };
        let result = spawn_blocking("store image", install).await?;
        result.map_err(|error| io_error(&self.store.inner.dir, "store image", error))
    }
}

/// A file that is removed on drop, or after a crash when the store is used next.
#[derive(Debug)]
pub(super) struct TemporaryFile(pub(super) PathBuf);

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        // This blocks the async runtime's thread, which is acceptable for a single unlink.
        match fs::remove_file(&self.0) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(path = %self.0.display(), %error, "temporary file not removed");
            }
            Ok(()) | Err(_) => {}
        }
    }
}

async fn create_upload_file(path: &Path) -> Result<tokio::fs::File, Error> {
    let mut options = tokio::fs::OpenOptions::new();
    options.write(true).create_new(true).mode(0o600);
    options.open(path).await.map_err(|error| io_error(path, "create upload", error))
}

fn list_names(dir: &Path) -> Result<Vec<String>, Error> {
    let read_names = || -> io::Result<Vec<String>> {
        fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
    };
    read_names().map_err(|error| io_error(dir, "list images", error))
}

/// Creates the directory if necessary. Removes uploads that a crash interrupted, and roots without metadata.
fn create_or_clean_directory(dir: &Path) -> Result<(), Error> {
    use std::os::unix::fs::DirBuilderExt;
    let result = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir);
    result.map_err(|error| io_error(dir, "create directory", error))?;
    let names = list_names(dir)?;
    let is_orphaned_root = |name: &str| {
        name.strip_suffix(".rootfs").is_some_and(|fingerprint| !names.iter().any(|other| other == fingerprint))
    };
    for name in names.iter().filter(|name| name.starts_with(IMPORT_PREFIX) || is_orphaned_root(name)) {
        let path = dir.join(name);
        tracing::info!(path = %path.display(), "removing an unfinished upload");
        fs::remove_file(&path).map_err(|error| io_error(&path, "sweep upload", error))?;
    }
    Ok(())
}

fn io_error(path: &Path, step: &str, source: io::Error) -> Error {
    Error::io(path.display().to_string(), step, source)
}
