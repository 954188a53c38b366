//! Network interfaces, in namespaces of their own.

use std::future::Future;

use basalt_driver::{Attachment, GuestSpec, InstanceDriver, Nic, Routed, SwitchPort, testing};
use basalt_model::device::{Gateway, Ipvlan};
use basalt_runtime::{CommandRunner, ExecError, HostRunner, Invocation};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::CloneFlags;

use crate::bed::{FORCE, RootKind, TestBed, launch, sh, text};

pub(crate) async fn ip(args: &str) -> Result<String, ExecError> {
    Ok(HostRunner.run(Invocation::new("ip").args(args.split(' '))).await?.stdout_text())
}

/// Runs `test` on a thread in a network namespace of its own, with or without a `/sys` that shows it.
pub(crate) fn in_netns<F: Future<Output = ()>>(own_sys: bool, test: impl FnOnce() -> F + Send + 'static) {
    let enter = move || -> nix::Result<()> {
        nix::sched::unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS)?;
        let none: Option<&str> = None;
        mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SLAVE, none)?;
        if own_sys {
            let keep = tempfile::tempdir().unwrap();
            let bind = MsFlags::MS_BIND | MsFlags::MS_REC;
            mount(Some("/sys/fs/cgroup"), keep.path(), none, bind, none)?;
            mount(Some("sysfs"), "/sys", Some("sysfs"), MsFlags::empty(), none)?;
            mount(Some(keep.path()), "/sys/fs/cgroup", none, bind, none)?;
            umount2(keep.path(), MntFlags::MNT_DETACH)?;
            if std::fs::exists("/sys/module/apparmor").unwrap() {
                mount(Some("securityfs"), "/sys/kernel/security", Some("securityfs"), MsFlags::empty(), none)?;
            }
        }
        Ok(())
    };
    let run = move || match enter() {
        Ok(()) => tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(test()),
        Err(error) => basalt_facility::skip("lxc_host", &format!("no network namespace: {error}")),
    };
    std::thread::spawn(run).join().unwrap();
}

async fn with_nic() {
    let Some(bed) = TestBed::new() else { return };
    ip("link add br7 up type bridge").await.unwrap();
    let driver = bed.driver();
    let mut guest = bed.guest(RootKind::Mapped);
    guest.nics.push(Nic {
        device: "nic".into(),
        name: "eth5".into(),
        host_interface_name: "vtest7".into(),
        attachment: Attachment::Bridge("br7".into()),
        mac: "00:16:3e:01:02:03".parse().unwrap(),
        mtu: Some(1420),
    });
    let switched = Nic {
        device: "switched".into(),
        name: "eth6".into(),
        host_interface_name: "vtest8".into(),
        // No switch listens there: the guest must start nevertheless.
        attachment: Attachment::UserspaceSwitch(SwitchPort {
            database_socket: bed.directory.path().join("db.sock"),
            bridge: "br-int".into(),
            logical_port: "port".into(),
            external_id_keys: vec!["iface-id"],
        }),
        mac: "00:16:3e:01:02:04".parse().unwrap(),
        mtu: None,
    };
    guest.nics.push(switched);
    launch(&driver, &guest).await;
    let host = ip("link show vtest8").await.unwrap();
    assert!(!host.contains("master") && host.contains(",UP"), "{host}");
    let pid = testing::status(&driver, guest.id).await.pid.unwrap().to_string();
    let features = ["--target", &pid, "--net", "ethtool", "--show-offload", "eth6"];
    let features = HostRunner.run(Invocation::new("nsenter").args(features)).await.unwrap().stdout_text();
    assert!(features.contains("tx-checksumming: off"), "{features}");
    let seen = text(&sh(&driver, guest.id, "cat /sys/class/net/eth5/address /sys/class/net/eth5/mtu").await);
    assert_eq!(seen, "00:16:3e:01:02:03\n1420");
    let host = ip("link show vtest7").await.unwrap();
    assert!(host.contains("master br7") && host.contains("mtu 1500") && host.contains(",UP"), "{host}");
    let others = || async { ip("link show br7").await.unwrap().contains("mtu 1500") };
    assert!(others().await, "others on the bridge keep theirs");
    guest.nics[0].mtu = Some(1410);
    driver.prepare(&guest).await.unwrap();
    assert_eq!(text(&sh(&driver, guest.id, "cat /sys/class/net/eth5/mtu").await), "1410");
    assert!(others().await);
    driver.stop(guest.id, FORCE).await.unwrap();
    assert!(ip("link show vtest7").await.is_err(), "it is gone");
    for start in 2..5 {
        // At once, under the same name.
        driver.start(&GuestSpec { start_number: start, ..guest.clone() }).await.unwrap();
        driver.stop(guest.id, FORCE).await.unwrap();
    }
    driver.destroy(guest.id).await.unwrap();
}

async fn with_routes() {
    let Some(bed) = TestBed::new() else { return };
    ip("link add up0 up type veth peer name up1").await.unwrap();
    ip("address add 192.0.2.1/24 dev up0").await.unwrap();
    let forward = Invocation::new("/bin/sh").args(["-c", "echo 1 > /proc/sys/net/ipv4/ip_forward"]);
    HostRunner.run(forward).await.unwrap();
    let driver = bed.driver();
    let mut guest = bed.guest(RootKind::Mapped);
    let addresses = vec![("192.0.2.9".parse().unwrap(), true)];
    guest.nics.push(Nic {
        device: "nic".into(),
        name: "eth5".into(),
        host_interface_name: "vtest9".into(),
        attachment: Attachment::Routed(Routed { parent: Some("up0".into()), addresses }),
        mac: "00:16:3e:01:02:03".parse().unwrap(),
        mtu: None,
    });
    launch(&driver, &guest).await;
    assert!(ip("neigh show proxy").await.unwrap().contains("192.0.2.9 dev up0"));
    let reached = "busybox ip route; busybox ping -c 1 -W 5 192.0.2.1 >/dev/null && echo reached";
    let seen = text(&sh(&driver, guest.id, reached).await);
    assert!(seen.contains("default via 169.254.0.1 dev eth5") && seen.ends_with("reached"), "{seen}");
    // The kernel forgets for which addresses it answers there.
    ip("link set up0 down").await.unwrap();
    ip("link set up0 up").await.unwrap();
    assert!(!ip("neigh show proxy").await.unwrap().contains("192.0.2.9"));
    testing::status(&driver, guest.id).await;
    assert!(ip("neigh show proxy").await.unwrap().contains("192.0.2.9 dev up0"));
    driver.destroy(guest.id).await.unwrap();
    assert!(!ip("neigh show proxy").await.unwrap().contains("192.0.2.9"));
}

async fn with_a_shared_hardware_address() {
    let Some(bed) = TestBed::new() else { return };
    ip("link add up0 up type veth peer name up1").await.unwrap();
    if let Err(error) = ip("link add probe link up0 type ipvlan mode l3s").await {
        basalt_facility::skip("lxc_host", &format!("no ipvlan: {}", error.stderr()));
        return;
    }
    ip("link delete probe").await.unwrap();
    ip("link set lo up").await.unwrap();
    ip("address add 192.0.2.1/24 dev up0").await.unwrap();
    let forward = Invocation::new("/bin/sh").args(["-c", "echo 1 > /proc/sys/net/ipv4/ip_forward"]);
    HostRunner.run(forward).await.unwrap();
    let nic = |attachment| Nic {
        device: "nic".into(),
        name: "eth5".into(),
        host_interface_name: "vtest9".into(),
        attachment,
        mac: "00:16:3e:01:02:03".parse().unwrap(),
        mtu: None,
    };
    let driver = bed.driver();
    let mut neighbour = bed.guest(RootKind::Mapped);
    let mut guest = bed.guest(RootKind::Mapped);
    neighbour.nics.push(nic(Attachment::Physical("up1".into())));
    launch(&driver, &neighbour).await;
    sh(&driver, neighbour.id, "busybox ip address add 192.0.2.2/24 dev eth5").await;
    let link = "up0".to_owned();
    let gateway = Gateway::Member;
    let shared = Ipvlan { host_interface: link, is_routed: true, ipv4_gateway: gateway, ipv6_gateway: gateway };
    let mut rival = bed.guest(RootKind::Mapped);
    let own = Ipvlan { is_routed: false, ..shared.clone() };
    rival.nics.push(nic(Attachment::Ipvlan(own, Vec::new())));
    guest.nics.push(nic(Attachment::Ipvlan(shared, vec!["192.0.2.9".parse().unwrap()])));
    // As a guest leaves it whose monitor was killed.
    ip("route add 192.0.2.9 dev lo").await.unwrap();
    for start in 1..3 {
        guest.start_number = start;
        launch(&driver, &guest).await;
        assert!(ip("neigh show proxy").await.unwrap().contains("192.0.2.9 dev up0"));
        let reached = "busybox ip route; busybox ping -c 1 -W 5 192.0.2.2 >/dev/null && echo reached";
        let seen = text(&sh(&driver, guest.id, reached).await);
        assert!(seen.contains("default dev eth5") && seen.ends_with("reached"), "{seen}");
        // It would change the mode of both, and cut off the first.
        driver.prepare(&rival).await.unwrap();
        let refused = driver.start(&rival).await.unwrap_err().to_string();
        assert!(refused.contains("mode=l2 does not work while others share up0 with mode=l3s"), "{refused}");
        driver.stop(guest.id, FORCE).await.unwrap();
        assert!(!ip("neigh show proxy").await.unwrap().contains("192.0.2.9"));
        assert!(!ip("route").await.unwrap().contains("192.0.2.9"));
    }
    driver.start(&rival).await.unwrap();
    for id in [rival.id, guest.id, neighbour.id] {
        driver.destroy(id).await.unwrap();
    }
}

#[test]
fn guests_share_a_hardware_address_of_the_host() {
    in_netns(true, with_a_shared_hardware_address);
}

#[test]
fn the_host_routes_to_interfaces_without_a_bridge() {
    in_netns(true, with_routes);
}

#[test]
fn interfaces_join_their_bridge_and_end_with_the_guest() {
    in_netns(true, with_nic);
}

#[test]
fn interfaces_join_their_bridge_when_sys_shows_another_namespace() {
    in_netns(false, with_nic);
}
