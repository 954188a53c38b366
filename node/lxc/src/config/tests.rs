//! Expected config files.

use basalt_driver::host::cgroup::samples::{hybrid, unified};
use basalt_driver::testing::{container, disk_that_needs, nic_that_needs};
use basalt_driver::{
    Attachment, DeviceFile, Disk, Guest, IdMap, Limits, MountOptions, Nic, RootFs, Routed, SwitchPort,
};
use basalt_model::device::{DiskLimits, FileKind, Gateway, Ipvlan, Vlans};
use basalt_model::id_map::parse_host_ids;
use basalt_model::instance::{Ability, Engine};

use super::*;
use crate::device::{Device, parse_devices};
use crate::proxy::settings_of;

fn guest() -> GuestSpec {
    let guest = Guest::Container(Container {
        root: RootFs { path: "/pool/c1/rootfs".into(), on_disk_id_map: None },
        id_map: Some(IdMap { base: 1_000_000, size: 65536 }),
        privileged: false,
        nesting: false,
        environment: Default::default(),
        low_level: Default::default(),
        raw_lxc: None,
    });
    basalt_driver::testing::spec("00000000-0000-4000-8000-000000000001".parse().unwrap(), "c1", guest)
}

fn host(layout: Layout) -> HostFacts {
    HostFacts {
        cgroup_layout: layout,
        apparmor: Support::None,
        has_seccomp: true,
        default_device_paths: vec!["/dev/fuse".into()],
        lxcfs_directory: "/nowhere".into(),
    }
}

fn text(guest: &GuestSpec, host: &HostFacts) -> String {
    let context = GuestContext {
        runtime_directory: Path::new("/s/lxc/1"),
        cgroup_prefix: "basalt/n1",
        init: Init::Systemd,
        hidden_bridges: BTreeSet::new(),
    };
    complete(guest, &context, host).unwrap()
}

fn complete(guest: &GuestSpec, context: &GuestContext<'_>, host: &HostFacts) -> Result<String, Error> {
    render(guest, context, host)?.into_text_if_complete()
}

const PLAIN: &str = "\
# Written by Basalt before each start.
lxc.uts.name = c1
lxc.arch = x86_64
lxc.rootfs.path = dir:/pool/c1/rootfs
lxc.rootfs.options = idmap=container
lxc.signal.halt = SIGRTMIN+3
lxc.hook.post-stop = /bin/sh -c 'exec /bin/sh \"${LXC_CONFIG_FILE%/*}/again\"' #
lxc.autodev = 1
lxc.tty.max = 0
lxc.pty.max = 1024
lxc.console.buffer.size = 128kB
lxc.console.logfile = /s/lxc/1/console.log
lxc.console.size = 128kB
lxc.console.rotate = 1
lxc.idmap = u 0 1000000 65536
lxc.idmap = g 0 1000000 65536
lxc.mount.auto = proc:rw sys:rw cgroup:mixed
lxc.cap.drop = mac_admin mac_override sys_time sys_module sys_rawio
lxc.seccomp.profile = /s/lxc/1/seccomp
lxc.seccomp.allow_nesting = 1
lxc.cgroup.dir.monitor = basalt/n1/00000000-0000-4000-8000-000000000001/monitor
lxc.cgroup.dir.container = basalt/n1/00000000-0000-4000-8000-000000000001/payload
lxc.cgroup.dir.monitor.pivot = basalt/n1/00000000-0000-4000-8000-000000000001/pivot
lxc.net.0.type = empty
lxc.mount.entry = /dev/fuse dev/fuse none bind,create=file,optional 0 0
lxc.mount.entry = /s/lxc/1/api dev/lxd none bind,ro,create=dir,optional 0 0
lxc.mount.entry = /s/lxc/1/api dev/incus none bind,ro,create=dir,optional 0 0
";

#[test]
fn plain() {
    assert_eq!(text(&guest(), &host(unified())), PLAIN);
}

/// Lines that are not in `PLAIN`, and those of `PLAIN` that are missing (with a minus).
fn diff(text: &str) -> Vec<String> {
    let gone = PLAIN.lines().filter(|line| !text.lines().any(|other| other == *line)).map(|line| format!("-{line}"));
    let new = text.lines().filter(|line| !PLAIN.lines().any(|other| other == *line)).map(str::to_owned);
    gone.chain(new).collect()
}

#[test]
fn network_limits_and_disks() {
    let mut guest = guest();
    guest.nics.push(Nic {
        device: "eth0".into(),
        name: "eth0".into(),
        host_interface_name: "veth1a".into(),
        attachment: Attachment::Bridge("br0".into()),
        mac: "00:16:3e:00:00:01".parse().unwrap(),
        mtu: Some(1400),
    });
    guest.limits = Limits { cpu_quota: Some((20_000, 100_000)), memory_bytes: Some(1 << 20), ..Limits::default() };
    let disk = Disk {
        device: "d".into(),
        source: "/".into(),
        path: Some("/mnt/a b".into()),
        readonly: true,
        options: MountOptions { propagation: Some("rprivate"), ..MountOptions::default() },
        ..Disk::default()
    };
    guest.disks.push(disk);
    container(&mut guest).environment.insert("K".into(), "v \"w\" ".into());
    container(&mut guest).raw_lxc = Some("lxc.init.cmd = /bin/x\n".into());
    let common = ["-lxc.net.0.type = empty"];
    let net = [
        "# device = eth0",
        "lxc.hook.start-host = /bin/sh -ec 'set -- $(/sbin/ip -o link show dev veth1a); [ \"$5\" -ge 1400 ] || \
         /sbin/ip link set dev veth1a mtu 1400; \
         /usr/bin/nsenter -t $LXC_PID -n /sbin/ip link set dev eth0 mtu 1400' #",
        "lxc.net.0.type = veth",
        "lxc.net.0.flags = up",
        "lxc.net.0.link = br0",
        "lxc.net.0.veth.pair = veth1a",
        "lxc.net.0.name = eth0",
        "lxc.net.0.hwaddr = 00:16:3e:00:00:01",
        "# device = d",
        "lxc.mount.entry = /run/basalt/mounts/!s!lxc!1/ro=! mnt/a\\040b none rbind,create=dir,ro,rprivate 0 0",
        "lxc.environment = \"K=v \"w\" \"",
        "# raw.lxc",
        "lxc.init.cmd = /bin/x",
    ];
    let two = ["lxc.cgroup2.cpu.max = 20000 100000", "lxc.cgroup2.memory.max = 1048576"];
    assert_eq!(diff(&text(&guest, &host(unified()))), [&common[..], &two, &net].concat());
    let one = [
        "lxc.cgroup.cpu.cfs_period_us = 100000",
        "lxc.cgroup.cpu.cfs_quota_us = 20000",
        "lxc.cgroup.memory.limit_in_bytes = 1048576",
    ];
    assert_eq!(diff(&text(&guest, &host(hybrid()))), [&common[..], &one, &net].concat());
}

#[test]
fn weights_are_set_on_the_group_of_the_whole_instance() {
    let mut guest = guest();
    let name = "eth0".to_owned();
    let mac = "00:16:3e:00:00:01".parse().unwrap();
    let attachment = Attachment::Bridge("br0".into());
    guest.nics = vec![Nic { device: name.clone(), name, host_interface_name: "v1".into(), attachment, mac, mtu: None }];
    let without = parse_devices(&text(&guest, &host(unified())));
    guest.limits.cpu_share_percent = Some(50);
    guest.limits.disk_priority = Some(10);
    let disks = ["io.bfq.weight", "io.weight"].map(|file| {
        let file = format!("/sys/fs/cgroup/basalt/n1/ID/{file}");
        format!("; test ! -e {file} || echo default 200 > {file}")
    });
    for (layout, script) in [
        (unified(), format!("echo 50 > /sys/fs/cgroup/basalt/n1/ID/cpu.weight{}", disks.concat())),
        (hybrid(), "echo 512 > /sys/fs/cgroup/cpu/basalt/n1/ID/cpu.shares".to_owned()),
    ] {
        let text = text(&guest, &host(layout));
        let script = script.replace("ID", &guest.id.to_string());
        assert!(text.contains(&format!("lxc.hook.start-host = /bin/sh -ec '{script}' #\n")), "{text}");
        assert_eq!(text.matches("cpu.weight").count() + text.matches("cpu.shares").count(), 1, "{text}");
        assert_eq!(parse_devices(&text), without, "the hook is not one of the interface");
    }
}

#[test]
fn each_limited_disk_has_a_line() {
    let mut guest = guest();
    let slow = DiskLimits { read_bytes: Some(5), ..DiskLimits::default() };
    guest.limits.disks = [((8, 0), slow), ((8, 16), slow)].into();
    let line = |number| format!("lxc.cgroup2.io.max = {number} rbps=5 wbps=max riops=max wiops=max");
    assert_eq!(diff(&text(&guest, &host(unified()))), ["8:0", "8:16"].map(line));
}

#[test]
fn hidden_bridges_are_attached_by_a_hook() {
    let hidden_bridges = BTreeSet::from(["br0".to_owned()]);
    let context =
        GuestContext { runtime_directory: Path::new("/s"), cgroup_prefix: "p", init: Init::Other, hidden_bridges };
    let mut guest = guest();
    let mac = "00:16:3e:00:00:01".parse().unwrap();
    let attachment = Attachment::Bridge("br0".into());
    guest.nics.push(Nic {
        device: "e".into(),
        name: "e".into(),
        host_interface_name: "v1".into(),
        attachment,
        mac,
        mtu: None,
    });
    let text = complete(&guest, &context, &host(unified())).unwrap();
    assert!(text.contains("lxc.net.0.script.up = /sbin/ip link set dev v1 master br0 #\n"), "{text}");
    assert!(!text.contains("lxc.net.0.link"), "{text}");
    let port = |port: &str| {
        let database = "/run/db.sock".into();
        let bridge = "br-int".into();
        Attachment::UserspaceSwitch(SwitchPort {
            database_socket: database,
            bridge,
            logical_port: port.into(),
            external_id_keys: vec!["iface-id", "own"],
        })
    };
    guest.nics[0].attachment = port("net-1 e");
    let text = complete(&guest, &context, &host(unified())).unwrap();
    let script = "/bin/sh -c '/usr/bin/nsenter -t $LXC_PID -n /sbin/ethtool -K e tx off; \
        /usr/bin/ovs-vsctl --timeout=10 \"--db=unix:/run/db.sock\" --if-exists del-port v1; \
        /usr/bin/ovs-vsctl --timeout=10 \"--db=unix:/run/db.sock\" --may-exist add-port br-int v1 \
        -- set interface v1 \"external_ids:iface-id=\\\"net-1 e\\\"\" \"external_ids:own=\\\"net-1 e\\\"\"; /sbin/ip link set dev v1 up; :' #";
    assert!(text.contains(&format!("lxc.hook.start-host = {script}\n")), "{text}");
    for attachment in [Attachment::KernelSwitch, Attachment::Unattached] {
        guest.nics[0].attachment = attachment;
        let text = complete(&guest, &context, &host(unified())).unwrap();
        let attached = ["start-host", "script.up", "lxc.net.0.link"].iter().any(|line| text.contains(line));
        assert!(!attached && text.contains("lxc.net.0.veth.pair = v1\n"), "{text}");
    }
    for bad in ["a'b", "a\"b", "a\\b", "a\nb", "a$(b)", "a`b`"] {
        guest.nics[0].attachment = port(bad);
        assert!(complete(&guest, &context, &host(unified())).is_err(), "{bad:?}");
    }
    for attachment in [Attachment::Bridge("br0".into()), port("p")] {
        guest.nics[0] = Nic { host_interface_name: "v;reboot".into(), attachment, ..guest.nics[0].clone() };
        assert!(complete(&guest, &context, &host(unified())).is_err());
    }
}

#[test]
fn interfaces_without_an_end_on_the_host() {
    let mut guest = guest();
    let mac = "00:16:3e:00:00:01".parse().unwrap();
    let mut lines = |attachment: Attachment| {
        let device = "e".into();
        let name = "eth1".into();
        let host_name = "v1".into();
        guest.nics = vec![Nic { device, name, host_interface_name: host_name, attachment, mac, mtu: Some(1400) }];
        let text = text(&guest, &host(unified()));
        let own = text.lines().filter_map(|line| line.strip_prefix("lxc.net.0."));
        own.map(str::to_owned).collect::<Vec<_>>()
    };
    let shared = ["type = macvlan", "flags = up", "macvlan.mode = bridge", "link = up0", "name = eth1"];
    assert_eq!(
        lines(Attachment::Macvlan("up0".into())),
        [&shared[..], &["hwaddr = 00:16:3e:00:00:01", "mtu = 1400"]].concat()
    );
    let moved = ["type = phys", "flags = up", "link = up0", "name = eth1", "mtu = 1400"];
    assert_eq!(lines(Attachment::Physical("up0".into())), moved);
    let link = "up0".to_owned();
    let none = Gateway::None;
    let ipvlan = Ipvlan { host_interface: link, is_routed: false, ipv4_gateway: none, ipv6_gateway: none };
    let same_address = ["type = ipvlan", "flags = up", "ipvlan.mode = l2", "link = up0", "name = eth1", "mtu = 1400"];
    assert_eq!(lines(Attachment::Ipvlan(ipvlan, Vec::new())), same_address);
}

#[test]
fn ports_with_vlans() {
    let mut guest = guest();
    let vlans = Vlans { untagged: Some(5), tagged: [10, 11].into() };
    guest.nics.push(Nic {
        device: "e".into(),
        name: "eth1".into(),
        host_interface_name: "v1".into(),
        attachment: Attachment::BridgeWithVlans("br0".into(), vlans),
        mac: "00:16:3e:00:00:01".parse().unwrap(),
        mtu: None,
    });
    let text = text(&guest, &host(unified()));
    let lines = ["link = br0", "veth.vlan.id = 5", "veth.vlan.tagged.id = 10", "veth.vlan.tagged.id = 11"];
    assert!(text.contains(&lines.map(|line| format!("lxc.net.0.{line}\n")).concat()), "{text}");
}

#[test]
fn routed_interfaces() {
    let mut guest = guest();
    let mac = "00:16:3e:00:00:01".parse().unwrap();
    let mut lines = |parent: Option<&str>, addresses: &[(&str, bool)]| {
        let addresses = addresses.iter().map(|(ip, gateway)| (ip.parse().unwrap(), *gateway)).collect();
        let attachment = Attachment::Routed(Routed { parent: parent.map(str::to_owned), addresses });
        let device = "e".into();
        let name = "eth1".into();
        let host_name = "v1".into();
        guest.nics = vec![Nic { device, name, host_interface_name: host_name, attachment, mac, mtu: None }];
        let text = text(&guest, &host(unified()));
        let own = text.lines().filter_map(|line| line.strip_prefix("lxc.net.0."));
        own.map(str::to_owned).collect::<Vec<_>>()
    };
    let start = ["type = veth", "flags = up", "veth.mode = router"];
    let end = ["veth.pair = v1", "name = eth1"];
    let mac = ["hwaddr = 00:16:3e:00:00:01"];
    let both = [
        "link = up0",
        "l2proxy = 1",
        "ipv4.address = 192.0.2.5/32",
        "ipv4.gateway = 169.254.0.1",
        "ipv6.address = 2001:db8::5/128",
        "ipv6.gateway = fe80::1",
        "script.up = /bin/sh -c '/sbin/ip -4 address add 169.254.0.1/32 dev v1 && \
         /sbin/ip -6 address add fe80::1/128 dev v1 nodad' #",
        "script.down = /bin/sh -c '/sbin/ip -4 neigh del proxy 192.0.2.5 dev up0; \
         /sbin/ip -6 neigh del proxy 2001:db8::5 dev up0' #",
    ];
    let given = lines(Some("up0"), &[("192.0.2.5", true), ("2001:db8::5", true)]);
    assert_eq!(given, [&start[..], &both, &end, &mac].concat());
    let given = lines(None, &[("192.0.2.5", false)]);
    assert_eq!(given, [&start[..], &["ipv4.address = 192.0.2.5/32"], &end, &mac].concat());
}

#[test]
fn privileged_nested_shifted() {
    let mut guest = guest();
    container(&mut guest).root.on_disk_id_map = container(&mut guest).id_map;
    assert_eq!(diff(&text(&guest, &host(unified()))), ["-lxc.rootfs.options = idmap=container"]);
    container(&mut guest).root.on_disk_id_map = None;
    container(&mut guest).nesting = true;
    let nested = [
        "lxc.mount.entry = proc dev/.lxc/proc proc create=dir,optional 0 0",
        "lxc.mount.entry = sys dev/.lxc/sys sysfs create=dir,optional 0 0",
    ];
    assert_eq!(diff(&text(&guest, &host(unified()))), nested);
    container(&mut guest).nesting = false;
    container(&mut guest).privileged = true;
    container(&mut guest).id_map = None;
    container(&mut guest).low_level.raw_apparmor = Some("mount fstype=nfs,\n\n  deny /x r,\n".into());
    let lines = diff(&text(&guest, &HostFacts { apparmor: Support::WithSharedProfile, ..host(hybrid()) }));
    for line in [
        "-lxc.idmap = u 0 1000000 65536",
        "-lxc.rootfs.options = idmap=container",
        "lxc.mount.auto = proc:mixed sys:mixed cgroup:mixed",
        "lxc.apparmor.profile = generated",
        "lxc.apparmor.raw = mount fstype=nfs,",
        "lxc.apparmor.raw = deny /x r,",
        "lxc.cgroup.devices.deny = a",
        "lxc.cgroup.devices.allow = c 1:3 rwm",
    ] {
        assert!(lines.iter().any(|has| has == line), "{line} in {lines:#?}");
    }
    container(&mut guest).low_level.raw_apparmor = None;
    assert!(text(&guest, &host(unified())).contains("lxc.cgroup2.devices.deny = a"));
    container(&mut guest).nesting = true;
    assert!(text(&guest, &host(unified())).contains("proc:mixed sys:mixed"));
}

#[test]
fn a_container_sees_its_own_resources_if_lxcfs_runs() {
    let directory = tempfile::tempdir().unwrap();
    let cpus = directory.path().join("sys/devices/system/cpu");
    std::fs::create_dir_all(directory.path().join("proc")).unwrap();
    std::fs::create_dir_all(&cpus).unwrap();
    let host = HostFacts { lxcfs_directory: directory.path().to_owned(), ..host(unified()) };
    let entry = |file: &str| {
        format!("lxc.mount.entry = {}/{file} {file} none bind,optional 0 0", host.lxcfs_directory.display())
    };
    let complete =
        ["proc dev/.lxc/proc proc create=dir,optional 0 0", "sys dev/.lxc/sys sysfs create=dir,optional 0 0"];
    let mut guest = guest();
    let lines = diff(&text(&guest, &host));
    assert_eq!(lines[..2], complete.map(|entry| format!("lxc.mount.entry = {entry}")), "as before, it can mount both");
    assert_eq!(
        (lines.len(), &lines[5], &lines[10]),
        (11, &entry("proc/meminfo"), &entry("sys/devices/system/cpu/online"))
    );
    std::fs::write(cpus.join("uevent"), "").unwrap();
    assert_eq!(diff(&text(&guest, &host))[10], entry("sys/devices/system/cpu"));
    container(&mut guest).privileged = true;
    container(&mut guest).id_map = None;
    let config = text(&guest, &host);
    assert!(config.contains(&entry("proc/uptime")) && !config.contains("dev/.lxc"), "{config}");
}

#[test]
fn a_disk_does_not_cover_another_one() {
    let mut guest = guest();
    let disk = |path: &str| Disk { device: "d".into(), source: "/".into(), path: Some(path.into()), ..Disk::default() };
    guest.disks = vec![disk("/mnt/a"), disk("/mnt")];
    let entry = |path| format!("lxc.mount.entry = / {path} none rbind,create=dir 0 0");
    let name = || "# device = d".to_owned();
    assert_eq!(diff(&text(&guest, &host(unified()))), [name(), entry("mnt"), name(), entry("mnt/a")]);
}

#[test]
fn only_unprivileged_containers_translate_owners() {
    let mut guest = guest();
    let disk = |device: &str, path: &str, shift| {
        let options = MountOptions { is_id_mapped: shift, ..MountOptions::default() };
        Disk { device: device.into(), source: "/".into(), path: Some(path.into()), options, ..Disk::default() }
    };
    guest.disks = vec![disk("d", "/mnt", true)];
    let lines = diff(&text(&guest, &host(unified())));
    assert_eq!(lines[1], "lxc.mount.entry = / mnt none rbind,create=dir,idmap=container 0 0");
    // LXC mounts it last.
    guest.disks = vec![disk("d", "/mnt", true), disk("more", "/mnt/a", false)];
    let context = GuestContext {
        runtime_directory: Path::new("/s"),
        cgroup_prefix: "p",
        init: Init::Other,
        hidden_bridges: BTreeSet::new(),
    };
    let refused = complete(&guest, &context, &host(unified())).unwrap_err().to_string();
    assert!(refused.contains("device more: path \"/mnt/a\" is below that of device d"), "{refused}");
    guest.disks = vec![disk("d", "/mnt", true), disk("more", "/mnt/a", true)];
    text(&guest, &host(unified()));
    guest.disks = vec![disk("d", "/mnt/a", true), disk("more", "/mnt", false)];
    text(&guest, &host(unified()));
    container(&mut guest).privileged = true;
    container(&mut guest).id_map = None;
    assert!(!text(&guest, &host(unified())).contains("idmap"));
}

#[test]
fn device_files_are_mounted_and_allowed() {
    let mut guest = guest();
    guest.device_files.push(DeviceFile {
        device: "serial".into(),
        kind: FileKind::Character,
        major: 4,
        minor: 64,
        path: "/dev/ttyS0".into(),
        uid: 0,
        gid: 20,
        mode: 0o660,
    });
    let entry = |owner| format!("lxc.mount.entry = /s/lxc/1/devices/{owner} dev/ttyS0 none rbind,create=file 0 0");
    let lines = ["# device = serial".to_owned(), entry("c-4-64-1000000-1000020-660")];
    assert_eq!(diff(&text(&guest, &host(unified()))), lines);
    container(&mut guest).low_level.host_ids = parse_host_ids("gid 50 20").unwrap();
    assert!(text(&guest, &host(unified())).contains(&entry("c-4-64-1000000-50-660")), "the group is one of the host");
    container(&mut guest).low_level = Default::default();
    guest.device_files[0].uid = 65536;
    let context = GuestContext {
        runtime_directory: Path::new("/s"),
        cgroup_prefix: "p",
        init: Init::Other,
        hidden_bridges: BTreeSet::new(),
    };
    let refused = complete(&guest, &context, &host(unified())).unwrap_err().to_string();
    assert!(refused.starts_with("device serial: uid: "), "{refused}");
    guest.device_files[0].uid = 0;
    container(&mut guest).privileged = true;
    container(&mut guest).id_map = None;
    let lines = diff(&text(&guest, &host(unified())));
    for line in ["lxc.cgroup2.devices.allow = c 4:64 rwm".to_owned(), entry("c-4-64-0-20-660")] {
        assert!(lines.contains(&line), "{line} in {lines:#?}");
    }
}

#[test]
fn proxies_are_comments_to_lxc() {
    let mut guest = guest();
    let settings = settings_of(&[("listen", "tcp:0.0.0.0:80"), ("connect", "unix:/run/a = b")]);
    guest.proxies.push(basalt_driver::Proxy { device: "web".into(), settings });
    let text = text(&guest, &host(unified()));
    let line = diff(&text);
    assert!(line.len() == 1 && line[0].starts_with("# proxy.web = {"), "{line:?}");
    let read = parse_devices(&text);
    assert_eq!(read, [Device::Proxy(Proxy::new(&guest.proxies[0]).unwrap())]);
}

#[test]
fn users_cannot_add_config_lines() {
    let context = GuestContext {
        runtime_directory: Path::new("/s"),
        cgroup_prefix: "p",
        init: Init::Other,
        hidden_bridges: BTreeSet::from(["br0".to_owned()]),
    };
    let refused = |guest: &GuestSpec| assert!(complete(guest, &context, &host(unified())).is_err());
    let mut bad = guest();
    container(&mut bad).environment.insert("A".into(), "x\nlxc.cap.keep = sys_module".into());
    refused(&bad);
    let mut bad = guest();
    bad.hostname = "a\nb".into();
    refused(&bad);
    let mut bad = guest();
    bad.disks.push(Disk { device: "d".into(), source: "/".into(), path: Some("../../etc".into()), ..Disk::default() });
    refused(&bad);
    let mut bad = guest();
    container(&mut bad).id_map = None;
    refused(&bad);
}

#[test]
fn abilities_are_those_of_the_table() {
    let context = GuestContext {
        runtime_directory: Path::new("/s/lxc/1"),
        cgroup_prefix: "basalt/n1",
        init: Init::Systemd,
        hidden_bridges: BTreeSet::new(),
    };
    for ability in Ability::ALL {
        let with = GuestSpec {
            disks: disk_that_needs(ability, Path::new("/srv/a.img")).into_iter().collect(),
            nics: nic_that_needs(ability).into_iter().collect(),
            ..guest()
        };
        let works = complete(&with, &context, &host(unified())).is_ok();
        assert_eq!(works, Engine::Lxc.abilities().contains(&ability), "{ability:?}");
    }
}

#[test]
fn what_is_refused_costs_nothing_else() {
    let mut guest = guest();
    let disk = |device: &str, path: &str| Disk {
        device: device.into(),
        source: "/".into(),
        path: Some(path.into()),
        ..Disk::default()
    };
    guest.disks = vec![disk("bad", "../../etc"), disk("good", "/mnt")];
    guest.limits.memory_bytes = Some(1 << 30);
    container(&mut guest).environment.insert("A=B".into(), String::new());
    let context = GuestContext {
        runtime_directory: Path::new("/s"),
        cgroup_prefix: "p",
        init: Init::Other,
        hidden_bridges: BTreeSet::new(),
    };
    // Without any controller.
    let config = render(&guest, &context, &host(Layout::default())).unwrap();
    let refused: Vec<&Section> = config.refused_sections.iter().map(|(section, _)| section).collect();
    assert_eq!(refused, [&Section::Limits, &Section::Device("bad".into()), &Section::StartOnly]);
    assert!(config.text.contains("# device = good\nlxc.mount.entry = / mnt none "), "{}", config.text);
    assert!(!config.text.contains("bad") && !config.text.contains("A=B"), "{}", config.text);
}

#[test]
fn what_a_host_cannot_confine_is_refused() {
    let context = GuestContext {
        runtime_directory: Path::new("/s/lxc/1"),
        cgroup_prefix: "basalt/n1",
        init: Init::Systemd,
        hidden_bridges: BTreeSet::new(),
    };
    let refusal = |guest: &GuestSpec, host: &HostFacts| complete(guest, &context, host).unwrap_err().to_string();
    let without_apparmor = host(unified());
    let with_apparmor = HostFacts { apparmor: Support::WithSharedProfile, ..host(unified()) };
    let without_seccomp = HostFacts { has_seccomp: false, ..host(unified()) };

    let mut with_rules = guest();
    container(&mut with_rules).low_level.raw_apparmor = Some("deny /x r,".into());
    assert!(refusal(&with_rules, &without_apparmor).starts_with("raw.apparmor: this host has no AppArmor"));
    complete(&with_rules, &context, &with_apparmor).unwrap();

    let mut old = GuestSpec { architecture: "i686".into(), ..guest() };
    assert!(refusal(&old, &without_apparmor).contains("32-bit container"));
    complete(&old, &context, &with_apparmor).unwrap();
    assert!(refusal(&guest(), &without_seccomp).starts_with("this host cannot filter system calls"));

    container(&mut old).low_level.syscalls =
        Syscalls::Deny { includes_default_list: false, extra_rules: String::new() };
    complete(&old, &context, &without_apparmor).unwrap();
    complete(&old, &context, &without_seccomp).unwrap();
}
