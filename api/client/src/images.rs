//! Images: lists, upload and download with progress, aliases.

use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path as FilePath, PathBuf};

use basalt_types::image::{Alias, Image, Post};
use basalt_types::multipart;
use basalt_types::operation::Operation;
use basalt_types::{Map, percent_encode};
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use http::Method;
use http::header::{CONTENT_DISPOSITION, CONTENT_LENGTH, CONTENT_TYPE, HeaderName, HeaderValue};
use http_body_util::{BodyExt, BodyStream};
use sha2::{Digest, Sha256};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::client::{Client, Tagged};
use crate::error::{Error, Result};
use crate::path::Path;
use crate::transport::{Connection, DEFAULT_DEADLINE, Payload, StreamedResponse};
use crate::upload::{self, BodyBuilder, Progress, QUEUE_DEPTH, TRANSFER_TIMEOUT, header_value};

/// The files of an image to upload.
#[derive(Debug, Clone)]
pub enum ImageSource {
    /// One archive with metadata and root file system.
    Unified(PathBuf),
    /// Two files. `is_vm_disk` is set if `rootfs` is the disk of a virtual machine.
    Split { metadata: PathBuf, rootfs: PathBuf, is_vm_disk: bool },
}

/// An image to upload.
#[derive(Debug, Clone)]
pub struct ImageUpload {
    pub source: ImageSource,
    pub public: bool,
    pub properties: Map,
}

impl ImageSource {
    /// The fingerprint that the image will have: SHA-256 of its concatenated files, which are read completely.
    pub fn fingerprint(&self) -> Result<String> {
        let files = match self {
            Self::Unified(file) => vec![file],
            Self::Split { metadata, rootfs, is_vm_disk: _ } => vec![metadata, rootfs],
        };
        let mut hash = Sha256::new();
        for path in files {
            let io_error = |source| Error::Io { action: format!("read {}", path.display()), source };
            let mut file = File::open(path).map_err(io_error)?;
            let mut buffer = vec![0; 1 << 20];
            loop {
                match file.read(&mut buffer).map_err(io_error)? {
                    0 => break,
                    length => hash.update(&buffer[..length]),
                }
            }
        }
        Ok(hash.finalize().iter().map(|byte| format!("{byte:02x}")).collect())
    }
}

fn path(fingerprint: &str) -> Path {
    Path::of_collection("images").segment(fingerprint)
}

fn aliases_path() -> Path {
    Path::of_collection("images/aliases")
}

impl Client {
    /// Images; with `filter`, those that match this expression of the API's filter language.
    pub async fn images(&self, filter: Option<&str>) -> Result<Vec<Image>> {
        self.get(Path::of_collection("images").with_query("recursion", "1").with_optional_query("filter", filter)).await
    }

    /// Images of a simplestreams server, as the cluster sees them.
    pub async fn remote_images(&self, server: &str) -> Result<Vec<Image>> {
        self.get(Path::of_collection("remote-images").with_query("server", server)).await
    }

    /// Images of all projects.
    pub async fn images_of_all_projects(&self) -> Result<Vec<Image>> {
        let list_path = Path::of_collection("images").with_query("recursion", "1").with_query("all-projects", "true");
        self.in_project(None).get(list_path).await
    }

    /// One image with its `ETag`, by its fingerprint or a prefix of it.
    pub async fn image(&self, fingerprint: &str) -> Result<Tagged<Image>> {
        self.get_tagged(path(fingerprint)).await
    }

    /// One image, by an alias or a fingerprint.
    pub async fn find_image(&self, name: &str) -> Result<Tagged<Image>> {
        match self.image_alias(name).await {
            Ok(alias) => self.image(&alias.value.target).await,
            Err(error) if error.is_not_found() => self.image(name).await,
            Err(error) => Err(error),
        }
    }

    /// Uploads an image; the operation's metadata has its `fingerprint`.
    pub async fn upload_image(&self, request: &ImageUpload, progress: Progress) -> Result<Operation> {
        let (body, content_type, filename) = match &request.source {
            ImageSource::Unified(file) => {
                (BodyBuilder::new().file(file)?, "application/octet-stream".to_owned(), file_name(file))
            }
            ImageSource::Split { metadata, rootfs, is_vm_disk } => {
                let boundary = format!("basalt-{}", uuid::Uuid::new_v4().simple());
                let root_part_name = if *is_vm_disk { "rootfs.img" } else { "rootfs" };
                let parts = [("metadata", metadata.clone()), (root_part_name, rootfs.clone())];
                let body = upload::multipart(&boundary, &parts)?;
                (body, format!("multipart/form-data; boundary={boundary}"), file_name(metadata))
            }
        };
        let mut call = self.new_call(Method::POST, Path::of_collection("images")).with_timeout(TRANSFER_TIMEOUT);
        call.payload = Payload::Stream(body.finish(progress), header_value(&content_type)?);
        call = call.header(HeaderName::from_static("x-incus-filename"), header_value(&filename)?);
        if request.public {
            call = call.header(HeaderName::from_static("x-incus-public"), HeaderValue::from_static("1"));
        }
        if !request.properties.is_empty() {
            call = call
                .header(HeaderName::from_static("x-incus-properties"), header_value(&urlencoded(&request.properties))?);
        }
        self.send_for_operation(call).await
    }

    /// Creates an image from an instance or a snapshot; the operation's metadata has its `fingerprint`.
    pub async fn publish_image(&self, request: &Post) -> Result<Operation> {
        self.start_operation(Method::POST, Path::of_collection("images"), Some(request)).await
    }

    /// Downloads the files of an image and returns their paths, the metadata or the unified archive first.
    /// `choose_file` maps the file name that the server proposes, and its index if there are several files, to a path.
    /// The files get their final names only when all are complete.
    pub async fn download_image(
        &self,
        fingerprint: &str,
        choose_file: impl Fn(&str, Option<usize>) -> PathBuf,
        progress: Progress,
    ) -> Result<Vec<PathBuf>> {
        let call = self.new_call(Method::GET, path(fingerprint).segment("export")).with_timeout(DEFAULT_DEADLINE);
        let action = call.description();
        let response = self.transport.send_streamed(call).await?;
        let header_text =
            |name| response.headers.get(name).and_then(|v| v.to_str().ok()).unwrap_or_default().to_owned();
        let length = header_text(CONTENT_LENGTH).parse().unwrap_or(0);
        let content_type = header_text(CONTENT_TYPE);
        let disposition = header_text(CONTENT_DISPOSITION);
        let (chunks, connection) = body_chunks(response, length, action.clone(), progress);
        let files = if content_type.starts_with("multipart/") {
            let reader =
                multipart::Reader::new(chunks, &content_type, |detail| Error::protocol(action.clone(), detail))?;
            save_parts(reader, choose_file, fingerprint).await?
        } else {
            let name = multipart::header_parameter(&disposition, "filename").unwrap_or_else(|| fingerprint.to_owned());
            vec![save_to_file(chunks, choose_file(&safe_file_name(&name, fingerprint), None)).await?]
        };
        self.transport.return_to_pool(connection);
        Ok(files)
    }

    /// Deletes an image.
    pub async fn delete_image(&self, fingerprint: &str) -> Result<Operation> {
        self.start_operation(Method::DELETE, path(fingerprint), None::<&()>).await
    }

    /// All aliases.
    pub async fn image_aliases(&self) -> Result<Vec<Alias>> {
        self.get(aliases_path().with_query("recursion", "1")).await
    }

    /// One alias.
    pub async fn image_alias(&self, name: &str) -> Result<Tagged<Alias>> {
        self.get_tagged(aliases_path().segment(name)).await
    }

    /// Creates an alias.
    pub async fn create_image_alias(&self, alias: &Alias) -> Result<()> {
        self.submit_and_wait(Method::POST, aliases_path(), Some(alias)).await
    }

    /// Points an alias at another image. The alias exists at all times, also if the request fails.
    pub async fn reassign_image_alias(&self, name: &str, fingerprint: &str) -> Result<()> {
        self.submit_and_wait(
            Method::PATCH,
            aliases_path().segment(name),
            Some(&serde_json::json!({"target": fingerprint})),
        )
        .await
    }

    /// Renames an alias.
    pub async fn rename_image_alias(&self, name: &str, new_name: &str) -> Result<()> {
        self.submit_and_wait(Method::POST, aliases_path().segment(name), Some(&serde_json::json!({"name": new_name})))
            .await
    }

    /// Deletes an alias.
    pub async fn delete_image_alias(&self, name: &str) -> Result<()> {
        self.submit_and_wait(Method::DELETE, aliases_path().segment(name), None::<&()>).await
    }
}

fn file_name(path: &FilePath) -> String {
    path.file_name().and_then(|name| name.to_str()).unwrap_or("image").to_owned()
}

/// Reduces a file name that a member proposed to its last component, so that it cannot lead out of the directory.
pub(crate) fn safe_file_name(proposed_name: &str, fallback: &str) -> String {
    let name = FilePath::new(proposed_name).file_name().and_then(|name| name.to_str());
    name.filter(|name| !name.starts_with('.')).unwrap_or(fallback).to_owned()
}

fn urlencoded(map: &Map) -> String {
    let pairs: Vec<String> =
        map.iter().map(|(key, value)| format!("{}={}", percent_encode(key), percent_encode(value))).collect();
    pairs.join("&")
}

/// Returns the chunks of a response's body, and its connection. Reading the chunks reports progress towards `length`
/// bytes. `action` describes the request in errors.
pub(crate) fn body_chunks(
    response: StreamedResponse,
    length: u64,
    action: String,
    mut progress: Progress,
) -> (impl Stream<Item = Result<Bytes>> + Unpin, Connection) {
    let mut received_bytes = 0;
    let data = BodyStream::new(response.body.map_err(move |e| Error::transport(action.clone(), e)));
    let chunks = data.map(move |frame| {
        let bytes = frame?.into_data().unwrap_or_default();
        received_bytes += bytes.len() as u64;
        progress(received_bytes, length);
        Ok(bytes)
    });
    (Box::pin(chunks), response.connection)
}

async fn save_parts<S>(
    mut reader: multipart::Reader<S, impl Fn(&str) -> Error>,
    choose_file: impl Fn(&str, Option<usize>) -> PathBuf,
    fallback: &str,
) -> Result<Vec<PathBuf>>
where
    S: Stream<Item = Result<Bytes>> + Unpin,
{
    let mut files = Vec::new();
    while let Some(part) = reader.next_part().await? {
        let fallback = format!("{fallback}.{}", safe_file_name(&part.name, "part"));
        let name = safe_file_name(part.filename.as_deref().unwrap_or_default(), &fallback);
        let mut file = PartialFile::create(choose_file(&name, Some(files.len()))).await?;
        while let Some(bytes) = reader.next_chunk().await? {
            file.write(bytes).await?;
        }
        files.push(file);
    }
    let mut paths = Vec::new();
    for file in files {
        paths.push(file.finish().await?);
    }
    Ok(paths)
}

/// Saves a stream to a file, which appears only when it is complete.
pub(crate) async fn save_to_file(
    mut chunks: impl Stream<Item = Result<Bytes>> + Unpin,
    path: PathBuf,
) -> Result<PathBuf> {
    let mut file = PartialFile::create(path).await?;
    while let Some(bytes) = chunks.next().await {
        file.write(bytes?).await?;
    }
    file.finish().await
}

/// A file that is being downloaded. It has a temporary name until it is complete, and is removed if the download fails.
/// A separate thread writes it while more data arrives.
struct PartialFile {
    /// `None` once all chunks have been passed to the writer.
    chunks: Option<mpsc::Sender<Bytes>>,
    writer: JoinHandle<std::io::Result<()>>,
    temporary_path: PathBuf,
    path: PathBuf,
}

impl PartialFile {
    async fn create(path: PathBuf) -> Result<Self> {
        if path.symlink_metadata().is_ok() {
            let message = "the file already exists: remove it, or choose another name";
            return Err(write_error(&path, std::io::Error::new(ErrorKind::AlreadyExists, message)));
        }
        let temporary_path = path.with_file_name(format!(".{}.partial", file_name(&path)));
        // Remove the temporary file that a killed process may have left behind.
        match std::fs::remove_file(&temporary_path) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(write_error(&temporary_path, error)),
            Ok(()) | Err(_) => {}
        }
        // Exports and images may contain guest data, so only the current user may read the file.
        let open_result = File::options().write(true).create_new(true).mode(0o600).open(&temporary_path);
        let mut file = open_result.map_err(|source| write_error(&temporary_path, source))?;
        // Allocate and free one large block, which makes glibc raise its trim threshold (see mallopt(3)). With the
        // default threshold, the memory of each chunk would be returned to the kernel and then faulted in again.
        drop(std::hint::black_box(Vec::<u8>::with_capacity(QUEUE_DEPTH << 20)));
        let (chunks, mut chunk_receiver) = mpsc::channel::<Bytes>(QUEUE_DEPTH);
        let writer = tokio::task::spawn_blocking(move || {
            while let Some(bytes) = chunk_receiver.blocking_recv() {
                file.write_all(&bytes)?;
            }
            Ok(())
        });
        Ok(Self { chunks: Some(chunks), writer, temporary_path, path })
    }

    async fn write(&mut self, bytes: Bytes) -> Result<()> {
        let Some(chunks) = &self.chunks else { return Ok(()) };
        match chunks.send(bytes).await {
            Ok(()) => Ok(()),
            // The writer ends early only with an error.
            Err(_) => self.wait_for_writer().await,
        }
    }

    /// Waits until everything is written.
    async fn wait_for_writer(&mut self) -> Result<()> {
        self.chunks = None;
        let write_result = (&mut self.writer).await.unwrap_or_else(|join_error| Err(std::io::Error::other(join_error)));
        write_result.map_err(|source| write_error(&self.path, source))
    }

    async fn finish(mut self) -> Result<PathBuf> {
        self.wait_for_writer().await?;
        let io_error = |source| write_error(&self.path, source);
        std::fs::rename(&self.temporary_path, &self.path).map_err(io_error)?;
        Ok(self.path.clone())
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        // This fails harmlessly if `finish` has renamed the file.
        let _ = std::fs::remove_file(&self.temporary_path);
    }
}

fn write_error(path: &FilePath, source: std::io::Error) -> Error {
    Error::Io { action: format!("write {}", path.display()), source }
}
