//! Devices as users write them.

mod disks;
mod volumes;

use basalt_schema::engine::Engine;
use basalt_schema::id::PoolName;
use basalt_schema::level::LEVEL_9;

use super::*;

/// Builds the properties of a device.
pub(crate) fn map(pairs: &[(&str, &str)]) -> Properties {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

const ROOT: &[(&str, &str)] = &[("type", "disk"), ("path", "/"), ("pool", "default"), ("size", "10GiB")];
const MOUNT: &[(&str, &str)] = &[("type", "disk"), ("path", "/mnt"), ("source", "/srv")];
const DRIVE: &[(&str, &str)] = &[("type", "disk"), ("source", "/dev/sdb"), ("readonly", "true")];
const VOLUME: &[(&str, &str)] = &[("type", "disk"), ("path", "/mnt"), ("pool", "p"), ("source", "old data/a/b")];
const NIC: &[(&str, &str)] = &[("type", "nic"), ("network", "br0"), ("security.acls", "web,dns")];
const SERIAL: &[(&str, &str)] = &[("type", "unix-char"), ("source", "/dev/ttyS0"), ("gid", "20")];
const PROXY: &[(&str, &str)] = &[("type", "proxy"), ("listen", "tcp:[::]:80"), ("connect", "tcp:127.0.0.1:8080")];
const TRANSLATED: &[(&str, &str)] =
    &[("type", "proxy"), ("listen", "tcp:192.0.2.1:80"), ("connect", "tcp:10.0.0.5:80"), ("nat", "true")];
/// As users of Incus write it.
const TPM: &[(&str, &str)] = &[("type", "tpm"), ("path", "/dev/tpm0")];
const BRIDGED: &[(&str, &str)] = &[("type", "nic"), ("nictype", "bridged"), ("parent", "br7")];
const P2P: &[(&str, &str)] = &[("type", "nic"), ("nictype", "p2p"), ("mtu", "1400"), ("user.a", "b")];
const MACVLAN: &[(&str, &str)] = &[("type", "nic"), ("nictype", "macvlan"), ("parent", "eth0"), ("name", "eth1")];
const PHYSICAL: &[(&str, &str)] = &[("type", "nic"), ("nictype", "physical"), ("parent", "eth0")];
const ROUTED: &[(&str, &str)] =
    &[("type", "nic"), ("nictype", "routed"), ("ipv4.address", "192.0.2.5"), ("ipv6.gateway", "none")];

fn validate(properties: &Properties, level: u32) -> Result<Device, InvalidKey> {
    super::validate(properties, None, level)
}

#[test]
fn reads_each_type() {
    let read = |pairs| parse(&map(pairs)).unwrap();
    assert_eq!(read(ROOT), Device::Root(Root { pool: PoolName::new("default").unwrap(), size: Some(10 << 30) }));
    let options = MountOptions::default();
    let mount = Mount { source: "/srv".into(), path: "/mnt".into(), readonly: false, options, required: true };
    assert_eq!(read(MOUNT), Device::Mount(mount.clone()));
    let optional =
        [("type", "disk"), ("path", "/mnt"), ("source", "/srv"), ("required", "no"), ("propagation", "slave")];
    let options = MountOptions { propagation: Some("slave"), ..MountOptions::default() };
    assert_eq!(parse(&map(&optional)).unwrap(), Device::Mount(Mount { options, required: false, ..mount }));
    assert_eq!(read(DRIVE), Device::Drive(Drive { source: "/dev/sdb".into(), readonly: true, required: true }));
    assert!(read(NIC).nic().is_some() && read(BRIDGED).nic().is_some());
    let serial = DeviceFile {
        kind: FileKind::Character,
        source: "/dev/ttyS0".into(),
        path: "/dev/ttyS0".into(),
        major_minor: None,
        uid: 0,
        gid: 20,
        mode: 0o660,
        required: true,
    };
    assert_eq!(read(SERIAL), Device::Unix(serial.clone()));
    let disk = DeviceFile {
        kind: FileKind::Block,
        source: "/dev/x".into(),
        path: "/dev/x".into(),
        major_minor: Some((8, 16)),
        gid: 0,
        mode: 0o600,
        ..serial
    };
    assert_eq!(
        read(&[("type", "unix-block"), ("path", "/dev/x"), ("major", "8"), ("minor", "16"), ("mode", "0600")]),
        Device::Unix(disk)
    );
    let proxy = Proxy {
        listening_side: Side::Member,
        listen: "tcp:[::]:80".parse().unwrap(),
        connect: "tcp:127.0.0.1:8080".parse().unwrap(),
        uid: 0,
        gid: 0,
        mode: 0o644,
        connect_uid_gid: (None, None),
        uses_proxy_protocol: false,
        nat: false,
    };
    assert_eq!(read(PROXY), Device::Proxy(proxy));
    assert_eq!(read(&[("type", "none"), ("anything", "goes")]), Device::None);
}

#[test]
fn names_the_key_at_fault() {
    let key = |pairs: &[(&str, &str)]| parse(&map(pairs)).unwrap_err().key;
    assert_eq!(key(&[("path", "/")]), "type");
    assert_eq!(key(&[("type", "infiniband")]), "type");
    assert_eq!(key(&[("type", "disk")]), "path");
    assert_eq!(key(&[("type", "disk"), ("path", "/")]), "pool");
    assert_eq!(key(&[("type", "disk"), ("path", "/a/../b"), ("source", "/x")]), "path");
    assert_eq!(key(&[("type", "disk"), ("source", "/x/../y")]), "source");
    assert_eq!(key(&[("type", "disk"), ("path", "/"), ("pool", "p"), ("propagation", "private")]), "propagation");
    assert_eq!(key(&[("type", "disk"), ("source", "/dev/sdb"), ("propagation", "private")]), "propagation");
    assert_eq!(key(&[("type", "disk"), ("path", "/"), ("pool", "p"), ("colour", "red")]), "colour");
    assert_eq!(key(&[("type", "nic"), ("nictype", "token-ring"), ("parent", "eth0")]), "nictype");
    assert_eq!(key(&[("type", "nic"), ("nictype", "macvlan")]), "parent");
    assert_eq!(key(&[PHYSICAL, &[("hwaddr", "00:16:3e:00:00:01")]].concat()), "hwaddr");
    assert_eq!(key(&[("type", "nic"), ("network", "br0"), ("hwaddr", "zz")]), "hwaddr");
    assert_eq!(key(&[("type", "nic"), ("network", "br0"), ("mtu", "575")]), "mtu");
    let proxy = |pairs: &[(&str, &str)]| key(&[PROXY, pairs].concat());
    assert_eq!(key(&[("type", "proxy")]), "listen");
    assert_eq!(proxy(&[("connect", "udp:127.0.0.1:53")]), "connect");
    assert_eq!(proxy(&[("mode", "0600")]), "mode");
    assert_eq!(proxy(&[("connect", "unix:/run/web"), ("proxy_protocol", "true")]), "proxy_protocol");
    assert_eq!(key(&[("type", "unix-char")]), "source");
    assert_eq!(key(&[("type", "unix-char"), ("source", "dev/null")]), "source");
    let outside = map(&[("type", "unix-char"), ("source", "/srv/tty")]);
    assert_eq!([LEVEL_9, LEVEL_10].map(|level| validate(&outside, level).is_ok()), [false, true]);
    assert_eq!(key(&[("type", "unix-char"), ("source", "/dev/../etc")]), "source");
    assert_eq!(key(&[("type", "unix-char"), ("source", "/dev/null"), ("path", "null")]), "path");
    assert_eq!(key(&[("type", "unix-block"), ("path", "/dev/x"), ("major", "8")]), "minor");
}

#[test]
fn lists_what_it_refers_to() {
    let answered = [ROUTED, &[("parent", "eth0")]].concat();
    let [at_address, at_path] = ["tcp:192.0.2.1:80", "unix:/run/web"]
        .map(|listen| [("type", "proxy"), ("listen", listen), ("connect", "tcp:127.0.0.1:80")]);
    let reported = |pairs| {
        let device = parse(&map(pairs)).unwrap();
        device.references().iter().map(|r| (r.to_string(), r.is_member_local())).collect::<Vec<_>>()
    };
    assert_eq!(reported(ROOT), [("storage pool default".to_owned(), false)]);
    assert_eq!(reported(MOUNT), [("path /srv".to_owned(), true)]);
    assert_eq!(reported(DRIVE), [("path /dev/sdb".to_owned(), true)]);
    assert_eq!(reported(SERIAL), [("path /dev/ttyS0".to_owned(), true)]);
    let volume = ["storage pool p", "storage volume old data in pool p"];
    assert_eq!(reported(VOLUME), volume.map(|text| (text.to_owned(), false)));
    assert_eq!(
        reported(NIC),
        ["network br0", "network ACL web", "network ACL dns"].map(|text| (text.to_owned(), false))
    );
    assert_eq!(reported(BRIDGED), [("bridge br7".to_owned(), true)]);
    assert_eq!(reported(P2P), [("the member's own network".to_owned(), true)]);
    assert_eq!(reported(ROUTED), [("the member's own network".to_owned(), true)]);
    assert!(reported(PROXY).is_empty(), "it listens at all addresses");
    let inside = [PROXY, &[("bind", "instance")]].concat();
    for proxy in [&at_address[..], &at_path, &inside] {
        assert_eq!(reported(proxy), [("the member's own network".to_owned(), true)]);
    }
    for device in [MACVLAN, PHYSICAL, &answered] {
        assert_eq!(reported(device), [("interface eth0".to_owned(), true)]);
    }
    assert!(reported(&[("type", "none")]).is_empty());
}

#[test]
fn devices_wait_until_all_members_know_them() {
    let overruled = [BRIDGED, &[("security.mac_filtering", "false"), ("security.ipv4_filtering", "true")]].concat();
    for (pairs, level) in [
        (ROOT, 0),
        (MOUNT, 0),
        (BRIDGED, 0),
        (NIC, 2),
        (DRIVE, LEVEL_9),
        (SERIAL, LEVEL_9),
        (PROXY, LEVEL_9),
        (&overruled[..], LEVEL_9),
        (VOLUME, LEVEL_9),
        (TPM, LEVEL_9),
    ] {
        let device = map(pairs);
        assert_eq!(required_feature_level(&BTreeMap::from([("d".to_owned(), device.clone())])), level, "{pairs:?}");
        assert!(validate(&device, level).is_ok(), "{pairs:?}");
        assert!(level == 0 || validate(&device, level - 1).is_err(), "{pairs:?}");
    }
}

/// The release that announces level 2 requires it for these keys, and proposes accordingly.
#[test]
fn keys_of_level_2() {
    for entry in keys::nic::TABLE.iter().filter(|entry| entry.since_level <= 2) {
        let new = ["limits.", "security.", "ipv4.routes", "ipv6.routes"].iter().any(|p| entry.name.starts_with(p));
        assert_eq!(entry.since_level, if new { 2 } else { 0 }, "{}", entry.name);
    }
}

#[test]
fn engines_refuse_what_they_cannot_do() {
    let key = |pairs, engine| parse(&map(pairs)).unwrap().check_engine(engine).err().map(|wrong| wrong.key);
    for engine in Engine::ALL {
        assert!([ROOT, NIC, BRIDGED, P2P].iter().all(|pairs| key(pairs, engine).is_none()));
    }
    assert_eq!((key(MOUNT, Engine::Lxc), key(MOUNT, Engine::Qemu)), (None, None));
    assert_eq!((key(DRIVE, Engine::Lxc), key(DRIVE, Engine::Qemu)), (Some("path".into()), None));
    for device in [MACVLAN, PHYSICAL, ROUTED] {
        assert_eq!((key(device, Engine::Lxc), key(device, Engine::Qemu)), (None, Some("nictype".into())));
    }
    assert_eq!((key(SERIAL, Engine::Lxc), key(SERIAL, Engine::Qemu)), (None, Some("type".into())));
    assert_eq!((key(PROXY, Engine::Lxc), key(PROXY, Engine::Qemu)), (None, Some("nat".into())));
    assert!(Engine::ALL.into_iter().all(|engine| key(TRANSLATED, engine).is_none()));
}

#[test]
fn ports_of_a_proxy_lead_to_one_port_or_to_as_many() {
    let proxy = |listen, connect| parse(&map(&[("type", "proxy"), ("listen", listen), ("connect", connect)]));
    let routes = |listen, connect| {
        let Ok(Device::Proxy(proxy)) = proxy(listen, connect) else { panic!("{listen} leads to {connect}") };
        proxy.socket_pairs().iter().map(|(from, to)| format!("{from} {to}")).collect::<Vec<_>>()
    };
    assert_eq!(
        routes("tcp:0.0.0.0:80,90-91", "tcp:127.0.0.1:8000-8002"),
        ["tcp:0.0.0.0:80 tcp:127.0.0.1:8000", "tcp:0.0.0.0:90 tcp:127.0.0.1:8001", "tcp:0.0.0.0:91 tcp:127.0.0.1:8002",]
    );
    assert_eq!(
        routes("tcp:0.0.0.0:80,443", "unix:/run/web"),
        ["tcp:0.0.0.0:80 unix:/run/web", "tcp:0.0.0.0:443 unix:/run/web"]
    );
    assert_eq!(routes("udp:[::]:1-1000", "udp:127.0.0.1:53").len(), 1000);
    for (listen, connect, key) in [
        ("tcp:0.0.0.0:80-89", "tcp:127.0.0.1:80-90", "connect"),
        ("tcp:0.0.0.0:80-89", "tcp:127.0.0.1:80,81", "connect"),
        ("unix:/run/web", "tcp:127.0.0.1:80,81", "connect"),
        ("tcp:0.0.0.0:80-90,85", "tcp:127.0.0.1:80", "listen"),
        ("tcp:0.0.0.0:1-1001", "tcp:127.0.0.1:80", "listen"),
    ] {
        assert_eq!(proxy(listen, connect).unwrap_err().key, key, "{listen} {connect}");
    }
}

#[test]
fn a_firewall_leads_only_from_an_address_to_an_address() {
    let verdict = |key: &str, value: &str| {
        let mut device = map(TRANSLATED);
        device.insert(key.to_owned(), value.to_owned());
        parse(&device).err().map(|wrong| wrong.key)
    };
    assert_eq!(verdict("bind", "host"), None);
    assert_eq!(verdict("connect", "tcp:0.0.0.0:80"), None, "the first fixed address");
    for (key, value) in [
        ("bind", "instance"),
        ("listen", "tcp:0.0.0.0:80"),
        ("listen", "tcp:127.0.0.1:80"),
        ("listen", "unix:/run/web"),
        ("connect", "unix:/run/web"),
        ("connect", "tcp:[fd42::5]:80"),
        ("connect", "udp:10.0.0.5:80"),
        ("proxy_protocol", "true"),
        ("security.uid", "1000"),
    ] {
        assert_eq!(verdict(key, value).as_deref(), Some(key), "{value}");
    }
}

#[test]
fn many_ports_need_simple_rules() {
    let verdict = |ports: &str, to: &str, nat: &str| {
        let listen = format!("udp:192.0.2.1:{ports}");
        let connect = format!("udp:10.0.0.5:{to}");
        let mut device = map(TRANSLATED);
        device.extend(map(&[("listen", &*listen), ("connect", &*connect), ("nat", nat)]));
        parse(&device).map(drop).map_err(|wrong| wrong.key)
    };
    assert_eq!(verdict("10000-20000", "10000-20000", "true"), Ok(()));
    assert_eq!(verdict("10000-20000", "5000", "true"), Ok(()));
    assert_eq!(verdict("10000-20000", "20000-30000", "true"), Err("listen".into()));
    assert_eq!(verdict("10000-20000", "10000-20000", "false"), Err("listen".into()));
}

#[test]
fn settings_of_older_processes_are_read() {
    let stored = r#"{"listen":{"Tcp":"[::]:80"},"connect":{"Tcp":"127.0.0.1:8080"},"uid":0,"gid":0,"mode":420,
        "tells_client":false}"#;
    let Ok(Device::Proxy(proxy)) = parse(&map(PROXY)) else { panic!("it is a proxy") };
    assert_eq!(serde_json::from_str::<Proxy>(stored).unwrap(), proxy);
}

#[test]
fn either_side_of_a_container_listens() {
    let side = |word| match parse(&map(&[PROXY, &[("bind", word)]].concat())) {
        Ok(Device::Proxy(proxy)) => Some(proxy.listening_side),
        Ok(_) | Err(_) => None,
    };
    assert_eq!((side(""), side("host")), (Some(Side::Member), Some(Side::Member)));
    for word in ["instance", "guest", "container"] {
        assert_eq!(side(word), Some(Side::Instance), "{word}");
    }
    assert_eq!(side("server"), None);
}

#[test]
fn an_invalid_stored_readonly_protects_the_source() {
    for (value, readonly) in [("true", true), ("ture", true), ("true ", true), ("false", false), ("", false)] {
        let device = [MOUNT, &[("readonly", value)]].concat();
        let Device::Mount(mount) = parse(&map(&device)).unwrap() else { panic!("{value:?}: it is a mount") };
        assert_eq!(mount.readonly, readonly, "{value:?}");
    }
}

#[test]
fn only_the_root_disk_has_a_size() {
    for pairs in [MOUNT, DRIVE] {
        let device = map(&[pairs, &[("size", "1GiB")]].concat());
        assert!(parse(&device).is_ok(), "what is stored stays readable");
        assert_eq!(validate(&device, LEVEL_9).unwrap_err().key, "size");
    }
    let memory = ("size.state", "2GiB");
    assert_eq!(validate(&map(&[DRIVE, &[memory]].concat()), LEVEL_9).unwrap_err().key, "size.state");
    assert!(validate(&map(&[ROOT, &[memory]].concat()), LEVEL_9).is_ok());
    assert!(validate(&map(ROOT), LEVEL_9).is_ok());
    assert!(
        validate(&map(&[MOUNT, &[("size", "1GiB")]].concat()), 2).is_ok(),
        "members of an earlier release accept it"
    );
}

#[test]
fn disks_leave_the_container_its_own_mounts() {
    let proc = map(&[("type", "disk"), ("path", "/proc"), ("source", "/srv")]);
    assert!(parse(&proc).is_ok(), "what is stored stays readable");
    assert_eq!(validate(&proc, LEVEL_9).unwrap_err().key, "path");
    assert!(validate(&proc, 2).is_ok(), "members of an earlier release accept it");
    let second = map(&[("type", "disk"), ("path", "/"), ("source", "/srv")]);
    assert_eq!(parse(&second).unwrap_err().key, "path");
}

#[test]
fn what_was_stored_may_stay_when_another_key_changes() {
    let stored = [("type", "disk"), ("path", "/proc/a"), ("source", "/srv\n"), ("size", "1GiB"), ("readonly", "ture")];
    let stored = map(&stored);
    let change = |key: &str, value: &str| {
        let mut changed = stored.clone();
        changed.insert(key.to_owned(), value.to_owned());
        super::validate(&changed, Some(&stored), LEVEL_9).map(drop).map_err(|wrong| wrong.key)
    };
    for (key, value) in [("user.a", "b"), ("required", "false"), ("readonly", "true"), ("path", "/mnt")] {
        assert_eq!(change(key, value), Ok(()), "{key}");
    }
    for (key, value) in [("path", "/proc/b"), ("source", "/srv\r"), ("size", "2GiB"), ("readonly", "flase")] {
        assert_eq!(change(key, value), Err(key.to_owned()), "{value:?}");
    }
}

#[test]
fn interfaces_refuse_keys_that_do_nothing_for_them() {
    let key = |base: &[(&str, &str)], (key, value): (&str, &str)| {
        let wrong = parse(&map(&[base, &[(key, value)]].concat())).unwrap_err();
        assert!(wrong.why.contains("nictype"), "{wrong}");
        wrong.key
    };
    for pair in [
        ("parent", "eth0"),
        ("ipv4.address", "192.0.2.5"),
        ("security.mac_filtering", "true"),
        ("security.acls", "web"),
    ] {
        assert_eq!(key(P2P, pair), pair.0);
        if pair.0 != "parent" {
            assert_eq!((key(MACVLAN, pair).as_str(), key(PHYSICAL, pair).as_str()), (pair.0, pair.0));
        }
    }
}

#[test]
fn only_vms_have_a_tpm() {
    let tpm = parse(&map(TPM)).unwrap();
    assert!(tpm.references().is_empty() && tpm.check_engine(Engine::Qemu).is_ok());
    assert_eq!(tpm.check_engine(Engine::Lxc).unwrap_err().key, "type");
    assert_eq!(parse(&map(&[TPM, &[("source", "/dev/tpm0")]].concat())).unwrap_err().key, "source");
}

#[test]
fn only_interfaces_of_vms_are_on_a_bus() {
    let usb = |base: &[(&str, &str)]| map(&[base, &[("io.bus", "usb")]].concat());
    for base in [NIC, BRIDGED, P2P] {
        assert!(parse(&usb(base)).is_ok() && NicBus::of(&usb(base)) == NicBus::Usb);
        assert_eq!(NicBus::of(&map(base)), NicBus::Virtio);
    }
    assert_eq!(parse(&usb(MACVLAN)).unwrap_err().key, "io.bus");
    assert_eq!(NicBus::of(&usb(DRIVE)), NicBus::Virtio);
}

#[test]
fn hardware_for_old_systems_waits_until_all_members_know_it() {
    for (base, bus) in [(ROOT, "sata"), (NIC, "e1000"), (NIC, "e1000e")] {
        let device = map(&[base, &[("io.bus", bus)]].concat());
        assert_eq!(validate(&device, 2).unwrap_err().key, "io.bus");
        assert!(validate(&device, LEVEL_9).is_ok());
        assert_eq!(required_feature_level(&[("a".to_owned(), device)].into()), LEVEL_9);
    }
}

#[test]
fn new_kinds_of_interfaces_wait_until_all_members_know_them() {
    for device in [P2P, MACVLAN, PHYSICAL, ROUTED] {
        assert!(validate(&map(device), 2).is_err(), "{device:?}");
        assert!(validate(&map(device), LEVEL_9).is_ok());
    }
    assert!(validate(&map(BRIDGED), 2).is_ok());
    let limit = ("limits.max", "1Gbit");
    for (base, more) in [(P2P, limit), (ROUTED, limit), (MACVLAN, ("vlan", "5")), (NIC, ("ipv6.address", "none"))] {
        let device = map(&[base, &[more]].concat());
        assert!(validate(&device, LEVEL_9).is_err() && validate(&device, LEVEL_10).is_ok(), "{device:?}");
    }
}

#[test]
fn routed_interfaces_lead_out_unless_configured_otherwise() {
    let Device::Nic(nic) = parse(&map(ROUTED)).unwrap() else { panic!("it is an interface") };
    assert_eq!(
        nic.parent,
        Parent::Routed(Routed { parent: None, is_ipv4_default_route: true, is_ipv6_default_route: false })
    );
    let key = |base: &[(&str, &str)], more: (&str, &str)| parse(&map(&[base, &[more]].concat())).unwrap_err().key;
    assert_eq!(key(MACVLAN, ("limits.max", "1Gbit")), "limits.max");
    assert_eq!(key(ROUTED, ("ipv4.address", "none")), "ipv4.address");
    assert_eq!(key(ROUTED, ("ipv4.gateway", "192.0.2.1")), "ipv4.gateway");
    assert_eq!(
        (key(NIC, ("ipv4.gateway", "none")), key(BRIDGED, ("ipv6.gateway", "none"))),
        ("ipv4.gateway".into(), "ipv6.gateway".into())
    );
}

#[test]
fn ports_of_bridges_have_vlans() {
    let with = |base: &[(&str, &str)]| map(&[base, &[("vlan", "5")]].concat());
    for other in [NIC, PHYSICAL, ROUTED, P2P] {
        assert_eq!(parse(&with(other)).unwrap_err().key, "vlan");
    }
    let shared = parse(&with(MACVLAN)).unwrap();
    assert_eq!(shared.nic().unwrap().host_vlan_interface(), Some(("eth0.5", "eth0", 5)));
    assert_eq!(shared.references(), [Reference::Interface("eth0.5")], "a restricted project needs that VLAN");
    let port = parse(&with(BRIDGED)).unwrap();
    assert_eq!(port.nic().unwrap().vlans.untagged, Some(5));
    assert!(port.check_engine(Engine::Lxc).is_ok());
    assert!(port.check_engine(Engine::Qemu).is_ok());
    assert_eq!(validate(&with(BRIDGED), 2).unwrap_err().key, "vlan");
}
