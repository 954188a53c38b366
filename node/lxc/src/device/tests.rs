//! Configs, and the devices in them.

use basalt_driver::Limits;
use basalt_driver::host::cgroup::samples::unified;
use basalt_driver::host::cgroup::start_settings;

use super::*;
use crate::config::mtu;

const CONFIG: &str = r"lxc.uts.name = c1
lxc.net.0.type = veth
lxc.net.0.flags = up
lxc.net.0.link = br0
lxc.net.0.veth.pair = bst1
lxc.net.0.name = eth0
lxc.net.0.hwaddr = 00:16:3e:00:00:01
lxc.hook.start-host = /bin/sh -c 'register' #
lxc.net.1.type = veth
lxc.net.1.flags = up
lxc.net.1.script.up = /sbin/ip link set dev bst2 master br1 #
lxc.net.1.veth.pair = bst2
lxc.net.1.name = eth1
lxc.net.1.hwaddr = 00:16:3e:00:00:02
lxc.net.1.mtu = 1400
lxc.mount.entry = /dev/fuse dev/fuse none bind,create=file,optional 0 0
lxc.mount.entry = /srv/my\040data mnt/my\040data none rbind,create=dir,ro 0 0
lxc.mount.entry = /srv/a\134040 a none rbind,create=file 0 0
# raw.lxc
lxc.net.1.link = br9
";

fn entries(config: &str) -> Vec<DeviceEntry> {
    ConfigParts::parse(config).devices
}

/// A config with nothing but these devices.
fn text_of(devices: Vec<DeviceEntry>) -> String {
    let mut parts = ConfigParts::parse("");
    parts.devices = devices;
    parts.to_config_text()
}

#[test]
fn devices_are_read_from_the_config() {
    let first = Interface {
        host_interface_name: "bst1".into(),
        name: "eth0".into(),
        mac: "00:16:3e:00:00:01".into(),
        link: Some("br0".into()),
        ..Interface::default()
    };
    let second = Interface {
        host_interface_name: "bst2".into(),
        name: "eth1".into(),
        mac: "00:16:3e:00:00:02".into(),
        mtu: Some("1400".into()),
        link: Some("br1".into()),
        switch_hook: Some("/bin/sh -c 'register' #".into()),
        ..Interface::default()
    };
    let disk = |source: &str, path: &str, readonly| {
        let source = source.into();
        let path = path.into();
        Device::Disk(Disk { source, path, readonly, propagation: None, is_id_mapped: false })
    };
    let disks = [disk("/srv/my data", "/mnt/my data", true), disk(r"/srv/a\040", "/a", false)];
    let all: Vec<_> = [Device::Interface(first), Device::Interface(second)].into_iter().chain(disks).collect();
    assert_eq!(parse_devices(CONFIG), all);
    assert!(parse_devices("lxc.net.0.type = empty\n").is_empty());
}

#[test]
fn an_interface_that_shares_one_of_the_host_is_read() {
    let config = "lxc.net.0.type = macvlan\nlxc.net.0.flags = up\nlxc.net.0.macvlan.mode = bridge\n\
                  lxc.net.0.link = up0\nlxc.net.0.name = eth0\nlxc.net.0.hwaddr = 00:16:3e:00:00:01\n";
    let name = "eth0".into();
    let mac = "00:16:3e:00:00:01".into();
    let link = Some("up0".into());
    let shared = Interface { kind: InterfaceKind::Macvlan, name, mac, link, ..Interface::default() };
    assert_eq!(parse_devices(config), [Device::Interface(shared)]);
}

#[test]
fn interfaces_that_only_lxc_sets_up_wait_for_the_next_start() {
    let config = "lxc.net.0.type = phys\nlxc.net.0.flags = up\nlxc.net.0.link = up0\nlxc.net.0.name = eth0\n";
    let moved = entries(config);
    let shared = entries(&config.replace("phys", "macvlan"));
    assert_eq!(removed_and_added(&moved, &shared), (vec![&moved[0]], vec![&shared[0]]));
    assert!(moved[0].device.needs_restart() && !shared[0].device.needs_restart());
    assert!(parse_devices(CONFIG).iter().all(|device| !device.needs_restart()));
    let routed = "lxc.net.0.type = veth\nlxc.net.0.veth.mode = router\nlxc.net.0.ipv4.address = 192.0.2.5/32\n";
    let other = entries(&routed.replace("2.5", "2.6"));
    let routed = entries(routed);
    assert!(routed[0].device.needs_restart());
    assert_eq!(removed_and_added(&routed, &other), (vec![&routed[0]], vec![&other[0]]));
    let shared = "lxc.net.0.type = ipvlan\nlxc.net.0.ipvlan.mode = l3s\nlxc.net.0.link = up0\n\
                  lxc.net.0.ipv4.address = 192.0.2.5/32\nlxc.net.0.l2proxy = 1\nlxc.net.0.name = eth0\n";
    let shared = parse_devices(shared);
    let [Device::Interface(interface)] = &shared[..] else { panic!("{shared:?}") };
    assert!(shared[0].needs_restart() && !interface.is_bridged());
    assert_eq!(interface.proxied_addresses(), ["192.0.2.5".parse::<IpAddr>().unwrap()]);
}

#[test]
fn a_privileged_container_gains_and_loses_rules() {
    let one = entries("lxc.cgroup2.devices.allow = c 1:3 rwm\n");
    let two = entries("lxc.cgroup2.devices.allow = c 1:3 rwm\nlxc.cgroup2.devices.allow = b 8:16 rwm\n");
    assert_eq!(two[1].device, Device::CgroupRule("b 8:16 rwm".into()));
    assert_eq!(removed_and_added(&one, &two), (vec![], vec![&two[1]]));
    assert_eq!(removed_and_added(&two, &one), (vec![&two[1]], vec![]));
    let unprivileged = entries("lxc.net.0.type = empty\n");
    assert_eq!(removed_and_added(&two, &unprivileged), (vec![], vec![]), "until it restarts");
    assert_eq!(removed_and_added(&unprivileged, &two), (vec![], vec![]));
}

#[test]
fn the_position_of_an_interface_does_not_matter() {
    let current = entries(CONFIG);
    let moved = entries(&CONFIG.replace("net.0.", "net.7."));
    assert_eq!(removed_and_added(&current, &moved), (vec![], vec![]));
    let changed = entries(&CONFIG.replace("link = br0", "link = br5"));
    assert_eq!(removed_and_added(&current, &changed), (vec![&current[0]], vec![&changed[0]]));
}

#[test]
fn an_interface_stays_when_only_the_host_changes() {
    let logical = CONFIG.replace("lxc.net.1.script.up", "lxc.net.1.script.down");
    let current = entries(&logical);
    let text = |from: &str, to: &str| entries(&logical.replace(from, to));
    for same in [text("mtu = 1400", "mtu = 1442"), text("lxc.hook.start-host", "lxc.hook.start")] {
        assert_ne!(current, same);
        assert_eq!(removed_and_added(&current, &same), (vec![], vec![]));
        assert_eq!(removed_and_added(&same, &current), (vec![], vec![]));
    }
    for other in [text("'register'", "'register elsewhere'"), text("00:02", "00:03"), text("bst2", "bst3")] {
        assert_eq!(removed_and_added(&current, &other), (vec![&current[1]], vec![&other[1]]));
    }
    let loose = "lxc.net.0.type = veth\nlxc.net.0.veth.mode = bridge\nlxc.net.0.mtu = 1400\n";
    let smaller = entries(&loose.replace("1400", "1300"));
    let loose = entries(loose);
    assert_eq!(removed_and_added(&loose, &smaller).1, [&smaller[0]], "the user has set this one, too");
    let bridged = entries(&CONFIG.replace("mtu = 1400", "mtu = 1300"));
    assert_eq!(removed_and_added(&entries(CONFIG), &bridged).1, [&bridged[1]], "the user has set this one");
}

#[test]
fn an_interface_stays_when_a_hook_sets_its_mtu() {
    let config = "lxc.net.0.type = veth\nlxc.net.0.link = br0\nlxc.net.0.name = eth0\n";
    let hooked = |mtu| entries(&format!("lxc.hook.start-host = {}\n{config}", mtu::hook_command("bst1", "eth0", mtu)));
    let before = entries(&format!("{config}lxc.net.0.mtu = 1400\n"));
    assert_eq!(removed_and_added(&before, &hooked(1400)), (vec![], vec![]));
    assert_eq!(removed_and_added(&before, &hooked(1300)).1.len(), 1);
}

#[test]
fn propagation_is_part_of_a_disk() {
    let disk = |option: &str| parse_devices(&format!("lxc.mount.entry = /srv mnt none rbind,create=dir{option} 0 0"));
    let shared = disk(",rshared");
    let private = disk(",ro,private");
    let flags = |disk: &[Device]| match disk {
        [Device::Disk(disk)] => (disk.readonly, disk.propagation),
        other => panic!("{other:?}"),
    };
    assert_eq!(flags(&shared), (false, Some(MsFlags::MS_SHARED | MsFlags::MS_REC)));
    assert_eq!(flags(&private), (true, Some(MsFlags::MS_PRIVATE)));
    assert_eq!(flags(&disk(",ro")), (true, None));
    assert!(!shared[0].is_same(&private[0]));
    assert!(!disk(",idmap=container")[0].is_same(&disk("")[0]), "its files have other owners");
}

/// The line for a disk of this name, source, path and option.
fn disk_line(name: &str, source: &str, path: &str, option: &str) -> String {
    format!("# device = {name}\nlxc.mount.entry = {source} {path} none rbind,create=dir{option} 0 0\n")
}

#[test]
fn disks_below_a_changed_one_are_mounted_again() {
    let [a, below, beside] = ["a", "a/b", "ab"].map(|path| disk_line(path, "/srv", path, ""));
    let current = entries(&[&*a, &*below, &*beside].concat());
    let wanted = entries(&[&*disk_line("a", "/srv", "a", ",ro"), &*below, &*beside].concat());
    assert_eq!(removed_and_added(&current, &wanted), (vec![&current[0], &current[1]], vec![&wanted[0], &wanted[1]]));
}

#[test]
fn a_config_is_written_as_it_was_read() {
    let named = CONFIG.replace("lxc.net.0.type", "# device = eth0\nlxc.net.0.type");
    let limits = "lxc.cgroup2.pids.max = 9\nlxc.hook.start-host = /bin/sh -ec 'echo 50 > w' #\n# raw.lxc";
    let parts = ConfigParts::parse(&named.replace("# raw.lxc", limits));
    assert_eq!(parts.limit_lines.len(), 2, "{parts:?}");
    let names: Vec<_> = parts.devices.iter().map(|entry| entry.id()).collect();
    assert_eq!(names, ["eth0", "eth1", "/mnt/my data", "/a"]);
    let text = parts.to_config_text();
    assert_eq!(ConfigParts::parse(&text), parts);
    assert!(text.contains("\n# device = eth0\nlxc.net.0.type = veth\n"), "{text}");
    assert!(text.ends_with("\n# raw.lxc\nlxc.net.1.link = br9\n"), "{text}");
    let without_network = "lxc.net.0.type = empty\n";
    assert_eq!(ConfigParts::parse(without_network).to_config_text(), without_network);
}

#[test]
fn a_guest_keeps_what_it_has_of_a_device_that_fails() {
    let nic = |name: &str, number: usize, bridge: &str| {
        let line = format!("lxc.net.{number}");
        format!("# device = {name}\n{line}.type = veth\n{line}.link = {bridge}\n{line}.name = {name}\n")
    };
    let disk = |path: &str, source: &str| disk_line("data", source, path, "");
    let current = ConfigParts::parse(&[nic("eth0", 0, "br0"), disk("mnt/b", "/old")].concat());
    let other = disk_line("other", "/srv", "mnt", "");
    let mut wanted =
        ConfigParts::parse(&[nic("eth0", 0, "br1"), nic("eth1", 1, "br1"), disk("b", "/new"), other].concat());
    wanted.devices = desired_except_failed(&current.devices, &wanted.devices, |name| ["eth0", "data"].contains(&name));
    let text = wanted.to_config_text();
    for kept in ["lxc.net.0.link = br0\n", "lxc.net.1.link = br1\n", " mnt none ", " mnt/b none "] {
        assert!(text.contains(kept), "{kept} in {text}");
    }
    assert!(!text.contains("/new") && !text.contains("lxc.net.2"), "{text}");
    assert!(text.find(" mnt none ") < text.find(" mnt/b none "), "the outer disk would cover the inner one: {text}");
    // Another one has taken its number.
    wanted.devices = [nic("eth1", 0, "br1"), nic("eth0", 0, "br0")].iter().flat_map(|text| entries(text)).collect();
    assert!(wanted.to_config_text().contains("lxc.net.1.link = br0\n"), "{}", wanted.to_config_text());
}

#[test]
fn what_the_host_has_lost_does_not_prevent_a_reboot() {
    let all = entries(&[&*disk_line("data", "/srv", "mnt", ""), CONFIG].concat());
    let kept = |has: &[&str]| -> Vec<DeviceEntry> {
        let exists = |link: &str| has.contains(&link);
        all.iter().filter_map(|entry| entry.clone().adapt_for_reboot(exists)).collect()
    };
    let same = text_of(kept(&["br0", "br1"]));
    assert_eq!(same.replace(",optional", ""), text_of(all.clone()));
    assert!(same.contains("/srv mnt none rbind,create=dir,optional 0 0\n"), "{same}");
    let without = text_of(kept(&[]));
    assert!(!without.contains("br0") && !without.contains("br1"), "{without}");
    assert_eq!(without.matches("veth.mode = bridge\n").count(), 2, "{without}");
    assert_eq!(entries(&without), kept(&[]), "the next config is compared with it");
    assert_eq!(removed_and_added(&kept(&[]), &all).1.len(), 2, "they are on no network");
    let shared = entries("lxc.net.0.type = macvlan\nlxc.net.0.link = up0\n");
    assert_eq!(shared[0].clone().adapt_for_reboot(|_| false), None, "the kernel has removed it");
}

#[test]
fn a_guest_keeps_refused_limits() {
    let limits = Limits { memory_bytes: Some(1 << 20), processes: Some(9), ..Limits::default() };
    let settings = start_settings(&limits, &unified()).unwrap();
    let current = ConfigParts::parse("lxc.cgroup2.memory.max = 5\nlxc.cgroup2.pids.max = 5\n");
    let mut parts = ConfigParts::parse("lxc.cgroup2.memory.max = 1048576\nlxc.cgroup2.pids.max = 9\n");
    parts.revert_refused_limits(&current, &settings[1..]);
    assert_eq!(parts.limit_lines, ["lxc.cgroup2.memory.max = 1048576", "lxc.cgroup2.pids.max = 5"]);
    parts.revert_refused_limits(&ConfigParts::default(), &settings[..1]);
    assert_eq!(parts.limit_lines, ["lxc.cgroup2.pids.max = 5"], "it had none");
}

#[test]
fn a_guest_keeps_what_it_started_with() {
    let rules = "lxc.cgroup2.devices.deny = a\nlxc.cgroup2.devices.allow = c 1:3 rwm\n";
    let current = ConfigParts::parse(&[rules, "# raw.lxc\nlxc.tty.max = 3\n"].concat());
    let mut parts = ConfigParts::parse("lxc.idmap = u 0 1000000 65536\n# raw.lxc\nlxc.tty.max = many\n");
    parts.keep_start_only_settings(&current);
    assert_eq!(parts, current, "it would reboot without any device");
}

#[test]
fn interfaces_and_disks_without_names_are_detected() {
    let disk = disk_line("data", "/srv", "mnt", "");
    assert!(!ConfigParts::parse(&disk).has_unnamed_devices());
    assert!(ConfigParts::parse(&disk.replace("# device = data\n", "")).has_unnamed_devices());
    assert!(ConfigParts::parse("lxc.net.0.type = veth\n").has_unnamed_devices());
    assert!(
        !ConfigParts::parse("lxc.net.0.type = empty\nlxc.cgroup2.devices.allow = c 1:3 rwm\n").has_unnamed_devices()
    );
}
