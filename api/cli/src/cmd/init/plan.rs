//! The plan of `basalt init`: whether to create or join a cluster, and the resources to add. It is built from options,
//! from the user's answers, or from a preseed (a YAML file of settings).

use anyhow::{Context as _, Result};
use basalt_client::Client;
use basalt_types::Map;
use basalt_types::certificate::Post as CertificatePost;
use basalt_types::cluster::{Group, JoinToken};
use basalt_types::network::Post as NetworkPost;
use basalt_types::pool::Post as PoolPost;
use basalt_types::profile::Profile;
use basalt_types::project::Project;
use basalt_types::volume::Source;
use serde::Deserialize;

/// Default name of the bridge.
pub(crate) const DEFAULT_BRIDGE_NAME: &str = "basaltbr0";
pub(crate) const DEFAULT_POOL_NAME: &str = "default";
/// Storage drivers, the best first. `ceph` and `shared` come after `dir`, which every host has, so they are used only
/// on request.
pub(crate) const DRIVERS: [&str; 5] = ["zfs", "btrfs", "dir", "ceph", "shared"];
/// Key that every Ceph pool needs.
pub(crate) const CEPH_USER_KEY: &str = "ceph.user.name";

/// How this host becomes part of a cluster.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Membership {
    Bootstrap { name: String, address: String },
    Join { token: JoinToken, address: String },
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Plan {
    pub(crate) membership: Membership,
    pub(crate) resources: Resources,
}

/// Resources to add to the cluster.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Resources {
    pub(crate) config: Map,
    pub(crate) pools: Vec<PoolPost>,
    pub(crate) networks: Vec<ProjectNetwork>,
    pub(crate) profiles: Vec<Profile>,
    pub(crate) projects: Vec<Project>,
    pub(crate) volumes: Vec<Volume>,
    pub(crate) certificates: Vec<CertificatePost>,
    /// Groups of members.
    pub(crate) member_groups: Vec<Group>,
}

/// A storage volume with its pool and its project.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(crate) struct Volume {
    pub(crate) pool: String,
    pub(crate) project: String,
    pub(crate) name: String,
    #[serde(rename = "type")]
    pub(crate) kind: String,
    pub(crate) content_type: String,
    pub(crate) description: String,
    pub(crate) config: Map,
    pub(crate) source: Source,
    /// A snapshot to restore. It is parsed for compatibility with LXD, and must be empty.
    pub(crate) restore: String,
}

/// A network and its project, `None` for the default one.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(from = "NetworkSection")]
pub(crate) struct ProjectNetwork {
    pub(crate) project: Option<String>,
    pub(crate) network: NetworkPost,
}

/// A network in a preseed. `serde(flatten)` of a [`NetworkPost`] would hide the field names from the check for unknown
/// fields.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct NetworkSection {
    project: Option<String>,
    name: String,
    description: String,
    #[serde(rename = "type")]
    kind: String,
    config: Map,
}

impl From<NetworkSection> for ProjectNetwork {
    fn from(section: NetworkSection) -> Self {
        let NetworkSection { project, name, description, kind, config } = section;
        let project = project.filter(|project| !project.is_empty());
        ProjectNetwork { project, network: NetworkPost { name, description, kind, config } }
    }
}

impl From<NetworkPost> for ProjectNetwork {
    fn from(network: NetworkPost) -> Self {
        ProjectNetwork { project: None, network }
    }
}

/// The host name without the domain.
pub(crate) fn host_name() -> Result<String> {
    let name = nix::unistd::gethostname().context("cannot read the host name")?;
    let name = name.into_string().ok().and_then(|name| name.split('.').next().map(str::to_owned));
    name.filter(|name| !name.is_empty()).context("this host has no valid host name: use --name")
}

/// Returns the best storage driver of the host. The server does not list ZFS if the host has only zfs-fuse.
pub(crate) async fn best_driver(client: &Client) -> Result<String> {
    let drivers = client.server().await?.value.environment.unwrap_or_default().storage_supported_drivers;
    let available_drivers: Vec<&str> = drivers.iter().map(|driver| driver.name.as_str()).collect();
    Ok(choose_driver(&available_drivers).to_owned())
}

/// Returns the best of the drivers found. `dir` is always available.
fn choose_driver(available_drivers: &[&str]) -> &'static str {
    DRIVERS.into_iter().find(|driver| available_drivers.contains(driver)).unwrap_or("dir")
}

pub(crate) fn default_pool(driver: &str) -> PoolPost {
    PoolPost { name: DEFAULT_POOL_NAME.to_owned(), driver: driver.to_owned(), ..PoolPost::default() }
}

pub(crate) fn default_network() -> NetworkPost {
    let config = [("bridge.scope".to_owned(), "cluster".to_owned())].into();
    NetworkPost { name: DEFAULT_BRIDGE_NAME.to_owned(), kind: "bridge".to_owned(), config, ..NetworkPost::default() }
}

/// The default profile, with a root disk on `pool` and an interface on `network`.
pub(crate) fn default_profile(pool: &str, network: Option<&str>) -> Profile {
    let make_device =
        |pairs: &[(&str, &str)]| pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect::<Map>();
    let mut profile = Profile { name: "default".to_owned(), ..Profile::default() };
    profile.devices.insert("root".to_owned(), make_device(&[("type", "disk"), ("path", "/"), ("pool", pool)]));
    if let Some(network) = network {
        let nic = make_device(&[("type", "nic"), ("name", "eth0"), ("network", network)]);
        profile.devices.insert("eth0".to_owned(), nic);
    }
    profile
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_best_driver_is_chosen() {
        assert_eq!(choose_driver(&["btrfs", "dir", "zfs"]), "zfs");
        assert_eq!(choose_driver(&["btrfs", "dir"]), "btrfs");
        assert_eq!(choose_driver(&["dir"]), "dir");
        assert_eq!(choose_driver(&[]), "dir");
    }
}
