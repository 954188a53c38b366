//! Leases and names belong to the static leases: they come and go with them, whatever a guest says.

use std::fs;
use std::net::{Ipv6Addr, SocketAddrV6, UdpSocket};
use std::time::{Duration, Instant};

use basalt_net::{BridgeSpec, DnsName, HwAddr, Span, StaticLease, links_in_netns};

use super::{MAC, name, spec};
use crate::bed::{self, Guest, TestBed, in_namespace};

const OTHER: HwAddr = HwAddr([0, 0x16, 0x3e, 1, 2, 4]);

fn lease(mac: HwAddr, ipv4: Option<&str>, hostname: &str) -> StaticLease {
    StaticLease {
        mac,
        ipv4: ipv4.map(|ip| ip.parse().unwrap()),
        ipv6: None,
        hostname: DnsName::new(hostname).ok(),
        subdomain: None,
    }
}

fn with(static_leases: Vec<StaticLease>) -> BridgeSpec {
    BridgeSpec { static_leases, ..spec() }
}

#[test]
fn an_address_that_does_not_fit_harms_only_its_own_guest() {
    in_namespace(async || {
        let bed = TestBed::new();
        let host = bed.host();
        let leases = vec![lease(MAC, Some("10.99.0.5"), "lost"), lease(OTHER, Some("10.83.7.9"), "web")];
        host.ensure_bridge(&with(leases)).await.unwrap();
        for (port, mac, wanted) in [("vhost0", MAC, "10.83.7."), ("vhost1", OTHER, "10.83.7.9")] {
            let guest = Guest::new(port, mac);
            host.ensure_port(&name("bas0"), &name(port), None).await.unwrap();
            let address = guest.dhcp(&bed, "any");
            assert!(address.starts_with(wanted), "{address}");
        }
        host.remove_bridge(&name("bas0")).await.unwrap();
    });
}

#[test]
fn guests_do_not_choose_their_names() {
    in_namespace(async || {
        let bed = TestBed::new();
        let host = bed.host();
        let all = vec![lease(MAC, None, "web"), lease(OTHER, None, "db.blue")];
        host.ensure_bridge(&with(all.clone())).await.unwrap();
        let web = Guest::new("vhost0", MAC);
        let other = Guest::new("vhost1", OTHER);
        let stranger = Guest::new("vhost2", HwAddr([2, 0, 0, 0, 0, 9]));
        for port in ["vhost0", "vhost1", "vhost2"] {
            host.ensure_port(&name("bas0"), &name(port), None).await.unwrap();
        }
        let address = web.dhcp(&bed, "chosen");
        let theirs = other.dhcp(&bed, "web");
        stranger.dhcp(&bed, "web");
        let resolve = |name: &str| web.try_run(&format!("busybox nslookup -type=a {name} 10.83.7.1"));
        // dnsmasq reads its files shortly after it is notified.
        let known = async |name: &str, address: &str| {
            let deadline = Instant::now() + Duration::from_secs(5);
            while !resolve(name).is_ok_and(|found| found.contains(address)) {
                assert!(Instant::now() < deadline, "{name} is not {address}");
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        known("web.lab", &address).await;
        for wrong in ["chosen.lab", "db.lab", "blue.lab"] {
            assert!(resolve(wrong).is_err(), "{wrong}");
        }
        // A name with the project in it follows the lease.
        host.ensure_leases(&with(all)).await.unwrap();
        known("db.blue.lab", &theirs).await;
        // An instance is renamed: the name is another at once.
        host.ensure_leases(&with(vec![lease(MAC, None, "www"), lease(OTHER, None, "db.blue")])).await.unwrap();
        known("www.lab", &address).await;
        assert!(resolve("web.lab").is_err());
        host.remove_bridge(&name("bas0")).await.unwrap();
    });
}

#[test]
fn names_go_at_once_when_there_are_none_any_more() {
    in_namespace(async || {
        let bed = TestBed::new();
        let host = bed.host();
        let guest = Guest::new("vhost0", MAC);
        let nameless = with(vec![StaticLease { hostname: None, ..lease(MAC, None, "web") }]);
        let chosen = BridgeSpec { allows_client_host_names: true, ..nameless.clone() };
        for (spec, called) in [(with(vec![lease(MAC, None, "web")]), "web.lab"), (chosen, "chosen.lab")] {
            host.ensure_bridge(&spec).await.unwrap();
            host.ensure_port(&name("bas0"), &name("vhost0"), None).await.unwrap();
            let address = guest.dhcp(&bed, "chosen");
            assert!(guest.resolve(called, "10.83.7.1").contains(&address), "{called}");
            host.ensure_bridge(&nameless).await.unwrap();
            assert!(guest.resolve("_gateway.lab", "10.83.7.1").contains("10.83.7.1"));
            assert!(guest.try_run(&format!("busybox nslookup -type=a {called} 10.83.7.1")).is_err(), "{called}");
        }
        host.remove_bridge(&name("bas0")).await.unwrap();
    });
}

#[test]
fn a_small_subnet_outlives_many_guests() {
    in_namespace(async || {
        let bed = TestBed::new();
        let host = bed.host();
        let small = |leases| BridgeSpec { ipv4: "10.83.7.1/29".parse().ok(), ..with(leases) };
        host.ensure_bridge(&small(Vec::new())).await.unwrap();
        let daemon = bed.daemon("bas0").expect("dnsmasq runs");
        let guest = Guest::new("vhost0", MAC);
        host.ensure_port(&name("bas0"), &name("vhost0"), None).await.unwrap();
        for last in 1..=10 {
            let mac = HwAddr([0, 0x16, 0x3e, 0, 0, last]);
            guest.run("ip link set eth0 down");
            guest.run(&format!("ip link set eth0 address {mac}"));
            // Every second one wants the same address.
            let fixed = (last % 2 == 0).then_some("10.83.7.5");
            host.ensure_leases(&small(vec![lease(mac, fixed, "web")])).await.unwrap();
            let address = guest.dhcp(&bed, "any");
            assert!(fixed.is_none_or(|fixed| fixed == address), "{address}");
            let leases = host.leases(&name("bas0")).await.unwrap();
            assert_eq!(leases.iter().map(|l| l.mac).collect::<Vec<_>>(), [Some(mac)], "{leases:?}");
        }
        host.ensure_leases(&small(Vec::new())).await.unwrap();
        assert!(host.leases(&name("bas0")).await.unwrap().is_empty());
        assert_eq!(bed.daemon("bas0"), Some(daemon), "dnsmasq was not restarted");
        host.remove_bridge(&name("bas0")).await.unwrap();
    });
}

#[test]
fn leases_are_released_after_a_crash() {
    in_namespace(async || {
        let bed = TestBed::new();
        let host = bed.host();
        let guest = Guest::new("vhost0", MAC);
        let taken = async || {
            host.ensure_bridge(&with(vec![lease(MAC, None, "web")])).await.unwrap();
            host.ensure_port(&name("bas0"), &name("vhost0"), None).await.unwrap();
            guest.dhcp(&bed, "any");
            assert_eq!(host.leases(&name("bas0")).await.unwrap().len(), 1);
        };
        // The agent dies after it has written the file, before dnsmasq knows.
        taken().await;
        fs::write(bed.dir().join("bas0/hosts"), "").unwrap();
        bed.host().ensure_bridge(&spec()).await.unwrap();
        assert!(host.leases(&name("bas0")).await.unwrap().is_empty());
        // dnsmasq dies too.
        taken().await;
        bed::kill(bed.daemon("bas0").unwrap());
        bed.host().ensure_bridge(&spec()).await.unwrap();
        assert!(host.leases(&name("bas0")).await.unwrap().is_empty());
        assert!(guest.try_run("busybox nslookup -type=a web.lab 10.83.7.1").is_err());
        // The lease of a client that was never ours stays: it may be a guest of a guest.
        guest.dhcp(&bed, "any");
        host.ensure_bridge(&with(vec![lease(OTHER, None, "web")])).await.unwrap();
        host.ensure_bridge(&spec()).await.unwrap();
        assert_eq!(host.leases(&name("bas0")).await.unwrap().len(), 1);
        host.remove_bridge(&name("bas0")).await.unwrap();
    });
}

/// Asks for an address by DHCPv6 (RFC 8415) until an answer has this one.
fn dhcpv6(mac: HwAddr, wanted: Ipv6Addr) -> Result<(), String> {
    let index = nix::net::if_::if_nametoindex("eth0").unwrap();
    let socket = UdpSocket::bind("[::]:546").unwrap();
    socket.set_read_timeout(Some(Duration::from_millis(300))).unwrap();
    let duid = [&[0, 3, 0, 1][..], &mac.0].concat();
    let client_id = [&[0, 1, 0, 10][..], &duid].concat();
    let address_wanted = [&[0, 3, 0, 12][..], &[0; 12]].concat();
    let elapsed = [0, 8, 0, 2, 0, 0];
    let rapid_commit = [0, 14, 0, 0];
    let solicit = [&[1, 1, 2, 3][..], &client_id, &address_wanted, &elapsed, &rapid_commit].concat();
    let all_servers = SocketAddrV6::new("ff02::1:2".parse().unwrap(), 547, 0, index);
    let deadline = Instant::now() + Duration::from_secs(15);
    let mut last = "no answer".to_owned();
    while Instant::now() < deadline {
        // The interface has no address of its own in the first two seconds.
        let sent = socket.send_to(&solicit, all_servers);
        let mut answer = [0; 1500];
        if let (Ok(_), Ok((length, _))) = (sent, socket.recv_from(&mut answer)) {
            if answer[..length].windows(16).any(|part| part == wanted.octets()) {
                return Ok(());
            }
            last = format!("{:?}", &answer[..length]);
        }
    }
    Err(last)
}

#[test]
fn a_fixed_ipv6_address_is_given_and_others_choose_theirs() {
    in_namespace(async || {
        let bed = TestBed::new();
        let host = bed.host();
        let wanted: Ipv6Addr = "fd83:7::77".parse().unwrap();
        let fixed = StaticLease { ipv6: Some(wanted), ..lease(MAC, None, "web") };
        let spec = BridgeSpec { ipv6: "fd83:7::1/64".parse().ok(), ..with(vec![fixed]) };
        host.ensure_bridge(&spec).await.unwrap();
        let guest = Guest::new("vhost0", MAC);
        let other = Guest::new("vhost1", OTHER);
        for (port, guest) in [("vhost0", &guest), ("vhost1", &other)] {
            host.ensure_port(&name("bas0"), &name(port), None).await.unwrap();
            guest.run("ip link set eth0 up");
        }
        guest.inside(move || dhcpv6(MAC, wanted)).unwrap();
        let deadline = Instant::now() + Duration::from_secs(20);
        loop {
            let links = links_in_netns(other.pid()).await.unwrap();
            if links.iter().flat_map(|link| &link.addresses).any(|a| a.ip.to_string().starts_with("fd83:7:")) {
                break;
            }
            assert!(Instant::now() < deadline, "no address: {links:?}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        // dnsmasq writes a lease down after it has answered.
        while host.leases(&name("bas0")).await.unwrap().is_empty() {
            assert!(Instant::now() < deadline, "no lease");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        // The lease ends with the interface, though it cannot be released for the client.
        host.ensure_bridge(&BridgeSpec { static_leases: Vec::new(), ..spec }).await.unwrap();
        assert!(host.leases(&name("bas0")).await.unwrap().is_empty());
        host.remove_bridge(&name("bas0")).await.unwrap();
    });
}

#[test]
fn the_dnsmasq_of_a_moved_state_directory_is_replaced() {
    in_namespace(async || {
        let before = TestBed::new();
        let after = TestBed::new();
        before.host().ensure_bridge(&spec()).await.unwrap();
        let old = before.daemon("bas0").unwrap();
        fs::rename(before.dir().join("bas0"), after.dir().join("bas0")).unwrap();
        let host = after.host();
        host.ensure_bridge(&spec()).await.unwrap();
        assert_ne!(after.daemon("bas0").unwrap(), old);
        host.remove_bridge(&name("bas0")).await.unwrap();
    });
}

#[test]
fn dnsmasq_keeps_running_if_the_files_for_its_restart_cannot_be_written() {
    in_namespace(async || {
        let bed = TestBed::new();
        let host = bed.host();
        host.ensure_bridge(&spec()).await.unwrap();
        let old = bed.daemon("bas0").unwrap();
        let span = Span {
            vxlan_id: 1,
            own_endpoint: "127.0.0.1:8443".into(),
            guest_interface_prefix: "vhost",
            ..Span::default()
        };
        let spanning = BridgeSpec { mac: Some(OTHER), span: Some(span), ..spec() };
        // Fails the write of the largest file, as a disk does that is nearly full.
        let obstacle = bed.dir().join("bas0/tags.new");
        fs::create_dir(&obstacle).unwrap();
        let error = host.ensure_bridge(&spanning).await.unwrap_err();
        assert!(error.to_string().contains("tags"), "{error}");
        assert_eq!(bed.daemon("bas0"), Some(old));
        fs::remove_dir(obstacle).unwrap();
        host.ensure_bridge(&spanning).await.unwrap();
        assert_ne!(bed.daemon("bas0").unwrap(), old);
        host.remove_bridge(&name("bas0")).await.unwrap();
    });
}
