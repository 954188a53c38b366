//! Parses a preseed, the YAML settings for `basalt init`, in the format of LXD and Incus. Their tools print every
//! field, so empty fields are ignored.

use anyhow::{Context as _, Result, bail, ensure};
use basalt_client::{Client, Token};
use basalt_types::Map;
use basalt_types::certificate::Post as CertificatePost;
use basalt_types::cluster::{Group, JoinToken, MemberKey};
use basalt_types::network::Network;
use basalt_types::pool::{Pool, Post as PoolPost};
use basalt_types::profile::Profile;
use basalt_types::project::Project;
use basalt_types::volume::Source;
use serde::Deserialize;
use serde_json::json;

use super::address;
use super::plan::{Membership, Plan, ProjectNetwork, Resources, Volume, host_name};
use crate::cmd::trust::der_base64;
use crate::yaml;

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(super) struct Preseed {
    config: Map,
    storage_pools: Vec<PoolPost>,
    storage_volumes: Vec<Volume>,
    networks: Vec<ProjectNetwork>,
    profiles: Vec<Profile>,
    projects: Vec<ProjectSection>,
    certificates: Vec<CertificatePost>,
    cluster_groups: Vec<Group>,
    cluster: ClusterSection,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
struct ProjectSection {
    name: String,
    description: String,
    config: Map,
    /// LXD's pool and network for the default profile.
    storage: String,
    network: String,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
struct ClusterSection {
    server_name: String,
    enabled: Option<bool>,
    /// `HOST` or `HOST:PORT` of this member's API.
    server_address: String,
    cluster_token: String,
    member_config: Vec<MemberKey>,
    /// This field and the next three are not used: `cluster_token` replaces them.
    cluster_address: String,
    cluster_certificate: String,
    cluster_certificate_path: String,
    cluster_password: String,
}

impl Preseed {
    pub(super) fn read(text: &str) -> Result<Self> {
        // Read-only fields are accepted, because sections may be copied from the output of `show`.
        let read_only_fields = json!({
            "storage_pools": [Pool::default()],
            "networks": [Network::default()],
            "projects": [Project::default()],
            "certificates": [{"fingerprint": ""}],
        });
        let preseed: Self = yaml::read(text, &read_only_fields).context("preseed")?;
        preseed.check().context("preseed")?;
        Ok(preseed)
    }

    /// Refuses the values that would have no effect in Basalt.
    fn check(&self) -> Result<()> {
        for Volume { name, pool, source, restore, .. } in &self.storage_volumes {
            ensure!(!pool.is_empty(), "storage volume {name} has no pool");
            ensure!(
                *source == Source::default() && restore.is_empty(),
                "storage volume {name} can only be created empty: use `basalt storage volume copy` afterwards"
            );
        }
        for ProjectSection { name, storage, network, .. } in &self.projects {
            ensure!(
                storage.is_empty() && network.is_empty(),
                "project {name}: storage and network are not supported: add a profile with `project: {name}`"
            );
        }
        for CertificatePost { name, certificate, token, .. } in &self.certificates {
            ensure!(
                !certificate.is_empty() && !token,
                "certificate {name} must be given in full: for a token, use `basalt trust token` afterwards"
            );
        }
        self.cluster.check()
    }

    pub(super) async fn into_plan(mut self, client: &Client) -> Result<Plan> {
        // A preseed for a standalone LXD or Incus server has no `cluster` section, which then has its defaults.
        let membership = std::mem::take(&mut self.cluster).into_membership(client).await?;
        for request in self.certificates.iter_mut().filter(|request| request.certificate.contains("-----BEGIN")) {
            request.certificate =
                der_base64(&request.certificate).with_context(|| format!("preseed: certificate {}", request.name))?;
        }
        let to_project = |ProjectSection { name, description, config, .. }| Project {
            name,
            description,
            config,
            ..Project::default()
        };
        let resources = Resources {
            config: self.config,
            pools: self.storage_pools,
            networks: self.networks,
            profiles: self.profiles,
            projects: self.projects.into_iter().map(to_project).collect(),
            volumes: self.storage_volumes,
            certificates: self.certificates,
            member_groups: self.cluster_groups,
        };
        if matches!(membership, Membership::Join { .. }) && resources != Resources::default() {
            bail!("preseed: a joining host is configured by the cluster; remove all sections except `cluster`");
        }
        Ok(Plan { membership, resources })
    }
}

impl ClusterSection {
    fn check(&self) -> Result<()> {
        ensure!(
            self.enabled != Some(false) || *self == Self { enabled: Some(false), ..Self::default() },
            "cluster.enabled must not be false: a single host is a cluster with one member"
        );
        let unused_fields =
            [&self.cluster_address, &self.cluster_certificate, &self.cluster_certificate_path, &self.cluster_password];
        ensure!(
            !self.cluster_token.is_empty() || unused_fields.iter().all(|text| text.is_empty()),
            "joining needs cluster.cluster_token: create one with `basalt cluster token NAME` on a member"
        );
        if let Some(MemberKey { entity, name, key, .. }) = self.member_config.iter().find(|key| !key.value.is_empty()) {
            bail!("cluster.member_config cannot set {key} of {entity} {name}: remove its value");
        }
        Ok(())
    }

    async fn into_membership(self, client: &Client) -> Result<Membership> {
        let [name, address] = [self.server_name, self.server_address].map(|text| (!text.is_empty()).then_some(text));
        let address = address.map(|address| address::with_default_port(&address));
        if !self.cluster_token.is_empty() {
            let token = JoinToken::decode(&self.cluster_token)?;
            if let Some(name) = name.filter(|name| *name != token.server_name) {
                bail!("preseed: the token is for the member {:?}, not {name:?}", token.server_name);
            }
            let address = address.unwrap_or_else(|| address::local_address_towards(&token.addresses));
            return Ok(Membership::Join { token, address });
        }
        let address = match address {
            Some(address) => address,
            None => address::of_this_host(client).await?,
        };
        Ok(Membership::Bootstrap { name: name.map_or_else(host_name, Ok)?, address })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
        assert_eq!(preseed.cluster.server_name, "node1");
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

    #[test]
    fn empty_fields_have_no_effect() {
        let cluster = "{server_name: '', enabled: false, member_config: [], cluster_address: '', server_address: '', \
                       cluster_certificate: '', cluster_token: '', cluster_certificate_path: '', cluster_password: ''}";
        let lists = "networks storage_pools storage_volumes profiles projects certificates cluster_groups";
        let lists: String = lists.split(' ').map(|name| format!("{name}: []\n")).collect();
        assert_eq!(Preseed::read(&format!("config: {{}}\n{lists}cluster: null\n")).unwrap(), Preseed::default());
        let read = Preseed::read(&format!("cluster: {cluster}")).unwrap().cluster;
        assert_eq!(read, ClusterSection { enabled: Some(false), ..ClusterSection::default() });
        let parts = "networks: [{name: n, project: ''}]\nprojects: [{name: p, storage: '', network: ''}]";
        assert_eq!(Preseed::read(parts).unwrap().networks[0].project, None);
    }

    #[test]
    fn values_without_effect_are_refused() {
        for (text, named) in [
            ("cluster: {cluster_address: 'a:8443'}", "basalt cluster token"),
            ("cluster: {enabled: false, server_name: a}", "must not be false"),
            ("cluster: {member_config: [{entity: storage-pool, name: p, key: source, value: /d}]}", "source of"),
            ("storage_volumes: [{name: v}]", "has no pool"),
            ("storage_volumes: [{name: v, pool: p, source: {type: copy}}]", "volume copy"),
            ("projects: [{name: p, storage: fast}]", "project: p"),
            ("certificates: [{name: c, token: true}]", "basalt trust token"),
        ] {
            let error = format!("{:#}", Preseed::read(text).unwrap_err());
            assert!(error.contains(named), "{text}: {error}");
        }
    }
}
