//! Backups of instances and storage volumes. `source_path` is the API path of an instance or of a volume.

use std::path::PathBuf;

use basalt_types::backup::Post;
use basalt_types::multipart;
use basalt_types::operation::Operation;
use futures_util::StreamExt;
use http::Method;
use http::header::{CONTENT_DISPOSITION, HeaderName};
use tokio::io::{AsyncWrite, AsyncWriteExt};

use crate::client::Client;
use crate::error::{Error, Result};
use crate::files::{OCTET_STREAM, Source};
use crate::images::{body_chunks, safe_file_name, save_to_file};
use crate::path::Path;
use crate::transport::{Payload, StreamedResponse};
use crate::upload::{BodyBuilder, Progress, TRANSFER_TIMEOUT, name_header};

/// The total length that is reported as the progress of a download whose size is not known in advance.
const UNKNOWN_LENGTH: u64 = 0;

/// One backup file of an instance that was exported together with its storage volumes: the file of the instance, or of
/// one volume.
#[derive(Debug, Clone)]
pub struct ExportedFile {
    pub path: PathBuf,
    /// Length of the leading part of the file, which contains the index (the description of the backup).
    pub head_length: u64,
    /// Length of the remainder of the file.
    pub rest_length: u64,
}

impl Client {
    /// Makes a backup that can be downloaded. See [`Self::backup_name`].
    pub async fn create_backup(&self, source_path: Path, request: &Post) -> Result<Operation> {
        self.start_operation(Method::POST, source_path.segment("backups"), Some(request)).await
    }

    /// Returns the name of the backup that an operation has created.
    pub fn backup_name(operation: &Operation) -> Result<String> {
        let urls = operation.resources.as_ref().and_then(|resources| resources.get("backups"));
        let name = urls.and_then(|urls| urls.first()).map(|url| Path::last_segment_of(url));
        name.ok_or_else(|| Error::protocol(operation.description.clone(), "the new backup has no name"))
    }

    /// Downloads a backup file, and returns its path. `choose_file` maps the file name that the server proposes to that
    /// path. The file appears only when it is complete.
    pub async fn download_backup(
        &self,
        source_path: Path,
        name: &str,
        choose_file: impl FnOnce(&str) -> PathBuf,
        progress: Progress,
    ) -> Result<PathBuf> {
        let (response, action) = self.start_download(source_path, name).await?;
        let proposed_name = response.headers.get(CONTENT_DISPOSITION).and_then(|value| value.to_str().ok());
        let proposed_name =
            proposed_name.and_then(|value| multipart::header_parameter(value, "filename")).unwrap_or_default();
        let (chunks, connection) = body_chunks(response, UNKNOWN_LENGTH, action, progress);
        let file = save_to_file(chunks, choose_file(&safe_file_name(&proposed_name, name))).await?;
        self.transport.return_to_pool(connection);
        Ok(file)
    }

    /// Writes the file of a backup to `writer` as it arrives.
    ///
    /// # Errors
    /// When the transfer breaks off, or `writer` fails. `writer` may then have a part of the file.
    pub async fn stream_backup<W: AsyncWrite + Unpin>(
        &self,
        source_path: Path,
        name: &str,
        mut writer: W,
        progress: Progress,
    ) -> Result<()> {
        let (response, action) = self.start_download(source_path, name).await?;
        let (mut chunks, connection) = body_chunks(response, UNKNOWN_LENGTH, action, progress);
        let io_error = |source| Error::Io { action: "write the backup".into(), source };
        while let Some(bytes) = chunks.next().await {
            writer.write_all(&bytes?).await.map_err(io_error)?;
        }
        writer.flush().await.map_err(io_error)?;
        self.transport.return_to_pool(connection);
        Ok(())
    }

    /// Requests the file of a backup. Returns the response, and a description of the request for error messages.
    async fn start_download(&self, source_path: Path, name: &str) -> Result<(StreamedResponse, String)> {
        let path = source_path.segment("backups").segment(name).segment("export");
        // The timeout is long, because the server may have to wait until the volume is available before it responds.
        let call = self.new_call(Method::GET, path).with_timeout(TRANSFER_TIMEOUT);
        let action = call.description();
        Ok((self.transport.send_streamed(call).await?, action))
    }

    /// Deletes a backup.
    pub async fn delete_backup(&self, source_path: Path, name: &str) -> Result<Operation> {
        self.start_operation(Method::DELETE, source_path.segment("backups").segment(name), None::<&()>).await
    }

    /// Creates an instance or volume in the collection `collection` from a backup file. Without `name`, it keeps its
    /// original name. `pool` is for instances: the pool of a volume is part of `collection`.
    pub async fn upload_backup(
        &self,
        collection: Path,
        file: Source,
        name: Option<&str>,
        pool: Option<&str>,
        progress: Progress,
    ) -> Result<Operation> {
        self.import(collection, file.into_payload(progress).await?, name, pool).await
    }

    /// Imports an instance together with its volumes, which must be in the order in which the index of the
    /// instance's file lists them. Fails if the server does not support this.
    pub async fn upload_with_volumes(
        &self,
        collection: Path,
        instance: &ExportedFile,
        volumes: &[ExportedFile],
        name: Option<&str>,
        pool: Option<&str>,
        progress: Progress,
    ) -> Result<Operation> {
        // Incus and LXD would read the whole body as one backup file.
        if !self.server().await?.value.api_extensions.iter().any(|name| name == "backup_import_volumes") {
            let message = "the server cannot import volumes with an instance: use --without-volumes";
            return Err(Error::Invalid(message.into()));
        }
        // The body has the heads of all files first, so that the server can read every index, then the rest of each
        // volume, then the rest of the instance.
        let mut body = BodyBuilder::new();
        let mut lengths = Vec::new();
        for ExportedFile { path, head_length, rest_length } in [instance].into_iter().chain(volumes) {
            body = body.file_range(path, Some(0..*head_length))?;
            lengths.push(format!("{head_length}:{rest_length}"));
        }
        for ExportedFile { path, head_length, rest_length } in volumes.iter().chain([instance]) {
            body = body.file_range(path, Some(*head_length..head_length + rest_length))?;
        }
        let collection = collection.with_query("files", &lengths.join(","));
        self.import(collection, Payload::Stream(body.finish(progress), OCTET_STREAM), name, pool).await
    }

    async fn import(
        &self,
        collection: Path,
        payload: Payload,
        name: Option<&str>,
        pool: Option<&str>,
    ) -> Result<Operation> {
        let mut call = self.new_call(Method::POST, collection).with_timeout(TRANSFER_TIMEOUT);
        for (header, value) in
            [("x-incus-name", name), ("x-incus-pool", pool), ("x-lxd-name", name), ("x-lxd-pool", pool)]
        {
            if let Some(value) = value {
                call = call.header(HeaderName::from_static(header), name_header(value)?);
            }
        }
        call.payload = payload;
        self.send_for_operation(call).await
    }
}
