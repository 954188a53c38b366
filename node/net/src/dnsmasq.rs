//! DHCP, DNS and router advertisements for bridges: one dnsmasq process each.
//!
//! dnsmasq daemonizes itself and outlives the agent. The agent keeps using (adopts) a running process if that process
//! is in the agent's namespaces, and has exactly the desired arguments and environment tag. The environment tag is a
//! variable that records the interface index, addresses and `raw.dnsmasq` lines that the process was started for. Any
//! other process with the same pid file or bridge is stopped and replaced.
//!
//! In this file, a lease is always a DHCP lease. Static leases and names are in files that dnsmasq rereads on SIGHUP.
//! When a static lease is removed, its client is gone too, so the leased address is released. `hosts.loaded` records
//! what dnsmasq has loaded. It is written only after the SIGHUP and the release, so that both are repeated if the agent
//! crashes before they are done.

mod argv;
mod hosts;
pub(crate) mod lease;
mod lines;
mod process;
mod release;
pub(crate) mod reserved;
pub(crate) mod resolvers;
// DNS search domains for each client.
mod search;
// Cancels the netlink subscriptions of a dnsmasq process.
mod subscriptions;

use std::{collections::BTreeSet, io, net::IpAddr, os::unix::fs::PermissionsExt, path::Path, time::Duration};

use basalt_runtime::{CommandRunner, Invocation, block_in_place, fs, spawn_blocking};
use nix::{
    sys::signal::{Signal, kill},
    unistd::{Pid, User},
};
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use crate::{BridgeSpec, DnsName, Error, HwAddr, IfName, error::command_error, state::StateDirectory};
use argv::Files;
use hosts::Hosts;
pub(crate) use lines::{check_user_lines, store_user_lines};
use process::Daemon;

/// The static leases.
const HOSTS_FILE: &str = "hosts";
/// Host names that a static lease cannot hold, such as names with dots.
const NAMES_FILE: &str = "names";
/// The DHCP options that set the DNS search domains of each client.
const OPTIONS_FILE: &str = "options";
/// The definitions of the dnsmasq tags by which those options select their clients. Unrelated to the environment tag.
const TAGS_FILE: &str = "tags";
/// The file with the names of the guests of all hosts, and a copy of the version that dnsmasq has loaded.
const ALL_NAMES_FILE: &str = "names.all";
const LOADED_NAMES_FILE: &str = "names.loaded";
/// A copy of the static leases, names and options that dnsmasq has loaded.
const LOADED_HOSTS_FILE: &str = "hosts.loaded";
const LEASES_FILE: &str = "leases";
const PID_FILE: &str = "dnsmasq.pid";

/// How long to wait for dnsmasq to exit after a signal. It normally exits within milliseconds.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Starts, reloads or restarts the bridge's dnsmasq to match `spec`. `index` is the bridge's interface index: when the
/// bridge is recreated, dnsmasq has to be restarted.
pub(crate) async fn ensure(
    runner: &dyn CommandRunner,
    state: &StateDirectory,
    spec: &BridgeSpec,
    index: u32,
) -> Result<(), Error> {
    let bridge = &spec.name;
    if spec.ipv4.is_none() && spec.ipv6.is_none() {
        return stop(state, bridge).await;
    }
    // Add the addresses that this host has reserved for the guests of restricted projects to the static leases.
    let spec = &reserved::with_reservations(state, spec).await?;
    let hosts = Hosts::new(spec, &read_leases(state)?);
    state.write(HOSTS_FILE, &hosts.leases)?;
    state.write(NAMES_FILE, &hosts.names)?;
    // `span` is set if the bridge spans the cluster.
    if spec.span.is_some() {
        state.write(OPTIONS_FILE, &hosts.options)?;
        if !fs::exists(state.path(ALL_NAMES_FILE)) {
            state.write(ALL_NAMES_FILE, "")?;
        }
    }
    let user = choose_user(&state.path(HOSTS_FILE));
    // Returns the arguments and the environment tag. The file `ACCEPTED_LINES` holds the user's `raw.dnsmasq` lines, if
    // they have passed `dnsmasq --test`.
    let build_arguments = || -> Result<(Vec<String>, String), Error> {
        let lines = state.read(lines::ACCEPTED_LINES)?;
        let files = file_paths(state, lines.is_some().then_some(lines::ACCEPTED_LINES));
        Ok((argv::args(spec, &files, &user), argv::environment_tag(spec, index, lines.as_deref())))
    };
    let (args, tag) = build_arguments()?;
    if let Some(daemon) = process::from_pid_file(&state.path(PID_FILE))
        && daemon.matches_invocation(&args, &tag)
        && reload(state, spec, &daemon, &hosts).await?
    {
        return Ok(());
    }
    // If the pid file is lost or wrong, dnsmasq may still be running.
    let running_daemons = find_daemons(state, bridge).await?;
    if let [daemon] = running_daemons.as_slice()
        && daemon.matches_invocation(&args, &tag)
        && reload(state, spec, daemon, &hosts).await?
    {
        return Ok(());
    }
    // Write before stopping the old process, so that it keeps serving if the disk is full.
    write_tags(state, spec)?;
    if !running_daemons.is_empty() {
        info!(%bridge, "restarting dnsmasq: its configuration changed");
        stop(state, bridge).await?;
    }
    let removed_clients = hosts.removed_clients(&state.read(LOADED_HOSTS_FILE)?.unwrap_or_default());
    if let Some(text) = state.read(LEASES_FILE)? {
        let remaining_leases = lease::without_clients(&text, &removed_clients);
        // dnsmasq resolves the names in the lease file, including those left from an earlier `dns.mode`.
        let remaining_leases = if spec.allows_client_host_names {
            remaining_leases
        } else {
            lease::without_names(&remaining_leases, &hosts.assigned_names())
        };
        state.write(LEASES_FILE, &remaining_leases)?;
    }
    state.remove_file(LOADED_HOSTS_FILE)?;
    let start_dnsmasq = |args: Vec<String>, tag: String| {
        runner.run(Invocation::new(argv::PROGRAM).args(args).env(argv::TAG_VARIABLE, tag))
    };
    let mut result = Ok(());
    if let Err(error) = start_dnsmasq(args, tag).await {
        let start_error = command_error(bridge, "start dnsmasq", error);
        // The user's `raw.dnsmasq` lines may be the cause, so try without them.
        let Some(lines) = state.read(lines::ACCEPTED_LINES)? else { return Err(start_error) };
        state.remove_file(lines::ACCEPTED_LINES)?;
        let (args, tag) = build_arguments()?;
        if start_dnsmasq(args, tag).await.is_err() {
            state.write(lines::ACCEPTED_LINES, &lines)?;
            return Err(start_error);
        }
        result = Err(lines::record_failing_lines(state, spec, &lines));
    }
    state.write(LOADED_HOSTS_FILE, &hosts.text())?;
    result
}

/// Makes an adopted dnsmasq reload its static leases and names if they have changed, and release the leases of removed
/// clients. Returns `false` if dnsmasq has to be restarted instead.
async fn reload(state: &StateDirectory, spec: &BridgeSpec, daemon: &Daemon, hosts: &Hosts) -> Result<bool, Error> {
    let old_text = state.read(LOADED_HOSTS_FILE)?;
    let new_text = hosts.text();
    if old_text.as_deref() == Some(&new_text) {
        return Ok(true);
    }
    let old_text = old_text.unwrap_or_default();
    // A running dnsmasq can replace the name of a lease, but cannot remove it.
    if hosts.removes_names(&old_text) {
        return Ok(false);
    }
    signal(&spec.name, daemon.pid, Signal::SIGHUP, "reload dnsmasq")?;
    let removed_clients = hosts.removed_clients(&old_text);
    if !release::release(state, spec.ipv4.map(|net| net.addr()), &removed_clients).await? {
        return Ok(false);
    }
    state.write(LOADED_HOSTS_FILE, &new_text)?;
    Ok(true)
}

/// Releases the IPv4 leases in `ended_leases` that exist. If dnsmasq keeps one, the next call tries again.
pub(crate) async fn end_leases(
    state: &StateDirectory,
    spec: &BridgeSpec,
    ended_leases: &BTreeSet<(HwAddr, IpAddr)>,
) -> Result<(), Error> {
    let current_leases = read_leases(state)?.into_iter().filter_map(|lease| Some((lease.mac?, lease.address)));
    let clients = current_leases.filter(|lease| ended_leases.contains(lease)).map(|(mac, _)| mac).collect();
    release::release(state, spec.ipv4.map(|net| net.addr()), &clients).await.map(drop)
}

/// Replaces the names of the guests of all hosts. They are kept separate from the static leases, so that starting a
/// guest does not take longer in a large cluster.
pub(crate) async fn ensure_names(
    state: &StateDirectory,
    spec: &BridgeSpec,
    names: &[(DnsName, IpAddr)],
) -> Result<(), Error> {
    let Some(domain) = &spec.dns_domain else { return Ok(()) };
    // Each line also lists the name without the domain, as an alias. Otherwise dnsmasq would answer a query for that
    // short name from the leases, which differ between hosts.
    let format_line = |(name, ip): &(DnsName, IpAddr)| {
        let alias = if name.as_str().contains('.') { "" } else { name.as_str() };
        format!("{ip} {name}.{domain} {alias}\n")
    };
    let text: String = names.iter().map(format_line).collect();
    if state.read(LOADED_NAMES_FILE)?.as_deref() == Some(&text) {
        return Ok(());
    }
    state.remove_file(LOADED_NAMES_FILE)?;
    state.write(ALL_NAMES_FILE, &text)?;
    let running_daemons = match process::from_pid_file(&state.path(PID_FILE)) {
        Some(daemon) => vec![daemon],
        None => find_daemons(state, &spec.name).await?,
    };
    for daemon in running_daemons {
        signal(&spec.name, daemon.pid, Signal::SIGHUP, "reload dnsmasq")?;
    }
    state.write(LOADED_NAMES_FILE, &text)
}

/// Stops every dnsmasq of this bridge, and waits until their sockets are closed.
pub(crate) async fn stop(state: &StateDirectory, bridge: &IfName) -> Result<(), Error> {
    for stop_signal in [Signal::SIGTERM, Signal::SIGKILL] {
        let running_daemons = find_daemons(state, bridge).await?;
        for daemon in &running_daemons {
            signal(bridge, daemon.pid, stop_signal, "stop dnsmasq")?;
        }
        let deadline = Instant::now() + STOP_TIMEOUT;
        while running_daemons.iter().any(|daemon| process::is_alive(daemon.pid)) && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
        // Searches again instead of trusting the pids, because another process may have reused one.
        if find_daemons(state, bridge).await?.is_empty() {
            return Ok(());
        }
        warn!(%bridge, signal = %stop_signal, "dnsmasq did not exit");
    }
    let source = io::Error::new(io::ErrorKind::TimedOut, "dnsmasq did not exit after SIGKILL");
    Err(Error::Daemon { bridge: bridge.clone(), step: "stop dnsmasq", source })
}

/// Current leases, from dnsmasq's lease file.
pub(crate) fn read_leases(state: &StateDirectory) -> Result<Vec<lease::DhcpLease>, Error> {
    Ok(lease::parse(&state.read(LEASES_FILE)?.unwrap_or_default()))
}

/// Writes the file of DHCP tags, which dnsmasq reads when it starts, also with `--test`.
fn write_tags(state: &StateDirectory, spec: &BridgeSpec) -> Result<(), Error> {
    if spec.span.is_some() { state.write(TAGS_FILE, &search::tags_file()) } else { Ok(()) }
}

/// Returns the paths of dnsmasq's files. `user_lines_file` names the file with the user's `raw.dnsmasq` lines.
fn file_paths(state: &StateDirectory, user_lines_file: Option<&str>) -> Files {
    let pid_file = state.path(PID_FILE);
    let leases = state.path(LEASES_FILE);
    let hosts = state.path(HOSTS_FILE);
    let names = state.path(NAMES_FILE);
    let all_names = state.path(ALL_NAMES_FILE);
    let options = state.path(OPTIONS_FILE);
    let tags = state.path(TAGS_FILE);
    Files {
        pid: pid_file,
        leases,
        static_leases: hosts,
        names,
        cluster_names: all_names,
        options,
        tags,
        user_lines: user_lines_file.map(|file| state.path(file)),
    }
}

async fn find_daemons(state: &StateDirectory, bridge: &IfName) -> Result<Vec<Daemon>, Error> {
    let pid_file = state.path(PID_FILE);
    let name = bridge.clone();
    let to_error = |source| Error::Daemon { bridge: bridge.clone(), step: "find dnsmasq", source };
    let result = spawn_blocking("find dnsmasq", move || process::find(&pid_file, &name)).await;
    result.map_err(|panic| to_error(io::Error::other(panic)))?.map_err(to_error)
}

fn signal(bridge: &IfName, pid: i32, signal: Signal, step: &'static str) -> Result<(), Error> {
    match kill(Pid::from_raw(pid), signal) {
        // ESRCH: the process has already exited.
        Ok(()) | Err(nix::Error::ESRCH) => Ok(()),
        Err(errno) => Err(Error::Daemon { bridge: bridge.clone(), step, source: errno.into() }),
    }
}

/// Chooses the user that dnsmasq runs as: an unprivileged one, unless only root can reach the files.
fn choose_user(hosts_file: &Path) -> String {
    block_in_place(|| {
        let is_reachable = hosts_file.ancestors().skip(1).all(|dir| {
            // The last ancestor of a relative path is empty: the working directory.
            dir.as_os_str().is_empty() || dir.metadata().is_ok_and(|meta| meta.permissions().mode() & 0o001 != 0)
        });
        let user_exists = |name: &&str| matches!(User::from_name(name), Ok(Some(_)));
        let unprivileged_user = if is_reachable { ["dnsmasq", "nobody"].into_iter().find(user_exists) } else { None };
        unprivileged_user.unwrap_or("root").to_owned()
    })
}
