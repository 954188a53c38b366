//! Lines of LXC's config for network interfaces.

mod ipvlan;

use std::net::IpAddr;

use basalt_driver::{Attachment, Error, Nic, Routed, SwitchPort};

use super::{Config, GuestContext, mtu};

pub(super) fn network(out: &mut Config, n: usize, nic: &Nic, context: &GuestContext<'_>) -> Result<(), Error> {
    if let Attachment::Userspace(port) = &nic.attachment {
        out.set("lxc.hook.start-host", &registration_hook(nic, port)?)?;
    }
    if let Attachment::Ipvlan(shared, addresses) = &nic.attachment
        && let Some(release) = ipvlan::release(shared, addresses)
    {
        // Removes the routes and proxy entries that remain if LXC's monitor was killed.
        out.set("lxc.hook.pre-start", &release)?;
    }
    let is_port = matches!(nic.attachment, Attachment::Bridge(_) | Attachment::Vlans(..));
    if let Some(own) = nic.mtu
        && is_port
    {
        check_shell_safe(nic, &[&nic.host_name, &nic.name])?;
        out.set("lxc.hook.start-host", &mtu::hook(&nic.host_name, &nic.name, own))?;
    }
    let mut set = |key: &str, value: &str| out.set(&format!("lxc.net.{n}.{key}"), value);
    let kind = match &nic.attachment {
        Attachment::Bridge(_)
        | Attachment::Vlans(..)
        | Attachment::Kernel
        | Attachment::Userspace(_)
        | Attachment::Loose
        | Attachment::Routed(_) => "veth",
        Attachment::Ipvlan(..) => "ipvlan",
        Attachment::Macvlan(_) => "macvlan",
        Attachment::Physical(_) => "phys",
    };
    set("type", kind)?;
    set("flags", "up")?;
    let host = &nic.host_name;
    match &nic.attachment {
        // LXC runs this in a shell each time it creates the interface, also when the guest reboots. `#` hides the
        // arguments that it appends.
        Attachment::Bridge(bridge) if context.hidden_bridges.contains(bridge) => {
            check_shell_safe(nic, &[host, bridge])?;
            set("script.up", &format!("/sbin/ip link set dev {host} master {bridge} #"))?;
        }
        Attachment::Bridge(bridge) => set("link", bridge)?,
        // LXC checks that the bridge filters VLANs.
        Attachment::Vlans(bridge, vlans) => {
            set("link", bridge)?;
            if let Some(vlan) = vlans.untagged {
                set("veth.vlan.id", &vlan.to_string())?;
            }
            for vlan in &vlans.tagged {
                set("veth.vlan.tagged.id", &vlan.to_string())?;
            }
        }
        Attachment::Kernel | Attachment::Userspace(_) => {}
        // LXC's default. It distinguishes the interface from those of logical networks: see `crate::device`.
        Attachment::Loose => set("veth.mode", "bridge")?,
        Attachment::Ipvlan(shared, addresses) => {
            check_shell_safe(nic, &[&shared.link])?;
            for (key, value) in ipvlan::settings(shared, addresses) {
                set(&key, &value)?;
            }
        }
        Attachment::Macvlan(parent) => {
            set("macvlan.mode", "bridge")?;
            set("link", parent)?;
        }
        Attachment::Physical(parent) => set("link", parent)?,
        Attachment::Routed(routed) => {
            check_shell_safe(nic, &[host, routed.parent.as_deref().unwrap_or_default()])?;
            for (key, value) in routes(host, routed) {
                set(&key, &value)?;
            }
        }
    }
    if kind == "veth" {
        set("veth.pair", host)?;
    }
    set("name", &nic.name)?;
    if !["ipvlan", "phys"].contains(&kind) {
        set("hwaddr", &nic.mac.to_string())?;
    }
    match nic.mtu {
        Some(mtu) if !is_port => set("mtu", &mtu.to_string()),
        Some(_) | None => Ok(()),
    }
}

/// Returns the settings with which LXC adds routes and addresses on both ends, and proxy ARP/NDP entries on the parent.
fn routes(host: &str, routed: &Routed) -> Vec<(String, String)> {
    let mut lines = vec![("veth.mode".to_owned(), "router".to_owned())];
    if let Some(parent) = &routed.parent {
        lines.extend([("link".into(), parent.clone()), ("l2proxy".into(), "1".into())]);
    }
    let mut next_hops = Vec::new();
    let mut answers = Vec::new();
    for (ip, gateway) in &routed.addresses {
        // The next hops are link-local addresses, the same on every host.
        let (family, length, next_hop, flag) = match ip {
            IpAddr::V4(_) => (4, 32, "169.254.0.1", ""),
            IpAddr::V6(_) => (6, 128, "fe80::1", " nodad"),
        };
        lines.push((format!("ipv{family}.address"), format!("{ip}/{length}")));
        if let Some(parent) = &routed.parent {
            answers.push(format!("/sbin/ip -{family} neigh del proxy {ip} dev {parent}"));
        }
        if *gateway {
            lines.push((format!("ipv{family}.gateway"), next_hop.to_owned()));
            next_hops.push(format!("/sbin/ip -{family} address add {next_hop}/{length} dev {host}{flag}"));
        }
    }
    if !next_hops.is_empty() {
        // LXC only adds proxy entries for the next hops, which answer after up to a second and need a route. So assign
        // the addresses to the host end. `#` hides the arguments that LXC appends.
        lines.push(("script.up".into(), format!("/bin/sh -c '{}' #", next_hops.join(" && "))));
    }
    if !answers.is_empty() {
        // LXC 5.0 fails to remove the proxy entries itself.
        lines.push(("script.down".into(), format!("/bin/sh -c '{}' #", answers.join("; "))));
    }
    lines
}

/// Refuses names with characters that are special to a shell.
fn check_shell_safe(nic: &Nic, names: &[&str]) -> Result<(), Error> {
    let plain = |name: &&str| name.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.'));
    if names.iter().all(plain) {
        Ok(())
    } else {
        Err(Error::Unsupported(format!("device {}: interface name {names:?}", nic.device)))
    }
}

/// Returns the hook that registers a new interface with a userspace switch, each time before the guest's init runs. It
/// never fails, so that a guest can reboot while the switch is down: the switch attaches the interface once it is back.
/// It finally brings the interface up again, because a switch that attached it concurrently may have reset that flag.
fn registration_hook(nic: &Nic, to: &SwitchPort) -> Result<String, Error> {
    let host = &nic.host_name;
    let bridge = &to.bridge;
    let database = to.database.to_string_lossy();
    check_shell_safe(nic, &[host, &nic.name, bridge])?;
    if [&to.port, &*database].iter().any(|text| text.contains(['\'', '"', '\\', '$', '`'])) {
        return Err(Error::Unsupported(format!("device {}: port {:?} of {database:?}", nic.device, to.port)));
    }
    let fill_checksums = format!("/usr/bin/nsenter -t $LXC_PID -n /sbin/ethtool -K {} tx off", nic.name);
    let switch = format!("/usr/bin/ovs-vsctl --timeout=10 \"--db=unix:{database}\"");
    // Two transactions: within one, the switch would see no change.
    let register = format!("{switch} --if-exists del-port {host}; {switch} --may-exist add-port {bridge} {host}");
    let id = |key: &&str| format!("\"external_ids:{key}=\\\"{}\\\"\"", to.port);
    let ids = to.keys.iter().map(id).collect::<Vec<_>>().join(" ");
    // Use a separate shell, as LXC accepts only a program here. `#` hides the arguments that LXC appends.
    Ok(format!(
        "/bin/sh -c '{fill_checksums}; {register} -- set interface {host} {ids}; /sbin/ip link set dev {host} up; :' #"
    ))
}
