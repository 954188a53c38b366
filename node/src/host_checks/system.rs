//! Settings and other services of the host that conflict with Basalt.

use std::ops::Range;

use basalt_types::diagnosis::Finding;
use basalt_types::doctor::{ERROR, NOTE, WARNING};
use basalt_types::manual;

use crate::host_checks::host::Host;

/// User and group IDs that the agent gives to containers. It does not read `/etc/subuid`.
const CONTAINER_IDS: Range<u64> = 1_000_000..1 << 31;

pub(crate) fn subordinate_ids(host: &Host) -> Vec<Finding> {
    let overlapping = |line: &str| {
        let [user, first, count] = line.trim().split(':').collect::<Vec<_>>()[..] else { return None };
        let first: u64 = first.parse().ok()?;
        let count: u64 = count.parse().ok()?;
        let overlaps = first < CONTAINER_IDS.end && first.saturating_add(count) > CONTAINER_IDS.start;
        // LXD and Incus install such ranges, for accounts that are as powerful as root.
        let is_root = ["root", "0", "lxd", "_lxd", "incus"].contains(&user);
        (overlaps && !is_root && !user.starts_with('#')).then(|| user.to_owned())
    };
    let finding = |file: &str| {
        let users: Vec<String> = host.read(file).lines().filter_map(overlapping).collect();
        let what = format!("/{file} lets {} use IDs that containers may have", users.join(", "));
        let remedy = format!("keep the ranges of users below {}", CONTAINER_IDS.start);
        (!users.is_empty()).then(|| Finding::new(WARNING, "subuid", what, remedy))
    };
    ["etc/subuid", "etc/subgid"].into_iter().filter_map(finding).collect()
}

pub(crate) fn mount_options(host: &Host) -> Vec<Finding> {
    let table = host.read("proc/self/mounts");
    let mounts = table.lines().filter_map(|line| {
        let mut fields = line.split(' ');
        Some((fields.nth(1)?.replace("\\040", " "), fields.next()?, fields.next()?))
    });
    // Of several mounts at one place, the last is visible.
    let mount = mounts.filter(|(at, ..)| host.state_dir.starts_with(at)).max_by_key(|(at, ..)| at.len());
    let Some((at, kind, options)) = mount else { return Vec::new() };
    let mut findings = Vec::new();
    for (option, opposite, severity, effect) in [
        ("ro", "rw", ERROR, "the agent cannot save anything"),
        ("noexec", "exec", WARNING, "containers in dir pools there do not start"),
        ("nosuid", "suid", WARNING, "sudo fails in containers in dir pools there"),
    ] {
        if options.split(',').any(|set| set == option) {
            let what = format!("the state directory is mounted with {option}: {effect}");
            let remedy = format!("check /etc/fstab and `dmesg`, then run `mount -o remount,{opposite} {at}`");
            findings.push(Finding::new(severity, "state-disk", what, remedy));
        }
    }
    if kind == "tmpfs" {
        let what = "the state directory is in memory, and is lost at the next boot";
        findings.push(Finding::new(
            WARNING,
            "state-disk",
            what,
            "set state_dir in basaltd.toml to a directory on a disk",
        ));
    }
    findings
}

pub(crate) fn udev_rules(host: &Host) -> Vec<Finding> {
    let has_rules =
        ["etc", "lib", "usr/lib"].iter().any(|at| host.has_path(&format!("{at}/udev/rules.d/60-basaltd.rules")));
    let what = "udev looks into the ZFS volumes of guests: the host may activate their LVM and RAID devices";
    let remedy = "install the package basaltd, or copy node/debian/basaltd.udev to /etc/udev/rules.d/60-basaltd.rules";
    Vec::from_iter((host.has_path("sys/module/zfs") && !has_rules).then(|| Finding::new(WARNING, "udev", what, remedy)))
}

pub(crate) fn dns_port(host: &Host) -> Vec<Finding> {
    let sockets = host.read("proc/net/udp");
    let is_taken = sockets.lines().any(|line| line.split_whitespace().nth(1) == Some("00000000:0035"));
    let what = "a DNS server listens on all addresses, and can keep the dnsmasq of a bridge from starting";
    let remedy = format!(
        "find it with `ss -ulpn sport = 53`, and restrict it to the addresses of the host: see {}",
        manual::path("firewall.md")
    );
    Vec::from_iter(is_taken.then(|| Finding::new(WARNING, "dns", what, remedy)))
}

pub(crate) fn privileges(host: &Host) -> Vec<Finding> {
    let status = host.read("proc/self/status");
    let is_set = status.lines().any(|line| line.split_whitespace().eq(["NoNewPrivs:", "1"]));
    let what = "basaltd cannot gain privileges, and containers inherit that: sudo fails in them";
    let remedy = "remove NoNewPrivileges= with `systemctl edit basaltd`, then restart basaltd and the containers";
    Vec::from_iter(is_set.then(|| Finding::new(WARNING, "service", what, remedy)))
}

/// Names the programs whose default rules drop the traffic of guests.
pub(crate) fn firewalls(host: &Host) -> Vec<Finding> {
    let has_ufw = host.read("etc/ufw/ufw.conf").lines().any(|line| line.trim() == "ENABLED=yes");
    let all =
        [("ufw", has_ufw), ("firewalld", host.has_path("run/firewalld")), ("Docker", host.has_path("run/docker.pid"))];
    let finding = |(name, _): (&str, bool)| {
        let what = format!("{name} is active, and by default drops the traffic of guests");
        let remedy = format!(
            "see {}; once there is a network, `basalt doctor` checks the rules and names the commands",
            manual::path("firewall.md")
        );
        Finding::new(NOTE, "firewall", what, remedy)
    };
    all.into_iter().filter(|(_, is_active)| *is_active).map(finding).collect()
}
