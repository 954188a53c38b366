//! `basalt cluster upgrade-check`: lists the objects of a 0.1.0 cluster for which the upgrade changes something.
//!
//! It uses only requests that 0.1.0 answers, so the new client can run it before any member is upgraded. The changelog
//! describes each of these changes, and also the changes that affect only future requests instead of existing objects.

use anyhow::{Context as _, Result, ensure};
use basalt_client::{Client, Path};
use basalt_types::Map;
use basalt_types::auth::{Group, Identity};
use basalt_types::certificate::Certificate;
use basalt_types::instance::Full;
use basalt_types::network::Network;
use basalt_types::pool::Pool;
use basalt_types::project::Project;
use basalt_types::server::Server;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::cmd::token;
use crate::context::Context;
use crate::output::{self, Output};
use crate::table::Table;

/// The process limit that containers of restricted projects get.
const PROCESS_LIMIT: i64 = 10_000;

/// A change that affects an object.
#[derive(Debug, Serialize)]
struct UpgradeEffect {
    object: String,
    change: &'static str,
    remedy: String,
}

/// The objects that the changes depend on.
#[derive(Debug, Default)]
struct Inventory {
    server: Server,
    projects: Vec<Project>,
    /// The instances of all projects, each with its runtime state.
    instances: Vec<Full>,
    networks: Vec<Network>,
    pools: Vec<Pool>,
    certificates: Vec<Certificate>,
    groups: Vec<Group>,
    api_tokens: Vec<Identity>,
    /// The client names of the trust tokens that never expire.
    tokens_without_expiry: Vec<String>,
}

pub(super) async fn run(context: &Context, output: Output) -> Result<()> {
    let client = context.client()?.in_project(None);
    let inventory = Inventory::read(&client).await.context("cannot read the cluster: run this as an administrator")?;
    let environment = inventory.server.environment.as_ref();
    if environment.is_some_and(|environment| environment.basalt_version.starts_with(env!("CARGO_PKG_VERSION"))) {
        output::eprint_line("The member that answers is already upgraded, so some of these changes may be in effect.");
    }
    let changes = inventory.find_changes();
    output.print_list(&changes, || {
        let mut table = Table::new(["OBJECT", "CHANGE", "WHAT TO DO"]);
        for change in &changes {
            table.add_row([change.object.as_str(), change.change, change.remedy.as_str()]);
        }
        table
    })?;
    output::eprint_line("Changes that affect only scripts are in the changelog, under \"Before you upgrade\".");
    Ok(())
}

async fn read_collection<T: DeserializeOwned>(client: &Client, collection: &'static str) -> Result<Vec<T>> {
    Ok(client.get(Path::of_collection(collection).with_query("recursion", "1")).await?)
}

fn config_value<'a>(config: &'a Map, key: &str) -> &'a str {
    config.get(key).map_or("", String::as_str)
}

fn is_enabled(config: &Map, key: &str) -> bool {
    ["true", "1", "yes", "on"].contains(&config_value(config, key).to_ascii_lowercase().as_str())
}

impl Inventory {
    async fn read(client: &Client) -> Result<Self> {
        let all_projects = true;
        let inventory = Inventory {
            server: client.server().await?.value,
            projects: read_collection(client, "projects").await?,
            instances: client.instances(None, all_projects).await?,
            networks: read_collection(client, "networks").await?,
            pools: read_collection(client, "storage-pools").await?,
            certificates: read_collection(client, "certificates").await?,
            groups: read_collection(client, "auth/groups").await?,
            api_tokens: read_collection(client, "auth/identities/bearer").await?,
            tokens_without_expiry: token::names_without_expiry(client).await?,
        };
        // A tenant would get an incomplete list without an error, so require access to the default project.
        ensure!(inventory.projects.iter().any(|project| project.name == "default"), "the project default is hidden");
        Ok(inventory)
    }

    fn find_changes(&self) -> Vec<UpgradeEffect> {
        let mut changes = Vec::new();
        self.check_certificates(&mut changes);
        for token in &self.api_tokens {
            // `maker` is the identity that created the token.
            if token.maker.as_ref().is_some_and(|creator| creator.starts_with("oidc/")) {
                changes.push(UpgradeEffect {
                    object: format!("API token {}", token.name),
                    change: "it and the tokens made with it work only while its OpenID Connect user is logged in",
                    remedy: "if a program needs it unattended, replace it with the token of a local user".to_owned(),
                });
            }
        }
        for name in &self.tokens_without_expiry {
            changes.push(UpgradeEffect {
                object: format!("trust token {name}"),
                change: "it expires a day after the upgrade",
                remedy: "use it by then, or make a new one afterwards: basalt trust token NAME".to_owned(),
            });
        }
        for project in &self.projects {
            if is_enabled(&project.config, "restricted") {
                self.check_restricted_project(project, &mut changes);
            } else {
                self.check_unrestricted_project(project, &mut changes);
            }
        }
        for network in &self.networks {
            if network.kind == "bridge" && !config_value(&network.config, "security.acls").is_empty() {
                changes.push(UpgradeEffect {
                    object: format!("network {}", network.name),
                    change: "its ACLs also filter traffic between its instances",
                    remedy: "add rules that allow that traffic".to_owned(),
                });
            }
        }
        for instance in &self.instances {
            self.check_instance(instance, &mut changes);
        }
        changes
    }

    fn check_certificates(&self, changes: &mut Vec<UpgradeEffect>) {
        let api_certificate =
            self.server.environment.as_ref().map_or("", |environment| environment.certificate.as_str());
        let certificates = [
            ("API certificate", api_certificate),
            ("network.ovn.client_cert", config_value(&self.server.config, "network.ovn.client_cert")),
            ("network.ovn.ca_cert", config_value(&self.server.config, "network.ovn.ca_cert")),
        ];
        for (name, pem) in certificates {
            if pem.contains("PRIVATE KEY-----") {
                changes.push(UpgradeEffect {
                    object: name.to_owned(),
                    change: "it contains a private key, which clients could read; the key is removed from it",
                    remedy: "replace the key and the certificate now".to_owned(),
                });
            }
        }
    }

    fn check_restricted_project(&self, project: &Project, changes: &mut Vec<UpgradeEffect>) {
        let name = &project.name;
        let config = &project.config;
        let mut add_change =
            |change, remedy| changes.push(UpgradeEffect { object: format!("project {name}"), change, remedy });
        add_change(
            "its guests reach only the internet and each other: no hosts, private subnets or other projects",
            format!("after the upgrade: basalt project set {name} restricted.networks.reachable=SUBNET,PROJECT"),
        );
        add_change(
            "its guests can use only the MAC and IP addresses that were assigned to them",
            "set ipv4.address and ipv6.address on interfaces that are configured by hand".to_owned(),
        );
        if !is_enabled(config, "features.networks") && config_value(config, "restricted.networks.access").is_empty() {
            add_change(
                "it can use only the default network and those that it uses now",
                format!("basalt project set {name} restricted.networks.access=NETWORK,NETWORK"),
            );
        }
        let has_quota = |pool: &Pool| {
            config.contains_key("limits.disk") || config.contains_key(&format!("limits.disk.pool.{}", pool.name))
        };
        let is_unbounded = |(permission_key, limit_key)| {
            config_value(config, permission_key) == "allow" && !config.contains_key(limit_key)
        };
        let permission_and_limit_keys =
            [("restricted.snapshots", "limits.snapshots"), ("restricted.backups", "limits.backups")];
        if self.pools.iter().any(has_quota) && permission_and_limit_keys.into_iter().any(is_unbounded) {
            add_change(
                "it gets a limit on its number of snapshots and backups: twice what it has, at least 100 and 10",
                format!("basalt project set {name} limits.snapshots=NUMBER limits.backups=NUMBER"),
            );
        }
        if self.pools.iter().any(|pool| pool.driver == "dir" && has_quota(pool)) {
            add_change(
                "it cannot create containers or filesystem volumes in a dir pool, which does not enforce its disk quota",
                "add a ZFS or Btrfs pool, or unset the quota".to_owned(),
            );
        }
    }

    fn check_unrestricted_project(&self, project: &Project, changes: &mut Vec<UpgradeEffect>) {
        let url = format!("/1.0/projects/{}", project.name);
        let certificates = self.certificates.iter().filter(|certificate| certificate.restricted);
        let certificates = certificates.filter(|certificate| certificate.projects.contains(&project.name));
        let groups = self.groups.iter().filter(|group| {
            group.permissions.iter().any(|permission| permission.url == url && permission.entitlement != "viewer")
        });
        let certificates = certificates.map(|certificate| format!("client {}", certificate.name));
        for client_or_group in certificates.chain(groups.map(|group| format!("group {}", group.name))) {
            changes.push(UpgradeEffect {
                object: format!("{client_or_group} in project {}", project.name),
                change: "it loses access to the hosts: privileged containers, raw keys, host paths and host devices",
                remedy: "if it needs them, restrict the project and allow them with its restricted.* keys".to_owned(),
            });
        }
    }

    /// Whether an interface is on a managed bridge whose addresses may belong to machines outside the cluster, so that
    /// its project needs `restricted.networks.subnets`.
    fn needs_assigned_subnet(&self, device: &Map) -> bool {
        let is_parent = |network: &&Network| {
            [config_value(device, "network"), config_value(device, "parent")].contains(&network.name.as_str())
        };
        let Some(network) = self.networks.iter().find(is_parent) else { return false };
        let config = &network.config;
        let has_subnet = !["", "none"].contains(&config_value(config, "ipv4.address"));
        let has_dhcp = has_subnet && (config_value(config, "ipv4.dhcp").is_empty() || is_enabled(config, "ipv4.dhcp"));
        let has_external_ports =
            config.keys().any(|key| key == "bridge.external_interfaces" || key.starts_with("tunnel."));
        let has_fixed_address = device.contains_key("ipv4.address") || device.contains_key("ipv6.address");
        network.managed && network.kind == "bridge" && (!has_dhcp || has_external_ports && has_fixed_address)
    }

    /// Whether a device has a limit that its pool cannot enforce for a container.
    fn has_unenforced_limit(&self, device: &Map) -> bool {
        let pool = self.pools.iter().find(|pool| pool.name == config_value(device, "pool"));
        match pool.map(|pool| pool.driver.as_str()) {
            Some("dir") => device.contains_key("size"),
            Some("zfs") => device.keys().any(|key| key.starts_with("limits.")),
            Some(_) | None => false,
        }
    }

    fn check_instance(&self, full_instance: &Full, changes: &mut Vec<UpgradeEffect>) {
        let instance = &full_instance.instance;
        let object = format!("instance {} in project {}", instance.name, instance.project);
        let mut add_change = |change, remedy: &str| {
            changes.push(UpgradeEffect { object: object.clone(), change, remedy: remedy.to_owned() });
        };
        let project = self.projects.iter().find(|project| project.name == instance.project);
        let gets_process_limit = project.is_some_and(|project| {
            is_enabled(&project.config, "restricted") && !project.config.contains_key("limits.processes")
        });
        let configured_limit = config_value(&instance.expanded_config, "limits.processes").parse().unwrap_or(0);
        let processes = full_instance.state.processes.max(configured_limit);
        if gets_process_limit && instance.kind == "container" && processes > PROCESS_LIMIT {
            add_change(
                "it is limited to 10,000 processes",
                "set limits.processes on the project and on its containers",
            );
        }
        let devices = &instance.expanded_devices;
        if devices.values().any(|device| !config_value(device, "security.acls").is_empty()) {
            add_change(
                "the ACLs of its interfaces apply to other instances on the bridge, to broadcasts and to VLAN tags",
                "add rules that allow the traffic that it needs",
            );
        }
        let is_writable_disk = |device: &Map| {
            config_value(device, "type") == "disk"
                && !config_value(device, "source").is_empty()
                && !is_enabled(device, "readonly")
        };
        if devices.values().any(is_writable_disk) {
            add_change(
                "copies get their own volumes and no writable host path; exports include the volumes",
                "use copy --share-disks or export --without-volumes for the former behavior",
            );
        }
        let is_container = instance.kind == "container";
        let is_in_directory_pool = |device: &Map| {
            self.pools.iter().any(|pool| pool.driver == "dir" && pool.name == config_value(device, "pool"))
        };
        if is_container && devices.values().any(is_in_directory_pool) {
            add_change(
                "it is frozen briefly for each snapshot, backup, copy and standby transfer in its dir pool",
                "if that matters, move it to a ZFS or Btrfs pool",
            );
        }
        if is_container && devices.values().any(|device| self.has_unenforced_limit(device)) {
            add_change(
                "its pool does not enforce its size or I/O limit; it keeps working, but new containers with these are refused",
                "unset the key, also in its profiles, or move it: ZFS and Btrfs limit sizes, Btrfs and dir limit I/O",
            );
        }
        let paths: Vec<&str> =
            devices.values().map(|device| config_value(device, "path").trim_end_matches('/')).collect();
        let is_repeated =
            |path: &&str| !path.is_empty() && paths.iter().filter(|other_path| *other_path == path).count() > 1;
        if is_container && paths.iter().any(is_repeated) {
            add_change(
                "two of its devices have one path; it keeps working, but new containers with both are refused",
                "remove one, or give both the same name",
            );
        }
        let is_device_disk = |device: &Map| {
            config_value(device, "type") == "disk" && config_value(device, "source").starts_with("/dev/")
        };
        if is_container && devices.values().any(is_device_disk) {
            add_change(
                "it does not start if the source of a disk is a block device",
                "use type=unix-block, or mount it on the host",
            );
        }
        let is_restricted = project.is_some_and(|project| is_enabled(&project.config, "restricted"));
        if is_restricted && devices.values().any(|device| self.needs_assigned_subnet(device)) {
            add_change(
                "it loses its traffic unless its addresses are assigned to its project, because Basalt does not hand them out",
                "before the upgrade: set restricted.networks.subnets on the project, and ipv4.address on the interface",
            );
        }
        let config = &instance.expanded_config;
        let is_set = |key: &str| !config_value(config, key).is_empty();
        let blocks_lowlevel = is_restricted
            && project
                .is_some_and(|project| config_value(&project.config, "restricted.containers.lowlevel") != "allow");
        let has_memory_quota = project.is_some_and(|project| project.config.contains_key("limits.memory"));
        let weakens_isolation = is_set("security.syscalls.allow")
            || is_set("security.syscalls.deny_default") && !is_enabled(config, "security.syscalls.deny_default")
            || !["", "0"].contains(&config_value(config, "limits.kernel.rtprio"))
            || has_memory_quota && config_value(config, "limits.memory.enforce") == "soft";
        if is_container && blocks_lowlevel && weakens_isolation {
            add_change(
                "it does not start with its own system call list, real-time priority or a soft memory limit",
                "unset those keys, or set restricted.containers.lowlevel=allow on the project",
            );
        }
        if is_container && (is_set("raw.apparmor") || instance.architecture == "i686") {
            add_change(
                "it does not start on a host without AppArmor, because of raw.apparmor or its 32-bit architecture",
                "check that `basalt doctor` finds AppArmor on all members",
            );
        }
        let is_read_only_directory = |device: &Map| {
            config_value(device, "source").starts_with('/')
                && !config_value(device, "path").is_empty()
                && is_enabled(device, "readonly")
        };
        if is_container && devices.values().any(is_read_only_directory) {
            add_change(
                "file systems below its read-only host directories become read-only, and later ones do not appear",
                "add those that it writes to, or that are mounted later, as disks of their own",
            );
        }
        if is_enabled(&instance.expanded_config, "replication.failover") {
            add_change(
                "its failover needs three members that can vote, and a recent standby copy",
                "fence a lost member to start an old copy: basalt cluster fence MEMBER",
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn unenforced_limits_and_duplicate_paths_are_listed() {
        let instance =
            |name: &str, kind: &str, devices| json!({"name": name, "type": kind, "expanded_devices": devices});
        let instances = json!([
            instance("slow", "container", json!({"root": {"path": "/", "pool": "tank", "limits.max": "9MB"}})),
            instance("vm", "virtual-machine", json!({"root": {"path": "/", "pool": "tank", "limits.max": "9MB"}})),
            instance("sized", "container", json!({"root": {"path": "/", "pool": "tank", "size": "1GiB"}})),
            instance("hidden", "container", json!({"a": {"path": "/srv"}, "b": {"path": "/srv/"}})),
        ]);
        let inventory = Inventory {
            instances: from_value(instances).unwrap(),
            pools: from_value(json!([{"name": "tank", "driver": "zfs"}])).unwrap(),
            ..Inventory::default()
        };
        let changes = inventory.find_changes();
        let names: Vec<&str> = changes.iter().filter_map(|change| change.object.split(' ').nth(1)).collect();
        assert_eq!(names, ["slow", "hidden"]);
    }

    #[test]
    fn only_affected_objects_are_listed() {
        let projects = json!([
            {"name": "default"},
            {"name": "shop"},
            {"name": "tenant", "config": {"restricted": "true", "restricted.networks.access": "a", "limits.disk": "1GiB"}},
        ]);
        let instances = json!([
            {"name": "plain", "project": "default", "type": "container", "state": {"processes": 20000}},
            {"name": "busy", "project": "tenant", "type": "container", "state": {"processes": 20000}},
            {"name": "db", "project": "shop", "expanded_devices": {"data": {"type": "disk", "source": "/srv"}}},
        ]);
        let inventory = Inventory {
            projects: from_value(projects).unwrap(),
            instances: from_value(instances).unwrap(),
            pools: from_value(json!([{"name": "default", "driver": "dir"}])).unwrap(),
            certificates: from_value(json!([{"name": "bob", "restricted": true, "projects": ["shop"]}])).unwrap(),
            api_tokens: from_value(json!([{"name": "ci", "maker": "oidc/1"}, {"name": "cron", "maker": "local/ann"}]))
                .unwrap(),
            ..Inventory::default()
        };
        let objects: Vec<String> = inventory.find_changes().into_iter().map(|change| change.object).collect();
        let expected = [
            "API token ci",
            "client bob in project shop",
            "project tenant",
            "project tenant",
            "project tenant",
            "instance busy in project tenant",
            "instance db in project shop",
        ];
        assert_eq!(objects, expected);
    }
}
