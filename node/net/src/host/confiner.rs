//! Confines the guests of restricted projects on the bridges of this host.
//!
//! ```text
//! Policy --> tables basalt__tenants   constant rules; a new guest only adds elements to their sets
//!        --> one dnsmasq per group    knows only the names that the group may resolve
//!        --> state_dir/.tenants/      the elements of each interface, and the files of those dnsmasq processes
//! ```
//! Tables and processes outlive the agent. Rules match the name of an interface, so they hold from its first packet on.

mod elements;
mod tables;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use ipnet::IpNet;

use super::{Host, find};
use crate::confinement::{Check, GroupId, Policy};
use crate::dnsmasq::reserved::{self, AddressPool, Reservations};
use crate::dnsmasq::resolvers::Resolvers;
use crate::state::State;
use crate::{Error, HwAddr, IfName, Link, Scope};
use elements::{Element, Ports};
use tables::Tables;

/// The file with the elements of all interfaces.
const PORTS: &str = "ports";

/// Brings this host to a [`Policy`].
#[derive(Debug)]
pub struct Confiner {
    host: Arc<Host>,
    state: State,
    tables: Tables,
    resolvers: Resolvers,
    /// `None` until the file has been read.
    ports: Option<Ports>,
    numbers: BTreeMap<GroupId, u32>,
    /// The endpoints of the cluster, and the subnets that were last found for them and for this host.
    hosts: Option<(BTreeSet<String>, Vec<IpNet>)>,
    /// The interface indexes of the bridges that pass their packets to the inet table.
    filtering_bridges: BTreeSet<u32>,
}

impl Confiner {
    /// Creates the value; the host is not changed yet.
    pub fn new(host: Arc<Host>) -> Self {
        let state = State::of_tenants(&host.state_dir);
        Confiner {
            resolvers: Resolvers::new(state.part("resolvers")),
            host,
            state,
            tables: Tables::default(),
            ports: None,
            numbers: BTreeMap::new(),
            hosts: None,
            filtering_bridges: BTreeSet::new(),
        }
    }

    /// Enforces the policy. A bridge that does not exist yet passes no packet of a confined guest to another guest
    /// until the next call.
    ///
    /// # Errors
    /// The rules cannot be loaded, or the kernel cannot apply them: no confined guest may start.
    pub async fn enforce(&mut self, policy: &Policy, check: Check) -> Result<(), Error> {
        let mut links = BTreeMap::new();
        for name in policy.bridges.keys() {
            links.extend(find(name).await?.map(|link| (name.clone(), link)));
        }
        let hosts = self.hosts(policy, check).await?;
        let resolvers = self.resolvers.ensure(&*self.host.runner, policy, &links, check).await;
        let mut wanted = BTreeSet::new();
        let mut ports = Ports::new();
        self.number_groups(policy);
        for (id, group) in &policy.groups {
            let number = self.numbers[id];
            let is_enclosed = policy.bridges.get(&id.bridge).is_some_and(|bridge| !bridge.has_other_machines);
            ports.extend(elements::of_ports(group, number, is_enclosed));
            wanted.extend(elements::of_group(id, group, number, resolvers.get(id).copied()));
        }
        self.keep_former_ports(policy, &mut ports).await?;
        wanted.extend(ports.values().flatten().cloned());
        if !policy.bridges.is_empty() || !ports.is_empty() {
            wanted.extend(elements::of_cluster(policy, &hosts));
        }
        match check {
            Check::Changes => self.tables.update(&*self.host.runner, wanted).await?,
            Check::Everything => self.tables.repair(&*self.host.runner, wanted).await?,
        }
        self.remember(ports).await;
        self.filter_bridges(policy, &links, check).await
    }

    /// Gives each client one IPv4 address of a bridge whose DHCP server would otherwise choose, so that the address can
    /// be filtered. A client may ask for an address. The server follows when its leases are next ensured.
    ///
    /// # Errors
    /// The files of the bridge cannot be read or written.
    pub async fn reserve(
        &self,
        bridge: &IfName,
        pool: AddressPool,
        clients: BTreeMap<HwAddr, Option<Ipv4Addr>>,
    ) -> Result<Reservations, Error> {
        let state = State::new(&self.host.state_dir, bridge);
        state.in_background(move |state| reserved::update(state, &pool, &clients)).await
    }

    /// Returns the packets that each rule has denied since the last call.
    pub async fn take_counters(&self) -> BTreeMap<String, u64> {
        self.tables.take_counters(&*self.host.runner).await
    }

    /// Gives each new group the lowest free number. The others keep theirs, and so their elements.
    fn number_groups(&mut self, policy: &Policy) {
        self.numbers.retain(|id, _| policy.groups.contains_key(id));
        let used: BTreeSet<u32> = self.numbers.values().copied().collect();
        let free = (1..u32::MAX).filter(|number| !used.contains(number));
        let new: Vec<GroupId> = policy.groups.keys().filter(|id| !self.numbers.contains_key(*id)).cloned().collect();
        self.numbers.extend(new.into_iter().zip(free));
    }

    /// Returns the addresses of the cluster's endpoints, and the subnets of this host's own interfaces: the members may
    /// have more addresses there than the cluster knows.
    async fn hosts(&mut self, policy: &Policy, check: Check) -> Result<Vec<IpNet>, Error> {
        if check == Check::Changes
            && let Some((endpoints, subnets)) = &self.hosts
            && *endpoints == policy.cluster_endpoints
        {
            return Ok(subnets.clone());
        }
        let lookups = policy.cluster_endpoints.iter().map(|endpoint| self.host.spans.resolve(endpoint));
        let addresses = futures_util::future::join_all(lookups).await;
        let mut subnets: Vec<IpNet> = addresses.into_iter().flatten().map(IpNet::from).collect();
        for link in self.host.list_links().await? {
            if link.alias.as_deref() == Some(self.host.alias.as_str()) {
                continue;
            }
            let global = link.addresses.iter().filter(|address| address.scope == Scope::Global);
            subnets.extend(global.filter_map(|address| IpNet::new(address.ip, address.prefix).ok()));
        }
        self.hosts = Some((policy.cluster_endpoints.clone(), subnets.clone()));
        Ok(subnets)
    }

    /// Adds the interfaces that were confined and are still on one of our bridges, unless they are released. Their device
    /// may not be unplugged yet, or their instance may be missing from a restored state.
    async fn keep_former_ports(&mut self, policy: &Policy, ports: &mut Ports) -> Result<(), Error> {
        if self.ports.is_none() {
            let text = self.state.in_background(|state| state.read(PORTS)).await?;
            self.ports = Some(parse_ports(&text.unwrap_or_default()));
        }
        let former = self.ports.iter().flatten();
        let former: Vec<_> =
            former.filter(|(name, _)| !ports.contains_key(*name) && !policy.released.contains(*name)).collect();
        if former.is_empty() {
            return Ok(());
        }
        let links = self.host.list_links().await?;
        let ours = links.iter().filter(|link| link.alias.as_deref() == Some(self.host.alias.as_str()));
        let bridges: BTreeSet<u32> = ours.map(|link| link.index).collect();
        let attached = links.iter().filter(|link| link.master.is_some_and(|master| bridges.contains(&master)));
        let attached: BTreeSet<&str> = attached.map(|link| link.name.as_str()).collect();
        for (name, loaded) in former {
            if attached.contains(name.as_str()) {
                ports.insert(name.clone(), elements::of_former_port(name, loaded));
            }
        }
        Ok(())
    }

    /// Records the interfaces for the next agent. A full disk must not keep rules from being loaded.
    async fn remember(&mut self, ports: Ports) {
        if self.ports.as_ref() == Some(&ports) {
            return;
        }
        let text = format_ports(&ports);
        self.ports = Some(ports);
        let write = move |state: &State| state.create().and_then(|()| state.write(PORTS, &text));
        if let Err(error) = self.state.in_background(write).await {
            tracing::warn!(error = basalt_runtime::chain(&error), "cannot record the confined interfaces");
        }
    }

    /// Makes the bridges with confined guests pass the packets between their ports to the inet table.
    async fn filter_bridges(
        &mut self,
        policy: &Policy,
        links: &BTreeMap<IfName, Link>,
        check: Check,
    ) -> Result<(), Error> {
        if check == Check::Everything {
            self.filtering_bridges.clear();
        }
        for (id, group) in &policy.groups {
            let Some(link) = links.get(&id.bridge) else { continue };
            if group.ports.is_empty() || self.filtering_bridges.contains(&link.index) {
                continue;
            }
            self.host.enable_br_netfilter(&id.bridge).await?;
            self.filtering_bridges.insert(link.index);
        }
        Ok(())
    }
}

fn format_ports(ports: &Ports) -> String {
    let mut text = String::new();
    for (name, elements) in ports {
        text.extend(elements.iter().map(|element| format!("{name}\t{}\t{}\n", element.set, element.text)));
    }
    text
}

fn parse_ports(text: &str) -> Ports {
    let mut ports = Ports::new();
    for line in text.lines() {
        let fields: Vec<&str> = line.split('\t').collect();
        if let [name, set, element] = fields[..]
            && let Ok(name) = IfName::new(name)
        {
            ports.entry(name).or_default().push(Element::bridge(set.to_owned(), element.to_owned()));
        }
    }
    ports
}
