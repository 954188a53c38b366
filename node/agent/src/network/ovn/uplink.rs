//! Connects logical (OVN) networks to their uplinks. Each uplink gets an Open vSwitch bridge, and a bridge mapping by
//! which OVN finds that bridge.
//!
//! ```text
//!   type of the uplink network   its `parent` key         the Open vSwitch bridge that OVN uses
//!   physical                     an Open vSwitch bridge   the parent
//!   physical                     a network interface      a new bridge, with the parent as its port
//!   physical                     a Linux bridge           a new bridge, with a veth pair to the parent
//!   bridge                       none                     a new bridge, with a veth pair to the network's Linux bridge
//! ```
//!
//! A bridge that the agent creates is named `bsu` plus a digest of the network's name. The ends of the veth pair have
//! the prefixes `bsa` (on the Linux bridge) and `bsb` (on the Open vSwitch bridge).

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::time::Duration;

use basalt_model::network::{Network, NetworkKind};
use basalt_model::{ClusterState, NetworkName, StateView, keys};
use basalt_net::{IfName, Link, Scope};
use basalt_ovn::ovsdb::value::Datum;
use basalt_ovn::vswitch::Datapath;
use basalt_runtime::{Invocation, error_chain};
use sha2::{Digest, Sha256};

use super::{Context, Overlay, datapath};

const BRIDGE_PREFIX: &str = "bsu";
/// UDP port of the discard service (RFC 863).
const DISCARD_PORT: u16 = 9;
/// How long the switch may take to create a bridge.
const BRIDGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Where a network's packets leave this host.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Uplink {
    /// An existing Open vSwitch bridge.
    SwitchBridge(String),
    /// A host interface, which becomes a port of the uplink bridge.
    HostInterface(String),
    /// A Linux bridge.
    LinuxBridge(String),
}

impl Overlay {
    /// Creates the needed uplink bridges, and removes the agent's unused ones. An error for one uplink does not stop
    /// the others. `self.switch` is this host's Open vSwitch, and `self.host` changes its Linux interfaces (links).
    pub(super) async fn reconcile_uplinks(&self, ctx: &Context, view: &StateView) -> Result<(), String> {
        let needed_uplinks = uplink_networks(view);
        let settings = match self.switch.settings().await {
            Ok(settings) => settings,
            Err(_) if needed_uplinks.is_empty() => return Ok(()),
            Err(error) => return Err(error_chain(&error)),
        };
        let datapath_type = match datapath(&settings).as_deref() {
            Some("netdev") => Datapath::Netdev,
            Some(_) | None => Datapath::System,
        };
        let mut errors = Vec::new();
        let links = self.list_host_links().await?;
        let bridges = self.list_switch_bridges().await?;
        for (name, network) in &needed_uplinks {
            let connect_result = match classify_uplink(network, &links, &bridges) {
                Ok(uplink) => self.connect_uplink(name, &uplink, datapath_type).await,
                Err(why) => Err(why),
            };
            if connect_result.is_ok() && network.kind == NetworkKind::Bridge {
                refresh_next_hop(view, name);
            }
            errors.extend(connect_result.err().map(|why| format!("network {name}: {why}")));
        }
        let needed_bridges: BTreeSet<String> =
            needed_uplinks.keys().map(|name| derived_name(BRIDGE_PREFIX, name)).collect();
        let unused_bridges: Vec<&String> =
            bridges.iter().filter(|b| is_agent_created_bridge(b) && !needed_bridges.contains(*b)).collect();
        if !unused_bridges.is_empty()
            && let Ok(latest_state) = ctx.cluster.linearizable().await
        {
            let needed_bridges: BTreeSet<String> =
                uplink_networks(&latest_state).keys().map(|name| derived_name(BRIDGE_PREFIX, name)).collect();
            for bridge in unused_bridges.into_iter().filter(|b| !needed_bridges.contains(*b)) {
                errors.extend(self.remove_uplink_bridge(bridge, &settings.bridge_mappings).await.err());
            }
        }
        if errors.is_empty() { Ok(()) } else { Err(errors.join("; ")) }
    }

    async fn list_host_links(&self) -> Result<Vec<Link>, String> {
        self.host.list_links().await.map_err(|e| error_chain(&e))
    }

    async fn list_switch_bridges(&self) -> Result<BTreeSet<String>, String> {
        let tables = self.switch.watch().wait_until_loaded(BRIDGE_TIMEOUT).await.map_err(|e| error_chain(&e))?;
        let rows = tables.table("Bridge").values();
        Ok(rows.filter_map(|row| row.get("name").and_then(Datum::as_str).map(str::to_owned)).collect())
    }

    async fn connect_uplink(
        &self,
        network: &NetworkName,
        uplink: &Uplink,
        datapath_type: Datapath,
    ) -> Result<(), String> {
        let ensure_switch_bridge = || async {
            self.switch
                .ensure_bridge(&derived_name(BRIDGE_PREFIX, network), datapath_type, BRIDGE_TIMEOUT)
                .await
                .map_err(|e| error_chain(&e))
        };
        let add_port = |port: String| async move {
            let id = format!("basalt-uplink-{network}");
            self.switch.bind_port(&derived_name(BRIDGE_PREFIX, network), &port, &id).await.map_err(|e| error_chain(&e))
        };
        let bridge = derived_name(BRIDGE_PREFIX, network);
        let mapped_bridge = match uplink {
            Uplink::SwitchBridge(parent_bridge) => parent_bridge.clone(),
            Uplink::HostInterface(port) => {
                ensure_switch_bridge().await?;
                add_port(port.clone()).await?;
                self.host.ensure_up(&parse_interface_name(port)?).await.map_err(|e| error_chain(&e))?;
                bridge
            }
            Uplink::LinuxBridge(parent_bridge) => {
                let linux_end = parse_interface_name(&derived_name("bsa", network))?;
                let switch_end = parse_interface_name(&derived_name("bsb", network))?;
                self.host.ensure_veth_pair(&linux_end, &switch_end).await.map_err(|e| error_chain(&e))?;
                if datapath_type == Datapath::Netdev {
                    self.disable_offload(&linux_end).await?;
                }
                self.host
                    .ensure_port(&parse_interface_name(parent_bridge)?, &linux_end, None)
                    .await
                    .map_err(|e| error_chain(&e))?;
                ensure_switch_bridge().await?;
                add_port(switch_end.to_string()).await?;
                bridge
            }
        };
        self.switch.set_mapping(network.as_str(), Some(&mapped_bridge)).await.map_err(|e| error_chain(&e))
    }

    /// Turns off transmit checksum offload on a link. The userspace datapath forwards the host's packets unchanged, so
    /// the kernel must compute their checksums.
    async fn disable_offload(&self, link: &IfName) -> Result<(), String> {
        let invocation = Invocation::new("ethtool").args(["-K", link.as_str(), "tx", "off"]);
        self.runner.run(invocation).await.map(drop).map_err(|e| error_chain(&e))
    }

    /// Removes an uplink bridge that the agent created, and its veth pair. The mapping is removed first: OVN must not
    /// use a half-removed bridge.
    async fn remove_uplink_bridge(&self, bridge: &str, mappings: &BTreeMap<String, String>) -> Result<(), String> {
        for (network, _) in mappings.iter().filter(|(_, mapped_bridge)| *mapped_bridge == bridge) {
            self.switch.set_mapping(network, None).await.map_err(|e| error_chain(&e))?;
        }
        self.switch.remove_bridge(bridge).await.map_err(|e| error_chain(&e))?;
        let veth_end = parse_interface_name(&bridge.replacen(BRIDGE_PREFIX, "bsa", 1))?;
        self.host.remove_port(&veth_end).await.map_err(|e| error_chain(&e))
    }
}

/// Returns the physical networks, and the bridges that are uplinks of other networks.
fn uplink_networks(view: &ClusterState) -> BTreeMap<NetworkName, Network> {
    let uplink_names: BTreeSet<NetworkName> =
        view.networks.values().filter_map(Network::uplink).map(|uplink| uplink.name).collect();
    let is_uplink = |n: &&Network| match n.kind {
        NetworkKind::Physical => true,
        NetworkKind::Bridge => uplink_names.contains(&n.name),
        NetworkKind::Ovn => false,
    };
    view.networks.values().filter(is_uplink).map(|n| (n.name.clone(), n.clone())).collect()
}

/// Sends an empty datagram to each OVN router whose uplink is `bridge`. The kernel then sends an ARP or neighbour
/// discovery request, from which the router learns the MAC address of the bridge, its next hop. OVN never expires a
/// learned MAC address, so a router could otherwise keep an outdated one, such as that of another member's bridge.
fn refresh_next_hop(view: &ClusterState, bridge: &NetworkName) {
    let logical_networks =
        view.networks.values().filter(|network| network.uplink().is_some_and(|uplink| uplink.name == *bridge));
    for router in logical_networks.map(|network| &network.router_address) {
        let ipv4_endpoints = router.ipv4.map(|ip| (IpAddr::V4(Ipv4Addr::UNSPECIFIED), IpAddr::V4(ip)));
        let ipv6_endpoints = router.ipv6.map(|ip| (IpAddr::V6(Ipv6Addr::UNSPECIFIED), IpAddr::V6(ip)));
        for (bind_address, address) in ipv4_endpoints.into_iter().chain(ipv6_endpoints) {
            if let Err(error) =
                UdpSocket::bind((bind_address, 0)).and_then(|socket| socket.send_to(&[], (address, DISCARD_PORT)))
            {
                tracing::debug!(%bridge, %address, %error, "cannot resolve a router");
            }
        }
    }
}

fn classify_uplink(network: &Network, links: &[Link], bridges: &BTreeSet<String>) -> Result<Uplink, String> {
    let parent = match network.kind {
        NetworkKind::Bridge | NetworkKind::Ovn => return Ok(Uplink::LinuxBridge(network.name.to_string())),
        NetworkKind::Physical => network.config_value(keys::uplink::PARENT.name()).ok_or("parent: is not set")?,
    };
    if bridges.contains(parent) {
        return Ok(Uplink::SwitchBridge(parent.to_owned()));
    }
    let link = links.iter().find(|l| l.name == parent).ok_or_else(|| format!("parent: this host has no {parent}"))?;
    if link.kind.as_deref() == Some("bridge") {
        return Ok(Uplink::LinuxBridge(parent.to_owned()));
    }
    let address = link.addresses.iter().find(|a| a.scope == Scope::Global);
    match address {
        Some(address) => Err(format!("parent: {parent} has the address {}, and would lose its traffic", address.ip)),
        None => Ok(Uplink::HostInterface(parent.to_owned())),
    }
}

/// Returns an interface name: `prefix`, followed by 10 hexadecimal digits of a hash of the network's name.
fn derived_name(prefix: &str, network: &NetworkName) -> String {
    let digest = Sha256::digest(network.as_str());
    let hex: String = digest.iter().take(5).map(|byte| format!("{byte:02x}")).collect();
    format!("{prefix}{hex}")
}

fn is_agent_created_bridge(bridge: &str) -> bool {
    bridge.strip_prefix(BRIDGE_PREFIX).is_some_and(|hex| hex.len() == 10 && hex.bytes().all(|b| b.is_ascii_hexdigit()))
}

fn parse_interface_name(name: &str) -> Result<IfName, String> {
    IfName::new(name).map_err(|e| error_chain(&e))
}
