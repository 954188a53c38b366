//! Handles files that an SFTP client overwrites. The new content is written separately, as an upload, and the old
//! content stays until the client closes the file, so a session that breaks off changes nothing.
//!
//! SFTP has no request for an atomic replacement, and `sshfs` expects file system semantics. So the uploading session
//! sees the new size, and before any request that could observe the old content, the upload is committed: the new
//! content replaces the old. After the commit, the upload's handle writes to the file directly.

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
    /// Whether the client has sent at least one write request.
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
        let follow_symlinks = true;
        // `self.tree` identifies the guest or volume whose files the session accesses.
        let existing_file = self.files.stat(self.tree, path, follow_symlinks).await;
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
            // Remove the handle first, so that further writes to it fail if the commit fails.
            self.handles.remove(&handle);
            let file = pending_upload.upload.commit(SetAttributes::default()).await?;
            self.handles.insert(handle, Handle::File(file));
        }
        Ok(())
    }

    /// Returns the attributes of an existing file, with the size of the new content if this session is overwriting it.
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

    /// Abandons the upload of a handle, if it has one. Clients also close a file after a failed write, and that `Close`
    /// request must not commit the incomplete content.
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

    /// Changes the uid, gid or mode of the existing file, which the new content inherits.
    pub(crate) async fn set_attributes(&self, changes: SetAttributes) -> Result<(), FileError> {
        self.upload.existing_file().unwrap_or(self.upload.new_content_file()).set_attributes(changes).await
    }

    /// Whether this upload, which has the handle `own_handle`, must be committed before a request.
    fn must_commit_before(&self, own_handle: u32, request: &Request<'_>) -> bool {
        let is_upload_path = |path: &Path| normalize_path(path) == self.path;
        // Clients set attributes either before or after writing. In the second case, commit at once, so that the client
        // learns of a failure: the Incus client checks the result of setting attributes, but not the result of `Close`.
        // A change of the size or the times also commits the upload.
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
