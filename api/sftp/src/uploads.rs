//! Handles files that an SFTP client overwrites. The new content is written separately, as an upload, and the old
//! content stays until the client closes the file, so a session that breaks off changes nothing.
//!
//! SFTP has no request for an atomic replacement, and `sshfs` expects file system semantics. So the session itself sees
//! the new size, and any request that could observe the old content commits the upload first. The handle then writes to
//! the file directly.

use std::path::{Path, PathBuf};

use basalt_port::files::upload::Upload;
use basalt_port::files::{FileAttributes, FileError, FileKind, OpenOptions, SetAttributes};

use crate::wire::Request;
use crate::{Handle, Session, normalize_path};

/// An upload that is not committed yet.
pub(crate) struct PendingUpload {
    /// The path that the client gave, in canonical form.
    path: PathBuf,
    upload: Upload,
    is_written: bool,
}

impl Session {
    /// Starts an upload, if opening the file would destroy its content.
    pub(crate) async fn begin_upload(
        &self,
        path: &Path,
        options: OpenOptions,
    ) -> Result<Option<PendingUpload>, FileError> {
        if !options.write || !options.truncate || options.append || options.exclusive {
            return Ok(None);
        }
        let existing_file = self.files.stat(self.tree, path, true).await;
        if !existing_file.is_ok_and(|existing_file| existing_file.kind == FileKind::File && existing_file.size > 0) {
            return Ok(None);
        }
        let upload =
            Upload::begin(self.files.clone(), self.tree, path, OpenOptions { create_mode: None, ..options }).await?;
        Ok(Some(PendingUpload { path: normalize_path(path), upload, is_written: false }))
    }

    /// Returns the handle for the new content of an upload.
    pub(crate) fn add_upload(&mut self, pending_upload: PendingUpload) -> u32 {
        let handle = self.add_handle(Handle::File(pending_upload.upload.new_content_file().clone()));
        self.uploads.insert(handle, pending_upload);
        handle
    }

    /// Commits the uploads that a request completes, or whose result it depends on.
    pub(crate) async fn commit_before(&mut self, request: &Request<'_>) -> Result<(), FileError> {
        if let Request::Write { handle, .. } = request
            && let Some(pending_upload) = self.uploads.get_mut(handle)
        {
            pending_upload.is_written = true;
        }
        let affected_handles =
            self.uploads.iter().filter(|(handle, pending_upload)| pending_upload.must_commit_before(**handle, request));
        let affected_handles: Vec<u32> = affected_handles.map(|(handle, _)| *handle).collect();
        for handle in affected_handles {
            let Some(pending_upload) = self.uploads.remove(&handle) else { continue };
            // After a failure, further writes must not seem to succeed.
            self.handles.remove(&handle);
            let file = pending_upload.upload.commit(SetAttributes::default()).await?;
            self.handles.insert(handle, Handle::File(file));
        }
        Ok(())
    }

    /// Returns the attributes that a file has for this session.
    pub(crate) async fn with_new_size(
        &self,
        path: &Path,
        existing_file: FileAttributes,
    ) -> Result<FileAttributes, FileError> {
        let pending_upload = self.uploads.values().find(|pending_upload| pending_upload.path == normalize_path(path));
        match pending_upload {
            Some(pending_upload) if existing_file.kind == FileKind::File => pending_upload.attributes().await,
            Some(_) | None => Ok(existing_file),
        }
    }

    /// Abandons the upload of a handle, if it has one. Clients close a file after a failed write, too, and that must not
    /// replace the old content.
    pub(crate) async fn discard_upload(&mut self, handle: u32) {
        if let Some(pending_upload) = self.uploads.remove(&handle) {
            self.handles.remove(&handle);
            pending_upload.upload.discard().await;
        }
    }

    /// Discards all uncommitted uploads.
    pub(crate) async fn discard_uploads(&mut self) {
        for pending_upload in std::mem::take(&mut self.uploads).into_values() {
            pending_upload.upload.discard().await;
        }
    }
}

impl PendingUpload {
    /// Returns the attributes of the existing file, with the new size.
    pub(crate) async fn attributes(&self) -> Result<FileAttributes, FileError> {
        let new_attributes = self.upload.new_content_file().attributes().await?;
        match self.upload.existing_file() {
            Some(existing_file) => {
                Ok(FileAttributes { size: new_attributes.size, ..existing_file.attributes().await? })
            }
            None => Ok(new_attributes),
        }
    }

    /// Changes the owner or mode of the existing file, which the new content inherits.
    pub(crate) async fn set_attributes(&self, changes: SetAttributes) -> Result<(), FileError> {
        self.upload.existing_file().unwrap_or(self.upload.new_content_file()).set_attributes(changes).await
    }

    /// Whether this upload, which has the handle `own_handle`, must be committed before a request.
    fn must_commit_before(&self, own_handle: u32, request: &Request<'_>) -> bool {
        let is_upload_path = |path: &Path| normalize_path(path) == self.path;
        // Clients set attributes before or after writing. The Incus client checks that result, but not that of `Close`.
        let completes_upload = |changes: &SetAttributes| {
            self.is_written || changes.size.is_some() || changes.access_and_modify_times.is_some()
        };
        match request {
            Request::Close { handle } | Request::Sync { handle } => *handle == own_handle,
            Request::HandleSetStat { handle, changes } => *handle == own_handle && completes_upload(changes),
            Request::SetStat { path, changes } => is_upload_path(path) && completes_upload(changes),
            Request::Open { path, .. } | Request::Remove { path } => is_upload_path(path),
            Request::HardLink { existing: existing_path, .. } => is_upload_path(existing_path),
            Request::Rename { from, to, .. } => self.path.starts_with(normalize_path(from)) || is_upload_path(to),
            Request::OpenDir { .. }
            | Request::Read { .. }
            | Request::ReadDir { .. }
            | Request::Write { .. }
            | Request::Stat { .. }
            | Request::HandleStat { .. }
            | Request::RealPath { .. }
            | Request::ReadLink { .. }
            | Request::Mkdir { .. }
            | Request::Rmdir { .. }
            | Request::Symlink { .. }
            | Request::Limits
            | Request::Unknown => false,
        }
    }
}
