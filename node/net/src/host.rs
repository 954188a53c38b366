//! Configures the host's network for the agent: bridges, their ports and their DHCP leases.
//!
//! `ensure_bridge` works in this order: state directory (which marks the bridge as Basalt's), link, sysctls, addresses,
//! firewall, dnsmasq, external interfaces, the user's tunnels, routes, and the span (the VXLAN tunnel that joins the
//! bridge to the same bridge on other members). `remove_bridge` works in this order: dnsmasq, span, firewall, external
//! interfaces, the user's tunnels, link, state directory. Changes are made one at a time. ACLs and the firewall rules
//! of guest interfaces take long to load, so they have locks of their own.
//!
//! In this module, a port is an interface that is attached to a bridge. The user's tunnels are those that the user has
//! configured on the network. The state directory of a bridge is its subdirectory of `state_dir`.

mod acls;
// Tells the host and its guests that an IP address has moved to another interface.
mod announce;
// Confines the guests of restricted projects to the destinations that they may reach.
mod confiner;
// Interfaces of the host that are ports of a bridge.
mod external;
// Lets guests reach themselves through a network forward or a proxy device.
mod hairpin;
mod routes;
// Restores firewall tables from the nft scripts that last loaded them.
mod saved_tables;
mod span;
mod tunnels;
mod vlans;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use basalt_runtime::{CommandRunner, ExecError, fs};
use ipnet::IpNet;
use tokio::sync::Mutex;
use tracing::info;

use crate::netlink::{self, LinkChange};
use crate::state::{self, StateDirectory};
use crate::{
    BridgeSpec, DhcpLease, DnsName, Error, HwAddr, IfName, Link, PortRules, Scope, Translation, dnsmasq, firewall,
    foreign, ports, proxy_nat, sysctl,
};

pub use confiner::{Confiner, UnsavedTables};
pub use hairpin::Hairpin;
// An `Assignment` has the addresses that the cluster has assigned to an interface. A `Relay` has the data that this
// host needs to pass the traffic of network forwards to and from other members.
pub use span::{Assignment, Relay};

const MAC_FILE: &str = "mac";
/// Longest interface alias that the kernel accepts, in bytes.
const ALIAS_MAX: usize = 255;

/// Why the guests of a bridge cannot use it.
#[derive(Debug)]
pub struct Blockage {
    /// The reasons, each with its remedy.
    pub text: String,
    /// Whether another program's firewall is among the reasons.
    pub is_caused_by_firewall: bool,
}

/// The handle through which the agent configures the host's network.
#[derive(Debug)]
pub struct Host {
    runner: Arc<dyn CommandRunner>,
    state_dir: PathBuf,
    /// The interface alias that marks the bridges of this agent.
    bridge_alias: String,
    bridge_lock: Mutex<()>,
    acl_lock: Mutex<()>,
    port_lock: Mutex<()>,
    /// The state of the VXLAN tunnels that join bridges to those of other members.
    tunnel_state: span::TunnelState,
}

impl Host {
    /// `state_dir` must be used by nothing else; it gets one directory per bridge. Unprivileged users should be able
    /// to reach it (mode `x` on all parent directories); otherwise dnsmasq has to run as root.
    pub fn new(runner: Arc<dyn CommandRunner>, state_dir: PathBuf) -> Self {
        // The path must be absolute, because dnsmasq changes its working directory.
        let state_dir = std::path::absolute(&state_dir).unwrap_or(state_dir);
        let alias = alias(&state_dir);
        Self {
            runner,
            state_dir,
            bridge_alias: alias,
            bridge_lock: Mutex::new(()),
            acl_lock: Mutex::new(()),
            port_lock: Mutex::new(()),
            tunnel_state: span::TunnelState::default(),
        }
    }

    /// Brings the bridge to the state in the specification, changing only what differs. After [`Error::PartlyApplied`], the
    /// bridge can be used.
    pub async fn ensure_bridge(&self, spec: &BridgeSpec) -> Result<(), Error> {
        spec.validate()?;
        let _lock = self.bridge_lock.lock().await;
        let state = StateDirectory::new(&self.state_dir, &spec.name);
        if spec.span.is_none() {
            // Remove any span before `ensure_link` changes the bridge's hardware address. The bridge is the guests'
            // gateway, and the rules that keep the gateway's frames out of the VXLAN tunnel match that address.
            self.release_span(&state, &spec.name).await?;
        }
        let link = self.ensure_link(&state, spec).await?;
        // Make the bridge's ACLs, if it has any, see the traffic between its ports.
        let acl_result = self.apply_acls_between_ports(&spec.name).await;
        sysctl::apply(spec)?;
        ensure_addresses(&link, spec).await?;
        firewall::ensure(&*self.runner, &state, spec).await?;
        let raw_dnsmasq_result = dnsmasq::store_user_lines(&*self.runner, &state, spec).await;
        dnsmasq::ensure(&*self.runner, &state, spec, link.index).await?;
        let external_interfaces_result = external::ensure(&state, &link, spec).await;
        let tunnels_result = tunnels::ensure(&state, &link, spec).await;
        let routes_result = routes::ensure(&state, &link, spec).await;
        self.ensure_span(&state, &link, spec).await;
        acl_result
            .and(raw_dnsmasq_result)
            .and(external_interfaces_result)
            .and(tunnels_result)
            .and(routes_result)
            .map_err(|error| match error {
                Error::PartlyApplied { .. } => error,
                other_error => Error::PartlyApplied {
                    bridge: spec.name.clone(),
                    mistake: basalt_runtime::error_chain(&other_error),
                },
            })
    }

    /// Updates only the static DHCP leases of an existing bridge, which is cheap enough for every new guest. The rest
    /// of the specification must be the same as in the last [`Host::ensure_bridge`].
    pub async fn ensure_leases(&self, spec: &BridgeSpec) -> Result<(), Error> {
        spec.validate()?;
        let _lock = self.bridge_lock.lock().await;
        let state = StateDirectory::new(&self.state_dir, &spec.name);
        let Some(link) = find_link(&spec.name).await? else {
            return Err(Error::NotFound { name: spec.name.clone() });
        };
        if !self.owns_bridge(&state, &link) {
            return Err(Error::UnmanagedInterface { name: spec.name.clone() });
        }
        dnsmasq::ensure(&*self.runner, &state, spec, link.index).await
    }

    /// Lets dnsmasq check the `raw.dnsmasq` lines of a specification, and changes nothing. Returns dnsmasq's reason if
    /// it rejects them.
    pub async fn check_dnsmasq(&self, spec: &BridgeSpec) -> Result<Option<String>, Error> {
        let _lock = self.bridge_lock.lock().await;
        dnsmasq::check_user_lines(&*self.runner, &StateDirectory::for_dnsmasq_checks(&self.state_dir), spec).await
    }

    /// Makes the DNS server of a bridge that spans hosts resolve these names, which are below its domain.
    pub async fn ensure_dns_names(&self, spec: &BridgeSpec, names: &[(DnsName, IpAddr)]) -> Result<(), Error> {
        let _lock = self.bridge_lock.lock().await;
        dnsmasq::ensure_names(&StateDirectory::new(&self.state_dir, &spec.name), spec, names).await
    }

    /// Removes the bridge and everything that belongs to it; succeeds if it does not exist. Its ports are detached, not
    /// removed.
    pub async fn remove_bridge(&self, name: &IfName) -> Result<(), Error> {
        let _lock = self.bridge_lock.lock().await;
        let state = StateDirectory::new(&self.state_dir, name);
        let link = find_link(name).await?;
        if let Some(link) = &link
            && !self.owns_bridge(&state, link)
        {
            return Err(Error::UnmanagedInterface { name: name.clone() });
        }
        dnsmasq::stop(&state, name).await?;
        self.release_span(&state, name).await?;
        firewall::remove(&*self.runner, &state, name).await?;
        // The empty lists mean that no external interface and no tunnel is kept.
        external::release(&state, link.as_ref(), &[]).await?;
        tunnels::delete_all_except(&state, &[]).await?;
        if let Some(link) = link {
            info!(bridge = %name, "removing");
            netlink::delete(link.index).await.map_err(netlink_error(name, "delete it"))?;
        }
        self.remove_acls(name).await?;
        state.remove()
    }

    /// The names of the bridges created here, even if only partly.
    pub async fn list_bridges(&self) -> Result<Vec<IfName>, Error> {
        let mut names: BTreeSet<IfName> = state::list_bridges(&self.state_dir)?.into_iter().collect();
        let links = self.list_links().await?;
        let managed_links = links.iter().filter(|link| link.alias.as_deref() == Some(&self.bridge_alias));
        names.extend(managed_links.filter_map(|link| IfName::new(link.name.as_str()).ok()));
        Ok(names.into_iter().collect())
    }

    /// Attaches an existing interface (a tap, or the host's end of a veth pair) to a bridge, and brings it up.
    pub async fn ensure_port(&self, bridge: &IfName, port: &IfName, mtu: Option<u32>) -> Result<(), Error> {
        let _lock = self.bridge_lock.lock().await;
        let not_found_error = |name: &IfName| Error::NotFound { name: name.clone() };
        let master = find_link(bridge).await?.ok_or_else(|| not_found_error(bridge))?;
        let link = find_link(port).await?.ok_or_else(|| not_found_error(port))?;
        let change = LinkChange {
            mtu: mtu.filter(|mtu| *mtu != link.mtu),
            master_index: (link.master_index != Some(master.index)).then_some(master.index),
            brings_up: !link.up,
            ..LinkChange::default()
        };
        if change.mtu.is_none() && change.master_index.is_none() && !change.brings_up {
            return Ok(());
        }
        netlink::change(link.index, change).await.map_err(netlink_error(port, "attach it to its bridge"))
    }

    /// Applies these rules to guest interfaces on bridges, and removes all others. Rules match the name of the
    /// interface on the host, so they also hold for an interface that does not exist yet or is recreated.
    pub async fn ensure_port_rules(&self, ports: &[PortRules]) -> Result<(), Error> {
        let _lock = self.port_lock.lock().await;
        ports::ensure(&*self.runner, &StateDirectory::for_ports(&self.state_dir), ports).await
    }

    /// Applies these NAT translations of proxy devices, and removes all others.
    pub async fn ensure_proxy_nat(&self, translations: &[Translation]) -> Result<(), Error> {
        let _lock = self.bridge_lock.lock().await;
        proxy_nat::ensure(&*self.runner, &StateDirectory::for_proxies(&self.state_dir), translations).await
    }

    /// Returns a predicate that tests whether the last [`Host::ensure_proxy_nat`] has applied a NAT translation, even
    /// if that call was made before the agent restarted.
    pub fn was_applied_predicate(&self) -> Result<impl Fn(&Translation) -> bool + use<>, Error> {
        proxy_nat::was_applied_predicate(&StateDirectory::for_proxies(&self.state_dir))
    }

    /// Creates a veth pair with both ends on this host, and brings both up. [`Host::remove_port`] of one end removes
    /// it.
    pub async fn ensure_veth_pair(&self, first_end: &IfName, second_end: &IfName) -> Result<(), Error> {
        let _lock = self.bridge_lock.lock().await;
        if find_link(first_end).await?.is_none() {
            info!(one = %first_end, other = %second_end, "creating a veth pair");
            netlink::create_veth_pair(first_end, second_end).await.map_err(netlink_error(first_end, "create it"))?;
        }
        for name in [first_end, second_end] {
            let link = find_link(name).await?.ok_or_else(|| Error::NotFound { name: name.clone() })?;
            if !link.is_kind("veth") {
                return Err(Error::UnmanagedInterface { name: name.clone() });
            }
            bring_up(name, &link).await?;
        }
        Ok(())
    }

    /// Brings an existing interface up, even if Basalt does not manage it.
    pub async fn ensure_up(&self, name: &IfName) -> Result<(), Error> {
        let _lock = self.bridge_lock.lock().await;
        let link = find_link(name).await?.ok_or_else(|| Error::NotFound { name: name.clone() })?;
        bring_up(name, &link).await
    }

    /// Deletes a leaked veth or tap; succeeds if it does not exist. Interfaces of other kinds are refused.
    pub async fn remove_port(&self, port: &IfName) -> Result<(), Error> {
        let _lock = self.bridge_lock.lock().await;
        let Some(link) = find_link(port).await? else { return Ok(()) };
        if !["veth", "tun", "netkit"].iter().any(|kind| link.is_kind(kind)) {
            return Err(Error::UnmanagedInterface { name: port.clone() });
        }
        netlink::delete(link.index).await.map_err(netlink_error(port, "delete it"))
    }

    /// The interfaces attached to a bridge; none if it does not exist.
    pub async fn list_ports(&self, bridge: &IfName) -> Result<Vec<Link>, Error> {
        let links = self.list_links().await?;
        let Some(master) = links.iter().find(|link| link.name == bridge.as_str()) else {
            return Ok(Vec::new());
        };
        let index = Some(master.index);
        Ok(links.into_iter().filter(|link| link.master_index == index).collect())
    }

    /// All interfaces of the host, including those that Basalt does not manage.
    pub async fn list_links(&self) -> Result<Vec<Link>, Error> {
        netlink::links().await.map_err(|source| Error::Netlink {
            name: "all".to_owned(),
            step: "list interfaces",
            source,
        })
    }

    /// DHCP leases of a bridge, including expired ones.
    pub async fn leases(&self, bridge: &IfName) -> Result<Vec<DhcpLease>, Error> {
        dnsmasq::read_leases(&StateDirectory::new(&self.state_dir, bridge))
    }

    /// Returns the bridges whose guests are blocked by other programs' firewalls, or cannot reach guests on other
    /// hosts.
    pub async fn find_blocked_bridges(
        &self,
        bridges: Vec<BridgeSpec>,
    ) -> Result<BTreeMap<IfName, Blockage>, ExecError> {
        let mut blockages = BTreeMap::new();
        for (bridge, text) in
            foreign::find_blocked_bridges(&*self.runner, bridges, self.tunnel_state.underlay()).await?
        {
            blockages.insert(bridge, Blockage { text, is_caused_by_firewall: true });
        }
        for (bridge, problem) in self.tunnel_state.problems() {
            blockages
                .entry(bridge)
                .and_modify(|blockage| blockage.text = format!("{}; {problem}", blockage.text))
                .or_insert(Blockage { text: problem, is_caused_by_firewall: false });
        }
        Ok(blockages)
    }

    fn owns_bridge(&self, state: &StateDirectory, link: &Link) -> bool {
        link.is_kind("bridge") && (link.alias.as_deref() == Some(&self.bridge_alias) || state.exists())
    }

    /// Creates the bridge interface if it is missing, sets its MAC address, MTU and alias, and brings it up.
    async fn ensure_link(&self, state: &StateDirectory, spec: &BridgeSpec) -> Result<Link, Error> {
        let name = &spec.name;
        let existing_link = find_link(name).await?;
        if let Some(link) = &existing_link
            && !self.owns_bridge(state, link)
        {
            return Err(Error::UnmanagedInterface { name: name.clone() });
        }
        // This comes first, because a bridge without an alias counts as Basalt's only if the directory exists.
        state.create()?;
        let mac = hardware_address(state, spec)?;
        let link = match existing_link {
            Some(link) => link,
            None => {
                info!(bridge = %name, "creating");
                netlink::create_bridge(name, mac).await.map_err(netlink_error(name, "create it"))?;
                find_link(name).await?.ok_or_else(|| Error::NotFound { name: name.clone() })?
            }
        };
        let change = LinkChange {
            mac: (link.mac != Some(mac)).then_some(mac),
            mtu: spec.mtu.filter(|mtu| *mtu != link.mtu),
            alias: (link.alias.as_deref() != Some(&self.bridge_alias)).then(|| self.bridge_alias.clone()),
            master_index: None,
            brings_up: !link.up,
        };
        if change.mac.is_some() {
            sysctl::announce_mac(name);
        }
        if change.mac.is_some() || change.mtu.is_some() || change.alias.is_some() || change.brings_up {
            netlink::change(link.index, change).await.map_err(netlink_error(name, "change it"))?;
        }
        Ok(link)
    }
}

async fn bring_up(name: &IfName, link: &Link) -> Result<(), Error> {
    if link.up {
        Ok(())
    } else {
        netlink::change(link.index, LinkChange { brings_up: true, ..LinkChange::default() })
            .await
            .map_err(netlink_error(name, "bring it up"))
    }
}

/// Makes the addresses of the bridge match the specification. Link-local addresses are left to the kernel.
async fn ensure_addresses(link: &Link, spec: &BridgeSpec) -> Result<(), Error> {
    let mut missing_addresses: Vec<IpNet> =
        spec.ipv4.map(IpNet::V4).into_iter().chain(spec.ipv6.map(IpNet::V6)).collect();
    for address in link.addresses.iter().filter(|address| address.scope != Scope::Link) {
        let is_same_address = |net: &IpNet| net.addr() == address.ip && net.prefix_len() == address.prefix_length;
        match missing_addresses.iter().position(is_same_address) {
            Some(index) => {
                missing_addresses.swap_remove(index);
            }
            // Removed before others are added: the kernel removes the secondary addresses of a subnet with its primary.
            None => netlink::remove_address(link.index, *address)
                .await
                .map_err(netlink_error(&spec.name, "remove an address"))?,
        }
    }
    for net in missing_addresses {
        let result = netlink::add_address(link.index, net).await;
        result.map_err(netlink_error(&spec.name, "add an address"))?;
    }
    Ok(())
}

/// The bridge's MAC address: the configured one, or a random one that is stored once it has been chosen. Without a
/// fixed address, the MAC would change with the bridge's ports, and guests would lose their gateway for a while.
fn hardware_address(state: &StateDirectory, spec: &BridgeSpec) -> Result<HwAddr, Error> {
    if let Some(mac) = spec.mac {
        return Ok(mac);
    }
    if let Some(stored_mac) = state.read(MAC_FILE)?.and_then(|text| text.trim().parse().ok()) {
        return Ok(stored_mac);
    }
    let uuid_file = Path::new("/proc/sys/kernel/random/uuid");
    let random_mac = fs::read_to_string(uuid_file).and_then(|uuid| {
        let digits: String = uuid.chars().filter(char::is_ascii_hexdigit).take(6).collect();
        let number = u32::from_str_radix(&digits, 16).map_err(io::Error::other)?;
        let [_, a, b, c] = number.to_be_bytes();
        // 00:16:3e is the prefix that LXD and Incus use for generated addresses.
        Ok(HwAddr([0x00, 0x16, 0x3e, a, b, c]))
    });
    let mac = random_mac.map_err(|source| Error::File { step: "read", path: uuid_file.to_owned(), source })?;
    state.write(MAC_FILE, &mac.to_string())?;
    Ok(mac)
}

async fn find_link(name: &IfName) -> Result<Option<Link>, Error> {
    netlink::link(name).await.map_err(netlink_error(name, "look it up"))
}

fn netlink_error(name: &IfName, step: &'static str) -> impl Fn(io::Error) -> Error {
    move |source| Error::Netlink { name: name.to_string(), step, source }
}

/// The interface alias that identifies the agent by its state directory. A path that is too long is cut at the front,
/// because its end is more specific.
fn alias(state_dir: &Path) -> String {
    let path = state_dir.to_string_lossy();
    let prefix = "basalt:";
    let start = path.ceil_char_boundary(path.len().saturating_sub(ALIAS_MAX - prefix.len()));
    format!("{prefix}{}", &path[start..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aliases_fit() {
        assert_eq!(alias(Path::new("/var/lib/x")), "basalt:/var/lib/x");
        let long = alias(Path::new(&"ü/".repeat(200)));
        assert!(long.len() <= ALIAS_MAX && long.ends_with("ü/"), "{long}");
    }
}
