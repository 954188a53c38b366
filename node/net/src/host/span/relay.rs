//! The relay: a routed VXLAN link between all members, which carries the traffic of network forwards to the member that
//! runs their target. In this file, a target is the address of the guest to which a forward sends its traffic. `bsx0`
//! is the relay's interface.
//!
//! ```text
//! client -> member with the listen address --bsx0--> member of the target -> bridge -> guest
//! ```
//! The first member translates the destination address, and gives the packet the mark of the target's member. The
//! second member records in the connection's mark (`ct mark`) the member to which the replies have to go.
//!
//! The source address is not translated, so the guest and its access lists see the client's address wherever the guest
//! runs. The bridges cannot carry this traffic, because all members have the same addresses there. Each packet mark
//! selects the route to one member.
//!
//! Every member also translates the packets that it and its guests send to a listen address. Otherwise a packet for one
//! of its own guests would come back through the relay with one of the member's own addresses as its source.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};

use super::{Host, TunnelEnds, delete_vxlan, ensure_vxlan, netlink_error, rules, set_broadcast_peers};
use crate::forward::RELAY_INTERFACE as INTERFACE;
use crate::netlink::marked::{self, MarkedRoute};
use crate::netlink::{self, LinkChange};
use crate::state::StateDirectory;
use crate::table::{Table, base_chain, chain, set};
use crate::{Error, Forward, HwAddr, IfName, Span, forward, sysctl};

const VXLAN_ID: u32 = 0x00ff_ffff;
const TABLE: &str = "basalt__relay";
/// The members' addresses on the link.
const SUBNET: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(169, 254, 64, 0), 18);
/// The relay's packet and connection marks have this prefix, and a member's `Endpoint` number in their lowest bits.
const MARK_PREFIX: u32 = 0xb000_0000;
/// Mask for the prefix of a mark.
const PREFIX_BITS: u32 = 0xf000_0000;
/// Mask for all bits of a mark that the relay uses: the prefix, and 14 bits for the `Endpoint` number.
const MARK_BITS: u32 = PREFIX_BITS | 0x3fff;

/// What this host needs to pass traffic to the guests of other members, and to receive traffic for its own guests.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Relay {
    /// The ID of this member.
    pub local_member_id: u64,
    /// `HOST:PORT` of all members by their IDs, including this one. The ports are ignored.
    pub member_endpoints: BTreeMap<u64, String>,
    pub mtu: u32,
    /// The forwards of all bridges that span the cluster, and the subnets of these bridges.
    pub forwards: Vec<Forward>,
    pub subnets: Vec<IpNet>,
    /// The targets that are on other members, each with the ID of that member.
    pub member_by_remote_target: BTreeMap<IpAddr, u64>,
}

impl Relay {
    fn peers(&self) -> impl Iterator<Item = (&u64, &String)> {
        self.member_endpoints.iter().filter(|(id, _)| **id != self.local_member_id)
    }

    fn has_ipv6(&self) -> bool {
        self.forwards.iter().any(|forward| forward.listen_address.is_ipv6())
    }

    fn routes(&self) -> Vec<MarkedRoute> {
        if self.forwards.is_empty() {
            return Vec::new();
        }
        let mut routes = Vec::new();
        for peer in self.peers().map(|(id, _)| Endpoint::for_member(*id)) {
            routes.push(MarkedRoute { mark: peer.mark(), gateway: peer.ipv4().into() });
            if self.has_ipv6() {
                routes.push(MarkedRoute { mark: peer.mark(), gateway: peer.ipv6().into() });
            }
        }
        routes
    }
}

/// The number of a member on the link, from which its addresses and its mark are derived.
#[derive(Debug, Clone, Copy)]
pub(super) struct Endpoint(u16);

impl Endpoint {
    pub(super) fn for_member(member: u64) -> Self {
        // The number of host addresses in `SUBNET`, which is a /18.
        const HOSTS: u64 = 16_382;
        Endpoint(u16::try_from(member.saturating_sub(1) % HOSTS + 1).expect("the remainder has 14 bits"))
    }

    pub(super) fn mac(self) -> HwAddr {
        let [high, low] = self.0.to_be_bytes();
        HwAddr([0x06, 0xba, 0, 0, high, low])
    }

    pub(super) fn ipv4(self) -> Ipv4Addr {
        Ipv4Addr::from_bits(SUBNET.network().to_bits() | u32::from(self.0))
    }

    fn ipv6(self) -> Ipv6Addr {
        Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, self.0)
    }

    fn mark(self) -> u32 {
        MARK_PREFIX | u32::from(self.0)
    }
}

pub(super) fn interface() -> IfName {
    IfName::new(INTERFACE).expect("this is a valid interface name")
}

fn is_our_mark(mark: u32) -> bool {
    mark & PREFIX_BITS == MARK_PREFIX
}

impl Host {
    /// Configures the relay as `relay` specifies, or removes it if there is no other member. Calls must not overlap.
    pub async fn ensure_relay(&self, relay: &Relay) -> Result<(), Error> {
        let name = interface();
        let state = StateDirectory::for_relay(&self.state_dir);
        let table =
            Table { family: "inet", name: TABLE.to_owned(), state_directory: &state, interface_for_errors: &name };
        let Some(ends) = self.relay_ends(relay).await? else {
            if table.last_loaded_script()?.is_some() {
                delete_vxlan(&name).await?;
                marked::ensure_rules(&[], is_our_mark)
                    .await
                    .map_err(netlink_error(&name, "remove its routing rules"))?;
                table.remove(&*self.runner).await?;
            }
            return Ok(());
        };
        state.create()?;
        // The link must not exist without the rules that let only members send through it.
        if let Err(error) =
            table.ensure(&*self.runner, &[rules::tunnel_filter_chains(&ends), chains(relay)].concat()).await
        {
            delete_vxlan(&name).await?;
            return Err(error);
        }
        let index = ensure_link(&name, relay, &ends).await?;
        let routes = relay.routes();
        marked::add_routes(index, &routes).await.map_err(netlink_error(&name, "add its routes"))?;
        marked::ensure_rules(&routes, is_our_mark).await.map_err(netlink_error(&name, "add its routing rules"))
    }

    /// Resolves the addresses of this member and its peers, which are the ends of the relay's tunnel. A `Span`
    /// describes a VXLAN network between hosts.
    async fn relay_ends(&self, relay: &Relay) -> Result<Option<TunnelEnds>, Error> {
        let Some(own_endpoint) = relay.member_endpoints.get(&relay.local_member_id) else { return Ok(None) };
        let peers = relay.peers().map(|(_, address)| address.clone()).collect();
        let span = Span { own_endpoint: own_endpoint.clone(), peer_endpoints: peers, ..Span::default() };
        // The last argument collects problems. They are discarded, because the tunnels of the bridges have the same
        // ends and report the same problems.
        Ok(self.resolve_tunnel_ends(&span, &self.list_links().await?, &mut Vec::new()).await)
    }
}

/// Creates or updates the relay's VXLAN interface, and returns its interface index.
async fn ensure_link(name: &IfName, relay: &Relay, ends: &TunnelEnds) -> Result<u32, Error> {
    let local_endpoint = Endpoint::for_member(relay.local_member_id);
    let interface_for_errors = name;
    let link = ensure_vxlan(name, VXLAN_ID, ends.local, interface_for_errors).await?;
    set_broadcast_peers(name, link.index, &ends.peers).await?;
    if link.mac != Some(local_endpoint.mac()) || link.mtu != relay.mtu || !link.up {
        let change = LinkChange {
            mac: Some(local_endpoint.mac()),
            mtu: Some(relay.mtu),
            brings_up: true,
            ..LinkChange::default()
        };
        netlink::change(link.index, change).await.map_err(netlink_error(name, "change it"))?;
    }
    sysctl::prepare_relay(name, relay.has_ipv6());
    let mut addresses = vec![IpNet::V4(Ipv4Net::new_assert(local_endpoint.ipv4(), SUBNET.prefix_len()))];
    if relay.has_ipv6() {
        addresses.push(IpNet::V6(Ipv6Net::new_assert(local_endpoint.ipv6(), 64)));
    }
    for address in addresses {
        netlink::add_address(link.index, address).await.map_err(netlink_error(name, "add an address"))?;
    }
    Ok(link.index)
}

/// Returns the relay's nftables chains. `inward` translates listen addresses to targets, and `steer` sets the marks.
/// The chains with the suffix `_own` do the same for packets that this host sends itself.
fn chains(relay: &Relay) -> Vec<String> {
    // Guests and outside hosts must not reach the members' own addresses on the link.
    let guard_rules = [format!("oifname \"{INTERFACE}\" ip daddr {SUBNET} drop")];
    let guard_chain = base_chain("guard", "filter hook forward priority filter", &guard_rules);
    if relay.forwards.is_empty() {
        return guard_chain.into_iter().collect();
    }
    let forwards: Vec<String> =
        forward::in_match_order(&relay.forwards).map(|f| forward::rule_with_condition(f, "")).collect();
    // With br_netfilter, the IP hooks also see frames of a LAN that merely cross a bridge. Those frames must not be
    // translated. The rule recognizes them by the lack of a route back to their source.
    let routed_source_rules = ["fib saddr . iif oif exists jump forwards".to_owned()];
    let mut arrival_rules = Vec::new();
    for peer in relay.peers().map(|(id, _)| Endpoint::for_member(*id)) {
        let store_mark = format!("ct mark set ct mark and {:#010x} or {:#010x}", !MARK_BITS, peer.mark());
        arrival_rules.push(format!("ct direction original ether saddr {} {store_mark}", peer.mac()));
    }
    let steering_rules = [format!("iifname \"{INTERFACE}\" goto arriving"), "goto choose_member".to_owned()];
    // The outer VXLAN packet inherits the mark of the inner packet. Unless the mark is cleared, the outer packet would
    // be routed into the tunnel again.
    let clear_mark_rules = [format!("oifname \"{INTERFACE}\" meta mark set 0")];
    let base_chains = [
        guard_chain,
        base_chain("inward", "nat hook prerouting priority dstnat + 1", &routed_source_rules),
        base_chain("inward_own", "nat hook output priority -99", &["jump forwards".to_owned()]),
        base_chain("steer", "filter hook prerouting priority dstnat + 10", &steering_rules),
        base_chain("steer_own", "route hook output priority -90", &["goto choose_member".to_owned()]),
        base_chain("sources", "nat hook postrouting priority srcnat - 10", &source_nat_rules(relay)),
        base_chain("clear_mark", "filter hook postrouting priority srcnat + 10", &clear_mark_rules),
    ];
    let regular_chains = [
        chain("forwards", &forwards),
        chain("arriving", &arrival_rules),
        chain("choose_member", &member_marking_rules(relay)),
    ];
    regular_chains.into_iter().chain(base_chains.into_iter().flatten()).collect()
}

/// Returns the nftables condition that matches connections that have arrived through the relay.
fn relayed_condition() -> String {
    format!("ct mark and {PREFIX_BITS:#010x} == {MARK_PREFIX:#010x}")
}

/// Marks the packets that have to go to another member.
fn member_marking_rules(relay: &Relay) -> Vec<String> {
    let mut rules =
        vec![format!("ct direction reply {} meta mark set ct mark and {MARK_BITS:#010x}", relayed_condition())];
    for (family, is_ipv4) in [("ip", true), ("ip6", false)] {
        let targets = relay.member_by_remote_target.iter().filter(|(target, _)| target.is_ipv4() == is_ipv4);
        let marks: Vec<String> =
            targets.map(|(target, id)| format!("{target} : {:#010x}", Endpoint::for_member(*id).mark())).collect();
        if !marks.is_empty() {
            rules.push(format!("ct direction original ct status dnat meta mark set {family} daddr map {}", set(marks)));
        }
    }
    rules
}

fn source_nat_rules(relay: &Relay) -> Vec<String> {
    // Only the first source NAT rule that matches a connection takes effect. Translating the source to itself therefore
    // keeps the NAT rules of bridges from replacing it with an address that the receiving member has too.
    let keep_source = |family: &str| format!("oifname \"{INTERFACE}\" snat {family} to {family} saddr");
    let mut rules = vec![keep_source("ip"), keep_source("ip6")];
    for subnet in &relay.subnets {
        // Masquerade if the client is in the subnet of the target. Otherwise the target would answer the client
        // directly, from its own address and not from the listen address that the client has contacted.
        let family = if subnet.addr().is_ipv4() { "ip" } else { "ip6" };
        rules.push(format!("{} {family} saddr {subnet} {family} daddr {subnet} masquerade", relayed_condition()));
    }
    rules
}
