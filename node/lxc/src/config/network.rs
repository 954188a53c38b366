//! Lines of LXC's config for network interfaces.

mod ipvlan;

use std::net::IpAddr;

use basalt_driver::{Attachment, Error, Nic, Routed, SwitchPort};

use super::{Config, GuestContext, mtu};

pub(super) fn add_interface(
    config: &mut Config,
    index: usize,
    nic: &Nic,
    context: &GuestContext<'_>,
) -> Result<(), Error> {
    if let Attachment::UserspaceSwitch(port) = &nic.attachment {
        config.set("lxc.hook.start-host", &registration_hook(nic, port)?)?;
    }
    if let Attachment::Ipvlan(ipvlan_settings, addresses) = &nic.attachment
        && let Some(cleanup_command) = ipvlan::cleanup_command(ipvlan_settings, addresses)
    {
        // Removes the routes and proxy ARP/NDP entries that remain if LXC's monitor was killed.
        config.set("lxc.hook.pre-start", &cleanup_command)?;
    }
    let is_bridge_port = matches!(nic.attachment, Attachment::Bridge(_) | Attachment::BridgeWithVlans(..));
    // On a bridge, a hook sets the guest's MTU. LXC would set it on both ends of the veth pair, and a bridge takes the
    // lowest MTU of its ports.
    if let Some(guest_mtu) = nic.mtu
        && is_bridge_port
    {
        check_shell_safe(nic, &[&nic.host_interface_name, &nic.name])?;
        config.set("lxc.hook.start-host", &mtu::hook_command(&nic.host_interface_name, &nic.name, guest_mtu))?;
    }
    let mut set = |key: &str, value: &str| config.set(&format!("lxc.net.{index}.{key}"), value);
    let kind = match &nic.attachment {
        Attachment::Bridge(_)
        | Attachment::BridgeWithVlans(..)
        | Attachment::KernelSwitch
        | Attachment::UserspaceSwitch(_)
        | Attachment::Unattached
        | Attachment::Routed(_) => "veth",
        Attachment::Ipvlan(..) => "ipvlan",
        Attachment::Macvlan(_) => "macvlan",
        Attachment::Physical(_) => "phys",
    };
    set("type", kind)?;
    set("flags", "up")?;
    let host_interface = &nic.host_interface_name;
    match &nic.attachment {
        // LXC cannot see this bridge, because `/sys` shows another network namespace, so a script attaches the
        // interface. LXC runs the script in a shell each time it creates the interface, also when the guest reboots.
        // `#` hides the arguments that LXC appends.
        Attachment::Bridge(bridge) if context.hidden_bridges.contains(bridge) => {
            check_shell_safe(nic, &[host_interface, bridge])?;
            set("script.up", &format!("/sbin/ip link set dev {host_interface} master {bridge} #"))?;
        }
        Attachment::Bridge(bridge) => set("link", bridge)?,
        // LXC checks that the bridge filters VLANs.
        Attachment::BridgeWithVlans(bridge, vlans) => {
            set("link", bridge)?;
            if let Some(vlan) = vlans.untagged {
                set("veth.vlan.id", &vlan.to_string())?;
            }
            for vlan in &vlans.tagged {
                set("veth.vlan.tagged.id", &vlan.to_string())?;
            }
        }
        // Interfaces on logical networks become ports of a switch: Open vSwitch in the kernel, or a userspace switch.
        Attachment::KernelSwitch | Attachment::UserspaceSwitch(_) => {}
        // This mode is LXC's default. It is written anyway, because `crate::device` could otherwise not tell from the
        // config whether an interface is unattached or on a logical network.
        Attachment::Unattached => set("veth.mode", "bridge")?,
        Attachment::Ipvlan(ipvlan_settings, addresses) => {
            check_shell_safe(nic, &[&ipvlan_settings.host_interface])?;
            for (key, value) in ipvlan::settings(ipvlan_settings, addresses) {
                set(&key, &value)?;
            }
        }
        Attachment::Macvlan(parent) => {
            set("macvlan.mode", "bridge")?;
            set("link", parent)?;
        }
        Attachment::Physical(parent) => set("link", parent)?,
        Attachment::Routed(routed) => {
            check_shell_safe(nic, &[host_interface, routed.parent.as_deref().unwrap_or_default()])?;
            for (key, value) in routed_settings(host_interface, routed) {
                set(&key, &value)?;
            }
        }
    }
    if kind == "veth" {
        set("veth.pair", host_interface)?;
    }
    set("name", &nic.name)?;
    if !["ipvlan", "phys"].contains(&kind) {
        set("hwaddr", &nic.mac.to_string())?;
    }
    match nic.mtu {
        Some(mtu) if !is_bridge_port => set("mtu", &mtu.to_string()),
        Some(_) | None => Ok(()),
    }
}

/// Returns the keys and values with which LXC adds routes and addresses on both ends, and proxy ARP/NDP entries on the
/// parent.
fn routed_settings(host_interface: &str, routed: &Routed) -> Vec<(String, String)> {
    let mut lines = vec![("veth.mode".to_owned(), "router".to_owned())];
    if let Some(parent) = &routed.parent {
        lines.extend([("link".into(), parent.clone()), ("l2proxy".into(), "1".into())]);
    }
    let mut next_hops = Vec::new();
    let mut proxy_removals = Vec::new();
    for (ip, is_default_gateway) in &routed.addresses {
        // The next hops are link-local addresses, the same on every host.
        let (family, prefix_length, next_hop, address_flag) = match ip {
            IpAddr::V4(_) => (4, 32, "169.254.0.1", ""),
            IpAddr::V6(_) => (6, 128, "fe80::1", " nodad"),
        };
        lines.push((format!("ipv{family}.address"), format!("{ip}/{prefix_length}")));
        if let Some(parent) = &routed.parent {
            proxy_removals.push(format!("/sbin/ip -{family} neigh del proxy {ip} dev {parent}"));
        }
        if *is_default_gateway {
            lines.push((format!("ipv{family}.gateway"), next_hop.to_owned()));
            next_hops.push(format!(
                "/sbin/ip -{family} address add {next_hop}/{prefix_length} dev {host_interface}{address_flag}"
            ));
        }
    }
    if !next_hops.is_empty() {
        // LXC only adds proxy ARP/NDP entries for the next hops. With those, the host answers the guest after a delay
        // of up to a second, and only if it has a route to the next hop. So the script assigns the next hops as
        // addresses to the host end. `#` hides the arguments that LXC appends.
        lines.push(("script.up".into(), format!("/bin/sh -c '{}' #", next_hops.join(" && "))));
    }
    if !proxy_removals.is_empty() {
        // LXC 5.0 fails to remove the proxy entries itself.
        lines.push(("script.down".into(), format!("/bin/sh -c '{}' #", proxy_removals.join("; "))));
    }
    lines
}

/// Refuses names with characters that are special to a shell.
fn check_shell_safe(nic: &Nic, names: &[&str]) -> Result<(), Error> {
    let is_safe = |name: &&str| name.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.'));
    if names.iter().all(is_safe) {
        Ok(())
    } else {
        Err(Error::Unsupported(format!("device {}: interface name {names:?}", nic.device)))
    }
}

/// Returns the hook that registers a new interface with a userspace switch, each time before the guest's init runs. The
/// hook never fails, so that a guest can reboot while the switch is down: the switch attaches the interface once it is
/// back. The hook's last command brings the interface up again, because a switch that attached it concurrently may have
/// reset that flag.
fn registration_hook(nic: &Nic, switch_port: &SwitchPort) -> Result<String, Error> {
    let host_interface = &nic.host_interface_name;
    let bridge = &switch_port.bridge;
    let database = switch_port.database_socket.to_string_lossy();
    check_shell_safe(nic, &[host_interface, &nic.name, bridge])?;
    if [&switch_port.logical_port, &*database].iter().any(|text| text.contains(['\'', '"', '\\', '$', '`'])) {
        return Err(Error::Unsupported(format!(
            "device {}: port {:?} of {database:?}",
            nic.device, switch_port.logical_port
        )));
    }
    let disable_checksum_offload = format!("/usr/bin/nsenter -t $LXC_PID -n /sbin/ethtool -K {} tx off", nic.name);
    let vsctl = format!("/usr/bin/ovs-vsctl --timeout=10 \"--db=unix:{database}\"");
    // Delete and add the switch port in two transactions. Within one transaction, the switch would see no change.
    let register = format!(
        "{vsctl} --if-exists del-port {host_interface}; {vsctl} --may-exist add-port {bridge} {host_interface}"
    );
    let format_id = |key: &&str| format!("\"external_ids:{key}=\\\"{}\\\"\"", switch_port.logical_port);
    let ids = switch_port.external_id_keys.iter().map(format_id).collect::<Vec<_>>().join(" ");
    // Use a separate shell, as LXC accepts only a program here. `#` hides the arguments that LXC appends.
    Ok(format!(
        "/bin/sh -c '{disable_checksum_offload}; {register} -- set interface {host_interface} {ids}; /sbin/ip link set dev {host_interface} up; :' #"
    ))
}
