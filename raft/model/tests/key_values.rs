//! Every key of every table accepts ordinary values, and refuses bad ones by its name.

use basalt_model::device;
use basalt_model::keys::check::{Check, Format, VmFormat};
use basalt_model::keys::*;
use basalt_model::level::FEATURE_LEVEL;
use basalt_model::testing::map;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::{Config as Options, TestRunner};

fn one_of(values: &'static [&'static str]) -> BoxedStrategy<String> {
    select(values).prop_map(str::to_owned).boxed()
}

fn ordinary(check: Check) -> BoxedStrategy<String> {
    match check {
        Check::Text => "[ -~äß\n]{1,40}".boxed(),
        Check::Line | Check::Variable | Check::Sysctl => "[ -~äß\t]{1,40}".boxed(),
        Check::Lxc => one_of(&[
            "lxc.cap.drop = sys_time",
            "# a comment\n\nlxc.cgroup2.memory.high=1G\r\n  lxc.net.0.flags = up",
            "lxc.mount.entry = /dev/fuse dev/fuse none bind,create=file 0 0\nlxc.apparmor.profile=unconfined\n",
        ]),
        Check::Container(Format::HostIds) => one_of(&["both 1000 1000", "uid 50-60 500-510\ngid 50 500\n"]),
        Check::Container(Format::IdRanges) => one_of(&["1000", "1000,2000-2010"]),
        Check::Container(Format::Modules) => one_of(&["overlay", "nfs, ip6_tables,nf-nat"]),
        Check::Container(Format::MountFlags) => one_of(&["noexec", "nodev, nosuid,noatime"]),
        Check::Container(Format::Seccomp) => one_of(&["2\ndenylist\n[all]\nkeyctl errno 38\n", "2\nallowlist\nread"]),
        Check::Container(Format::Syscalls) => one_of(&["keyctl", "keyctl errno 38\nptrace kill\n"]),
        Check::Vm(VmFormat::CpuModel) => one_of(&["host", "EPYC-Rome-v2", "kvm64"]),
        Check::Vm(VmFormat::CpuFlags) => one_of(&["aes", "+sse4.2, -avx512f,lahf_lm"]),
        Check::Vm(VmFormat::Id) => one_of(&["10de", "046D", "0x8086"]),
        Check::Vm(VmFormat::Nodes) => one_of(&["0", "0-1", "0,2", "balanced"]),
        Check::Vm(VmFormat::PciAddress) => one_of(&["0000:03:00.0", "3b:00.1", "0000:AF:1F.7"]),
        Check::Bool => one_of(&["true", "false", "1", "0", "yes", "no", "on", "off", "True", "FALSE"]),
        Check::Number(min, max) => (min..=max).prop_map(|number| number.to_string()).boxed(),
        Check::OneOf(words) => one_of(words),
        Check::Cpu => one_of(&["1", "4", "0-3", "0,2", "0-1,3"]),
        Check::Allowance => one_of(&["50%", "100%", "25ms/100ms"]),
        Check::Memory => one_of(&["512MiB", "2GB", "50%", "1073741824"]),
        Check::Size => one_of(&["10GiB", "500MB", "1073741824"]),
        Check::Rate => one_of(&["100Mbit", "1Gbit", "8192"]),
        Check::DiskRate => one_of(&["30MB", "1GiB", "500iops"]),
        Check::Subnet4 => one_of(&["10.0.0.1/24", "auto", "none"]),
        Check::Subnet6 => one_of(&["fd42::1/64", "auto", "none"]),
        Check::Ranges4 => one_of(&["10.0.0.10-10.0.0.99", "10.0.0.2-10.0.0.9,10.0.0.20-10.0.0.30"]),
        Check::Ranges6 => one_of(&["fd42::10-fd42::99"]),
        Check::Gateway4 => one_of(&["192.0.2.1/24", "none"]),
        Check::Gateway6 => one_of(&["2001:db8::1/64", "none"]),
        Check::Address => one_of(&["192.0.2.1", "2001:db8::1"]),
        Check::AddressOrNone => one_of(&["none", "192.0.2.1", "2001:db8::1"]),
        Check::NextHop => one_of(&["auto", "none", "192.0.2.1", "2001:db8::1"]),
        Check::Addresses => one_of(&["192.0.2.1", "192.0.2.1,2001:db8::1"]),
        Check::Mac => one_of(&["00:16:3e:00:00:01", "00:16:3E:AB:CD:EF"]),
        Check::Networks => one_of(&["127.0.0.0/8", "127.0.0.0/8,fe80::/10"]),
        Check::Networks4 => one_of(&["198.51.100.0/24", "10.1.0.0/16, 10.2.0.0/16"]),
        Check::Networks6 => one_of(&["2001:db8:1::/48"]),
        Check::NetworkName | Check::Interface => one_of(&["br0", "enp3s0", "lan-1"]),
        Check::Remotes => one_of(&["unix:/run/ovn/ovnnb_db.sock", "tcp:192.0.2.1:6641,ssl:[2001:db8::1]:6641"]),
        Check::Domain => one_of(&["lab", "guests.example.org"]),
        Check::Domains => one_of(&["lab", "ns1.example.org., ns2.example.org"]),
        Check::Listen => one_of(&["192.0.2.1", ":5353", "[2001:db8::1]:53"]),
        Check::Paths => one_of(&["/srv/a", "/srv/a,/srv/b"]),
        Check::Proxy => one_of(&["http://proxy.example.org:3128", "proxy", "http://me:a%20b@[2001:db8::1]:3128/"]),
        Check::HttpsUrl => one_of(&["https://example.org", "https://[2001:db8::1]:14000/dir"]),
        Check::Origin => one_of(&["https://cloud.example.org", "https://192.0.2.1:8443/"]),
        Check::Expiry => one_of(&["30M", "3H", "1d", "2w"]),
        Check::Lease => one_of(&["3600", "45m", "1h", "7d", "infinite"]),
        Check::Interval => one_of(&["1s", "5m", "2h", "1d"]),
        Check::Span => one_of(&["3d", "4w 2d", "1M 2H 3d 4w 5m 6y"]),
        Check::Schedule => one_of(&["@daily", "@HOURLY", "0 6 * * *", "@daily, 0 6 * * MON-FRI", "@never", "@startup"]),
        Check::Times => one_of(&["@daily", "@HOURLY", "0 6 * * *", "0 6 * * *, 0 18 * * *"]),
        Check::SnapshotPattern => {
            one_of(&["snap%d", "daily", "{{ creation_date }}", "at-{{ creation_date|date:'20060102T1504' }}-%d"])
        }
        Check::Rlimit => one_of(&["1024", "unlimited", "1024:4096"]),
        Check::Mode => one_of(&["0660", "644", "0"]),
        Check::Architecture => one_of(&["x86_64", "arm64"]),
        Check::SshKey => one_of(&["root:ssh-ed25519 AAAAC3Nz me@example.org", "alice:gh:alice-b", "bob:lp:bob"]),
    }
}

fn bad(check: Check) -> &'static [&'static str] {
    match check {
        Check::Text => &[],
        Check::Line | Check::Variable | Check::Sysctl => &["/a\nb", "a\r", "\n"],
        Check::Lxc => &[
            "lxc.notaconfigkey=x",
            "lxc.cap.drop = sys_time\nlxc.utsname = c1",
            "lxc.cap.drop",
            "lxc.cgroup2. = 1",
            "cap.drop = sys_time",
            "words",
        ],
        Check::Container(Format::HostIds) => &["1000 1000", "both 1000", "uid 1-2 5", "uid 1 5\nuid 1 6"],
        Check::Container(Format::IdRanges) => &["2-1", "1000,", "root"],
        Check::Container(Format::Modules) => &["nfs overlay", "-r", "nfs,,overlay", "/lib/x.ko"],
        Check::Container(Format::MountFlags) => &["exec", "uid=1000", "nodev nosuid"],
        Check::Container(Format::Seccomp) => &["keyctl", "2\nkeyctl", "2\ndenylist\nkeyctl 38"],
        Check::Container(Format::Syscalls) => &["keyctl 38", "keyctl,ptrace", "key-ctl"],
        Check::Vm(VmFormat::CpuModel) => &["host,pmu=off", "AMD EPYC", "-cpu"],
        Check::Vm(VmFormat::CpuFlags) => &["aes avx", "aes=on", "aes,", "--aes"],
        Check::Vm(VmFormat::Id) => &["10de:1b80", "de", "nvidia", "+0de"],
        Check::Vm(VmFormat::Nodes) => &["all", "1-0", "0,"],
        Check::Vm(VmFormat::PciAddress) => &["03:00", "10de:1b80", "../0000:03:00.0"],
        Check::Bool => &["ture", "true ", " true", "2", "t"],
        Check::Number(..) => &["-1", "1.5", "many", "1 ", "99999999999999999999999"],
        Check::OneOf(_) => &["ture", "true ", "none of them"],
        Check::Cpu => &["0", "3-1", "two", "1,,2"],
        Check::Allowance => &["0%", "50", "25/100"],
        Check::Memory => &["1kB", "0%", "1 GiB", "lots"],
        Check::Size => &["1.5GiB", "-1", "1gib", "1 GiB"],
        Check::Rate => &["10MB", "0", "1 Mbit"],
        Check::DiskRate => &["30Mbit", "0", "1 MB", "many iops"],
        Check::Subnet4 => &["10.0.0.1", "fd42::1/64", "10.0.0.1/33"],
        Check::Subnet6 => &["fd42::1", "10.0.0.1/24", "yes"],
        Check::Ranges4 => &["10.0.0.9-10.0.0.2", "10.0.0.0/24"],
        Check::Ranges6 => &["fd42::9-fd42::2", "fd42::/64"],
        Check::Gateway4 => &["192.0.2.1", "auto"],
        Check::Gateway6 => &["2001:db8::1", "auto"],
        Check::Address | Check::AddressOrNone => &["192.0.2.256", "192.0.2.1/24", "host"],
        Check::NextHop => &["192.0.2.1/24", "yes"],
        Check::Addresses => &["192.0.2.1 192.0.2.2", "host"],
        Check::Mac => &["zz", "00:16:3e:00:00", "00-16-3e-00-00-01"],
        Check::Networks => &["127.0.0.1-127.0.0.9", "local"],
        Check::Networks4 => &["2001:db8:1::/48", "local"],
        Check::Networks6 => &["198.51.100.0/24", "local"],
        Check::NetworkName | Check::Interface => &["a b", "br0/1", "a-name-that-is-too-long"],
        Check::Remotes => &["192.0.2.1:6641", "tcp:192.0.2.1"],
        Check::Domain => &["a b", "lab..org", "lab_1"],
        Check::Domains => &["a b", "lab,,org"],
        Check::Listen => &["ns.example.org:53", ":0"],
        Check::Paths => &["srv", "/srv/../etc"],
        Check::Proxy => &["https://proxy", "proxy:x", "proxy:0", "http://", "a b", "[proxy]", "::1", "a%2@proxy"],
        Check::HttpsUrl => {
            &["example.org", "http://example.org", "https://", "https://me@example.org", "https://a/b c"]
        }
        Check::Origin => &["cloud.example.org", "https://example.org/ui", "https://example.org:0", "https://a?b"],
        Check::Expiry => &["soon", "3", "3x"],
        Check::Lease => &["soon", "1hour", "none"],
        Check::Interval => &["0s", "5", "25h", "soon"],
        Check::Span => &["soon", "3", "3d 2d"],
        Check::Schedule => &["soon", "@noon", "0 25 * * *"],
        Check::Times => &["soon", "@noon", "0 25 * * *", "@daily, @startup", "@never"],
        Check::SnapshotPattern => &["a/b %d", "{{ name }}", "{{ creation_date", "{{ creation_date|date:'15 04' }}"],
        Check::Rlimit => &["many", "2:1", "1 "],
        Check::Mode => &["rw", "0680", "-1", "+660", "01777", "0o660"],
        Check::Architecture => &["x86", "vax", "X86_64"],
        Check::SshKey => {
            &["ssh-ed25519 AAAAC3Nz", "root:", ":ssh-ed25519 AAAAC3Nz", "root:alice", "a b:gh:c", "a:gh:b\n"]
        }
    }
}

#[test]
fn every_key_accepts_ordinary_values_and_refuses_bad_ones_by_name() {
    for Object { title, keys, .. } in OBJECTS {
        for entry in *keys {
            let name = entry.name.replacen('*', "a", 1);
            let verdict = |value: &str| validate(keys, &map(&[(name.as_str(), value)]), FEATURE_LEVEL);
            // The seed comes from the environment.
            let options = Options { cases: 32, failure_persistence: None, ..Options::default() };
            let accepted = TestRunner::new(options).run(&ordinary(entry.check), |value| {
                prop_assert_eq!(verdict(&value), Ok(()));
                Ok(())
            });
            accepted.unwrap_or_else(|why| panic!("{title}: {name}: {why}"));
            for value in bad(entry.check) {
                let wrong = verdict(value).err().unwrap_or_else(|| panic!("{title}: {name} accepts {value:?}"));
                assert_eq!(wrong[0].key, name, "{title}: {value:?}");
            }
        }
    }
}

#[test]
fn devices_refuse_bad_values_by_name() {
    let mount: &[_] = &[("type", "disk"), ("path", "/mnt"), ("source", "/srv")];
    let interface: &[_] = &[("type", "nic"), ("network", "br0")];
    let file: &[_] = &[("type", "unix-char"), ("source", "/dev/ttyS0")];
    let web: &[_] = &[("type", "proxy"), ("listen", "unix:/run/web"), ("connect", "tcp:127.0.0.1:80")];
    for (table, base) in [(disk::TABLE, mount), (nic::TABLE, interface), (unix::TABLE, file), (proxy::TABLE, web)] {
        for entry in table {
            for value in bad(entry.check) {
                let mut properties = map(base);
                properties.insert(entry.name.to_owned(), (*value).to_owned());
                let wrong = device::validate(&properties, None, FEATURE_LEVEL).unwrap_err();
                assert_eq!(wrong.key, entry.name, "{value:?}: {wrong}");
            }
        }
    }
}

#[test]
fn names_in_families_are_checked() {
    let accepts = |name: &str, level| validate(instance::TABLE, &map(&[(name, "1")]), level).is_ok();
    for good in ["environment.PATH", "linux.sysctl.net.ipv4.ip_forward", "linux.sysctl.net/ipv4/conf/eth0.1/forwarding"]
    {
        assert!(accepts(good, FEATURE_LEVEL), "{good}");
    }
    for bad in ["environment.A=B", "linux.sysctl.a b", "linux.sysctl.net..a"] {
        assert!(!accepts(bad, FEATURE_LEVEL), "{bad}");
        assert!(accepts(bad, 2), "{bad}: members of an earlier release accept it");
    }
}

#[test]
fn text_that_was_stored_is_kept() {
    let stored = "lxc.cap.drop = sys_time\nnonsense";
    assert_eq!(instance::RAW_LXC.of(&map(&[("raw.lxc", stored)])).as_deref(), Some(stored));
}

#[test]
fn the_memory_of_vms_is_documented() {
    let reported = instance::LIMITS_MEMORY.entry.default;
    let gibibytes = basalt_model::instance::DEFAULT_VM_MEMORY >> 30;
    assert!(reported.contains(&format!("virtual machines: {gibibytes}GiB")), "{reported}");
}
