//! DHCP, DNS and router advertisements for bridges: one dnsmasq process each.
//!
//! dnsmasq daemonizes itself and outlives the agent. A running process is adopted if it is in our namespaces, its
//! argument list matches exactly, and its environment contains the interface index and addresses that it was started
//! for. Any other process with the same pid file or bridge is stopped and replaced. Static leases and names are in files that
//! dnsmasq rereads on SIGHUP. When a static lease is removed, its client is gone too, so the leased address is
//! released. `hosts.loaded` is written after both steps, so that they are repeated after a crash in between.

mod argv;
mod hosts;
pub(crate) mod lease;
mod lines;
mod process;
mod release;
pub(crate) mod reserved;
pub(crate) mod resolvers;
mod search;
mod subscriptions;

use std::{collections::BTreeSet, io, net::IpAddr, os::unix::fs::PermissionsExt, path::Path, time::Duration};

use basalt_runtime::{CommandRunner, Invocation, block_in_place, fs, spawn_blocking};
use nix::{
    sys::signal::{Signal, kill},
    unistd::{Pid, User},
};
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use crate::{BridgeSpec, DnsName, Error, HwAddr, IfName, error::command, state::State};
use argv::Files;
use hosts::Hosts;
pub(crate) use lines::{rejection, store_user_lines};
use process::Daemon;

const HOSTS: &str = "hosts";
const NAMES: &str = "names";
const OPTIONS: &str = "options";
const TAGS: &str = "tags";
/// The file with the names of the guests of all hosts, and a copy of the version that dnsmasq has loaded.
const ALL_NAMES: &str = "names.all";
const ALL_LOADED: &str = "names.loaded";
const LOADED: &str = "hosts.loaded";
const LEASES: &str = "leases";
const PID: &str = "dnsmasq.pid";

/// dnsmasq answers signals within milliseconds.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// `index` is the bridge's interface index: when the bridge is recreated, dnsmasq has to be restarted.
pub(crate) async fn ensure(
    runner: &dyn CommandRunner,
    state: &State,
    spec: &BridgeSpec,
    index: u32,
) -> Result<(), Error> {
    let bridge = &spec.name;
    if spec.ipv4.is_none() && spec.ipv6.is_none() {
        return stop(state, bridge).await;
    }
    let spec = &reserved::apply(state, spec).await?;
    let hosts = Hosts::new(spec, &leases(state)?);
    state.write(HOSTS, &hosts.leases)?;
    state.write(NAMES, &hosts.names)?;
    if spec.span.is_some() {
        state.write(OPTIONS, &hosts.options)?;
        if !fs::exists(state.path(ALL_NAMES)) {
            state.write(ALL_NAMES, "")?;
        }
    }
    let user = user(&state.path(HOSTS));
    let start = || -> Result<(Vec<String>, String), Error> {
        let lines = state.read(lines::ACCEPTED_LINES)?;
        let files = files(state, lines.is_some().then_some(lines::ACCEPTED_LINES));
        Ok((argv::args(spec, &files, &user), argv::tag(spec, index, lines.as_deref())))
    };
    let (args, tag) = start()?;
    if let Some(daemon) = process::from_pid_file(&state.path(PID))
        && daemon.matches_invocation(&args, &tag)
        && reload(state, spec, &daemon, &hosts).await?
    {
        return Ok(());
    }
    // If the pid file is lost or wrong, dnsmasq may still be running.
    let running = find(state, bridge).await?;
    if let [daemon] = running.as_slice()
        && daemon.matches_invocation(&args, &tag)
        && reload(state, spec, daemon, &hosts).await?
    {
        return Ok(());
    }
    // Write before stopping the old process, so that it keeps serving if the disk is full.
    write_tags(state, spec)?;
    if !running.is_empty() {
        info!(%bridge, "restarting dnsmasq: its configuration changed");
        stop(state, bridge).await?;
    }
    let gone = hosts.removed_clients(&state.read(LOADED)?.unwrap_or_default());
    if let Some(text) = state.read(LEASES)? {
        let left = lease::without(&text, &gone);
        // dnsmasq resolves the names in the lease file, including those left from an earlier `dns.mode`.
        let left = if spec.dns_client_names { left } else { lease::without_names(&left, &hosts.given_names()) };
        state.write(LEASES, &left)?;
    }
    state.forget(LOADED)?;
    let run =
        |(args, tag): (Vec<String>, String)| runner.run(Invocation::new(argv::PROGRAM).args(args).env(argv::TAG, tag));
    let mut done = Ok(());
    if let Err(error) = run((args, tag)).await {
        let failed = command(bridge, "start dnsmasq", error);
        // The user's `raw.dnsmasq` lines may be the cause, so try without them.
        let Some(lines) = state.read(lines::ACCEPTED_LINES)? else { return Err(failed) };
        state.forget(lines::ACCEPTED_LINES)?;
        if run(start()?).await.is_err() {
            state.write(lines::ACCEPTED_LINES, &lines)?;
            return Err(failed);
        }
        done = Err(lines::record_failing_lines(state, spec, &lines));
    }
    state.write(LOADED, &hosts.text())?;
    done
}

/// Makes an adopted dnsmasq reload its static leases and names if they have changed, and release the leases of removed
/// clients. Returns `false` if dnsmasq has to be restarted instead.
async fn reload(state: &State, spec: &BridgeSpec, daemon: &Daemon, hosts: &Hosts) -> Result<bool, Error> {
    let before = state.read(LOADED)?;
    let now = hosts.text();
    if before.as_deref() == Some(&now) {
        return Ok(true);
    }
    let before = before.unwrap_or_default();
    // A running dnsmasq can replace the name of a lease, but cannot remove it.
    if hosts.removes_names(&before) {
        return Ok(false);
    }
    signal(&spec.name, daemon.pid, Signal::SIGHUP, "reload dnsmasq")?;
    let gone = hosts.removed_clients(&before);
    if !release::release(state, spec.ipv4.map(|net| net.addr()), &gone).await? {
        return Ok(false);
    }
    state.write(LOADED, &now)?;
    Ok(true)
}

/// Releases the IPv4 leases in `ended` that exist. If dnsmasq keeps one, the next call tries again.
pub(crate) async fn end_leases(
    state: &State,
    spec: &BridgeSpec,
    ended: &BTreeSet<(HwAddr, IpAddr)>,
) -> Result<(), Error> {
    let held = leases(state)?.into_iter().filter_map(|lease| Some((lease.mac?, lease.address)));
    let clients = held.filter(|lease| ended.contains(lease)).map(|(mac, _)| mac).collect();
    release::release(state, spec.ipv4.map(|net| net.addr()), &clients).await.map(drop)
}

/// Replaces the names of the guests of all hosts. They are kept separate from the static leases, so that starting a
/// guest does not take longer in a large cluster.
pub(crate) async fn ensure_names(state: &State, spec: &BridgeSpec, names: &[(DnsName, IpAddr)]) -> Result<(), Error> {
    let Some(domain) = &spec.dns_domain else { return Ok(()) };
    // Otherwise, dnsmasq would answer a name without a domain from the leases, which differ between hosts.
    let line = |(name, ip): &(DnsName, IpAddr)| {
        let alias = if name.as_str().contains('.') { "" } else { name.as_str() };
        format!("{ip} {name}.{domain} {alias}\n")
    };
    let text: String = names.iter().map(line).collect();
    if state.read(ALL_LOADED)?.as_deref() == Some(&text) {
        return Ok(());
    }
    state.forget(ALL_LOADED)?;
    state.write(ALL_NAMES, &text)?;
    let running = match process::from_pid_file(&state.path(PID)) {
        Some(daemon) => vec![daemon],
        None => find(state, &spec.name).await?,
    };
    for daemon in running {
        signal(&spec.name, daemon.pid, Signal::SIGHUP, "reload dnsmasq")?;
    }
    state.write(ALL_LOADED, &text)
}

/// Stops every dnsmasq of this bridge, and waits until their sockets are closed.
pub(crate) async fn stop(state: &State, bridge: &IfName) -> Result<(), Error> {
    for force in [Signal::SIGTERM, Signal::SIGKILL] {
        let running = find(state, bridge).await?;
        for daemon in &running {
            signal(bridge, daemon.pid, force, "stop dnsmasq")?;
        }
        let deadline = Instant::now() + STOP_TIMEOUT;
        while running.iter().any(|daemon| process::alive(daemon.pid)) && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
        // Searched again, because another process may have taken the pid by now.
        if find(state, bridge).await?.is_empty() {
            return Ok(());
        }
        warn!(%bridge, signal = %force, "dnsmasq did not exit");
    }
    let source = io::Error::new(io::ErrorKind::TimedOut, "dnsmasq did not exit after SIGKILL");
    Err(Error::Daemon { bridge: bridge.clone(), step: "stop dnsmasq", source })
}

/// Current leases, from dnsmasq's lease file.
pub(crate) fn leases(state: &State) -> Result<Vec<lease::Lease>, Error> {
    Ok(lease::parse(&state.read(LEASES)?.unwrap_or_default()))
}

/// Writes the file of DHCP tags, which dnsmasq reads when it starts, also with `--test`.
fn write_tags(state: &State, spec: &BridgeSpec) -> Result<(), Error> {
    if spec.span.is_some() { state.write(TAGS, &search::tags()) } else { Ok(()) }
}

/// `lines` names the file with the user's `raw.dnsmasq` lines.
fn files(state: &State, lines: Option<&str>) -> Files {
    let pid = state.path(PID);
    let leases = state.path(LEASES);
    let hosts = state.path(HOSTS);
    let names = state.path(NAMES);
    let all_names = state.path(ALL_NAMES);
    let options = state.path(OPTIONS);
    let tags = state.path(TAGS);
    Files { pid, leases, hosts, names, all_names, options, tags, lines: lines.map(|file| state.path(file)) }
}

async fn find(state: &State, bridge: &IfName) -> Result<Vec<Daemon>, Error> {
    let pid_file = state.path(PID);
    let name = bridge.clone();
    let failed = |source| Error::Daemon { bridge: bridge.clone(), step: "find dnsmasq", source };
    let found = spawn_blocking("find dnsmasq", move || process::find(&pid_file, &name)).await;
    found.map_err(|panicked| failed(io::Error::other(panicked)))?.map_err(failed)
}

fn signal(bridge: &IfName, pid: i32, signal: Signal, step: &'static str) -> Result<(), Error> {
    match kill(Pid::from_raw(pid), signal) {
        // It has exited meanwhile.
        Ok(()) | Err(nix::Error::ESRCH) => Ok(()),
        Err(errno) => Err(Error::Daemon { bridge: bridge.clone(), step, source: errno.into() }),
    }
}

/// Chooses the user that dnsmasq runs as: an unprivileged one, unless only root can reach the files.
fn user(hosts: &Path) -> String {
    block_in_place(|| {
        let reachable = hosts.ancestors().skip(1).all(|dir| {
            // The last ancestor of a relative path is empty: the working directory.
            dir.as_os_str().is_empty() || dir.metadata().is_ok_and(|meta| meta.permissions().mode() & 0o001 != 0)
        });
        let known = |name: &&str| matches!(User::from_name(name), Ok(Some(_)));
        let unprivileged = if reachable { ["dnsmasq", "nobody"].into_iter().find(known) } else { None };
        unprivileged.unwrap_or("root").to_owned()
    })
}
