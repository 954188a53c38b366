//! Tests of real bridges in new network namespaces, with nft, dnsmasq and a DHCP client.
//!
//! Each test runs on a thread with a network namespace of its own. They need root and the programs listed in `bed.rs`;
//! without them, they are skipped with the reason.
// Tests start helper processes and clients, and unwrap outside of test functions too.
#![allow(clippy::disallowed_methods, clippy::unwrap_used)]

#[path = "host/acl.rs"]
mod acl;
#[path = "host/bed.rs"]
mod bed;
#[path = "host/confiner.rs"]
mod confiner;
#[path = "host/leases.rs"]
mod leases;
#[path = "host/outside.rs"]
mod outside;
#[path = "host/ports.rs"]
mod ports;

use std::{fs, os::unix::fs::PermissionsExt, sync::Arc, time::Duration};

use basalt_net::{BridgeSpec, DnsName, Error, Host, HwAddr, IfName, StaticLease, links_in_netns};
use basalt_runtime::HostRunner;
use bed::{FailingRunner, Guest, TestBed, in_namespace, out};

fn name(text: &str) -> IfName {
    IfName::new(text).unwrap()
}

fn spec() -> BridgeSpec {
    BridgeSpec {
        ipv4: Some("10.83.7.1/24".parse().unwrap()),
        ipv4_nat: true,
        dns_domain: Some(DnsName::new("lab").unwrap()),
        ..BridgeSpec::new(name("bas0"))
    }
}

const MAC: HwAddr = HwAddr([0, 0x16, 0x3e, 1, 2, 3]);

#[test]
fn interfaces_are_listed_while_others_come_and_go() {
    const STABLE: usize = 100;
    in_namespace(async || {
        let host = TestBed::new().host();
        // So many that the kernel sends the list in several parts.
        for number in 0..STABLE {
            out(&format!("ip link add stable{number} type bridge"));
        }
        let changes = std::thread::spawn(|| {
            for number in 0..100 {
                out(&format!("ip link add new{number} type bridge"));
            }
        });
        while !changes.is_finished() {
            let links = host.list_links().await.unwrap();
            assert_eq!(links.iter().filter(|link| link.name.starts_with("stable")).count(), STABLE);
        }
        changes.join().unwrap();
    });
}

#[test]
fn serves_a_guest_and_cleans_up() {
    in_namespace(async || {
        let bed = TestBed::new();
        // Reachable for other users, so that dnsmasq can drop its privileges.
        fs::set_permissions(bed.dir(), fs::Permissions::from_mode(0o755)).unwrap();
        let web = StaticLease { mac: MAC, ipv4: None, ipv6: None, hostname: DnsName::new("web").ok(), subdomain: None };
        let host = bed.host();
        let spec = BridgeSpec { mtu: Some(1400), static_leases: vec![web], ..spec() };
        host.ensure_bridge(&spec).await.unwrap();

        let links = host.list_links().await.unwrap();
        let link = links.iter().find(|link| link.name == "bas0").unwrap();
        assert!(link.up && link.mtu == 1400 && link.kind.as_deref() == Some("bridge"), "{link:?}");
        let addresses: Vec<String> =
            link.addresses.iter().map(|a| format!("{}/{} {}", a.ip, a.prefix_length, a.scope)).collect();
        assert_eq!(addresses, ["10.83.7.1/24 global"]);
        assert_eq!(fs::read_to_string("/proc/sys/net/ipv4/ip_forward").unwrap().trim(), "1");
        assert!(out("nft list table inet basalt_bas0").contains("masquerade"));
        let daemon = bed.daemon("bas0").expect("dnsmasq runs");
        let status = fs::read_to_string(format!("/proc/{daemon}/status")).unwrap();
        assert!(!status.contains("Uid:\t0\t"), "dnsmasq runs without privileges: {status}");

        // Repeating it changes nothing, not even for a restarted agent.
        let before = bed.fingerprint("bas0");
        host.ensure_bridge(&spec).await.unwrap();
        bed.host().ensure_bridge(&spec).await.unwrap();
        assert_eq!(bed.fingerprint("bas0"), before);

        // A guest gets an address and a name, and DNS resolves it.
        let guest = Guest::new("vhost0", MAC);
        host.ensure_port(&name("bas0"), &name("vhost0"), Some(1400)).await.unwrap();
        host.ensure_port(&name("bas0"), &name("vhost0"), Some(1400)).await.unwrap();
        let address = guest.dhcp(&bed, "other");
        assert!(address.starts_with("10.83.7.") && address != "10.83.7.1", "{address}");
        let leases = host.leases(&name("bas0")).await.unwrap();
        assert_eq!(leases.len(), 1, "{leases:?}");
        assert_eq!(leases[0].mac, Some(MAC));
        assert_eq!(leases[0].address.to_string(), address);
        assert_eq!(leases[0].hostname.as_deref(), Some("web"));
        assert!(guest.resolve("web.lab", "10.83.7.1").contains(&address));
        assert!(guest.resolve("_gateway.lab", "10.83.7.1").contains("10.83.7.1"));
        let inside = links_in_netns(guest.pid()).await.unwrap();
        let eth0 = inside.iter().find(|link| link.name == "eth0").unwrap();
        assert!(eth0.addresses.iter().any(|a| a.ip.to_string() == address), "{eth0:?}");
        assert!(eth0.counters.rx_bytes > 0 && eth0.mac == Some(MAC), "{eth0:?}");
        let ports = host.list_ports(&name("bas0")).await.unwrap();
        assert_eq!(ports.iter().map(|p| p.name.as_str()).collect::<Vec<_>>(), ["vhost0"]);
        assert_eq!((ports[0].mtu, ports[0].peer_index), (1400, Some(eth0.index)));

        // A new static lease reaches the running dnsmasq.
        let fixed = StaticLease {
            mac: MAC,
            ipv4: Some("10.83.7.77".parse().unwrap()),
            ipv6: None,
            hostname: Some(DnsName::new("fixed").unwrap()),
            subdomain: None,
        };
        let spec = BridgeSpec { static_leases: vec![fixed], ..spec };
        host.ensure_leases(&spec).await.unwrap();
        assert_eq!(bed.daemon("bas0"), Some(daemon), "reloaded, not restarted");
        assert_eq!(guest.dhcp(&bed, "web"), "10.83.7.77");
        assert!(guest.resolve("fixed.lab", "10.83.7.1").contains("10.83.7.77"));

        host.remove_bridge(&name("bas0")).await.unwrap();
        bed.assert_clean("bas0");
        host.remove_bridge(&name("bas0")).await.unwrap();
        assert!(host.list_bridges().await.unwrap().is_empty());
        // The guest's port is still there, and can be removed as a leak.
        host.remove_port(&name("vhost0")).await.unwrap();
        host.remove_port(&name("vhost0")).await.unwrap();
        assert!(host.list_links().await.unwrap().iter().all(|link| link.name != "vhost0"));
        assert!(host.list_ports(&name("bas0")).await.unwrap().is_empty());
    });
}

#[test]
fn masquerades_outgoing_traffic() {
    in_namespace(async || {
        let bed = TestBed::new();
        let host = bed.host();
        host.ensure_bridge(&spec()).await.unwrap();
        let guest = Guest::new("vhost0", MAC);
        host.ensure_port(&name("bas0"), &name("vhost0"), None).await.unwrap();
        guest.dhcp(&bed, "web");
        // A neighbour of the host without a route to the bridge's subnet.
        let outside = Guest::new("uplink", HwAddr([2, 0, 0, 0, 0, 9]));
        out("ip addr add 192.0.2.1/24 dev uplink");
        out("ip link set uplink up");
        outside.run("ip addr add 192.0.2.2/24 dev eth0");
        outside.run("ip link set eth0 up");
        guest.run("busybox ping -c 1 -W 10 192.0.2.2");
        // Without NAT no replies come back; without routing no packet goes out.
        let lost = |guest: &Guest| guest.try_run("busybox ping -c 1 -W 1 192.0.2.2").is_err();
        host.ensure_bridge(&BridgeSpec { ipv4_nat: false, ..spec() }).await.unwrap();
        assert!(lost(&guest));
        outside.run("ip route add 10.83.7.0/24 via 192.0.2.1");
        assert!(!lost(&guest));
        host.ensure_bridge(&BridgeSpec { ipv4_routing: false, ..spec() }).await.unwrap();
        assert!(lost(&guest));
        host.remove_bridge(&name("bas0")).await.unwrap();
        bed.assert_clean("bas0");
    });
}

#[test]
fn repairs_external_changes() {
    in_namespace(async || {
        let bed = TestBed::new();
        let host = bed.host();
        let spec = spec();
        host.ensure_bridge(&spec).await.unwrap();
        let first = bed.daemon("bas0").unwrap();

        bed::kill(first);
        host.ensure_bridge(&spec).await.unwrap();
        let second = bed.daemon("bas0").expect("restarted");
        assert_ne!(first, second);

        // dnsmasq is found without its pid file.
        fs::remove_file(bed.dir().join("bas0/dnsmasq.pid")).unwrap();
        host.ensure_bridge(&spec).await.unwrap();
        assert_eq!(bed.daemon("bas0"), Some(second));

        out("nft flush chain inet basalt_bas0 nat");
        out("ip addr del 10.83.7.1/24 dev bas0");
        out("ip addr add 10.99.0.1/24 dev bas0");
        host.ensure_bridge(&spec).await.unwrap();
        assert!(out("nft list table inet basalt_bas0").contains("masquerade"));
        let addresses = out("ip -4 -o addr show dev bas0");
        assert!(addresses.contains("10.83.7.1/24") && !addresses.contains("10.99"), "{addresses}");

        // A recreated bridge has a new interface index, and dnsmasq is bound to the old one.
        let mac = out("ip -o link show bas0");
        let mac = mac.split("link/ether ").nth(1).unwrap().split(' ').next().unwrap().to_owned();
        out("ip link del bas0");
        host.ensure_bridge(&spec).await.unwrap();
        assert_ne!(bed.daemon("bas0").unwrap(), second);
        assert!(out("ip -o link show bas0").contains(&mac), "the bridge keeps its hardware address");

        // After a change of address, no rule and no address of the old subnet is left.
        let moved = BridgeSpec { ipv4: Some("10.84.0.1/16".parse().unwrap()), ..spec.clone() };
        host.ensure_bridge(&moved).await.unwrap();
        assert!(!out("nft list table inet basalt_bas0").contains("10.83.7"));
        assert!(!out("ip addr show dev bas0").contains("10.83.7"));

        // Without its directory the bridge is still ours by its alias; only dnsmasq has to be restarted.
        fs::remove_dir_all(bed.dir().join("bas0")).unwrap();
        assert_eq!(bed.host().list_bridges().await.unwrap(), [name("bas0")]);
        bed.host().ensure_bridge(&moved).await.unwrap();
        assert!(bed.daemon("bas0").is_some(), "exactly one");

        // Without addresses there is neither a dnsmasq nor a firewall.
        host.ensure_bridge(&BridgeSpec::new(name("bas0"))).await.unwrap();
        assert_eq!(bed.daemon("bas0"), None);
        assert_eq!(out("nft list tables"), "");
        host.remove_bridge(&name("bas0")).await.unwrap();
        bed.assert_clean("bas0");
    });
}

#[test]
fn interrupted_changes_can_be_completed_or_undone() {
    in_namespace(async || {
        let bed = TestBed::new();
        let mut cut = 0;
        loop {
            let failing = Arc::new(FailingRunner::new(cut));
            let host = Host::new(failing.clone(), bed.dir().to_owned());
            let made = host.ensure_bridge(&spec()).await;
            if cut % 2 == 0 {
                bed.host().ensure_bridge(&spec()).await.unwrap();
                assert!(bed.daemon("bas0").is_some());
            }
            assert_eq!(bed.host().list_bridges().await.unwrap(), [name("bas0")]);
            let half = Host::new(Arc::new(FailingRunner::new(0)), bed.dir().to_owned());
            half.remove_bridge(&name("bas0")).await.unwrap_err();
            assert_eq!(bed.host().list_bridges().await.unwrap(), [name("bas0")]);
            bed.host().remove_bridge(&name("bas0")).await.unwrap();
            bed.assert_clean("bas0");
            if made.is_ok() {
                break;
            }
            cut += 1;
        }
        // nft list, nft load, nft list, dnsmasq.
        assert_eq!(cut, 4);
    });
}

#[test]
fn leaves_foreign_interfaces_alone() {
    in_namespace(async || {
        let bed = TestBed::new();
        let host = bed.host();
        out("ip link add bas0 type bridge");
        let refused = |error: Error| assert!(matches!(error, Error::UnmanagedInterface { .. }), "{error:?}");
        refused(host.ensure_bridge(&spec()).await.unwrap_err());
        refused(host.remove_bridge(&name("bas0")).await.unwrap_err());
        refused(host.remove_port(&name("bas0")).await.unwrap_err());
        assert!(host.list_bridges().await.unwrap().is_empty());
        // A bridge of another agent.
        let other = TestBed::new();
        let theirs = BridgeSpec { name: name("bas1"), ..spec() };
        other.host().ensure_bridge(&theirs).await.unwrap();
        refused(host.ensure_bridge(&theirs).await.unwrap_err());
        assert!(host.list_bridges().await.unwrap().is_empty());
        other.host().remove_bridge(&theirs.name).await.unwrap();
        assert!(out("ip link show bas0").contains("bas0"));
        let missing = host.ensure_port(&name("bas0"), &name("none"), None).await.unwrap_err();
        assert!(matches!(missing, Error::NotFound { .. }), "{missing:?}");
    });
}

#[test]
fn advertises_ipv6() {
    in_namespace(async || {
        let bed = TestBed::new();
        let host = bed.host();
        let spec = BridgeSpec { ipv6: Some("fd83:7::1/64".parse().unwrap()), ipv6_nat: true, ..spec() };
        host.ensure_bridge(&spec).await.unwrap();
        let before = bed.fingerprint("bas0");
        host.ensure_bridge(&spec).await.unwrap();
        assert_eq!(bed.fingerprint("bas0"), before);
        let guest = Guest::new("vhost0", MAC);
        host.ensure_port(&name("bas0"), &name("vhost0"), None).await.unwrap();
        guest.run("ip link set eth0 up");
        let deadline = std::time::Instant::now() + Duration::from_secs(20);
        loop {
            let inside = links_in_netns(guest.pid()).await.unwrap();
            let got = inside
                .iter()
                .flat_map(|link| &link.addresses)
                .any(|address| address.ip.to_string().starts_with("fd83:7:") && address.prefix_length == 64);
            if got {
                break;
            }
            assert!(std::time::Instant::now() < deadline, "no address: {inside:?}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        assert!(guest.run("ip -6 route").contains("default via fe80"));
        host.remove_bridge(&name("bas0")).await.unwrap();
        bed.assert_clean("bas0");
    });
}

#[test]
fn errors_name_a_read_only_sysctl() {
    in_namespace(async || {
        bed::make_proc_sys_read_only();
        let bed = TestBed::new();
        let error = bed.host().ensure_bridge(&spec()).await.unwrap_err();
        assert!(error.to_string().contains("bas0: cannot set net.ipv4.ip_forward=1"), "{error}");
        // A bridge that needs no sysctl works.
        let plain = BridgeSpec { ipv4_routing: false, ..spec() };
        bed.host().ensure_bridge(&plain).await.unwrap();
        bed.host().remove_bridge(&name("bas0")).await.unwrap();
        bed.assert_clean("bas0");
    });
}

#[test]
fn a_missing_process_is_an_error() {
    in_namespace(async || {
        let error = links_in_netns(u32::MAX).await.unwrap_err();
        assert!(matches!(error, Error::Namespace { .. }), "{error:?}");
    });
}

/// Callers use a multi-threaded runtime.
#[test]
fn futures_are_send() {
    fn assert_send<T: Send>(value: T) -> T {
        value
    }
    let dir = tempfile::tempdir().unwrap();
    let host = Host::new(Arc::new(HostRunner), dir.path().to_owned());
    let spec = spec();
    let name = name("bas0");
    drop(assert_send(host.ensure_bridge(&spec)));
    drop(assert_send(host.ensure_leases(&spec)));
    drop(assert_send(host.remove_bridge(&name)));
    drop(assert_send(host.ensure_port(&name, &name, None)));
    drop(assert_send(host.remove_port(&name)));
    drop(assert_send(host.ensure_port_rules(&[])));
    drop(assert_send(host.list_bridges()));
    drop(assert_send(host.leases(&name)));
    drop(assert_send(links_in_netns(1)));
}

#[test]
fn veth_pairs_are_created_once_and_removed_together() {
    in_namespace(async || {
        let bed = TestBed::new();
        let host = bed.host();
        let one = name("pair0");
        let other = name("pair1");
        host.ensure_veth_pair(&one, &other).await.unwrap();
        out("ip link set pair1 down");
        let index = |links: &[basalt_net::Link], of: &str| links.iter().find(|l| l.name == of).map(|l| (l.index, l.up));
        let before = host.list_links().await.unwrap();
        host.ensure_veth_pair(&one, &other).await.unwrap();
        let after = host.list_links().await.unwrap();
        assert_eq!(index(&after, "pair0"), index(&before, "pair0"), "created once");
        assert!(index(&after, "pair0").unwrap().1 && index(&after, "pair1").unwrap().1, "both are up");
        assert!(host.list_bridges().await.unwrap().is_empty());
        out("ip link add dummy7 type bridge");
        let foreign = host.ensure_veth_pair(&name("dummy7"), &other).await;
        assert!(matches!(foreign, Err(Error::UnmanagedInterface { .. })), "{foreign:?}");
        host.ensure_up(&name("dummy7")).await.unwrap();
        assert!(index(&host.list_links().await.unwrap(), "dummy7").unwrap().1);
        assert!(matches!(host.ensure_up(&name("nowhere")).await, Err(Error::NotFound { .. })));
        host.remove_port(&one).await.unwrap();
        let left = host.list_links().await.unwrap();
        assert!(index(&left, "pair0").is_none() && index(&left, "pair1").is_none());
    });
}
