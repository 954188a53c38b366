//! The port through which the API looks up, downloads and uploads images on other servers. `NodeRemotes` implements it,
//! because the API opens no connections itself.

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;
use basalt_model::image::{Image, UpdateSource};
use basalt_model::instance::Kind;
use basalt_model::{ClusterState, Fingerprint, ProjectName, Timestamp, restriction};

use crate::error::PortError;
use crate::image::ImageFacts;

/// An image on another server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoteImage {
    /// The server, its protocol and certificate, and the alias under which later updates of the image are looked up.
    pub source: UpdateSource,
    /// Name to look up: `source.alias`, or a fingerprint. It may be empty if `source` is the URL of the image itself.
    pub name: String,
    /// One-time secret for an image that is not public.
    pub secret: String,
    pub policy: ServerPolicy,
}

/// The servers that a project may connect to. The default adds no restriction to those of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ServerPolicy {
    /// The only servers that a download may name, as `HOST` or `HOST:PORT`; `None` allows all servers. An allowed
    /// server may redirect to a server that is not listed.
    pub allowed_servers: Option<BTreeSet<String>>,
    /// Whether servers that are not in `allowed_servers` must have public addresses.
    pub requires_public_addresses: bool,
}

impl ServerPolicy {
    /// Returns the policy of a project. `is_chosen_by_tenant` is true if a tenant has chosen the server.
    pub fn of_project(state: &ClusterState, project: &ProjectName, is_chosen_by_tenant: bool) -> Self {
        match state.projects.get(project).filter(|project| restriction::is_restricted(project)) {
            Some(project) => ServerPolicy {
                allowed_servers: restriction::allowed_image_servers(project),
                requires_public_addresses: is_chosen_by_tenant,
            },
            None => ServerPolicy::default(),
        }
    }
}

/// One file of an offered image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OfferedFile {
    pub url: String,
    /// The hash and the size in bytes, if the server states them. The download is verified against both.
    pub sha256: Option<Fingerprint>,
    pub size: Option<u64>,
}

/// The image that a server currently offers under the requested name.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Offer {
    /// `None` if the server does not state it; it is then known only after the download.
    pub fingerprint: Option<Fingerprint>,
    /// One file for a unified image, or two for a split image: the metadata and the root file system. A server may also
    /// send both parts of a split image as one multipart response, which counts as one file.
    pub files: Vec<OfferedFile>,
    /// Properties stated by the server, in addition to those in the image itself.
    pub properties: BTreeMap<String, String>,
    pub filename: String,
    pub public: bool,
    pub expires_at: Timestamp,
}

/// An image in the catalog of a simplestreams server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedImage {
    pub offer: Offer,
    pub aliases: Vec<String>,
    pub kind: Kind,
    /// The kernel's name of the architecture.
    pub architecture: String,
    pub built_at: Timestamp,
}

/// Callback for the progress of a transfer, in the form that clients show: `rootfs: 42% (3.40MB/s)`.
pub type ProgressCallback<'a> = &'a (dyn Fn(String) + Send + Sync);

/// The server and project to upload an image to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PushTarget {
    /// `https://host:port`
    pub server: String,
    /// PEM of the only certificate accepted from the server.
    pub certificate: String,
    /// Secret that the server issued for this image.
    pub secret: String,
    /// Project to add the image to; empty for the server's default.
    pub project: String,
    pub policy: ServerPolicy,
}

/// Client for image servers. Every address is checked before connecting, after redirects too.
#[async_trait]
pub trait Remotes: Send + Sync {
    /// Checks, without connecting, that requests to `url` are allowed.
    fn check_url(&self, url: &str) -> Result<(), PortError>;
    /// Looks up an image. Cancel-safe.
    async fn look_up(&self, image: &RemoteImage) -> Result<Offer, PortError>;
    /// Lists the newest images of a simplestreams server, for the architectures of the members.
    async fn list(&self, server: &str, policy: &ServerPolicy) -> Result<Vec<ListedImage>, PortError>;
    /// Downloads an offered image into this member's image store, verifies it, and returns its fingerprint, size and
    /// metadata. Cancelling removes the data written so far.
    async fn pull(
        &self,
        image: &RemoteImage,
        offer: &Offer,
        notify: ProgressCallback<'_>,
    ) -> Result<ImageFacts, PortError>;
    /// Uploads an image to another server.
    async fn push(&self, image: &Image, target: &PushTarget, notify: ProgressCallback<'_>) -> Result<(), PortError>;
}
