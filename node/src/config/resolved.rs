//! Validates the agent's configuration and applies the defaults. `Raw` is the contents of the configuration file.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use basalt_agent::network::ovn::config::OvnConfig;
use basalt_runtime::{block_in_place, fs};
use nix::unistd::{Gid, Group};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

use super::Raw;

/// Selects real or simulated guests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Engine {
    /// All real engines: LXC, QEMU and `basalt-vmm`.
    Lxc,
    /// Simulated guests, held in memory and in a file in the state directory, so that one host can run many nodes.
    Fake,
}

/// The validated settings, with the defaults filled in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    pub state_dir: PathBuf,
    /// The address of the public API.
    pub listen: SocketAddr,
    /// The address for traffic between members.
    pub cluster_listen: SocketAddr,
    /// The group whose users may use the API's unix socket, in addition to root.
    pub socket_group: Option<Gid>,
    pub engine: Engine,
    pub log_filter: String,
    pub cgroup_prefix: String,
    /// Additional certificate authorities to trust for image servers, backup targets and other services.
    pub image_ca_file: Option<PathBuf>,
    /// The directory with the keys of backup targets.
    pub backup_keys_dir: PathBuf,
    pub web_dir: PathBuf,
    /// Raft's heartbeat interval.
    pub raft_heartbeat_interval: Duration,
    /// Minimum and maximum of Raft's election timeout.
    pub election_timeout_range: (Duration, Duration),
    pub ovn: OvnConfig,
}

/// All mistakes in a configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigErrors(pub Vec<String>);

impl fmt::Display for ConfigErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.join("\n"))
    }
}

impl std::error::Error for ConfigErrors {}

impl TryFrom<Raw> for Config {
    type Error = ConfigErrors;

    fn try_from(raw: Raw) -> Result<Self, ConfigErrors> {
        let mut mistakes = Vec::new();
        let listen = parse_address("listen", raw.listen.as_deref().unwrap_or("[::]:8443"), &mut mistakes);
        let default_cluster_listen = listen.map_or_else(String::new, |a| SocketAddr::new(a.ip(), 8444).to_string());
        let cluster_listen_text = raw.cluster_listen.unwrap_or(default_cluster_listen);
        let cluster_listen = listen.and_then(|_| parse_address("cluster_listen", &cluster_listen_text, &mut mistakes));
        if listen.is_some() && listen == cluster_listen {
            mistakes.push("cluster_listen: must differ from listen".into());
        }
        let state_dir = raw.state_dir.unwrap_or_else(|| "/var/lib/basalt".into());
        if !state_dir.is_absolute() {
            mistakes.push(format!("state_dir: {} is not an absolute path", state_dir.display()));
        }
        let socket_group = raw.socket_group.and_then(|name| find_group(&name, &mut mistakes));
        let engine = match raw.engine.as_deref() {
            None | Some("lxc") => Engine::Lxc,
            Some("fake") => Engine::Fake,
            Some(other) => {
                mistakes.push(format!("engine: {other:?} is neither lxc nor fake"));
                Engine::Lxc
            }
        };
        let cgroup_prefix = raw.cgroup_prefix.unwrap_or_else(|| "basalt".into());
        let is_allowed_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '/');
        if cgroup_prefix.is_empty() || !cgroup_prefix.chars().all(is_allowed_char) || cgroup_prefix.starts_with('/') {
            mistakes.push(format!("cgroup_prefix: {cgroup_prefix:?} is not a relative path of plain names"));
        }
        if let Some(file) = raw.image_ca_file.as_ref().filter(|file| !fs::is_file(file)) {
            mistakes.push(format!("image_ca_file: {} is not a file", file.display()));
        }
        let log = raw.log.unwrap_or_else(|| "info,openraft=error".into());
        if let Err(error) = EnvFilter::try_new(&log) {
            mistakes.push(format!("log: {log:?} is not a filter {FILTER_EXAMPLES}: {error}"));
        }
        let millis_or_default = |value: Option<u64>, default: u64| Duration::from_millis(value.unwrap_or(default));
        let heartbeat = millis_or_default(raw.heartbeat_ms, 100);
        let election = (millis_or_default(raw.election_min_ms, 350), millis_or_default(raw.election_max_ms, 500));
        if heartbeat.is_zero() || election.0 < heartbeat * 2 || election.1 <= election.0 {
            mistakes.push(
                "heartbeat_ms, election_min_ms, election_max_ms: the election timeout must be at least two \
                 heartbeats, and its maximum must exceed its minimum"
                    .into(),
            );
        }
        let ovn = OvnConfig::resolve(raw.ovn, &mut mistakes);
        match (listen, cluster_listen) {
            (Some(listen), Some(cluster_listen)) if mistakes.is_empty() => Ok(Config {
                state_dir,
                listen,
                cluster_listen,
                socket_group,
                engine,
                log_filter: log,
                cgroup_prefix,
                image_ca_file: raw.image_ca_file,
                backup_keys_dir: raw.backup_keys.unwrap_or_else(|| "/etc/basalt/backup".into()),
                web_dir: raw.web_dir.unwrap_or_else(default_web_dir),
                raft_heartbeat_interval: heartbeat,
                election_timeout_range: election,
                ovn,
            }),
            (_, _) => {
                mistakes.extend(log_warning(&log));
                Err(ConfigErrors(mistakes))
            }
        }
    }
}

impl Config {
    /// Returns a likely mistake that does not keep the node from starting.
    pub fn warning(&self) -> Option<String> {
        log_warning(&self.log_filter)
    }
}

/// Returns the directory of the web console under the prefix of this program, such as `/usr` or `/usr/local`.
fn default_web_dir() -> PathBuf {
    let program = std::env::current_exe().unwrap_or_default();
    program.ancestors().nth(2).unwrap_or("/usr".as_ref()).join("share/basalt/web")
}

fn parse_address(key: &str, text: &str, mistakes: &mut Vec<String>) -> Option<SocketAddr> {
    let address = text.parse().ok();
    if address.is_none() {
        mistakes.push(format!("{key}: {text:?} is not an address with a port, such as 10.0.0.1:8443 or [::]:8443"));
    }
    address
}

fn find_group(name: &str, mistakes: &mut Vec<String>) -> Option<Gid> {
    block_in_place(|| {
        let group = Group::from_name(name).ok().flatten();
        if group.is_none() {
            mistakes.push(format!("socket_group: this host has no group {name:?}"));
        }
        group.map(|group| group.gid)
    })
}

/// Examples of log filters, for messages.
const FILTER_EXAMPLES: &str = "such as info or info,basalt_raft=debug";

/// Returns a warning about a log filter that silences most of the program, perhaps by mistake. In a filter, a word that
/// is not a log level names a module. Unless the filter also has a default level, no other module is logged.
fn log_warning(filter: &str) -> Option<String> {
    let words = || filter.split(',').map(str::trim).filter(|part| !part.is_empty() && !part.contains(['=', '[']));
    let is_level = |word: &str| word.parse::<LevelFilter>().is_ok();
    match words().find(|word| !is_level(word)) {
        Some(word) if !words().any(is_level) => Some(format!(
            "log: {word:?} is not a level, so only a module of that name is logged: use error, warn, info, debug or \
             trace, or a filter {FILTER_EXAMPLES}"
        )),
        Some(_) | None => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_hold() {
        let config = Config::try_from(Raw::default()).unwrap();
        assert_eq!(config.listen.port(), 8443);
        assert_eq!(config.cluster_listen.port(), 8444);
    }

    #[test]
    fn all_mistakes_are_reported_together() {
        let raw = Raw {
            listen: Some("nowhere".into()),
            engine: Some("docker".into()),
            state_dir: Some("relative".into()),
            socket_group: Some("no-such-group".into()),
            ..Raw::default()
        };
        let mistakes = Config::try_from(raw).unwrap_err().0;
        assert_eq!(mistakes.len(), 4, "{mistakes:?}");
    }

    #[test]
    fn log_filters_are_checked() {
        let check = |text: &str| Config::try_from(Raw { log: Some(text.into()), ..Raw::default() });
        for good in ["info", "DEBUG", "off", "info,basalt_raft=debug", "basalt_raft=debug", "info,basalt_raft", ""] {
            let config = check(good).unwrap();
            assert_eq!((config.warning(), &*config.log_filter), (None, good));
        }
        for silent in ["basalt_raft", "verbose", "basalt_raft=debug,verbose"] {
            let warning = check(silent).unwrap().warning().unwrap();
            assert!(warning.starts_with("log: "), "{silent}: {warning}");
            let raw = Raw { log: Some(silent.into()), engine: Some("docker".into()), ..Raw::default() };
            assert_eq!(Config::try_from(raw).unwrap_err().0.last(), Some(&warning), "it is among other mistakes");
        }
        let mistakes = check("info,basalt=loud").unwrap_err().0;
        assert!(mistakes.len() == 1 && mistakes[0].starts_with("log: "), "{mistakes:?}");
    }

    #[test]
    fn unknown_keys_are_refused() {
        assert!(toml::from_str::<Raw>("colour = \"red\"").is_err());
        assert!(toml::from_str::<Raw>("listen = \"[::]:8443\"").is_ok());
    }
}
