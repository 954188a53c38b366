//! Sets the sysctls that a routed bridge needs. A sysctl is written only if it does not have the desired value.
//!
//! `/proc/sys/net` shows the namespace of the reading thread. Failing to set a required key is an error, because the
//! bridge would not work. The optional keys mostly keep the host's own traffic off the guests' link, so a failure is
//! only a warning.

use std::io;
use std::path::{Path, PathBuf};

use basalt_runtime::fs;
use tracing::warn;

use crate::{BridgeSpec, Error, IfName};

pub(crate) fn apply(spec: &BridgeSpec) -> Result<(), Error> {
    let bridge = &spec.name;
    let ipv6_key = |key: &str| format!("ipv6/conf/{bridge}/{key}");
    if spec.ipv6.is_some() {
        set_required(bridge, &ipv6_key("disable_ipv6"), "0")?;
        // The bridge's address must be usable at once, because dnsmasq binds to it.
        set_optional(bridge, &ipv6_key("accept_dad"), "0");
        set_optional(bridge, &ipv6_key("accept_ra"), "0");
        set_optional(bridge, &ipv6_key("autoconf"), "0");
    } else {
        set_optional(bridge, &ipv6_key("disable_ipv6"), "1");
    }
    // By default, Linux answers ARP for all of its addresses on every interface. If the bridge is on a LAN that the
    // host also reaches by another interface, other machines would then send the host's traffic to this bridge, where
    // the firewall rules that protect the VXLAN tunnels between members drop it. `external_ports` lists the host's
    // interfaces that are ports of the bridge.
    if spec.ipv4.is_none() || !spec.external_ports.is_empty() {
        set_optional(bridge, &format!("ipv4/conf/{bridge}/arp_ignore"), "1");
    }
    if spec.ipv4.is_some() && spec.ipv4_routing {
        set_required(bridge, "ipv4/ip_forward", "1")?;
    }
    if spec.ipv6.is_some() && spec.ipv6_routing {
        keep_router_advertisements(bridge);
        set_required(bridge, "ipv6/conf/all/forwarding", "1")?;
    }
    Ok(())
}

/// Enables proxy NDP, so that the host answers neighbour solicitations for the proxy entries of this interface.
pub(crate) fn enable_proxy_ndp(interface: &IfName) {
    set_optional(interface, &format!("ipv6/conf/{interface}/proxy_ndp"), "1");
}

/// Disables IPv6 on a port of a bridge, so that the host sends no packets of its own through it.
pub(crate) fn disable_ipv6(port: &IfName) {
    set_optional(port, &format!("ipv6/conf/{port}/disable_ipv6"), "1");
}

/// Prepares the relay, the tunnel that carries forwarded traffic between members. It needs loose reverse path
/// filtering, because its packets have the addresses of clients and guests, which are routed elsewhere.
pub(crate) fn prepare_relay(relay: &IfName, has_ipv6: bool) {
    set_optional(relay, &format!("ipv4/conf/{relay}/rp_filter"), "2");
    set_optional(relay, &format!("ipv6/conf/{relay}/disable_ipv6"), if has_ipv6 { "0" } else { "1" });
}

/// Whether the kernel can pass bridged packets through the rules for routed ones (`br_netfilter`).
pub(crate) fn can_filter_bridged() -> bool {
    fs::exists(path("bridge"))
}

/// Undoes the default of `br_netfilter`, with which the host's firewall would start to filter all of its bridges.
pub(crate) fn exempt_other_bridges(bridge: &IfName) {
    for tables in ["iptables", "ip6tables", "arptables"] {
        set_optional(bridge, &format!("bridge/bridge-nf-call-{tables}"), "0");
    }
}

/// Makes the kernel announce a new MAC address of the bridge, so that guests do not lose their gateway meanwhile.
pub(crate) fn announce_mac(bridge: &IfName) {
    set_optional(bridge, &format!("ipv4/conf/{bridge}/arp_notify"), "1");
    set_optional(bridge, &format!("ipv6/conf/{bridge}/ndisc_notify"), "1");
}

/// Changes `accept_ra` from 1 to 2 on the host's other interfaces. With 1, a host that forwards IPv6 ignores router
/// advertisements, and would lose its own default route. With 2, it accepts them even when it forwards.
fn keep_router_advertisements(bridge: &IfName) {
    if read(&path("ipv6/conf/all/forwarding")).is_ok_and(|value| value == "1") {
        return;
    }
    let Ok(entries) = fs::read_dir(path("ipv6/conf")) else { return };
    for name in entries.flatten().filter_map(|entry| entry.file_name().into_string().ok()) {
        let key = format!("ipv6/conf/{name}/accept_ra");
        if name != bridge.as_str() && read(&path(&key)).is_ok_and(|value| value == "1") {
            set_optional(bridge, &key, "2");
        }
    }
}

fn set_required(bridge: &IfName, key: &str, value: &'static str) -> Result<(), Error> {
    set(&path(key), value).map_err(|source| Error::Sysctl {
        bridge: bridge.clone(),
        key: sysctl_notation(key),
        value,
        source,
    })
}

fn set_optional(bridge: &IfName, key: &str, value: &'static str) {
    match set(&path(key), value) {
        Ok(()) => {}
        // A kernel without IPv6 does not have these keys.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => warn!(%bridge, key = sysctl_notation(key), value, %error, "cannot set sysctl"),
    }
}

fn set(path: &Path, value: &str) -> io::Result<()> {
    if read(path)? == value { Ok(()) } else { fs::write(path, value) }
}

fn read(path: &Path) -> io::Result<String> {
    Ok(fs::read_to_string(path)?.trim().to_owned())
}

fn path(key: &str) -> PathBuf {
    Path::new("/proc/sys/net").join(key)
}

/// In `sysctl` notation: dots as separators, and a slash for a dot in an interface name.
fn sysctl_notation(key: &str) -> String {
    let swap_separator = |c| match c {
        '/' => '.',
        '.' => '/',
        character => character,
    };
    format!("net.{}", key.chars().map(swap_separator).collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_as_sysctl_writes_them() {
        assert_eq!(sysctl_notation("ipv6/conf/eth0.5/accept_ra"), "net.ipv6.conf.eth0/5.accept_ra");
    }

    #[test]
    fn writes_only_what_differs() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("switch");
        assert!(set(&file, "1").is_err(), "a missing key is not created");
        fs::write(&file, "0\n").unwrap();
        set(&file, "1").unwrap();
        assert_eq!(read(&file).unwrap(), "1");
        let before = fs::metadata(&file).unwrap().modified().unwrap();
        set(&file, "1").unwrap();
        assert_eq!(fs::metadata(&file).unwrap().modified().unwrap(), before);
    }
}
