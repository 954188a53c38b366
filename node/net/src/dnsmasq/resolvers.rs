//! The name servers of confined guests. dnsmasq gives all its clients the same answers, so each group has a process of its
//! own, on a port to which the firewall sends the group's queries.
//!
//! Such a process answers for the bridge's domain and subnets from the names of its group alone. It passes all other
//! queries to the bridge's dnsmasq, so `raw.dnsmasq` applies to them. It outlives the agent, and the next one adopts it.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use basalt_runtime::{CommandRunner, Invocation, chain};
use ipnet::IpNet;
use nix::sys::signal::Signal;
use tokio::time::{Instant, sleep};

use super::{NAMES, PID, POLL_INTERVAL, STOP_TIMEOUT, argv, process, signal, user};
use crate::confinement::{Check, Group, GroupId, Policy};
use crate::error::command;
use crate::state::{self, State};
use crate::{DnsName, Error, IfName, Link, Scope};

/// Above the ports that Linux gives to outgoing connections.
const PORTS: RangeInclusive<u16> = 61_000..=65_535;
/// How many ports are tried for a new process: another program may be using one.
const ATTEMPTS: usize = 3;
/// The file with the bridge and the project of a process.
const OWNER: &str = "owner";

/// What one process serves.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Resolver {
    /// The interface index of the bridge.
    index: u32,
    /// The addresses of the bridge.
    gateways: Vec<IpNet>,
    domain: Option<DnsName>,
    /// In the format of `/etc/hosts`.
    names: String,
}

/// The processes of all groups. Each has a directory that is named after its port.
#[derive(Debug)]
pub(crate) struct Resolvers {
    state: State,
    is_adopted: bool,
    ports: BTreeMap<GroupId, u16>,
    serving: BTreeMap<GroupId, Resolver>,
    /// Ports are reused as late as possible: tracked connections may still lead to them.
    last_port: u16,
}

impl Resolvers {
    pub(crate) fn new(state: State) -> Self {
        Resolvers { state, is_adopted: false, ports: BTreeMap::new(), serving: BTreeMap::new(), last_port: 0 }
    }

    /// Starts, updates and stops processes, and returns their ports. A group without a process resolves nothing, which is
    /// safe, so failures are only logged.
    pub(crate) async fn ensure(
        &mut self,
        runner: &dyn CommandRunner,
        policy: &Policy,
        links: &BTreeMap<IfName, Link>,
        check: Check,
    ) -> BTreeMap<GroupId, u16> {
        if !self.is_adopted {
            match self.state.in_background(owners).await {
                Ok(ports) => self.ports = ports,
                Err(error) => tracing::warn!(error = chain(&error), "cannot list the name servers of projects"),
            }
            self.is_adopted = true;
        }
        let mut wanted = BTreeMap::new();
        for (id, group) in &policy.groups {
            // The process stays for a while, so that a restart of its only client need not wait for a new one.
            let lingers = check == Check::Changes && self.ports.contains_key(id);
            if let Some(link) = links.get(&id.bridge)
                && (group.is_active || lingers)
            {
                wanted.extend(resolver(policy, id, group, link).map(|resolver| (id, resolver)));
            }
        }
        let unwanted: Vec<GroupId> = self.ports.keys().filter(|id| !wanted.contains_key(*id)).cloned().collect();
        for id in unwanted {
            self.remove(&id).await;
        }
        for (id, resolver) in wanted {
            if check == Check::Everything || self.serving.get(id) != Some(&resolver) {
                self.serve(runner, id, resolver).await;
            }
        }
        self.ports.clone()
    }

    async fn serve(&mut self, runner: &dyn CommandRunner, id: &GroupId, resolver: Resolver) {
        let has_changed = self.serving.remove(id).as_ref() != Some(&resolver);
        for _ in 0..ATTEMPTS {
            let Some(port) = self.port(id) else { break };
            match run(runner, &self.state.part(&port.to_string()), id, &resolver, port, has_changed).await {
                Ok(()) => {
                    self.serving.insert(id.clone(), resolver);
                    return;
                }
                Err(error) => {
                    tracing::warn!(project = id.project, port, error = chain(&error), "cannot serve its names");
                    self.remove(id).await;
                }
            }
        }
    }

    /// Returns the port of a group, or the next free one.
    fn port(&mut self, id: &GroupId) -> Option<u16> {
        if let Some(port) = self.ports.get(id) {
            return Some(*port);
        }
        let last_port = self.last_port;
        let mut candidates = PORTS.filter(|port| *port > last_port).chain(PORTS);
        let port = candidates.find(|port| !self.ports.values().any(|used| used == port))?;
        self.last_port = port;
        self.ports.insert(id.clone(), port);
        Some(port)
    }

    async fn remove(&mut self, id: &GroupId) {
        self.serving.remove(id);
        let Some(port) = self.ports.remove(id) else { return };
        let state = self.state.part(&port.to_string());
        let removed = async {
            stop(&state, &id.bridge).await?;
            state.in_background(State::remove).await
        };
        if let Err(error) = removed.await {
            tracing::warn!(project = id.project, port, error = chain(&error), "cannot remove its name server");
        }
    }
}

/// Returns the groups that have a directory, with their ports.
fn owners(state: &State) -> Result<BTreeMap<GroupId, u16>, Error> {
    let mut ports = BTreeMap::new();
    for directory in state::bridges(&state.path(""))? {
        let owner = state.part(directory.as_str()).read(OWNER)?.unwrap_or_default();
        if let Ok(port) = directory.as_str().parse()
            && let Some((bridge, project)) = owner.split_once(' ')
            && let Ok(bridge) = IfName::new(bridge)
        {
            ports.insert(GroupId { bridge, project: project.to_owned() }, port);
        }
    }
    Ok(ports)
}

/// `None` for a bridge without addresses, which has no name server.
fn resolver(policy: &Policy, id: &GroupId, group: &Group, link: &Link) -> Option<Resolver> {
    let global = link.addresses.iter().filter(|address| address.scope == Scope::Global);
    let mut gateways: Vec<IpNet> = global.filter_map(|address| IpNet::new(address.ip, address.prefix).ok()).collect();
    gateways.sort();
    if gateways.is_empty() {
        return None;
    }
    let domain = policy.bridges.get(&id.bridge)?.domain.clone();
    let own_suffix = format!(".{}", id.project.to_lowercase());
    let mut names = String::new();
    if let Some(domain) = &domain {
        for (name, address) in &group.names {
            let short = name.as_str().strip_suffix(own_suffix.as_str()).unwrap_or_default();
            names += &format!("{address} {name}.{domain} {short}\n");
        }
        names.extend(gateways.iter().map(|gateway| format!("{} _gateway.{domain}\n", gateway.addr())));
    }
    Some(Resolver { index: link.index, gateways, domain, names })
}

fn arguments(state: &State, bridge: &IfName, resolver: &Resolver, port: u16) -> Vec<String> {
    let names = state.path(NAMES);
    let mut arguments = vec![
        "--conf-file=".to_owned(),
        argv::pid_file(&state.path(PID)),
        format!("--user={}", user(&names)),
        format!("--port={port}"),
        "--bind-interfaces".to_owned(),
        "--except-interface=lo".to_owned(),
        format!("--interface={bridge}"),
        "--no-hosts".to_owned(),
        "--no-resolv".to_owned(),
        "--cache-size=0".to_owned(),
        format!("--addn-hosts={}", names.display()),
        // Names without a dot are those of the default project.
        "--local=//".to_owned(),
    ];
    arguments.extend(resolver.domain.iter().map(|domain| format!("--local=/{domain}/")));
    arguments.extend(resolver.gateways.iter().map(|gateway| format!("--rev-server={}", gateway.trunc())));
    arguments.extend(resolver.gateways.first().map(|gateway| format!("--server={}", gateway.addr())));
    arguments
}

/// Makes one process serve these names.
async fn run(
    runner: &dyn CommandRunner,
    state: &State,
    id: &GroupId,
    resolver: &Resolver,
    port: u16,
    has_changed: bool,
) -> Result<(), Error> {
    let owner = format!("{} {}", id.bridge, id.project);
    // It must not begin with the name of the bridge, by which the bridge's own dnsmasq is recognised.
    let tag = format!(".resolver {} {:?}", resolver.index, resolver.gateways);
    let bridge = id.bridge.clone();
    let resolver = resolver.clone();
    let prepare = move |state: &State| {
        state.create()?;
        state.write(OWNER, &owner)?;
        state.write(NAMES, &resolver.names)?;
        Ok((arguments(state, &bridge, &resolver, port), process::named(&state.path(PID))))
    };
    let (arguments, running) = state.in_background(prepare).await?;
    match running {
        Some(daemon) if daemon.is(&arguments, &tag) => {
            if has_changed {
                signal(&id.bridge, daemon.pid, Signal::SIGHUP, "reload dnsmasq")?;
            }
            return Ok(());
        }
        Some(_) => stop(state, &id.bridge).await?,
        None => {}
    }
    let dnsmasq = Invocation::new(argv::PROGRAM).args(arguments).env(argv::TAG, tag);
    runner.run(dnsmasq).await.map(drop).map_err(|source| command(&id.bridge, "start dnsmasq", source))
}

/// Ends a process, and waits until its sockets are closed. It has nothing to save.
async fn stop(state: &State, bridge: &IfName) -> Result<(), Error> {
    let Some(daemon) = state.in_background(|state| Ok(process::named(&state.path(PID)))).await? else { return Ok(()) };
    let pid = daemon.pid;
    signal(bridge, pid, Signal::SIGKILL, "stop dnsmasq")?;
    let deadline = Instant::now() + STOP_TIMEOUT;
    while state.in_background(move |_| Ok(process::alive(pid))).await? && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
