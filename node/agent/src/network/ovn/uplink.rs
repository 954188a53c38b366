//! Uplinks of logical networks: a bridge of the switch for each, and the mapping by which OVN finds it.
//!
//! ```text
//!   physical, parent an Open vSwitch bridge     that bridge
//!   physical, parent a network interface        a bridge of ours with the interface as its port
//!   physical, parent a Linux bridge, or bridge  a bridge of ours, with a veth pair between the two
//! ```
//!
//! The name of our bridge is `bsu` and a digest of the network's name; the veth pair is `bsa` (Linux bridge) and `bsb`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::time::Duration;

use basalt_model::network::{Network, NetworkKind};
use basalt_model::{ClusterState, NetworkName, StateView, keys};
use basalt_net::{IfName, Link, Scope};
use basalt_ovn::ovsdb::value::Datum;
use basalt_ovn::vswitch::Datapath;
use basalt_runtime::{Invocation, chain};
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
    /// An existing bridge of the switch.
    SwitchBridge(String),
    /// An interface that becomes a port.
    HostInterface(String),
    /// A Linux bridge.
    LinuxBridge(String),
}

impl Overlay {
    /// Creates the uplinks that are needed, and removes others of ours. Errors are returned after everything was tried.
    pub(super) async fn reconcile_uplinks(&self, ctx: &Context, view: &StateView) -> Result<(), String> {
        let wanted = uplink_networks(view);
        let facts = match self.switch.facts().await {
            Ok(facts) => facts,
            Err(_) if wanted.is_empty() => return Ok(()),
            Err(error) => return Err(chain(&error)),
        };
        let datapath_type = match datapath(&facts).as_deref() {
            Some("netdev") => Datapath::Netdev,
            Some(_) | None => Datapath::System,
        };
        let mut errors = Vec::new();
        let links = self.list_host_links().await?;
        let bridges = self.list_switch_bridges().await?;
        for (name, network) in &wanted {
            let connect_result = match classify_uplink(network, &links, &bridges) {
                Ok(uplink) => self.connect_uplink(name, &uplink, datapath_type).await,
                Err(why) => Err(why),
            };
            if connect_result.is_ok() && network.kind == NetworkKind::Bridge {
                refresh_next_hop(view, name);
            }
            errors.extend(connect_result.err().map(|why| format!("network {name}: {why}")));
        }
        let needed_bridges: BTreeSet<String> = wanted.keys().map(|name| derived_name(BRIDGE_PREFIX, name)).collect();
        let strays: Vec<&String> =
            bridges.iter().filter(|b| is_our_bridge(b) && !needed_bridges.contains(*b)).collect();
        if !strays.is_empty()
            && let Ok(latest_state) = ctx.cluster.linearizable().await
        {
            let needed_bridges: BTreeSet<String> =
                uplink_networks(&latest_state).keys().map(|name| derived_name(BRIDGE_PREFIX, name)).collect();
            for bridge in strays.into_iter().filter(|b| !needed_bridges.contains(*b)) {
                errors.extend(self.remove_uplink_bridge(bridge, &facts.mappings).await.err());
            }
        }
        if errors.is_empty() { Ok(()) } else { Err(errors.join("; ")) }
    }

    async fn list_host_links(&self) -> Result<Vec<Link>, String> {
        self.host.list_links().await.map_err(|e| chain(&e))
    }

    async fn list_switch_bridges(&self) -> Result<BTreeSet<String>, String> {
        let tables = self.switch.watch().wait_until_loaded(BRIDGE_TIMEOUT).await.map_err(|e| chain(&e))?;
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
                .map_err(|e| chain(&e))
        };
        let add_port = |port: String| async move {
            let id = format!("basalt-uplink-{network}");
            self.switch.bind_port(&derived_name(BRIDGE_PREFIX, network), &port, &id).await.map_err(|e| chain(&e))
        };
        let bridge = derived_name(BRIDGE_PREFIX, network);
        let mapped_bridge = match uplink {
            Uplink::SwitchBridge(existing) => existing.clone(),
            Uplink::HostInterface(port) => {
                ensure_switch_bridge().await?;
                add_port(port.clone()).await?;
                self.host.ensure_up(&parse_interface_name(port)?).await.map_err(|e| chain(&e))?;
                bridge
            }
            Uplink::LinuxBridge(existing) => {
                let linux_end = parse_interface_name(&derived_name("bsa", network))?;
                let switch_end = parse_interface_name(&derived_name("bsb", network))?;
                self.host.ensure_veth_pair(&linux_end, &switch_end).await.map_err(|e| chain(&e))?;
                if datapath_type == Datapath::Netdev {
                    self.disable_offload(&linux_end).await?;
                }
                self.host
                    .ensure_port(&parse_interface_name(existing)?, &linux_end, None)
                    .await
                    .map_err(|e| chain(&e))?;
                ensure_switch_bridge().await?;
                add_port(switch_end.to_string()).await?;
                bridge
            }
        };
        self.switch.set_mapping(network.as_str(), Some(&mapped_bridge)).await.map_err(|e| chain(&e))
    }

    /// Turns off checksum offload on a link: the switch reads packets of the host's own programs as they were written,
    /// so they must contain their checksums.
    async fn disable_offload(&self, link: &IfName) -> Result<(), String> {
        let invocation = Invocation::new("ethtool").args(["-K", link.as_str(), "tx", "off"]);
        self.runner.run(invocation).await.map(drop).map_err(|e| chain(&e))
    }

    /// Removes one of our bridges and the link that led to it. The mapping is removed first: OVN must not use a
    /// half-removed bridge.
    async fn remove_uplink_bridge(&self, bridge: &str, mappings: &BTreeMap<String, String>) -> Result<(), String> {
        for (network, _) in mappings.iter().filter(|(_, to)| *to == bridge) {
            self.switch.set_mapping(network, None).await.map_err(|e| chain(&e))?;
        }
        self.switch.remove_bridge(bridge).await.map_err(|e| chain(&e))?;
        let pair = parse_interface_name(&bridge.replacen(BRIDGE_PREFIX, "bsa", 1))?;
        self.host.remove_port(&pair).await.map_err(|e| chain(&e))
    }
}

/// Returns the physical networks, and the bridges that are uplinks of other networks.
fn uplink_networks(view: &ClusterState) -> BTreeMap<NetworkName, Network> {
    let used: BTreeSet<NetworkName> =
        view.networks.values().filter_map(Network::uplink).map(|uplink| uplink.name).collect();
    let is_uplink = |n: &&Network| match n.kind {
        NetworkKind::Physical => true,
        NetworkKind::Bridge => used.contains(&n.name),
        NetworkKind::Ovn => false,
    };
    view.networks.values().filter(is_uplink).map(|n| (n.name.clone(), n.clone())).collect()
}

/// Makes the kernel resolve the routers behind a bridge, so that they learn the bridge's MAC address from the request.
/// OVN never expires a learned address, such as another member's from before an upgrade.
fn refresh_next_hop(view: &ClusterState, bridge: &NetworkName) {
    let logical_networks =
        view.networks.values().filter(|network| network.uplink().is_some_and(|uplink| uplink.name == *bridge));
    for router in logical_networks.map(|network| &network.router) {
        let v4 = router.ipv4.map(|ip| (IpAddr::V4(Ipv4Addr::UNSPECIFIED), IpAddr::V4(ip)));
        let v6 = router.ipv6.map(|ip| (IpAddr::V6(Ipv6Addr::UNSPECIFIED), IpAddr::V6(ip)));
        for (bind_address, address) in v4.into_iter().chain(v6) {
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

/// Returns a name of at most 13 characters, derived from the network's name.
fn derived_name(prefix: &str, network: &NetworkName) -> String {
    let digest = Sha256::digest(network.as_str());
    let hex: String = digest.iter().take(5).map(|byte| format!("{byte:02x}")).collect();
    format!("{prefix}{hex}")
}

fn is_our_bridge(bridge: &str) -> bool {
    bridge.strip_prefix(BRIDGE_PREFIX).is_some_and(|hex| hex.len() == 10 && hex.bytes().all(|b| b.is_ascii_hexdigit()))
}

fn parse_interface_name(name: &str) -> Result<IfName, String> {
    IfName::new(name).map_err(|e| chain(&e))
}
