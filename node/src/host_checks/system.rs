//! Host checks for settings and other services that conflict with Basalt.

use std::ops::Range;

use basalt_types::diagnosis::Finding;
use basalt_types::doctor::{ERROR, NOTE, WARNING};
use basalt_types::manual;

use crate::host_checks::host::Host;

/// User and group IDs that the agent gives to containers. It does not read `/etc/subuid`.
const CONTAINER_IDS: Range<u64> = 1_000_000..1 << 31;

/// Warns of users whose ranges in `/etc/subuid` or `/etc/subgid` overlap the IDs of containers.
pub(crate) fn subordinate_ids(host: &Host) -> Vec<Finding> {
    let user_if_overlapping = |line: &str| {
        let [user, first_id, count] = line.trim().split(':').collect::<Vec<_>>()[..] else { return None };
        let first_id: u64 = first_id.parse().ok()?;
        let count: u64 = count.parse().ok()?;
        let overlaps = first_id < CONTAINER_IDS.end && first_id.saturating_add(count) > CONTAINER_IDS.start;
        // LXD and Incus install such ranges, for accounts that are as powerful as root.
        let is_root = ["root", "0", "lxd", "_lxd", "incus"].contains(&user);
        (overlaps && !is_root && !user.starts_with('#')).then(|| user.to_owned())
    };
    let check_file = |file: &str| {
        let users: Vec<String> = host.read(file).lines().filter_map(user_if_overlapping).collect();
        let problem = format!("/{file} lets {} use IDs that containers may have", users.join(", "));
        let remedy = format!("keep the ranges of users below {}", CONTAINER_IDS.start);
        (!users.is_empty()).then(|| Finding::new(WARNING, "subuid", problem, remedy))
    };
    ["etc/subuid", "etc/subgid"].into_iter().filter_map(check_file).collect()
}

/// Checks the mount options and the file system type of the state directory.
pub(crate) fn mount_options(host: &Host) -> Vec<Finding> {
    let mount_table = host.read("proc/self/mounts");
    let mounts = mount_table.lines().filter_map(|line| {
        let mut fields = line.split(' ');
        Some((fields.nth(1)?.replace("\\040", " "), fields.next()?, fields.next()?))
    });
    // Of several mounts on one mount point, the last is visible.
    let mount = mounts
        .filter(|(mount_point, ..)| host.state_dir.starts_with(mount_point))
        .max_by_key(|(mount_point, ..)| mount_point.len());
    let Some((mount_point, file_system_type, options)) = mount else { return Vec::new() };
    let mut findings = Vec::new();
    for (option, opposite, severity, effect) in [
        ("ro", "rw", ERROR, "the agent cannot save anything"),
        ("noexec", "exec", WARNING, "containers in dir pools there do not start"),
        ("nosuid", "suid", WARNING, "sudo fails in containers in dir pools there"),
    ] {
        if options.split(',').any(|mount_option| mount_option == option) {
            let problem = format!("the state directory is mounted with {option}: {effect}");
            let remedy = format!("check /etc/fstab and `dmesg`, then run `mount -o remount,{opposite} {mount_point}`");
            findings.push(Finding::new(severity, "state-disk", problem, remedy));
        }
    }
    if file_system_type == "tmpfs" {
        let problem = "the state directory is in memory, and is lost at the next boot";
        findings.push(Finding::new(
            WARNING,
            "state-disk",
            problem,
            "set state_dir in basaltd.toml to a directory on a disk",
        ));
    }
    findings
}

/// Warns if ZFS is loaded without Basalt's udev rules, which keep udev from scanning the disks of guests.
pub(crate) fn udev_rules(host: &Host) -> Vec<Finding> {
    let has_rules = ["etc", "lib", "usr/lib"]
        .iter()
        .any(|directory| host.has_path(&format!("{directory}/udev/rules.d/60-basaltd.rules")));
    let problem = "udev looks into the ZFS volumes of guests: the host may activate their LVM and RAID devices";
    let remedy = "install the package basaltd, or copy node/debian/basaltd.udev to /etc/udev/rules.d/60-basaltd.rules";
    Vec::from_iter(
        (host.has_path("sys/module/zfs") && !has_rules).then(|| Finding::new(WARNING, "udev", problem, remedy)),
    )
}

/// Warns if a program listens on UDP port 53 of all addresses.
pub(crate) fn dns_port(host: &Host) -> Vec<Finding> {
    let sockets = host.read("proc/net/udp");
    // The local address 0.0.0.0:53, in hexadecimal.
    let is_taken = sockets.lines().any(|line| line.split_whitespace().nth(1) == Some("00000000:0035"));
    let problem = "a DNS server listens on all addresses, and can keep the dnsmasq of a bridge from starting";
    let remedy = format!(
        "find it with `ss -ulpn sport = 53`, and restrict it to the addresses of the host: see {}",
        manual::path("firewall.md")
    );
    Vec::from_iter(is_taken.then(|| Finding::new(WARNING, "dns", problem, remedy)))
}

/// Warns if this process runs with the flag `no_new_privs`.
pub(crate) fn privileges(host: &Host) -> Vec<Finding> {
    let status = host.read("proc/self/status");
    let has_no_new_privs = status.lines().any(|line| line.split_whitespace().eq(["NoNewPrivs:", "1"]));
    let problem = "basaltd cannot gain privileges, and containers inherit that: sudo fails in them";
    let remedy = "remove NoNewPrivileges= with `systemctl edit basaltd`, then restart basaltd and the containers";
    Vec::from_iter(has_no_new_privs.then(|| Finding::new(WARNING, "service", problem, remedy)))
}

/// Returns a note for each active program whose default rules drop the traffic of guests.
pub(crate) fn firewalls(host: &Host) -> Vec<Finding> {
    let has_ufw = host.read("etc/ufw/ufw.conf").lines().any(|line| line.trim() == "ENABLED=yes");
    let programs =
        [("ufw", has_ufw), ("firewalld", host.has_path("run/firewalld")), ("Docker", host.has_path("run/docker.pid"))];
    let to_finding = |(name, _): (&str, bool)| {
        let problem = format!("{name} is active, and by default drops the traffic of guests");
        let remedy = format!(
            "see {}; once there is a network, `basalt doctor` checks the rules and names the commands",
            manual::path("firewall.md")
        );
        Finding::new(NOTE, "firewall", problem, remedy)
    };
    programs.into_iter().filter(|(_, is_active)| *is_active).map(to_finding).collect()
}
