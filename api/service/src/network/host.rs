//! Network interfaces of this host.

use std::net::IpAddr;

use basalt_runtime::fs;
use ipnet::IpNet;

pub const SYS_CLASS_NET: &str = "/sys/class/net";

/// Returns the interfaces of this host, except those of guests.
pub fn host_interfaces() -> Vec<String> {
    let Ok(entries) = fs::read_dir(SYS_CLASS_NET) else { return Vec::new() };
    let names = entries.filter_map(|e| e.ok()?.file_name().into_string().ok());
    let mut names: Vec<String> = names.filter(|n| !n.starts_with("veth") && n != "bonding_masters").collect();
    names.sort();
    names
}

/// Whether an interface was created by Basalt. The name of a guest's or an uplink's interface is `bs`, a letter, and
/// ten hexadecimal digits. That of a tunnel between members is `bsx` and a number.
pub(super) fn is_created_by_basalt(name: &str) -> bool {
    let suffix = name.strip_prefix("bs").and_then(|rest| rest.get(1..));
    let is_tunnel = name.strip_prefix("bsx").is_some_and(|number| number.parse::<u64>().is_ok());
    is_tunnel
        || suffix.is_some_and(|suffix| suffix.len() == 10 && suffix.bytes().all(|digit| digit.is_ascii_hexdigit()))
}

/// Returns the bridge that an interface is a port of.
pub(super) fn parent_bridge(name: &str) -> Option<String> {
    let link = fs::read_link(std::path::Path::new(SYS_CLASS_NET).join(name).join("master")).ok()?;
    Some(link.file_name()?.to_str()?.to_owned())
}

/// Returns the addresses of the interfaces whose names `is_selected` accepts.
pub fn interface_addresses(is_selected: impl Fn(&str) -> bool) -> Vec<IpNet> {
    let Ok(interfaces) = nix::ifaddrs::getifaddrs() else { return Vec::new() };
    let to_ip_address = |storage: Option<nix::sys::socket::SockaddrStorage>| -> Option<IpAddr> {
        let storage = storage?;
        let v4 = storage.as_sockaddr_in().map(|a| IpAddr::V4(a.ip()));
        v4.or_else(|| storage.as_sockaddr_in6().map(|a| IpAddr::V6(a.ip())))
    };
    let selected_interfaces = interfaces.filter(|i| is_selected(&i.interface_name));
    selected_interfaces
        .filter_map(|i| IpNet::with_netmask(to_ip_address(i.address)?, to_ip_address(i.netmask)?).ok())
        .collect()
}

/// Returns the MTU of the interface that has this address.
pub(super) fn mtu_for_address(address: IpAddr) -> Option<u32> {
    let has_address =
        |name: &String| interface_addresses(|other| other == name).iter().any(|net| net.addr() == address);
    let name =
        host_interfaces().into_iter().filter(|name| name != "lo" && !is_created_by_basalt(name)).find(has_address)?;
    fs::read_to_string(format!("{SYS_CLASS_NET}/{name}/mtu")).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interfaces_created_by_basalt_are_recognized_by_name() {
        assert!(["bst0123456789", "bsuabcdef0123", "bsx7"].into_iter().all(is_created_by_basalt));
        assert!(!["eth0", "bst0", "bs", "bstorage-lan0", "enx0123456789"].into_iter().any(is_created_by_basalt));
    }
}
