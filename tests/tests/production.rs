//! The packages on emulated hosts that are set up as in production: Debian's kernel, systemd, cgroup v2, AppArmor, OpenZFS,
//! KVM and `vhost_vsock`. The scripts next to this file are the tests.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // runs commands as a user would; fails by panicking

use std::process::Command;

use basalt_tests::{facility, host, require, testbed, vm, web};

fn run(script: &str, release: Option<&str>) {
    require!(facility::emulation().or_else(facility::machines));
    // They share the saved state, and use two cores.
    let _guard = host::lock("production-hosts").unwrap();
    // A short path, as those of sockets begin with it.
    let work = tempfile::tempdir_in("/var/tmp").unwrap();
    let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/production/run.sh"));
    command.arg(script).env("IMAGE", vm::image(release).unwrap()).env("KERNEL_ARGUMENTS", vm::KERNEL_ARGUMENTS);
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
fn nfs_fences_former_holders() {
    run("nfs.sh", None);
}

#[test]
#[ignore = "make deep"]
fn recovery_follows_a_reinstallation() {
    run("recover.sh", None);
}
