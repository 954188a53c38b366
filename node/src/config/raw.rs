//! Configuration as written in the file and on the command line.

use std::path::PathBuf;

use basalt_agent::network::ovn::config::RawOvn;
use clap::Parser;
use serde::Deserialize;

/// The contents of the configuration file. Unknown keys are refused.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Raw {
    pub state_dir: Option<PathBuf>,
    /// Public API, `address:port`.
    pub listen: Option<String>,
    /// Node-to-node traffic, `address:port`.
    pub cluster_listen: Option<String>,
    /// Group whose users may use the unix socket, in addition to root.
    pub socket_group: Option<String>,
    /// `lxc`, or `fake` for a node that runs nothing.
    pub engine: Option<String>,
    /// A filter in the syntax of `tracing`, e.g. `info,basalt_raft=debug`.
    pub log: Option<String>,
    /// Prefix of this node's cgroups; nodes that share a host need different prefixes.
    pub cgroup_prefix: Option<String>,
    /// Additional certificate authorities (PEM) to trust for image servers, backup targets and other services.
    pub image_ca_file: Option<PathBuf>,
    /// Directory with the keys of backup targets.
    pub backup_keys: Option<PathBuf>,
    /// Directory with the files of the web console.
    pub web_dir: Option<PathBuf>,
    /// Raft's heartbeat interval and election timeouts, in milliseconds.
    pub heartbeat_ms: Option<u64>,
    pub election_min_ms: Option<u64>,
    pub election_max_ms: Option<u64>,
    pub ovn: Option<RawOvn>,
}

impl Raw {
    /// Extracts the settings that are needed to find the running guests, `state_dir` and `cgroup_prefix`, from a file
    /// that has errors. Each line is parsed by itself, and invalid lines are skipped.
    pub fn salvage_guest_settings(text: &str) -> Self {
        let lines: Vec<Raw> = text.lines().filter_map(|line| toml::from_str(line).ok()).collect();
        Raw {
            state_dir: lines.iter().find_map(|line| line.state_dir.clone()),
            cgroup_prefix: lines.iter().find_map(|line| line.cgroup_prefix.clone()),
            ..Raw::default()
        }
    }
}

/// The Basalt agent, which runs on every host of the cluster.
#[derive(Debug, Clone, Default, Parser)]
#[command(name = "basaltd", version, about)]
pub struct Flags {
    /// Configuration file (TOML) [default: /etc/basalt/basaltd.toml, if it exists]
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Directory for this node's state [default: /var/lib/basalt]
    #[arg(long, value_name = "DIR")]
    pub state_dir: Option<PathBuf>,
    /// Address and port of the public API (default: all addresses, port 8443)
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub listen: Option<String>,
    /// Address and port of node-to-node traffic (default: the address of the API, port 8444)
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub cluster_listen: Option<String>,
    /// Group whose users may use the unix socket, which gives them the power of root [default: none]
    #[arg(long, value_name = "GROUP")]
    pub socket_group: Option<String>,
    /// Engine that runs guests: lxc, or fake for tests without real guests [default: lxc]
    #[arg(long, alias = "driver", value_name = "ENGINE")]
    pub engine: Option<String>,
    /// Log filter, e.g. info or info,basalt_raft=debug [default: info,openraft=error]
    #[arg(long, value_name = "FILTER")]
    pub log: Option<String>,
    /// Prefix of this node's cgroups [default: basalt]
    #[arg(long, value_name = "PREFIX")]
    pub cgroup_prefix: Option<String>,
    /// Additional certificate authorities (PEM) to trust for image servers, backup targets, OpenID Connect and ACME
    #[arg(long, value_name = "FILE")]
    pub image_ca_file: Option<PathBuf>,
    /// Directory with the keys of backup targets [default: /etc/basalt/backup]
    #[arg(long, value_name = "DIR")]
    pub backup_keys: Option<PathBuf>,
    /// Directory with the files of the web console [default: ../share/basalt/web, seen from this program]
    #[arg(long, value_name = "DIR")]
    pub web_dir: Option<PathBuf>,
    /// Check the configuration, print its errors or the settings that result, and exit
    #[arg(long, group = "action")]
    pub check_config: bool,
    /// Check this host, print the findings with their remedies, and exit (also while the agent runs)
    #[arg(long, group = "action")]
    pub doctor: bool,
    /// Truncate a damaged replicated log after its last good entry, and exit (only for a single-member cluster)
    #[arg(long, group = "action")]
    pub recover_log: bool,
    /// Make this member the only voter of a cluster that has lost its majority for good, and exit
    #[arg(long, group = "action")]
    pub recover_majority: bool,
    /// Write the cluster's state and this member's keys to a file, and exit (also while the agent runs)
    #[arg(long, value_name = "FILE", group = "action")]
    pub save_state: Option<PathBuf>,
    /// Make this host the member that saved the file, and the only voter, and exit
    #[arg(long, value_name = "FILE", group = "action")]
    pub restore_state: Option<PathBuf>,
    /// With --restore-state: the members in the file that have not been removed since. All others are removed
    #[arg(long, value_name = "NAME", value_delimiter = ',', requires = "restore_state")]
    pub members: Vec<String>,
    /// Stop the guests of this host as at its shutdown, and exit (only while the agent does not run)
    #[arg(long, group = "action")]
    pub stop_guests: bool,
}

impl Flags {
    /// Returns the file's settings, overridden by the flags.
    pub fn override_file_settings(&self, file: Raw) -> Raw {
        Raw {
            state_dir: self.state_dir.clone().or(file.state_dir),
            listen: self.listen.clone().or(file.listen),
            cluster_listen: self.cluster_listen.clone().or(file.cluster_listen),
            socket_group: self.socket_group.clone().or(file.socket_group),
            engine: self.engine.clone().or(file.engine),
            log: self.log.clone().or(file.log),
            cgroup_prefix: self.cgroup_prefix.clone().or(file.cgroup_prefix),
            image_ca_file: self.image_ca_file.clone().or(file.image_ca_file),
            backup_keys: self.backup_keys.clone().or(file.backup_keys),
            web_dir: self.web_dir.clone().or(file.web_dir),
            ..file
        }
    }
}
