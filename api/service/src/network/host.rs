//! Network interfaces of this host.

use std::net::IpAddr;

use ipnet::IpNet;

pub const SYS: &str = "/sys/class/net";

/// Returns the interfaces of this host, except those of guests.
pub fn host_interfaces() -> Vec<String> {
    let Ok(entries) = std::fs::read_dir(SYS) else { return Vec::new() };
    let names = entries.filter_map(|e| e.ok()?.file_name().into_string().ok());
    let mut names: Vec<String> = names.filter(|n| !n.starts_with("veth") && n != "bonding_masters").collect();
    names.sort();
    names
}

/// Returns the addresses of the interfaces whose names `select` accepts.
pub fn addresses(select: impl Fn(&str) -> bool) -> Vec<IpNet> {
    let Ok(interfaces) = nix::ifaddrs::getifaddrs() else { return Vec::new() };
    let ip = |storage: Option<nix::sys::socket::SockaddrStorage>| -> Option<IpAddr> {
        let storage = storage?;
        let v4 = storage.as_sockaddr_in().map(|a| IpAddr::V4(a.ip()));
        v4.or_else(|| storage.as_sockaddr_in6().map(|a| IpAddr::V6(a.ip())))
    };
    let selected = interfaces.filter(|i| select(&i.interface_name));
    selected.filter_map(|i| IpNet::with_netmask(ip(i.address)?, ip(i.netmask)?).ok()).collect()
}
