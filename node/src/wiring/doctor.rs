//! `basaltd --doctor`: the checks of this host, for when its agent does not answer.

use std::io::ErrorKind;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;

use basalt_runtime::{CommandRunner, HostRunner, Shutdown, Supervisor, fs};
use basalt_types::diagnosis::Finding;
use basalt_types::doctor::{Checkup, ERROR, HostMeasurements};

use super::engine;
use crate::adapter::doctor::examine_host;
use crate::config::Config;

/// Checks this host, whether its agent runs or not. Does not touch the state directory: the drivers of the
/// instance engines create their directories in `scratch_directory`.
///
/// # Errors
/// The drivers cannot be set up, which would also keep the agent from starting.
pub async fn doctor(config: &Config, scratch_directory: &Path) -> anyhow::Result<Checkup> {
    let probe_config = Config { state_dir: scratch_directory.to_owned(), ..config.clone() };
    let runner: Arc<dyn CommandRunner> = Arc::new(HostRunner);
    let engines = engine::build(&probe_config, runner.clone(), &Supervisor::new(Shutdown::new()))?;
    let (_, facts) = engine::probe_capabilities(&probe_config, &engines, &runner).await;
    let state_dir = fs::canonicalize(&config.state_dir).unwrap_or_else(|_| config.state_dir.clone());
    let hostname = facts.hostname.clone();
    // Without an agent, the host is checked as if it belonged to no cluster.
    let is_member = false;
    let mut checkup = examine_host(&state_dir, facts, is_member).await;
    // List this host in the report. It has no measurements of its clock or of its connections to other members.
    checkup.hosts.insert(hostname, HostMeasurements::default());
    let socket = config.state_dir.join("unix.socket");
    let no_agent_finding = |error: std::io::Error| {
        let remedy = match error.kind() {
            ErrorKind::PermissionDenied => "run this as root",
            _ => "run `systemctl start basaltd`; if that fails, `journalctl -u basaltd -n 50` has the reason",
        };
        Finding::new(ERROR, "agent", format!("no agent answers on {}: {error}", socket.display()), remedy)
    };
    checkup.record_check("agent", UnixStream::connect(&socket).err().map(no_agent_finding));
    // Sort the findings, and derive from them whether the host is healthy.
    checkup.conclude();
    Ok(checkup)
}
