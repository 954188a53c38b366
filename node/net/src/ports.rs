//! Rate limits, source address filters and isolation of guest interfaces on bridges.
//!
//! All interfaces share one nftables table of the bridge family. Rules match the name of the interface on the host, so
//! they apply to a guest's very first packet, even if the guest reboots while no agent runs. In the diagram, NAME is
//! the name of the interface.
//!
//! ```text
//! prerouting  --> chain from_NAME: source address filter, priority and rate limit of packets from the guest
//! forward:        drops traffic between isolated interfaces
//! postrouting --> chain to_NAME:   rate limit of packets to the guest
//! ```

use std::net::{Ipv4Addr, Ipv6Addr};

use basalt_model::Mac;
use basalt_model::device::Rates;
use basalt_model::network::eui64;
use basalt_runtime::CommandRunner;
use ipnet::{IpNet, Ipv6Net};

use crate::state::StateDirectory;
use crate::table::{Table, base_chain, chain};
use crate::{Error, HwAddr, IfName, Unbridged, rates, unbridged};

const TABLE_NAME: &str = "basalt_ports";

/// Rate limits and filters of one guest interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortRules {
    /// The interface on the host.
    pub name: IfName,
    /// The rate limits. The directions are the guest's: ingress is what the guest receives.
    pub rates: Rates,
    /// Allowed source addresses; `None` for any.
    pub source_filter: Option<SourceFilter>,
    /// Whether the interface is cut off from other isolated interfaces.
    pub isolated: bool,
    /// The kind of an interface that has no bridge; `None` for a port of a bridge.
    pub unbridged_kind: Option<Unbridged>,
}

/// Allowed source addresses of a guest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceFilter {
    /// `None` if the interface has no MAC address yet; the guest may then not send anything.
    pub mac: Option<HwAddr>,
    /// The allowed IPv4 addresses; `None` allows any address.
    pub ipv4: Option<Vec<Ipv4Addr>>,
    /// The IPv6 addresses that are allowed in addition to link-local addresses; `None` allows any address.
    pub ipv6: Option<Vec<Ipv6Addr>>,
    /// Subnets that are routed to the guest, whose addresses it may also use as source addresses.
    pub routes: Vec<IpNet>,
    /// Whether the guest may answer DHCP requests, by which it could make itself the router of other guests.
    pub serves_dhcp: bool,
}

impl SourceFilter {
    /// Returns the condition that `field` is in none of the routes of a family. The routes are not added to the set of
    /// allowed addresses, because nft refuses a set whose elements overlap.
    fn outside_routes_condition(&self, field: &str, is_ipv4: bool) -> String {
        let routes = self.routes.iter().filter(|route| route.addr().is_ipv4() == is_ipv4);
        let routes = IpNet::aggregate(&routes.copied().collect());
        if routes.is_empty() { String::new() } else { format!("{field} != {{ {} }} ", comma_separated(routes)) }
    }
}

/// Makes the nftables tables hold the rules for exactly these interfaces.
pub(crate) async fn ensure(
    runner: &dyn CommandRunner,
    state: &StateDirectory,
    ports: &[PortRules],
) -> Result<(), Error> {
    let table_name = IfName::new(TABLE_NAME).expect("the table's name is a valid interface name");
    state.create()?;
    let table = Table {
        family: "bridge",
        name: table_name.to_string(),
        state_directory: state,
        interface_for_errors: &table_name,
    };
    table.ensure(runner, &chains(ports)).await?;
    let unbridged_ports: Vec<_> =
        ports.iter().filter_map(|port| Some((&port.name, port.unbridged_kind?, port.rates))).collect();
    unbridged::ensure(runner, &state.subdirectory("unbridged"), &unbridged_ports).await
}

fn chains(ports: &[PortRules]) -> Vec<String> {
    let mut chains = Vec::new();
    let mut from_guest_jumps = Vec::new();
    let mut to_guest_jumps = Vec::new();
    for port in ports {
        let name = &port.name;
        let from_guest_rules = rules_from_guest(port);
        let to_guest_rules = rules_to_guest(port);
        if let Some(nd_rules) = advertisement_rules(port) {
            chains.push(chain(&format!("nd_{name}"), &nd_rules));
        }
        if !from_guest_rules.is_empty() {
            chains.push(chain(&format!("from_{name}"), &from_guest_rules));
            from_guest_jumps.push(format!("\"{name}\" : jump from_{name}"));
        }
        if !to_guest_rules.is_empty() {
            chains.push(chain(&format!("to_{name}"), &to_guest_rules));
            to_guest_jumps.push(format!("\"{name}\" : jump to_{name}"));
        }
    }
    let verdict_map = |key: &str, jumps: &[String]| match jumps {
        [] => Vec::new(),
        jumps => vec![format!("{key} vmap {{ {} }}", jumps.join(", "))],
    };
    let isolated_names: Vec<String> = ports.iter().filter(|p| p.isolated).map(|p| format!("\"{}\"", p.name)).collect();
    let isolation = if isolated_names.is_empty() {
        Vec::new()
    } else {
        let names = isolated_names.join(", ");
        vec![format!("iifname {{ {names} }} oifname {{ {names} }} drop")]
    };
    // The priority -300 runs this chain before br_netfilter, which passes bridged traffic through the host's own rules.
    chains.extend(base_chain(
        "prerouting",
        "filter hook prerouting priority -300",
        &verdict_map("iifname", &from_guest_jumps),
    ));
    chains.extend(base_chain("forward", "filter hook forward priority -200", &isolation));
    chains.extend(base_chain(
        "postrouting",
        "filter hook postrouting priority 300",
        &verdict_map("oifname", &to_guest_jumps),
    ));
    chains
}

fn rules_from_guest(port: &PortRules) -> Vec<String> {
    let mut rules =
        port.source_filter.as_ref().map(|source| source_filter_rules(&port.name, source)).unwrap_or_default();
    rules.extend(rates::egress_rules(port.rates));
    rules
}

fn rules_to_guest(port: &PortRules) -> Vec<String> {
    // Drop VLAN-tagged packets, because they would bypass the ACLs, and a guest accepts packets with VLAN ID 0 even if
    // it has no VLAN configured.
    let is_filtered = port.source_filter.as_ref().is_some_and(|source| source.mac.is_some() && source.ipv4.is_some());
    let drop_vlan_tags = is_filtered.then(|| "ether type { 8021q, 8021ad } drop".to_owned());
    // From a router advertisement, the guest would configure an IPv6 address that it may not use.
    let lacks_ipv6 = port.source_filter.as_ref().is_some_and(|source| source.ipv6.as_ref().is_some_and(Vec::is_empty));
    let drop_advertisements = lacks_ipv6.then(|| "icmpv6 type nd-router-advert drop".to_owned());
    drop_vlan_tags.into_iter().chain(drop_advertisements).chain(rates::ingress_rule(port.rates)).collect()
}

fn source_filter_rules(name: &IfName, source: &SourceFilter) -> Vec<String> {
    let Some(mac) = source.mac else { return vec!["drop".to_owned()] };
    let mac_digits = mac.to_string().replace(':', "");
    let mut rules = vec![
        format!("ether saddr != {mac} drop"),
        format!("arp saddr ether != {mac} drop"),
        // The 48 bits at bit 528 of the IPv6 packet are the MAC address in the advertisement's target link-layer
        // address option (RFC 4861, 4.4).
        format!("icmpv6 type nd-neighbor-advert @nh,528,48 != 0x{mac_digits} drop"),
    ];
    if source.ipv4.is_some() || source.ipv6.is_some() {
        // A VLAN tag would hide the addresses from the rules below.
        rules.push("ether type { 8021q, 8021ad } drop".to_owned());
        // 68 and 546 are the ports of DHCP and DHCPv6 clients.
        rules.extend((!source.serves_dhcp).then(|| "udp dport { 68, 546 } drop".to_owned()));
    }
    if let Some(allowed_addresses) = &source.ipv4 {
        let address_list = comma_separated(allowed_addresses.iter().chain([&Ipv4Addr::UNSPECIFIED]));
        let is_ipv4 = true;
        for field in ["arp saddr ip", "ip saddr"] {
            rules.push(format!(
                "{field} != {{ {address_list} }} {}drop",
                source.outside_routes_condition(field, is_ipv4)
            ));
        }
        if allowed_addresses.is_empty() {
            rules.push("ip saddr 0.0.0.0 drop".to_owned());
        } else {
            // DHCP requests are allowed without an address.
            rules.push("ip saddr 0.0.0.0 udp dport != 67 drop".to_owned());
            rules.push("ip saddr 0.0.0.0 ip protocol != udp drop".to_owned());
        }
    }
    if let Some(allowed_addresses) = &source.ipv6 {
        rules.push("icmpv6 type { nd-router-advert, nd-redirect } drop".to_owned());
        // Require that the Next Header field is ICMPv6 (58), because an extension header would move the fields that are
        // matched by their offsets.
        rules.push("icmpv6 type nd-neighbor-advert @nh,48,8 != 58 drop".to_owned());
        rules.extend(foreign_link_local_rules(mac));
        let address_list = comma_separated(allowed_addresses);
        let is_ipv4 = false;
        let comma = if allowed_addresses.is_empty() { "" } else { ", " };
        rules.push(format!(
            "ip6 saddr != {{ ::, fe80::/10{comma}{address_list} }} {}drop",
            source.outside_routes_condition("ip6 saddr", is_ipv4)
        ));
        rules.push(format!("icmpv6 type nd-neighbor-advert jump nd_{name}"));
    }
    rules
}

/// Returns the rules that drop packets from, and neighbour advertisements for, a link-local address that is derived
/// from another interface's MAC address (EUI-64). They keep the guest from posing as the gateway, which has such an
/// address. Other link-local addresses are allowed, because many guests choose a random address.
fn foreign_link_local_rules(mac: HwAddr) -> [String; 2] {
    const LINK_LOCAL_SUBNET: Ipv6Net = Ipv6Net::new_assert(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0), 64);
    let own_address = eui64(LINK_LOCAL_SUBNET, Mac(mac.0)).map_or(0, u128::from);
    // `@nh,OFFSET,LENGTH` matches bits of the packet, counted from the start of the IPv6 header. The source address is
    // at bit 64, and the target address of an advertisement at bit 384. An EUI-64 address has 0xfffe at its bit 88.
    [("ether type ip6", 64), ("icmpv6 type nd-neighbor-advert", 384)].map(|(packet_match, bit_offset)| {
        format!("{packet_match} @nh,{bit_offset},16 0xfe80 @nh,{},16 0xfffe @nh,{bit_offset},128 != 0x{own_address:032x} drop", bit_offset + 88)
    })
}

/// The rules that limit the addresses that a guest may announce by neighbour advertisement. They match by offset,
/// because nft 1.0 has no name for the target address.
fn advertisement_rules(port: &PortRules) -> Option<Vec<String>> {
    let source = port.source_filter.as_ref().filter(|source| source.mac.is_some())?;
    let allowed_addresses = source.ipv6.as_ref()?;
    // The first rule allows link-local addresses (fe80::/10).
    let mut rules = vec!["@nh,384,16 and 0xffc0 == 0xfe80 return".to_owned()];
    rules.extend(allowed_addresses.iter().map(|ip| format!("@nh,384,128 0x{:032x} return", u128::from(*ip))));
    for route in &source.routes {
        let IpNet::V6(route) = route else { continue };
        let [mask, network] = [route.netmask(), route.network()].map(u128::from);
        rules.push(format!("@nh,384,128 and 0x{mask:032x} == 0x{network:032x} return"));
    }
    rules.push("drop".to_owned());
    Some(rules)
}

fn comma_separated<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn port(name: &str) -> PortRules {
        PortRules {
            name: IfName::new(name).unwrap(),
            rates: Rates::default(),
            source_filter: None,
            isolated: false,
            unbridged_kind: None,
        }
    }

    #[test]
    fn no_chains_without_rules() {
        assert_eq!(chains(&[]), Vec::<String>::new());
        assert_eq!(chains(&[port("v0")]), Vec::<String>::new());
    }

    #[test]
    fn rates_in_both_directions() {
        let rates = Rates { ingress: Some(10_000_000), egress: Some(80_000_000_000), priority: Some(0x0001_0007) };
        let all = chains(&[PortRules { rates, ..port("v0") }]).join("");
        let expected = "\
\tchain from_v0 {
\t\tmeta priority set 0001:0007
\t\tlimit rate over 10000000000 bytes/second burst 131072 bytes drop
\t}
\tchain to_v0 {
\t\tlimit rate over 1250000 bytes/second burst 131072 bytes drop
\t}
\tchain prerouting {
\t\ttype filter hook prerouting priority -300; policy accept;
\t\tiifname vmap { \"v0\" : jump from_v0 }
\t}
\tchain postrouting {
\t\ttype filter hook postrouting priority 300; policy accept;
\t\toifname vmap { \"v0\" : jump to_v0 }
\t}
";
        assert_eq!(all, expected);
    }

    #[test]
    fn nothing_passes_at_a_rate_of_zero() {
        let rates = Rates { ingress: Some(0), egress: Some(0), priority: None };
        let all = chains(&[PortRules { rates, ..port("v0") }]).join("");
        assert!(all.starts_with("\tchain from_v0 {\n\t\tdrop\n\t}\n\tchain to_v0 {\n\t\tdrop\n"), "{all}");
    }

    #[test]
    fn sources_and_isolation() {
        let source = SourceFilter {
            mac: Some(HwAddr([0, 0x16, 0x3e, 1, 2, 3])),
            ipv4: Some(vec!["10.0.0.9".parse().unwrap()]),
            ipv6: Some(vec!["fd42::9".parse().unwrap()]),
            routes: Vec::new(),
            serves_dhcp: true,
        };
        let ports = [PortRules { source_filter: Some(source), isolated: true, ..port("v0") }, port("v1")];
        let all = chains(&ports).join("");
        for rule in [
            "ether saddr != 00:16:3e:01:02:03 drop",
            "icmpv6 type nd-neighbor-advert @nh,528,48 != 0x00163e010203 drop",
            "ip saddr != { 10.0.0.9, 0.0.0.0 } drop",
            "ip6 saddr != { ::, fe80::/10, fd42::9 } drop",
            "@nh,384,128 0xfd420000000000000000000000000009 return",
            "iifname { \"v0\" } oifname { \"v0\" } drop",
        ] {
            assert!(all.contains(&format!("\t\t{rule}\n")), "{rule} in\n{all}");
        }
        assert!(!all.contains("v1"), "{all}");
    }

    #[test]
    fn everything_is_dropped_without_a_hardware_address() {
        let source =
            SourceFilter { mac: None, ipv4: None, ipv6: Some(Vec::new()), routes: Vec::new(), serves_dhcp: true };
        let all = chains(&[PortRules { source_filter: Some(source), ..port("v0") }]).join("");
        assert!(all.contains("\tchain from_v0 {\n\t\tdrop\n\t}\n") && !all.contains("nd_v0"), "{all}");
    }
}
