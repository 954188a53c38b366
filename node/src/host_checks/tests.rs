use basalt_port::HostFacts;
use basalt_runtime::{Answer, ScriptedRunner};

use super::*;

const MODULES: &str = "kernel/net/bridge/bridge.ko: kernel/net/802/stp.ko\nkernel/drivers/net/veth.ko.xz:\n\
                       kernel/drivers/net/vxlan/vxlan.ko.zst:\nupdates/dkms/zfs.ko: updates/dkms/spl.ko\n";

/// The files of a host without faults.
const HEALTHY: &[(&str, &str)] = &[
    ("proc/modules", ""),
    ("lib/modules/6.1.0-9/modules.dep", MODULES),
    ("lib/modules/6.1.0-9/modules.builtin", "kernel/net/netfilter/nf_tables.ko\n"),
    ("sys/module/vhost_net/refcnt", "0\n"),
    ("sys/module/br_netfilter/refcnt", "0\n"),
    ("sys/module/zfs/version", "2.1.11\n"),
    ("boot/vmlinuz-6.1.0-8", ""),
    ("sys/module/apparmor/parameters/enabled", "Y\n"),
    ("sys/kernel/mm/transparent_hugepage/shmem_enabled", "always [advise] never deny\n"),
    ("proc/sys/kernel/keys/maxkeys", "5000\n"),
    ("proc/self/status", "NoNewPrivs:\t0\n"),
    ("proc/self/mounts", "/dev/a / ext4 rw,errors=remount-ro 0 0\n/dev/b /var/lib/bas ext4 ro,noexec 0 0\n"),
    ("proc/net/udp", "  sl  local_address rem_address\n  7: 3500007F:0035 00000000:0000 07\n"),
    ("etc/subuid", "root:1000000:1000000000\nalice:100000:65536\nbob:934464:65536\n"),
    ("etc/ufw/ufw.conf", "ENABLED=no\n"),
    ("lib/udev/rules.d/60-basaltd.rules", ""),
    ("usr/sbin/nft", ""),
    ("usr/sbin/dnsmasq", ""),
    ("bin/ip", ""),
    ("usr/bin/unsquashfs", ""),
    ("usr/bin/rsync", ""),
    ("usr/bin/qemu-img", ""),
    ("usr/bin/swtpm", ""),
    ("usr/libexec/virtiofsd", ""),
];

/// Returns a healthy host, except that `file` has this content, or is missing.
fn host(file: &str, content: Option<&str>) -> (tempfile::TempDir, Host) {
    let root = tempfile::tempdir().unwrap();
    let others = HEALTHY.iter().copied().filter(|(name, _)| *name != file);
    for (name, text) in others.chain(content.map(|text| (file, text))) {
        let path = root.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }
    let facts = HostFacts {
        kernel_version: "6.1.0-9".into(),
        engine_versions: [("qemu".to_owned(), "7.2.0".to_owned())].into(),
        storage_driver_versions: [("zfs".to_owned(), "2.1.11".to_owned())].into(),
        ..HostFacts::default()
    };
    let host = Host { root: root.path().to_owned(), state_dir: "/var/lib/basalt".into(), facts, is_member: false };
    (root, host)
}

fn lines(checkup: &Checkup) -> Vec<String> {
    assert!(checkup.findings.iter().all(|finding| !finding.remedy.is_empty()), "{checkup:?}");
    assert!(checkup.findings.iter().all(|finding| checkup.passed.contains(&finding.station)), "{checkup:?}");
    checkup.findings.iter().map(|finding| finding.text(usize::MAX)).collect()
}

#[test]
fn each_fault_has_one_finding() {
    assert_eq!(run_file_checks(&host("", None).1).findings, []);
    let thp = "sys/kernel/mm/transparent_hugepage/shmem_enabled";
    for (file, content, expected) in [
        ("lib/modules/6.1.0-9/modules.builtin", None, "error [modules]: the kernel has no module nf_tables"),
        ("boot/vmlinuz-6.1.0-10", Some(""), "kernel 6.1.0-10 has no module zfs"),
        ("proc/sys/kernel/keys/maxkeys", Some("200\n"), "kernel.keys.maxkeys=2000 (now 200)"),
        ("sys/module/apparmor/parameters/enabled", Some("N\n"), "warning [apparmor]"),
        ("sys/kernel/security/apparmor/features/network_v8/af_mask", Some(""), "denies locks on sockets"),
        (thp, Some("always advise [never] deny\n"), "`echo advise > /sys/kernel/mm/"),
        ("usr/sbin/dnsmasq", None, "`apt-get install dnsmasq-base`"),
        ("usr/bin/swtpm", None, "note [programs]: swtpm is missing"),
        ("etc/subgid", Some("carol:999999:2\r\n"), "/etc/subgid lets carol use"),
        ("proc/self/mounts", Some("a / ext4 ro 0 0\nb /var xfs rw,nosuid 0 0\n"), "remount,suid /var`"),
        ("proc/self/mounts", Some("a / ext4 ro,relatime 0 0\n"), "error [state-disk]"),
        ("proc/self/mounts", Some("a / ext4 rw 0 0\nb /var/lib/basalt tmpfs rw 0 0\n"), "is in memory"),
        ("proc/net/udp", Some("  7: 00000000:0035 00000000:0000 07\n"), "warning [dns]"),
        ("proc/self/status", Some("Name:\tbasaltd\nNoNewPrivs:\t1\n"), "NoNewPrivileges="),
        ("etc/ufw/ufw.conf", Some("ENABLED=yes\n"), "ufw is active"),
        ("lib/udev/rules.d/60-basaltd.rules", None, "warning [udev]"),
        ("run/docker.pid", Some("7"), "Docker is active"),
    ] {
        let found = lines(&run_file_checks(&host(file, content).1));
        assert!(found.len() == 1 && found[0].contains(expected), "{file}: {found:?}");
    }
}

#[test]
fn a_kernel_without_its_modules_is_one_finding() {
    for (missing, count) in [("", 1), ("proc/modules", 0)] {
        let (_root, mut host) = host(missing, None);
        host.facts.kernel_version = "6.1.0-7".into();
        assert_eq!(lines(&run_file_checks(&host)).len(), count, "{missing}");
    }
}

#[test]
fn the_probes_of_the_drivers_are_reported() {
    let (_root, mut host) = host("usr/bin/swtpm", None);
    host.facts.engine_versions.clear();
    host.facts.storage_driver_versions.clear();
    host.facts.features.insert("cgroup2".into(), false);
    host.facts.missing_facilities.push("no /dev/kvm: load kvm_intel".into());
    let found = lines(&run_file_checks(&host));
    let expected = ["note [cgroups]", "warning [engines]: no /dev/kvm", "error [engines]", "note [engines]: ZFS"];
    assert_eq!(found.len(), expected.len(), "{found:?}");
    assert!(found.iter().zip(expected).all(|(line, start)| line.starts_with(start)), "{found:?}");
}

#[tokio::test]
async fn systemd_says_whether_the_clock_is_synchronised() {
    for (answer, count) in [("yes\n", 0), ("no\n", 1)] {
        let runner = ScriptedRunner::new();
        runner.on_prefix(&["timedatectl"], Answer::ok(answer));
        assert_eq!(check_clock(&runner).await.iter().count(), count);
    }
}
