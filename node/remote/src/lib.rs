//! Outbound HTTPS, and the image servers that it reaches. Copies between servers (`basalt_lxd_migration`) and S3 stores
//! (`basalt_backup`) use the same connections.
//!
//! ```text
//!   look_up --> simplestreams | server (LXD, Incus, Basalt) | direct (one URL)  --> Offer
//!   pull    --> fetch --bytes--> check size and hash --> Import --> check fingerprint and content --> image store
//!   push    --> image store --multipart--> another server
//! ```
//! An `Offer` describes the image that a server has under a name: its files and, if stated, its fingerprint. An
//! `Import` holds the downloaded files until they enter this member's image store.
//!
//! **Invariants.** Only `https` is allowed. A host name is resolved here, each of its addresses is checked against
//! server-side request forgery ([`guard`]), and the connection uses exactly the checked address; only a proxy resolves
//! the name again ([`proxy`]). A redirect is a new URL and is checked in the same way. A file's content is validated
//! only after its hash, if known, has been verified. An image is stored only if its fingerprint is right.
//!
//! **Failure.** Any failure drops the [`Import`](basalt_storage::image::Import), which deletes everything written so
//! far. The same call may be repeated.

mod direct;
mod download;
pub mod error;
pub mod fetch;
mod guard;
pub mod https;
pub mod image_facts;
// The progress of a transfer, as text for clients.
pub mod meter;
// Persistent connections to one server.
pub mod pool;
pub mod proxy;
mod push;
mod request;
pub mod server;
mod simplestreams;
pub mod url;

use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use basalt_model::image::{Image, Protocol};
use basalt_model::keys::cluster;
use basalt_model::{Cluster, ClusterState, NodeId};
use basalt_pools::image_cache::ImageCache;
use basalt_port::PortError;
use basalt_port::image::ImageFacts;
use basalt_port::remote::{ListedImage, Offer, ProgressCallback, PushTarget, RemoteImage, Remotes, ServerPolicy};

use crate::image_facts::to_image_facts;
use error::Error;
use fetch::{Fetcher, ServerAccess};
use proxy::Proxies;
use url::Url;

/// Access to other servers from this node.
#[derive(Debug)]
pub struct NodeRemotes {
    cluster: Arc<dyn Cluster>,
    image_cache: Arc<ImageCache>,
    pub fetcher: Fetcher,
}

impl NodeRemotes {
    /// Trusts the host's certificate authorities, and those in `ca_file`.
    pub fn new(cluster: Arc<dyn Cluster>, image_cache: Arc<ImageCache>, ca_file: Option<PathBuf>) -> Self {
        NodeRemotes { cluster, image_cache, fetcher: Fetcher::new(ca_file) }
    }

    /// Returns the connection settings for a server that presents exactly `certificate`. If `certificate` is empty, any
    /// certificate of a trusted authority is accepted.
    pub async fn access(&self, certificate: &str, policy: &ServerPolicy) -> Result<ServerAccess, Error> {
        let view = self.cluster.view();
        let allowed_networks = cluster::IMAGES_REMOTE_ALLOWED_ADDRESSES.of(&view.config).unwrap_or_default();
        Ok(ServerAccess {
            tls: self.fetcher.tls_config(certificate).await?,
            allowed_networks,
            proxies: Proxies::from_config(&view.config),
            policy: policy.clone(),
        })
    }

    /// Returns the connection settings for the server of an image, if the project may use that server.
    async fn access_to(&self, image: &RemoteImage) -> Result<ServerAccess, Error> {
        let url = Url::parse(&image.source.server)?;
        guard::check_server(&url, &image.policy).map_err(|why| Error::refused(&url, why))?;
        self.access(&image.source.certificate, &image.policy).await
    }

    /// Checks that the host of a URL is an allowed address, without connecting.
    pub fn check_address(&self, url: &Url) -> Result<(), PortError> {
        let view = self.cluster.view();
        let allowed_networks = cluster::IMAGES_REMOTE_ALLOWED_ADDRESSES.of(&view.config).unwrap_or_default();
        match url.host().parse() {
            Ok(address) => {
                Ok(guard::check_address(address, &allowed_networks).map_err(|why| Error::refused(url, why))?)
            }
            // A host name: its addresses are checked when it is resolved.
            Err(_) => Ok(()),
        }
    }

    fn size_limit(&self) -> u64 {
        cluster::IMAGES_REMOTE_SIZE_LIMIT.of(&self.cluster.view().config)
    }

    fn architectures(&self) -> Vec<String> {
        architectures(&self.cluster.view(), self.cluster.raft_status().local_id)
    }

    async fn find_offer(&self, image: &RemoteImage) -> Result<Offer, Error> {
        let access = self.access_to(image).await?;
        let base_url = Url::parse(&image.source.server)?;
        match image.source.protocol {
            Protocol::Simplestreams => {
                let query = simplestreams::Query {
                    name: &image.name,
                    kind: image.source.kind.unwrap_or(basalt_model::instance::Kind::Container),
                    architectures: &self.architectures(),
                    can_read_squashfs: basalt_storage::image::squashfs_readable(),
                };
                let products = simplestreams::fetch_products(&self.fetcher, &access, &base_url).await?;
                simplestreams::find(&products, &base_url, &query)
            }
            Protocol::Lxd | Protocol::Incus => server::look_up(&self.fetcher, &access, &base_url, image).await,
            Protocol::Direct => direct::look_up(&self.fetcher, &access, &base_url, image, &self.architectures()).await,
        }
    }
}

#[async_trait]
impl Remotes for NodeRemotes {
    fn check_url(&self, url: &str) -> Result<(), PortError> {
        self.check_address(&Url::parse(url)?)
    }

    async fn look_up(&self, image: &RemoteImage) -> Result<Offer, PortError> {
        Ok(self.find_offer(image).await?)
    }

    async fn list(&self, server: &str, policy: &ServerPolicy) -> Result<Vec<ListedImage>, PortError> {
        let base_url = Url::parse(server)?;
        guard::check_server(&base_url, policy).map_err(|why| Error::refused(&base_url, why))?;
        let no_pinned_certificate = "";
        let access = self.access(no_pinned_certificate, policy).await?;
        let products = simplestreams::fetch_products(&self.fetcher, &access, &base_url).await?;
        Ok(simplestreams::list(&products, &base_url, &self.architectures(), basalt_storage::image::squashfs_readable()))
    }

    async fn pull(
        &self,
        image: &RemoteImage,
        offer: &Offer,
        notify: ProgressCallback<'_>,
    ) -> Result<ImageFacts, PortError> {
        let access = self.access_to(image).await?;
        let import = self.image_cache.store.begin_import().await.map_err(Error::Store)?;
        let mut download = download::Download::new(import, self.size_limit(), notify);
        download.download_all(&self.fetcher, &access, offer).await?;
        // The cache removes files that no project uses. Protect these until the image is added to a project.
        if let Some(fingerprint) = &offer.fingerprint {
            self.image_cache.protect(fingerprint.clone(), &self.cluster.view());
        }
        notify("Checking the image".into());
        let info = download.finish(offer.fingerprint.as_ref()).await?;
        self.image_cache.protect(info.fingerprint.clone(), &self.cluster.view());
        Ok(to_image_facts(info))
    }

    async fn push(&self, image: &Image, target: &PushTarget, notify: ProgressCallback<'_>) -> Result<(), PortError> {
        let access = self.access(&target.certificate, &target.policy).await?;
        let view = self.cluster.view();
        let files = self
            .image_cache
            .ensure_files(self.cluster.raft_status().local_id, image, |node| view.is_online(node))
            .await
            .map_err(|why| PortError::Unavailable(why.to_string()))?;
        Ok(push::send(&self.fetcher, &access, image, &files, target, notify).await?)
    }
}

/// Returns the architectures of all members, by their kernel names, in order of preference for an image name that
/// matches several. `images.default_architecture` comes first if a member has it, followed by this member's
/// architecture.
fn architectures(state: &ClusterState, local_member: NodeId) -> Vec<String> {
    let member_architectures = || state.members.values().map(|member| member.announced.architecture.as_str());
    let default_architecture = cluster::IMAGES_DEFAULT_ARCHITECTURE.of(&state.config);
    let default_architecture =
        default_architecture.filter(|name| member_architectures().any(|architecture| architecture == *name));
    let local_architecture = state.members.get(&local_member).map(|member| member.announced.architecture.as_str());
    let mut ordered_architectures: Vec<String> = Vec::new();
    for architecture in default_architecture.into_iter().chain(local_architecture).chain(member_architectures()) {
        if !ordered_architectures.iter().any(|entry| entry == architecture) {
            ordered_architectures.push(architecture.to_owned());
        }
    }
    ordered_architectures
}

#[cfg(test)]
mod tests {
    use basalt_model::testing::{self, map};

    use super::*;

    #[test]
    fn the_configured_architecture_comes_first_if_a_member_has_it() {
        let mut state = ClusterState::default();
        for (id, architecture) in [(1, "x86_64"), (2, "aarch64"), (3, "riscv64")] {
            let mut member = testing::member(NodeId(id), &format!("node{id}"));
            member.announced.architecture = architecture.into();
            state.members.insert(member.id, member);
        }
        for (configured, order) in [
            ("", ["aarch64", "x86_64", "riscv64"]),
            ("riscv64", ["riscv64", "aarch64", "x86_64"]),
            ("amd64", ["x86_64", "aarch64", "riscv64"]),
            ("s390x", ["aarch64", "x86_64", "riscv64"]),
        ] {
            state.config = map(&[("images.default_architecture", configured)]);
            assert_eq!(architectures(&state, NodeId(2)), order, "{configured}");
        }
    }
}
