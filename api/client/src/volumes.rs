//! Storage volumes.

use std::path::Path as FilePath;

use basalt_types::operation::Operation;
use basalt_types::volume::{Post, Put, Volume};
use http::Method;
use http::header::{HeaderName, HeaderValue};

use crate::client::{Client, encode_json};
use crate::error::Result;
use crate::path::Path;
use crate::transport::Payload;
use crate::upload::{self, BodyBuilder, Progress, TRANSFER_TIMEOUT};

impl Path {
    /// Path of the custom volumes of a pool.
    pub fn volumes(pool: &str) -> Self {
        Self::volumes_of_kind(pool, "custom")
    }

    /// Volumes of a kind: `custom`, `container`, `virtual-machine` or `image`.
    pub fn volumes_of_kind(pool: &str, kind: &str) -> Self {
        Self::of_collection("storage-pools").segment(pool).segment("volumes").segment(kind)
    }
}

impl Client {
    /// Returns all volumes of a pool, including those of instances and images. Each snapshot is a separate entry.
    pub async fn volumes(&self, pool: &str, all_projects: bool) -> Result<Vec<Volume>> {
        let list_path =
            Path::of_collection("storage-pools").segment(pool).segment("volumes").with_query("recursion", "1");
        match all_projects {
            // A list of all projects must not have the parameter `project`.
            true => self.in_project(None).get(list_path.with_query("all-projects", "true")).await,
            false => self.get(list_path).await,
        }
    }

    /// Creates an empty volume, on the member that `with_target` has selected, if any. To copy a volume, use
    /// `start_operation` instead.
    pub async fn create_volume(&self, pool: &str, request: &Post) -> Result<()> {
        self.submit_and_wait(Method::POST, Path::volumes(pool), Some(request)).await
    }

    /// Restores a volume from one of its snapshots, and waits for completion.
    pub async fn restore_volume(&self, volume: Path, snapshot: &str) -> Result<()> {
        let request = Put { restore: Some(snapshot.to_owned()), ..Put::default() };
        let call = self.new_call(Method::PUT, volume).json(encode_json(&request)?);
        self.send(call.with_timeout(TRANSFER_TIMEOUT)).await.map(drop)
    }

    /// Uploads an ISO image as a new volume. The operation ends when virtual machines can use the volume.
    ///
    /// # Errors
    /// When the file cannot be read or sent, or the name is taken.
    pub async fn upload_iso(&self, pool: &str, name: &str, file: &FilePath, progress: Progress) -> Result<Operation> {
        let mut call = self.new_call(Method::POST, Path::volumes(pool)).with_timeout(TRANSFER_TIMEOUT);
        call = call.header(HeaderName::from_static("x-incus-type"), HeaderValue::from_static("iso"));
        call = call.header(HeaderName::from_static("x-incus-name"), upload::name_header(name)?);
        let body = BodyBuilder::new().file(file)?.finish(progress);
        call.payload = Payload::Stream(body, HeaderValue::from_static("application/octet-stream"));
        self.send_for_operation(call).await
    }
}
