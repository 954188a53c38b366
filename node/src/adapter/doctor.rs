//! The checks of this host, for `basalt doctor`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::host_checks::{DEADLINE, Host};
use async_trait::async_trait;
use basalt_agent::Networks;
use basalt_backup::targets::BackupTargets;
use basalt_model::{NetworkName, StateView};
use basalt_net::Blockage;
use basalt_port::HostFacts;
use basalt_port::doctor::{Doctor, NETWORKS_CHECK};
use basalt_runtime::{HostRunner, error_chain, fs};
use basalt_storage::image::reserve;
use basalt_types::diagnosis::Finding;
use basalt_types::doctor::{Checkup, ERROR, Link, NOTE, WARNING};
use basalt_types::manual;
use tokio::time::timeout;

/// The disk of the state directory is reported if it has fewer free bytes than this beyond its reserve.
const LOW_SPACE_THRESHOLD: u64 = 1 << 30;

/// Checks this host, its firewall and its keys for backups.
#[derive(Debug)]
pub struct NodeDoctor {
    state_dir: PathBuf,
    networks: Arc<Networks>,
    backup_targets: Arc<BackupTargets>,
}

impl NodeDoctor {
    pub fn new(state_dir: &Path, networks: &Arc<Networks>, backup_targets: &Arc<BackupTargets>) -> Self {
        let state_dir = fs::canonicalize(state_dir).unwrap_or_else(|_| state_dir.to_owned());
        NodeDoctor { state_dir, networks: networks.clone(), backup_targets: backup_targets.clone() }
    }

    /// Returns the problems that block guests from their networks; `None` before the networks are set up. `DEADLINE` is
    /// the time limit for each check that can hang.
    async fn check_blocked_networks(&self) -> Option<Vec<Finding>> {
        let Ok(blocked_networks) = timeout(DEADLINE, self.networks.find_blocked_networks()).await else {
            let problem = "the firewall has too many rules to check now";
            return Some(vec![Finding::new(
                NOTE,
                "firewall",
                problem,
                "see `basalt warning list` for the last result",
            )]);
        };
        let to_finding = |(network, blockage): (NetworkName, Blockage)| {
            let (check_name, page) = if blockage.is_caused_by_firewall {
                ("firewall", manual::path("firewall.md"))
            } else {
                (NETWORKS_CHECK, manual::path("networks.md"))
            };
            let remedy = format!("change this on the member: see {page}");
            Finding::new(ERROR, check_name, format!("network {network}: {}", blockage.text), remedy)
        };
        Some(blocked_networks?.into_iter().map(to_finding).collect())
    }

    /// Sends a test packet to each other member through the network tunnel between the two hosts, and reports the
    /// members that do not answer.
    async fn check_tunnels(&self, view: &StateView) -> Option<Finding> {
        let local_member = self.backup_targets.cluster.raft_status().local_id;
        let unreachable_members = match self.networks.unreachable_members(view, local_member).await {
            Ok(unreachable_members) if unreachable_members.is_empty() => return None,
            Ok(unreachable_members) => unreachable_members,
            Err(why) => return Some(Finding::new(ERROR, NETWORKS_CHECK, why, "see `journalctl -u basaltd`")),
        };
        let names: Vec<&str> =
            unreachable_members.iter().filter_map(|id| Some(view.members.get(id)?.name.as_str())).collect();
        let problem = format!("test packets through the tunnel to {} get no answer", names.join(", "));
        let remedy = format!(
            "allow UDP port 8444 between the members, for packets of the full MTU. If a host has two interfaces on \
             their LAN, set net.ipv4.conf.all.arp_ignore=1 on it: see {}",
            manual::path("networks.md")
        );
        Some(Finding::new(ERROR, NETWORKS_CHECK, problem, remedy))
    }

    async fn check_backup_keys(&self, view: &StateView) -> Vec<Finding> {
        let local_member = self.backup_targets.cluster.raft_status().local_id;
        let mut findings = Vec::new();
        for target in view.backup_targets.values() {
            let Err(error) = self.backup_targets.check_key_files(target).await else { continue };
            // `backup_sources` lists what this member backs up to the backup target. Warn even if that list is empty,
            // because instances may move here.
            let severity = if view.backup_sources(local_member, &target.name).is_empty() { WARNING } else { ERROR };
            let problem = format!("backups to {} cannot be made here: {}", target.name, error_chain(&error));
            let remedy = format!(
                "copy the file from another member, with mode 0600: see {}",
                manual::path("scheduled-backups.md")
            );
            findings.push(Finding::new(severity, "backups", problem, remedy));
        }
        findings
    }
}

#[async_trait]
impl Doctor for NodeDoctor {
    async fn examine(&self, view: &StateView, facts: &HostFacts) -> Checkup {
        let host_checks = examine_host(&self.state_dir, facts.clone(), view.is_initialised());
        let (mut checkup, blocked_network_findings, tunnel_finding, key_findings) = tokio::join!(
            host_checks,
            self.check_blocked_networks(),
            self.check_tunnels(view),
            timeout(DEADLINE, self.check_backup_keys(view))
        );
        if let Some(findings) = blocked_network_findings {
            // Record that the firewall check has run. Its findings are part of `findings`, which the next line adds.
            checkup.record_check("firewall", []);
            checkup.record_check(NETWORKS_CHECK, findings.into_iter().chain(tunnel_finding));
        }
        checkup.findings.extend(key_findings.unwrap_or_else(|_| {
            let problem = "the keys and logins of backup targets cannot be read in time";
            vec![Finding::new(ERROR, "backups", problem, "check the disk of `backup_keys` in basaltd.toml")]
        }));
        checkup
    }

    /// Tests whether this host can connect to the cluster address and the API address of another member.
    async fn probe_link(&self, cluster_address: &str, api_address: &str) -> Link {
        crate::host_checks::probe_link(cluster_address, api_address).await
    }

    fn recent_log(&self) -> String {
        crate::log::recent_lines()
    }
}

/// Runs the checks that need no running agent. `is_member` says whether this host belongs to a cluster.
pub(crate) async fn examine_host(state_dir: &Path, facts: HostFacts, is_member: bool) -> Checkup {
    let host = Host { root: "/".into(), state_dir: state_dir.to_owned(), facts, is_member };
    let (mut checkup, free_space_result) = tokio::join!(
        crate::host_checks::examine(host, &HostRunner),
        timeout(DEADLINE, reserve::bytes_above_reserve(state_dir))
    );
    let (severity, condition) = match free_space_result {
        Ok(Ok(0)) => (ERROR, "is full, except for its reserve at most"),
        Ok(Ok(spare_bytes)) if spare_bytes < LOW_SPACE_THRESHOLD => {
            (WARNING, "has less than 1GiB free beyond its reserve")
        }
        // There is enough space, or it cannot be measured: the directory does not exist before the agent's first start.
        Ok(_) => return checkup,
        Err(_) => (ERROR, "does not respond"),
    };
    let problem = format!("the disk of {} {condition}", state_dir.display());
    let remedy =
        format!("check the disk; delete unused images and volumes, or enlarge it: see {}", manual::path("operate.md"));
    checkup.record_check("state-disk", [Finding::new(severity, "state-disk", problem, remedy)]);
    checkup
}
