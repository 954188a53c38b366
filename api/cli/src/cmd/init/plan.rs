//! The plan of `basalt init`: create or join a cluster, and the resources to add. Built from flags, answers or a
//! preseed.

use anyhow::{Context as _, Result, bail};
use basalt_client::{Client, Token};
use basalt_types::Map;
use basalt_types::cluster::JoinToken;
use basalt_types::network::{Network, Post as NetworkPost};
use basalt_types::pool::{Pool, Post as PoolPost};
use basalt_types::profile::Profile;
use basalt_types::project::Project;
use serde::Deserialize;
use serde_json::json;

use super::address;
use crate::yaml;

/// Default name of the bridge.
pub(crate) const BRIDGE: &str = "basaltbr0";
pub(crate) const POOL: &str = "default";
/// Storage drivers, the best first.
pub(crate) const DRIVERS: [&str; 3] = ["zfs", "btrfs", "dir"];

/// How this host becomes part of a cluster.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Begin {
    Bootstrap { name: String, address: String },
    Join { token: JoinToken, address: String },
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Plan {
    pub(crate) begin: Begin,
    pub(crate) resources: Resources,
}

/// Resources to add to the cluster.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Resources {
    pub(crate) config: Map,
    pub(crate) pools: Vec<PoolPost>,
    pub(crate) networks: Vec<OwnedNetwork>,
    pub(crate) profiles: Vec<Profile>,
    pub(crate) projects: Vec<Project>,
}

/// A network and its project, `None` for the default one.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(from = "NetworkSection")]
pub(crate) struct OwnedNetwork {
    pub(crate) project: Option<String>,
    pub(crate) network: NetworkPost,
}

/// A network in a preseed. Flattening a [`NetworkPost`] into it would lose which fields exist.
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

impl From<NetworkSection> for OwnedNetwork {
    fn from(section: NetworkSection) -> Self {
        let NetworkSection { project, name, description, kind, config } = section;
        OwnedNetwork { project, network: NetworkPost { name, description, kind, config } }
    }
}

impl From<NetworkPost> for OwnedNetwork {
    fn from(network: NetworkPost) -> Self {
        OwnedNetwork { project: None, network }
    }
}

/// A preseed in the format of LXD and Incus.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(crate) struct Preseed {
    config: Map,
    storage_pools: Vec<PoolPost>,
    networks: Vec<OwnedNetwork>,
    profiles: Vec<Profile>,
    projects: Vec<Project>,
    cluster: Option<Cluster>,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
struct Cluster {
    server_name: Option<String>,
    enabled: Option<bool>,
    /// `HOST` or `HOST:PORT` of this member's API.
    server_address: Option<String>,
    cluster_token: Option<String>,
}

impl Preseed {
    pub(crate) fn read(text: &str) -> Result<Self> {
        // Sections may be copied from the output of `show`.
        let shown = json!({"storage_pools": [Pool::default()], "networks": [Network::default()]});
        yaml::read(text, &shown).context("preseed")
    }

    pub(crate) async fn into_plan(self, client: &Client) -> Result<Plan> {
        // A preseed for a single server of LXD or Incus has no such section.
        let begin = self.cluster.unwrap_or_default().into_begin(client).await?;
        let resources = Resources {
            config: self.config,
            pools: self.storage_pools,
            networks: self.networks,
            profiles: self.profiles,
            projects: self.projects,
        };
        if matches!(begin, Begin::Join { .. }) && resources != Resources::default() {
            bail!("preseed: a joining host is configured by the cluster; remove all sections except `cluster`");
        }
        Ok(Plan { begin, resources })
    }
}

impl Cluster {
    async fn into_begin(self, client: &Client) -> Result<Begin> {
        if self.enabled == Some(false) {
            bail!("preseed: cluster.enabled must not be false: a single host is a cluster with one member");
        }
        if let Some(token) = &self.cluster_token {
            let token = JoinToken::decode(token)?;
            if let Some(name) = self.server_name.filter(|name| *name != token.server_name) {
                bail!("preseed: the token is for the member {:?}, not {name:?}", token.server_name);
            }
            let address =
                self.server_address.map_or_else(|| address::towards(&token.addresses), |a| address::complete(&a));
            return Ok(Begin::Join { token, address });
        }
        let address = match self.server_address {
            Some(address) => address::complete(&address),
            None => address::of_this_host(client).await?,
        };
        Ok(Begin::Bootstrap { name: self.server_name.map_or_else(host_name, Ok)?, address })
    }
}

/// The host name without the domain.
pub(crate) fn host_name() -> Result<String> {
    let name = nix::unistd::gethostname().context("cannot read the host name")?;
    let name = name.into_string().ok().and_then(|name| name.split('.').next().map(str::to_owned));
    name.filter(|name| !name.is_empty()).context("this host has no valid host name: use --name")
}

/// The best storage driver of the host. A server does not list ZFS if that is zfs-fuse.
pub(crate) async fn best_driver(client: &Client) -> Result<String> {
    let drivers = client.server().await?.value.environment.unwrap_or_default().storage_supported_drivers;
    let found: Vec<&str> = drivers.iter().map(|driver| driver.name.as_str()).collect();
    Ok(best_of(&found).to_owned())
}

/// Plain directories are always possible.
fn best_of(found: &[&str]) -> &'static str {
    DRIVERS.into_iter().find(|driver| found.contains(driver)).unwrap_or("dir")
}

pub(crate) fn default_pool(driver: &str) -> PoolPost {
    PoolPost { name: POOL.to_owned(), driver: driver.to_owned(), ..PoolPost::default() }
}

pub(crate) fn default_network() -> NetworkPost {
    NetworkPost { name: BRIDGE.to_owned(), kind: "bridge".to_owned(), ..NetworkPost::default() }
}

/// The default profile, with a root disk on `pool` and an interface on `network`.
pub(crate) fn default_profile(pool: &str, network: Option<&str>) -> Profile {
    let device =
        |pairs: &[(&str, &str)]| pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect::<Map>();
    let mut profile = Profile { name: "default".to_owned(), ..Profile::default() };
    profile.devices.insert("root".to_owned(), device(&[("type", "disk"), ("path", "/"), ("pool", pool)]));
    if let Some(network) = network {
        let nic = device(&[("type", "nic"), ("name", "eth0"), ("network", network)]);
        profile.devices.insert("eth0".to_owned(), nic);
    }
    profile
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_best_driver_is_chosen() {
        assert_eq!(best_of(&["btrfs", "dir", "zfs"]), "zfs");
        assert_eq!(best_of(&["btrfs", "dir"]), "btrfs");
        assert_eq!(best_of(&["dir"]), "dir");
        assert_eq!(best_of(&[]), "dir");
    }

    #[test]
    fn a_preseed_of_lxd_is_read() {
        let text = "
config:
  core.remote_token_expiry: 1d
storage_pools:
- name: default
  driver: dir
networks:
- name: basaltbr0
  type: bridge
  config:
    ipv4.address: 10.7.0.1/24
- name: lan0
  type: ovn
  project: lab
profiles:
- name: default
  devices:
    root: {type: disk, path: /, pool: default}
cluster:
  server_name: node1
  enabled: true
  server_address: 10.0.0.1
";
        let preseed = Preseed::read(text).unwrap();
        assert_eq!(preseed.storage_pools[0].driver, "dir");
        let [bridge, logical] = &preseed.networks[..] else { panic!("{preseed:?}") };
        assert_eq!((bridge.network.config["ipv4.address"].as_str(), &bridge.project), ("10.7.0.1/24", &None));
        assert_eq!((logical.network.kind.as_str(), logical.project.as_deref()), ("ovn", Some("lab")));
        assert_eq!(preseed.cluster.unwrap().server_name.as_deref(), Some("node1"));
    }

    #[test]
    fn unknown_fields_of_a_preseed_are_refused() {
        let cases = [
            ("storage: []", "\"storage\""),
            ("cluster: {name: x}", "\"name\" in cluster"),
            ("storage_pools: [{name: a, driver: dir, source: /srv}]", "\"source\" in storage_pools"),
            ("networks:\n- name: a\n  typ: ovn\n", "line 3: unknown field \"typ\" in networks"),
        ];
        for (text, named) in cases {
            let error = format!("{:#}", Preseed::read(text).unwrap_err());
            assert!(error.contains(named), "{text}: {error}");
        }
    }

    #[test]
    fn a_preseed_may_contain_what_show_prints() {
        let pool = Pool { name: "a".into(), driver: "dir".into(), status: "Created".into(), ..Pool::default() };
        let network = Network { name: "n".into(), kind: "ovn".into(), managed: true, ..Network::default() };
        let shown = json!({"storage_pools": [pool], "networks": [network], "profiles": [Profile::default()]});
        let preseed = Preseed::read(&shown.to_string()).unwrap();
        assert_eq!(
            (preseed.storage_pools[0].driver.as_str(), preseed.networks[0].network.kind.as_str()),
            ("dir", "ovn")
        );
        let numbers = Preseed::read("networks: [{name: n, config: {ipv4.dhcp.expiry: 3600, ipv4.nat: }}]").unwrap();
        assert_eq!(numbers.networks[0].network.config["ipv4.dhcp.expiry"], "3600");
    }
}
