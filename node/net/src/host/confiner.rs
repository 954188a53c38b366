//! Confines the guests of restricted projects on the bridges of this host, so that they reach only the destinations
//! that the policy allows. A group is the guests of one project on one bridge.
//!
//! ```text
//! Policy --> tables basalt__tenants   constant rules; a new guest only adds elements to their sets
//!        --> tables basalt__guard     disconnect the guests while basalt__tenants is missing, as after a flush
//!        --> one dnsmasq per group    knows only the names that the group may resolve (see `Resolvers`)
//!        --> state_dir/.tenants/      a record of each interface, and the files of those dnsmasq processes
//! ```
//! The nftables tables and the dnsmasq processes outlive the agent. Rules match an interface by name, so they can be
//! loaded before the interface exists, and apply to its first packet.

// Adds elements to nftables sets in one netlink transaction.
mod batch;
mod elements;
mod groups;
mod guard;
// Completes the saved nft script with the interfaces that were confined after it was saved.
mod late_interfaces;
mod records;
mod tables;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use basalt_runtime::error_chain;
use ipnet::IpNet;
use nix::net::if_::if_nametoindex;

use super::{Host, find_link};
use crate::confinement::{CheckScope, Policy, ResolverPorts};
use crate::dnsmasq::reserved::{self, AddressPool, Reservations};
use crate::dnsmasq::resolvers::{self, Resolvers};
use crate::state::StateDirectory;
use crate::{Error, ForeignChange, HwAddr, IfName, Scope, table};
use groups::Groups;
use guard::Guard;
use tables::{ElementSet, Tables};

/// The directory with the records of the interfaces.
const INTERFACES_DIRECTORY: &str = "interfaces";
const RESOLVERS_DIRECTORY: &str = "resolvers";

/// Brings the firewall of this host to a [`Policy`].
#[derive(Debug)]
pub struct Confiner {
    host: Arc<Host>,
    state_directory: StateDirectory,
    tables: Tables,
    /// The tables `basalt__guard`.
    fail_closed_guard: Guard,
    /// Whether the files that the previous run of the agent left have been read.
    has_read_saved_state: bool,
    groups: Groups,
    /// The ports on which the groups' dnsmasq processes answer DNS queries.
    resolver_ports: ResolverPorts,
    /// The endpoints of the cluster (the `HOST:PORT` of its listeners), and the result of `host_subnets` for them.
    host_subnet_cache: Option<(BTreeSet<String>, Vec<IpNet>)>,
    /// The interface indexes of the bridges that pass their packets to the nftables table of the `inet` family.
    filtering_bridges: BTreeSet<u32>,
}

/// A copy of the nftables set elements of a [`Confiner`] that has yet to be saved to disk.
#[derive(Debug)]
pub struct UnsavedTables {
    state_directory: StateDirectory,
    element_sets: Vec<ElementSet>,
}

impl UnsavedTables {
    /// Saves the tables for [`Host::restore_tables`]. Saving takes longer with every guest, so the start of a guest
    /// must not wait for it.
    pub async fn save(self) -> Result<(), Error> {
        let UnsavedTables { state_directory: state, element_sets } = self;
        let write_script = move |state: &StateDirectory| {
            state.create()?;
            state.write(table::SCRIPT_FILE, &tables::replacement_script(&element_sets))
        };
        state.run_blocking(write_script).await
    }
}

impl Host {
    /// Creates the manager of the name servers of confined guests; the host is not changed yet.
    pub fn new_resolvers(&self) -> Resolvers {
        Resolvers::new(
            Arc::clone(&self.runner),
            StateDirectory::for_confinement(&self.state_dir).subdirectory(RESOLVERS_DIRECTORY),
        )
    }

    /// If `script` is the saved nft script of the [`Confiner`], adds the interfaces that were confined after it was
    /// saved. Other scripts are returned unchanged.
    pub(super) async fn with_late_interfaces(&self, script: String) -> Result<String, Error> {
        late_interfaces::complete_script(
            &StateDirectory::for_confinement(&self.state_dir).subdirectory(INTERFACES_DIRECTORY),
            script,
        )
        .await
    }

    /// Returns the number of packets that each rule of the [`Confiner`] has denied since the last call.
    pub async fn take_denial_counters(&self) -> BTreeMap<String, u64> {
        tables::take_counters(&*self.runner).await
    }
}

impl Confiner {
    /// Creates a confiner; the host is not changed yet.
    pub fn new(host: Arc<Host>) -> Self {
        Confiner {
            state_directory: StateDirectory::for_confinement(&host.state_dir),
            host,
            tables: Tables::default(),
            fail_closed_guard: Guard::default(),
            has_read_saved_state: false,
            groups: Groups::default(),
            resolver_ports: ResolverPorts::new(),
            host_subnet_cache: None,
            filtering_bridges: BTreeSet::new(),
        }
    }

    /// Enforces the policy. `scope` says whether the host is inspected, or assumed to be as the last call left it. A
    /// bridge that is created after this call passes no IP packet of a confined guest until the next call.
    ///
    /// # Errors
    /// The rules cannot be loaded, or the kernel cannot apply them. No confined guest may start after such an error.
    pub async fn enforce(&mut self, policy: &Policy, scope: CheckScope) -> Result<(), Error> {
        let host_subnets = self.host_subnets(policy, scope).await?;
        if !self.has_read_saved_state {
            self.resolver_ports =
                resolvers::recorded_ports(&self.state_directory.subdirectory(RESOLVERS_DIRECTORY)).await;
            self.groups =
                Groups::new(self.state_directory.subdirectory(INTERFACES_DIRECTORY).run_blocking(records::read).await?);
            self.has_read_saved_state = true;
        }
        let groups = &mut self.groups;
        groups.update(policy, &self.resolver_ports);
        // An interface that has left the policy keeps its rules while it is on a bridge: its device may not be
        // unplugged yet, or its instance may be missing from a cluster state that was restored from a backup.
        let mut former_interfaces = groups.former_interfaces();
        former_interfaces.retain(|name| !policy.unconfined_interfaces.contains(name));
        groups.retain_former_interfaces(&filter_attached(&self.host, former_interfaces).await?);
        let mut element_sets = groups.element_sets();
        if !policy.bridges.is_empty() || !element_sets.is_empty() {
            element_sets.push(Arc::new(elements::cluster_elements(policy, &host_subnets)));
        }
        let needs_guard = tables::has_interfaces(&element_sets);
        if !needs_guard {
            self.fail_closed_guard.remove(&*self.host.runner).await?;
        }
        self.tables.update(&*self.host.runner, element_sets).await?;
        let unsaved_records = groups.take_unsaved_records();
        if !unsaved_records.is_empty() {
            let write_records = move |state: &StateDirectory| records::write(state, &unsaved_records);
            // A full disk must not keep rules from being loaded.
            if let Err(error) =
                self.state_directory.subdirectory(INTERFACES_DIRECTORY).run_blocking(write_records).await
            {
                tracing::warn!(error = error_chain(&error), "cannot record the confined interfaces");
            }
        }
        self.filter_bridges(policy, scope).await?;
        if needs_guard {
            self.fail_closed_guard.ensure(&*self.host.runner, scope).await?;
        }
        Ok(())
    }

    /// Sets the ports to which the next [`Confiner::enforce`] sends DNS queries. Returns whether they have changed.
    pub fn set_resolver_ports(&mut self, ports: ResolverPorts) -> bool {
        let have_changed = self.resolver_ports != ports;
        self.resolver_ports = ports;
        have_changed
    }

    /// Undoes what other programs have changed in the tables. A repair takes longer with every guest.
    pub async fn repair(&mut self, change: ForeignChange) -> Result<(), Error> {
        self.tables.repair(&*self.host.runner, change).await
    }

    /// Returns the tables if they have changed since the last call, so that the caller can save them.
    pub fn take_unsaved(&mut self) -> Option<UnsavedTables> {
        Some(UnsavedTables { element_sets: self.tables.take_unsaved()?, state_directory: self.state_directory.clone() })
    }

    /// Makes [`Confiner::take_unsaved`] return the tables again.
    pub fn record_failed_save(&mut self) {
        self.tables.record_failed_save();
    }

    /// Reserves an IPv4 address for each DHCP client, on a bridge whose DHCP server would otherwise choose addresses by
    /// itself, so that the firewall can filter by that address. `clients` maps each MAC address to the address that it
    /// requests, if any. The DHCP server uses the reservations after the next [`Host::ensure_leases`].
    pub async fn reserve_addresses(
        &self,
        bridge: &IfName,
        pool: AddressPool,
        clients: BTreeMap<HwAddr, Option<Ipv4Addr>>,
    ) -> Result<Reservations, Error> {
        let state = StateDirectory::new(&self.host.state_dir, bridge);
        state.run_blocking(move |state| reserved::update(state, &pool, &clients)).await
    }

    /// Returns the addresses of the cluster's endpoints, and the subnets of this host's own interfaces, in which
    /// members may have more addresses than the cluster knows.
    async fn host_subnets(&mut self, policy: &Policy, scope: CheckScope) -> Result<Vec<IpNet>, Error> {
        if scope == CheckScope::Changes
            && let Some((endpoints, subnets)) = &self.host_subnet_cache
            && *endpoints == policy.cluster_endpoints
        {
            return Ok(subnets.clone());
        }
        // `tunnel_state` is the state of the tunnels to other members; it resolves an endpoint to its IP address.
        let lookups = policy.cluster_endpoints.iter().map(|endpoint| self.host.tunnel_state.resolve(endpoint));
        let addresses = futures_util::future::join_all(lookups).await;
        let mut subnets: Vec<IpNet> = addresses.into_iter().flatten().map(IpNet::from).collect();
        for link in self.host.list_links().await? {
            // The alias marks the bridges that this agent manages.
            if link.alias.as_deref() == Some(self.host.bridge_alias.as_str()) {
                continue;
            }
            let global_addresses = link.addresses.iter().filter(|address| address.scope == Scope::Global);
            subnets.extend(global_addresses.filter_map(|address| IpNet::new(address.ip, address.prefix_length).ok()));
        }
        self.host_subnet_cache = Some((policy.cluster_endpoints.clone(), subnets.clone()));
        Ok(subnets)
    }

    /// Makes the bridges with confined guests pass the packets between their ports to the inet table.
    async fn filter_bridges(&mut self, policy: &Policy, scope: CheckScope) -> Result<(), Error> {
        if scope == CheckScope::Everything {
            self.filtering_bridges.clear();
        }
        for bridge in policy.bridges.keys() {
            if policy.groups.iter().any(|(id, group)| id.bridge == *bridge && !group.ports.is_empty())
                && let Ok(index) = if_nametoindex(bridge.as_str())
                && !self.filtering_bridges.contains(&index)
            {
                self.host.enable_br_netfilter(bridge).await?;
                self.filtering_bridges.insert(index);
            }
        }
        Ok(())
    }
}

/// Returns those of these interfaces that are on a managed bridge.
async fn filter_attached(host: &Host, names: Vec<IfName>) -> Result<BTreeSet<IfName>, Error> {
    let mut masters = Vec::new();
    for name in names {
        if let Some(master) = find_link(&name).await?.and_then(|link| link.master_index) {
            masters.push((name, master));
        }
    }
    if masters.is_empty() {
        return Ok(BTreeSet::new());
    }
    let links = host.list_links().await?;
    let managed_links = links.iter().filter(|link| link.alias.as_deref() == Some(host.bridge_alias.as_str()));
    let bridges: BTreeSet<u32> = managed_links.map(|link| link.index).collect();
    Ok(masters.into_iter().filter(|(_, master)| bridges.contains(master)).map(|(name, _)| name).collect())
}
