//! Lines of LXC's config for ipvlan interfaces, which share the MAC address of a host interface.

use std::net::IpAddr;

use basalt_model::device::{Gateway, Ipvlan};

/// Returns the keys and values with which LXC adds addresses and routes in the guest. If the host routes the guest's
/// packets, LXC also adds proxy ARP/NDP entries on `ipvlan.host_interface`, the parent interface on the host.
pub(super) fn settings(ipvlan: &Ipvlan, addresses: &[IpAddr]) -> Vec<(String, String)> {
    let mode = if ipvlan.is_routed { "l3s" } else { "l2" };
    let mut lines = vec![("ipvlan.mode".to_owned(), mode.to_owned()), ("link".into(), ipvlan.host_interface.clone())];
    for ip in addresses {
        let (family, host_prefix_length, subnet_prefix_length, gateway) = match ip {
            IpAddr::V4(_) => (4, 32, 24, ipvlan.ipv4_gateway),
            IpAddr::V6(_) => (6, 128, 64, ipvlan.ipv6_gateway),
        };
        let prefix_length = if ipvlan.is_routed { host_prefix_length } else { subnet_prefix_length };
        lines.push((format!("ipv{family}.address"), format!("{ip}/{prefix_length}")));
        match gateway {
            Gateway::None => {}
            // The host routes the packets. With the value `dev`, LXC adds a default route without a next hop.
            Gateway::Member => lines.push((format!("ipv{family}.gateway"), "dev".into())),
            Gateway::Address(ip) => lines.push((format!("ipv{family}.gateway"), ip.to_string())),
        }
    }
    if let Some(cleanup) = cleanup_command(ipvlan, addresses) {
        lines.extend([("l2proxy".into(), "1".into()), ("script.down".into(), cleanup)]);
    }
    lines
}

/// Returns a command that removes the host's routes and proxy entries for the addresses. LXC 5.0 fails to remove them,
/// and then cannot start the guest again.
pub(super) fn cleanup_command(ipvlan: &Ipvlan, addresses: &[IpAddr]) -> Option<String> {
    if !ipvlan.is_routed {
        return None;
    }
    let commands_for_address = |ip: &IpAddr| {
        let family = if ip.is_ipv4() { 4 } else { 6 };
        let link = &ipvlan.host_interface;
        format!("/sbin/ip -{family} route del {ip} dev lo; /sbin/ip -{family} neigh del proxy {ip} dev {link}; ")
    };
    let commands: String = addresses.iter().map(commands_for_address).collect();
    // The `#` turns the arguments that LXC appends into a shell comment.
    (!commands.is_empty()).then(|| format!("/bin/sh -c '{commands}:' #"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(ipvlan: &Ipvlan, addresses: &[&str]) -> Vec<String> {
        let addresses: Vec<IpAddr> = addresses.iter().map(|ip| ip.parse().unwrap()).collect();
        settings(ipvlan, &addresses).into_iter().map(|(key, value)| format!("{key} = {value}")).collect()
    }

    #[test]
    fn only_routed_interfaces_get_proxy_entries_on_the_host() {
        let routed = Ipvlan {
            host_interface: "up0".into(),
            is_routed: true,
            ipv4_gateway: Gateway::Member,
            ipv6_gateway: Gateway::None,
        };
        let all = [
            "ipvlan.mode = l3s",
            "link = up0",
            "ipv4.address = 192.0.2.5/32",
            "ipv4.gateway = dev",
            "ipv6.address = 2001:db8::5/128",
            "l2proxy = 1",
            "script.down = /bin/sh -c '/sbin/ip -4 route del 192.0.2.5 dev lo; \
             /sbin/ip -4 neigh del proxy 192.0.2.5 dev up0; /sbin/ip -6 route del 2001:db8::5 dev lo; \
             /sbin/ip -6 neigh del proxy 2001:db8::5 dev up0; :' #",
        ];
        assert_eq!(lines(&routed, &["192.0.2.5", "2001:db8::5"]), all);
        assert_eq!(lines(&routed, &[]), all[..2]);
        let gateway = Gateway::Address("192.0.2.1".parse().unwrap());
        let layer2 = Ipvlan { is_routed: false, ipv4_gateway: gateway, ..routed };
        let all = ["ipvlan.mode = l2", "link = up0", "ipv4.address = 192.0.2.5/24", "ipv4.gateway = 192.0.2.1"];
        assert_eq!(lines(&layer2, &["192.0.2.5"]), all);
    }
}
