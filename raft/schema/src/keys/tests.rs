use super::check::Check;
use super::parse::{Proxy, Span, parse_expiry, parse_listen, parse_networks, parse_proxy, parse_span};
use super::*;
use crate::kind::Kind;
use crate::level::LEVEL_9;

fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

#[test]
fn keys_wait_until_all_members_know_them() {
    let check = |pairs: &[(&str, &str)], level| validate(instance::TABLE, &map(pairs), level);
    let wrong = check(&[("limits.cpu", "2"), ("raw.qemu", "-x")], 2).unwrap_err();
    assert_eq!(wrong.iter().map(|wrong| wrong.key.as_str()).collect::<Vec<_>>(), ["raw.qemu"]);
    assert!(check(&[("raw.qemu", "-x")], LEVEL_9).is_ok());
    assert!(check(&[("raw.qemu", "")], 2).is_ok());
}

#[test]
fn new_values_wait_until_all_members_know_them() {
    let check = |value, level| validate(instance::TABLE, &map(&[("snapshots.schedule", value)]), level);
    for value in ["@startup", "@daily, @startup"] {
        assert!(check(value, 2).is_err() && check(value, LEVEL_9).is_ok(), "{value}");
    }
    assert!(check("@daily", 2).is_ok());
    for value in ["0 6 * * *, 0 18 * * *", "@daily, 0 6 * * *", "0 6 * * MON-FRI", "@HOURLY", "@never"] {
        assert!(check(value, 2).is_err() && check(value, LEVEL_9).is_ok(), "{value}");
    }
}

#[test]
fn snapshots_are_kept_for_some_time() {
    let check = |value, level| validate(instance::TABLE, &map(&[("snapshots.expiry", value)]), level);
    for zero in ["0d", "0M 0H"] {
        assert!(check(zero, 2).is_ok() && check(zero, LEVEL_9).is_err(), "{zero}");
        assert_eq!(instance::SNAPSHOTS_EXPIRY.of(&map(&[("snapshots.expiry", zero)])), Some(Span::default()));
    }
    assert!(check("90S", 2).is_err() && check("90S", LEVEL_9).is_ok());
    assert_eq!(parse_span("90S"), Ok(Span { seconds: 90, ..Span::default() }));
}

#[test]
fn values_are_checked_once_all_members_check_them() {
    let check = |value, level| validate(bridge::TABLE, &map(&[("ipv4.dhcp.expiry", value)]), level);
    for bad in ["soon", "none"] {
        assert!(check(bad, 2).is_ok() && check(bad, LEVEL_9).is_err(), "{bad}");
        assert_eq!(bridge::IPV4_DHCP_EXPIRY.of(&map(&[("ipv4.dhcp.expiry", bad)])), 3600, "as if it were not set");
    }
    for (good, seconds) in [("3600", 3600), ("45m", 2700), ("1h", 3600), ("7d", 604_800), ("infinite", 0xffff_ffff)] {
        assert!(check(good, LEVEL_9).is_ok(), "{good}");
        assert_eq!(bridge::IPV4_DHCP_EXPIRY.of(&map(&[("ipv4.dhcp.expiry", good)])), seconds, "{good}");
    }
}

#[test]
fn instances_refuse_keys_of_the_other_type() {
    let refused = |key: &str, kind: Kind| check_kind(&map(&[(key, "1"), ("limits.cpu", "1")]), kind).err();
    for (key, kind, why) in [
        ("raw.lxc", Kind::VirtualMachine, "is for containers only"),
        ("linux.sysctl.net.ipv4.ip_forward", Kind::VirtualMachine, "is for containers only"),
        ("raw.idmap", Kind::VirtualMachine, "is for containers only"),
        ("security.secureboot", Kind::Container, "is for virtual machines only"),
    ] {
        assert_eq!(refused(key, kind), Some(vec![InvalidKey { key: key.to_owned(), why: why.to_owned() }]));
        assert_eq!(check_kind(&map(&[(key, "")]), kind), Ok(()), "{key} is not set");
    }
    // Accepted on both types, as most of them are by Incus. Programs send the volatile ones back.
    for key in [
        "boot.autostart",
        "cloud-init.user-data",
        "cluster.evacuate",
        "environment.A",
        "limits.disk.priority",
        "limits.memory",
        "security.protection.delete",
        "snapshots.schedule",
        "user.a",
        "volatile.idmap.base",
        "volatile.vsock_id",
    ] {
        assert_eq!([Kind::Container, Kind::VirtualMachine].map(|kind| refused(key, kind)), [None, None], "{key}");
    }
}

#[test]
fn each_key_has_one_row() {
    for object in OBJECTS {
        for entry in object.keys {
            let found = find(object.keys, entry.name).unwrap();
            assert!(std::ptr::eq(found, entry), "{} is found before {}", found.name, entry.name);
        }
    }
}

#[test]
fn defaults_are_values() {
    read_defaults();
}

#[test]
fn timeout_is_in_seconds() {
    let timeout = |text: &str| validate(instance::TABLE, &map(&[("boot.host_shutdown_timeout", text)]), 2);
    assert!(["", "0", "30", "86400"].iter().all(|text| timeout(text).is_ok()));
    for text in ["-1", "86401", "1m", "soon"] {
        let wrong = timeout(text).unwrap_err();
        assert_eq!(wrong[0].key, "boot.host_shutdown_timeout", "{text}");
    }
}

#[test]
fn reports_every_mistake() {
    let wrong = validate(
        instance::TABLE,
        &map(&[("limits.cpu", "x"), ("limits.memory", "1GiB"), ("colour", "red"), ("user.colour", "red")]),
        2,
    )
    .unwrap_err();
    let keys: Vec<&str> = wrong.iter().map(|w| w.key.as_str()).collect();
    assert_eq!(keys, ["colour", "limits.cpu"]);
}

#[test]
fn families_need_a_rest() {
    assert!(validate(instance::TABLE, &map(&[("user.", "x")]), 2).is_err());
    assert!(validate(instance::TABLE, &map(&[("environment.A", "x")]), 2).is_ok());
    assert!(validate(instance::TABLE, &map(&[("linux.sysctl.net.a\nb", "1")]), 2).is_err());
}

#[test]
fn limits_of_the_kernel() {
    for good in ["0", "1024", "unlimited", "1024:4096", "0:unlimited", "unlimited:unlimited"] {
        assert!(Check::Rlimit.accepts(good).is_ok(), "{good}");
    }
    for bad in ["", "-1", "a", "1:", ":1", "2:1", "unlimited:1", "1:2:3", "1 "] {
        assert!(Check::Rlimit.accepts(bad).is_err(), "{bad}");
    }
}

#[test]
fn numbers_and_ranges() {
    assert!(Check::Number(3, 5).accepts("4").is_ok());
    for bad in ["2", "6", "-1", "x", "99999999999999999999999"] {
        assert!(Check::Number(3, 5).accepts(bad).is_err(), "{bad}");
    }
    assert!(Check::Ranges4.accepts("10.0.0.2-10.0.0.9,10.0.0.20-10.0.0.30").is_ok());
    assert!(Check::Ranges4.accepts("10.0.0.9-10.0.0.2").is_err());
    assert_eq!(parse_expiry("3H"), Ok(10_800));
    assert_eq!(parse_span("3d 2m"), Ok(Span { days: 3, months: 2, ..Span::default() }));
    for bad in ["", "3", "d", "3d 2d", "3x", "-1d", "10001y"] {
        assert!(Check::Span.accepts(bad).is_err(), "{bad}");
    }
    for (text, address) in [
        (":5353", "[::]:5353"),
        ("192.0.2.1", "192.0.2.1:53"),
        ("192.0.2.1:5353", "192.0.2.1:5353"),
        ("2001:db8::1", "[2001:db8::1]:53"),
        ("[2001:db8::1]", "[2001:db8::1]:53"),
        ("[2001:db8::1]:5353", "[2001:db8::1]:5353"),
    ] {
        assert_eq!(parse_listen(text, 53).map(|a| a.to_string()).as_deref(), Ok(address));
    }
    for bad in ["", ":", ":0", "192.0.2.1:0", "192.0.2.1:65536", "ns.example.org:53", "[192.0.2.1]"] {
        assert!(Check::Listen.accepts(bad).is_err(), "{bad}");
    }
    let proxy = |host: &str, port, login: Option<&str>| {
        Ok(Proxy { host: host.to_owned(), port, login: login.map(str::to_owned) })
    };
    assert_eq!(parse_proxy("proxy"), proxy("proxy", 80, None));
    assert_eq!(parse_proxy("http://me:a%40b@[2001:db8::1]:3128/"), proxy("2001:db8::1", 3128, Some("me:a@b")));
    assert!(Check::Domains.accepts("ns1.example.org., ns2.example.org").is_ok());
    assert!(Check::Domains.accepts("ns1.example.org,,ns2.example.org").is_err());
    assert_eq!(parse_networks("127.0.0.0/8, fe80::/10").map(|n| n.len()), Ok(2));
    assert!(parse_networks("127.0.0.1-127.0.0.9").is_err());
}
