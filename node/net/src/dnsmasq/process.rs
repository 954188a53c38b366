//! Finds the dnsmasq processes that Basalt has started on this host.
//!
//! Processes of containers are visible too and may have any argument list. They are in other pid namespaces, and are
//! skipped.

use std::{io, path::Path};

use basalt_runtime::fs;

use super::argv;
use crate::IfName;
use crate::process::{is_in_same_namespace, split_nul_separated};

#[derive(Debug)]
pub(super) struct Daemon {
    pub(super) pid: i32,
    args: Vec<String>,
    /// The tag that Basalt gives each dnsmasq in the environment variable `TAG_VARIABLE`. Its first word is the name of
    /// the bridge, and the rest identifies the settings that dnsmasq was started for.
    environment_tag: Option<String>,
    /// Whether the process is in the agent's network namespace.
    in_our_namespace: bool,
}

impl Daemon {
    /// Whether the process runs in the agent's network namespace with exactly these arguments and this tag.
    pub(super) fn matches_invocation(&self, args: &[String], tag: &str) -> bool {
        self.in_our_namespace && self.args == args && self.environment_tag.as_deref() == Some(tag)
    }
}

/// The process that the pid file names, if it is a dnsmasq with this pid file. Avoids reading all of /proc.
pub(super) fn from_pid_file(pid_file: &Path) -> Option<Daemon> {
    let pid = fs::read_to_string(pid_file).ok()?.trim().parse().ok()?;
    inspect(pid).filter(|daemon| daemon.args.contains(&argv::pid_file_argument(pid_file)))
}

/// Finds every dnsmasq with this pid file, in any network namespace, and every dnsmasq that Basalt started for this
/// bridge from another state directory.
pub(super) fn find(pid_file: &Path, bridge: &IfName) -> io::Result<Vec<Daemon>> {
    let pid_file_argument = argv::pid_file_argument(pid_file);
    let is_match = |daemon: &Daemon| {
        let served_bridge = daemon.environment_tag.as_deref().and_then(|tag| tag.split(' ').next());
        daemon.args.contains(&pid_file_argument) || (daemon.in_our_namespace && served_bridge == Some(bridge.as_str()))
    };
    let mut daemons = Vec::new();
    for entry in fs::read_dir("/proc")? {
        let pid = entry?.file_name().to_str().and_then(|name| name.parse().ok());
        // A process that exits meanwhile is skipped.
        daemons.extend(pid.and_then(inspect).filter(is_match));
    }
    Ok(daemons)
}

/// Reads the details of a process from /proc. Returns `None` unless it is a dnsmasq in the agent's pid namespace.
fn inspect(pid: i32) -> Option<Daemon> {
    let command = split_nul_separated(&fs::read(format!("/proc/{pid}/cmdline")).ok()?);
    let (program, args) = command.split_first()?;
    let name = Path::new(program).file_name()?.to_str()?;
    if name != argv::PROGRAM {
        return None;
    }
    if !is_in_same_namespace(pid, "pid") {
        return None;
    }
    let environment = split_nul_separated(&fs::read(format!("/proc/{pid}/environ")).ok()?);
    let tag = environment.iter().find_map(|pair| {
        let value = pair.strip_prefix(argv::TAG_VARIABLE)?.strip_prefix('=')?;
        Some(value.to_owned())
    });
    Some(Daemon { pid, args: args.to_vec(), environment_tag: tag, in_our_namespace: is_in_same_namespace(pid, "net") })
}

/// Whether a process still runs. A process that is exiting counts as running, because its sockets are still open,
/// although its argument list is already empty. A zombie does not count, because it has no sockets left.
pub(super) fn is_alive(pid: i32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // The state follows the name, which is in parentheses and may contain any character.
    let state = stat.rsplit_once(") ").and_then(|(_, rest)| rest.chars().next());
    !matches!(state, None | Some('Z' | 'X'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_running_processes() {
        assert!(is_alive(std::process::id() as i32));
        assert!(!is_alive(i32::MAX));
    }

    #[test]
    fn finds_nothing_without_a_daemon() {
        assert!(find(Path::new("/nowhere/dnsmasq.pid"), &IfName::new("nowhere").unwrap()).unwrap().is_empty());
    }
}
