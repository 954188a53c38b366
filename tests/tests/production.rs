//! The packages on emulated hosts that are set up as in production: Debian's kernel, systemd, cgroup v2, AppArmor, OpenZFS,
//! KVM and `vhost_vsock`. The scripts next to this file are the tests.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // runs commands as a user would; fails by panicking

use std::process::Command;

use basalt_tests::{facility, host, require, testbed, vm, web};

/// `script` is a file name with its arguments.
fn run(script: &str, release: Option<&str>) {
    require!(facility::emulation().or_else(facility::machines));
    // They share the saved state, and use two cores.
    let _guard = host::lock("production-hosts").unwrap();
    // A short path, as those of sockets begin with it.
    let work = tempfile::tempdir_in("/var/tmp").unwrap();
    let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/production/run.sh"));
    command
        .args(script.split(' '))
        .env("IMAGE", vm::image(release).unwrap())
        .env("KERNEL_ARGUMENTS", vm::KERNEL_ARGUMENTS);
    command.env("PROGRAMS", testbed::programs()).env("CONSOLE", web::built().unwrap()).env("WORK", work.path());
    assert!(command.status().unwrap().success());
}

#[test]
#[ignore = "make deep"]
fn containers_are_confined_and_outlive_upgrades_and_reboots() {
    run("containers.sh", None);
}

#[test]
#[ignore = "make deep"]
fn debian_13_runs_containers_too() {
    run("containers.sh", Some("trixie"));
}

#[test]
#[ignore = "make deep"]
fn zfs_streams_carry_migration_and_failover() {
    run("failover.sh", None);
}

#[test]
#[ignore = "make deep"]
fn vms_and_microvms_on_zvols_migrate_live() {
    run("vms.sh", None);
}

#[test]
#[ignore = "make deep"]
fn nfs_outlives_its_server_and_carries_migration() {
    run("nfs.sh", None);
}

#[test]
#[ignore = "make deep"]
fn ceph_images_are_mapped() {
    require!(basalt_facility::ceph::missing());
    run("ceph.sh", None);
}

/// Together, 25 faults of a host with a container on each driver: 50 failovers.
mod shared_failovers {
    use basalt_tests::require;

    fn run(faults: &str) {
        require!(basalt_facility::ceph::missing());
        super::run(&format!("shared-failover.sh {faults}"), None);
    }

    #[test]
    #[ignore = "make deep"]
    fn part_1() {
        run("cut_link suspend leave_cluster cut_power cut_link suspend leave_cluster cut_power");
    }

    #[test]
    #[ignore = "make deep"]
    fn part_2() {
        run("suspend cut_link cut_power leave_cluster suspend cut_link suspend cut_link");
    }

    #[test]
    #[ignore = "make deep"]
    fn part_3() {
        run("leave_cluster leave_cluster cut_link cut_link suspend suspend cut_power cut_link suspend");
    }
}

#[test]
#[ignore = "make deep"]
fn recovery_follows_a_reinstallation() {
    run("recover.sh", None);
}
