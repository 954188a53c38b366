//! The name servers of confined guests (those of restricted projects). A group is the guests of one project on one
//! bridge. dnsmasq gives all its clients the same answers, so each group has a process of its own, on a port to which
//! the firewall sends the group's queries.
//!
//! Such a process answers for the bridge's domain and subnets from the names of its group alone. It passes all other
//! queries to the bridge's dnsmasq, so `raw.dnsmasq` applies to them. It outlives the agent, and is adopted when the
//! agent restarts. Groups without running guests ("idle" groups) have a process too, so that it is ready when a guest
//! starts.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;

use basalt_runtime::{CommandRunner, Invocation, error_chain};
use ipnet::IpNet;
use nix::sys::signal::Signal;
use tokio::time::{Instant, sleep};

use super::{NAMES_FILE, PID_FILE, POLL_INTERVAL, STOP_TIMEOUT, argv, choose_user, process, signal, subscriptions};
use crate::confinement::{CheckScope, GroupId, Policy, ResolverPorts};
use crate::error::command_error;
use crate::state::{self, StateDirectory};
use crate::{DnsName, Error, IfName, Link, Scope, netlink};

/// The ports on which the processes listen. They are above the ports that Linux gives to outgoing connections.
const PORTS: RangeInclusive<u16> = 61_000..=65_535;
/// How many ports are tried for a new process: another program may be using one.
const PORT_ATTEMPTS: usize = 3;
/// The file with the bridge and the project of a process.
const GROUP_FILE: &str = "owner";
/// Maximum number of processes for groups without running guests. Each takes about 0.5 MB and a port.
const MAX_IDLE_RESOLVERS: usize = 1000;
/// Maximum number of processes for idle groups that one call of [`Resolvers::ensure`] starts. After a boot, running
/// guests must not have to wait until hundreds of them have started.
const MAX_NEW_IDLE_RESOLVERS: usize = 4;

/// What the processes on one bridge have in common.
#[derive(Debug, Clone, PartialEq, Eq)]
struct BridgeSettings {
    /// The interface index of the bridge.
    interface_index: u32,
    /// The addresses of the bridge.
    gateways: Vec<IpNet>,
    domain: Option<DnsName>,
}

/// What one process serves.
#[derive(Debug, Clone)]
struct Resolver {
    settings: BridgeSettings,
    names: Vec<(DnsName, IpAddr)>,
}

/// The processes of all groups. Each has a directory that is named after its port.
#[derive(Debug)]
pub struct Resolvers {
    runner: Arc<dyn CommandRunner>,
    state_directory: StateDirectory,
    has_read_recorded_ports: bool,
    ports: ResolverPorts,
    running_resolvers: BTreeMap<GroupId, Resolver>,
    /// The most recently allocated port. Ports are reused as late as possible, because conntrack entries may still
    /// redirect the queries of a port's former group to it.
    last_port: u16,
    has_deferred_work: bool,
}

impl Resolvers {
    pub(crate) fn new(runner: Arc<dyn CommandRunner>, state: StateDirectory) -> Self {
        Resolvers {
            runner,
            state_directory: state,
            has_read_recorded_ports: false,
            ports: BTreeMap::new(),
            running_resolvers: BTreeMap::new(),
            last_port: 0,
            has_deferred_work: false,
        }
    }

    /// Starts, updates and stops processes, and returns their ports. A group without a process resolves nothing, which
    /// is safe, so failures of a process are only logged.
    pub async fn ensure(&mut self, policy: &Policy, scope: CheckScope) -> Result<ResolverPorts, Error> {
        if !self.has_read_recorded_ports {
            self.ports = recorded_ports(&self.state_directory).await;
            self.has_read_recorded_ports = true;
        }
        self.has_deferred_work = false;
        let bridge_settings = bridge_settings(policy).await?;
        let mut desired_groups = BTreeMap::new();
        let mut idle_count = 0;
        for (id, group) in &policy.groups {
            let Some(settings) = bridge_settings.get(&id.bridge) else { continue };
            // A group is active if one of its guests may be running.
            idle_count += usize::from(!group.is_active);
            if group.is_active || idle_count <= MAX_IDLE_RESOLVERS {
                desired_groups.insert(id, (settings, group));
            }
        }
        let obsolete_groups: Vec<GroupId> =
            self.ports.keys().filter(|id| !desired_groups.contains_key(*id)).cloned().collect();
        for id in obsolete_groups {
            self.remove(&id).await;
        }
        let count_before = self.ports.len();
        let mut new_idle_count = 0;
        for (id, (settings, group)) in desired_groups {
            let is_current = self
                .running_resolvers
                .get(id)
                .is_some_and(|resolver| resolver.settings == *settings && resolver.names == group.resolvable_names);
            // With `CheckScope::Changes`, the host is assumed to be as the last pass left it.
            if is_current && scope == CheckScope::Changes {
                continue;
            }
            if !group.is_active && !self.ports.contains_key(id) {
                new_idle_count += 1;
                if new_idle_count > MAX_NEW_IDLE_RESOLVERS {
                    continue;
                }
            }
            self.serve(id, Resolver { settings: settings.clone(), names: group.resolvable_names.clone() }, !is_current)
                .await;
        }
        // If no process could be started, another call would fail too.
        self.has_deferred_work = new_idle_count > MAX_NEW_IDLE_RESOLVERS && self.ports.len() > count_before;
        Ok(self.ports.clone())
    }

    /// Whether the last [`Resolvers::ensure`] has left processes for the next one to start.
    pub fn has_deferred_work(&self) -> bool {
        self.has_deferred_work
    }

    /// Makes sure that the process of a group runs. `has_changed` makes a running process reload its names.
    async fn serve(&mut self, id: &GroupId, resolver: Resolver, has_changed: bool) {
        self.running_resolvers.remove(id);
        for _ in 0..PORT_ATTEMPTS {
            let Some(port) = self.allocate_port(id) else { break };
            match start_or_adopt(
                &*self.runner,
                &self.state_directory.subdirectory(&port.to_string()),
                id,
                &resolver,
                port,
                has_changed,
            )
            .await
            {
                Ok(()) => {
                    self.running_resolvers.insert(id.clone(), resolver);
                    return;
                }
                Err(error) => {
                    tracing::warn!(project = id.project, port, error = error_chain(&error), "cannot serve its names");
                    self.remove(id).await;
                }
            }
        }
    }

    /// Returns the port of a group, or the next free one.
    fn allocate_port(&mut self, id: &GroupId) -> Option<u16> {
        if let Some(port) = self.ports.get(id) {
            return Some(*port);
        }
        let last_port = self.last_port;
        let mut candidates = PORTS.filter(|port| *port > last_port).chain(PORTS);
        let port = candidates.find(|port| !self.ports.values().any(|used_port| used_port == port))?;
        self.last_port = port;
        self.ports.insert(id.clone(), port);
        Some(port)
    }

    async fn remove(&mut self, id: &GroupId) {
        self.running_resolvers.remove(id);
        let Some(port) = self.ports.remove(id) else { return };
        let state = self.state_directory.subdirectory(&port.to_string());
        let removal = async {
            stop(&state, &id.bridge).await?;
            state.run_blocking(StateDirectory::remove).await
        };
        if let Err(error) = removal.await {
            tracing::warn!(project = id.project, port, error = error_chain(&error), "cannot remove its name server");
        }
    }
}

/// Returns the groups that have a directory, with their ports.
pub(crate) async fn recorded_ports(state: &StateDirectory) -> ResolverPorts {
    state.run_blocking(read_ports).await.unwrap_or_else(|error| {
        tracing::warn!(error = error_chain(&error), "cannot list the name servers of projects");
        ResolverPorts::new()
    })
}

fn read_ports(state: &StateDirectory) -> Result<ResolverPorts, Error> {
    let mut ports = BTreeMap::new();
    // `list_bridges` lists the subdirectories, which here are named after ports.
    for directory in state::list_bridges(&state.path(""))? {
        let group_text = state.subdirectory(directory.as_str()).read(GROUP_FILE)?.unwrap_or_default();
        if let Ok(port) = directory.as_str().parse()
            && let Some((bridge, project)) = group_text.split_once(' ')
            && let Ok(bridge) = IfName::new(bridge)
        {
            ports.insert(GroupId { bridge, project: project.to_owned() }, port);
        }
    }
    Ok(ports)
}

/// Returns the settings of each bridge that has groups. A bridge without addresses has no name server, and is left out.
async fn bridge_settings(policy: &Policy) -> Result<BTreeMap<IfName, BridgeSettings>, Error> {
    let mut bridge_settings = BTreeMap::new();
    for (name, bridge) in &policy.bridges {
        if !policy.groups.keys().any(|id| id.bridge == *name) {
            continue;
        }
        let to_error = |source| Error::Netlink { name: name.to_string(), step: "look it up", source };
        let Some(link) = netlink::link(name).await.map_err(to_error)? else { continue };
        let gateways = gateways(&link);
        if !gateways.is_empty() {
            bridge_settings.insert(
                name.clone(),
                BridgeSettings { interface_index: link.index, gateways, domain: bridge.domain.clone() },
            );
        }
    }
    Ok(bridge_settings)
}

fn gateways(link: &Link) -> Vec<IpNet> {
    let global_addresses = link.addresses.iter().filter(|address| address.scope == Scope::Global);
    let mut gateways: Vec<IpNet> =
        global_addresses.filter_map(|address| IpNet::new(address.ip, address.prefix_length).ok()).collect();
    gateways.sort();
    gateways
}

/// Returns the names in the format of `/etc/hosts`.
fn hosts_file(project: &str, resolver: &Resolver) -> String {
    let Some(domain) = &resolver.settings.domain else { return String::new() };
    let project_suffix = format!(".{}", project.to_lowercase());
    let mut text = String::new();
    for (name, address) in &resolver.names {
        let short_name = name.as_str().strip_suffix(project_suffix.as_str()).unwrap_or_default();
        text += &format!("{address} {name}.{domain} {short_name}\n");
    }
    text.extend(resolver.settings.gateways.iter().map(|gateway| format!("{} _gateway.{domain}\n", gateway.addr())));
    text
}

fn arguments(state: &StateDirectory, bridge: &IfName, settings: &BridgeSettings, port: u16) -> Vec<String> {
    let names = state.path(NAMES_FILE);
    let mut arguments = vec![
        "--conf-file=".to_owned(),
        argv::pid_file_argument(&state.path(PID_FILE)),
        format!("--user={}", choose_user(&names)),
        format!("--port={port}"),
        "--bind-interfaces".to_owned(),
        "--except-interface=lo".to_owned(),
        format!("--interface={bridge}"),
        "--no-hosts".to_owned(),
        "--no-resolv".to_owned(),
        "--cache-size=0".to_owned(),
        format!("--addn-hosts={}", names.display()),
        // Do not forward queries for names without a dot: the bridge's dnsmasq would answer them with the guests of
        // the default project.
        "--local=//".to_owned(),
    ];
    arguments.extend(settings.domain.iter().map(|domain| format!("--local=/{domain}/")));
    arguments.extend(settings.gateways.iter().map(|gateway| format!("--rev-server={}", gateway.trunc())));
    arguments.extend(settings.gateways.first().map(|gateway| format!("--server={}", gateway.addr())));
    arguments
}

/// Starts the resolver of one group, or adopts the running process and makes it reload changed names.
async fn start_or_adopt(
    runner: &dyn CommandRunner,
    state: &StateDirectory,
    id: &GroupId,
    resolver: &Resolver,
    port: u16,
    has_changed: bool,
) -> Result<(), Error> {
    let group_text = format!("{} {}", id.bridge, id.project);
    // The tag is stored in the environment of the process, and shows later which settings it was started with. It must
    // not begin with the name of the bridge, because such a tag identifies the bridge's own dnsmasq.
    let tag = format!(".resolver {} {:?}", resolver.settings.interface_index, resolver.settings.gateways);
    let bridge = id.bridge.clone();
    let settings = resolver.settings.clone();
    let names = hosts_file(&id.project, resolver);
    let prepare = move |state: &StateDirectory| {
        state.create()?;
        state.write(GROUP_FILE, &group_text)?;
        state.write(NAMES_FILE, &names)?;
        Ok((arguments(state, &bridge, &settings, port), process::from_pid_file(&state.path(PID_FILE))))
    };
    let (arguments, running_daemon) = state.run_blocking(prepare).await?;
    match running_daemon {
        Some(daemon) if daemon.matches_invocation(&arguments, &tag) => {
            if has_changed {
                signal(&id.bridge, daemon.pid, Signal::SIGHUP, "reload dnsmasq")?;
            }
            return Ok(());
        }
        Some(_) => stop(state, &id.bridge).await?,
        None => {}
    }
    let dnsmasq = Invocation::new(argv::PROGRAM).args(arguments).env(argv::TAG_VARIABLE, tag);
    runner.run(dnsmasq).await.map_err(|source| command_error(&id.bridge, "start dnsmasq", source))?;
    // Remove the process from the netlink multicast groups, so that changes of routes do not wake it.
    let unsubscribe = |state: &StateDirectory| {
        if let Some(daemon) = process::from_pid_file(&state.path(PID_FILE))
            && let Err(error) = subscriptions::cancel(daemon.pid)
        {
            tracing::debug!(%error, "a name server is still woken by changes of routes");
        }
        Ok(())
    };
    state.run_blocking(unsubscribe).await
}

/// Kills a process, which has no state to save, and waits until its sockets are closed.
async fn stop(state: &StateDirectory, bridge: &IfName) -> Result<(), Error> {
    let Some(daemon) = state.run_blocking(|state| Ok(process::from_pid_file(&state.path(PID_FILE)))).await? else {
        return Ok(());
    };
    let pid = daemon.pid;
    signal(bridge, pid, Signal::SIGKILL, "stop dnsmasq")?;
    let deadline = Instant::now() + STOP_TIMEOUT;
    while state.run_blocking(move |_| Ok(process::is_alive(pid))).await? && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
