//! Two NFS clients of one server, which `tests/tests/deep/nfs.sh` sets up.

use std::process::Command;
use std::time::Duration;

use basalt_facility::require;
use basalt_model::Epoch;
use basalt_model::pool::PoolKind;
use basalt_model::volume::Custody;

use crate::bed::{Hosts, disk, held_disk, read, write};

fn run(script: &str) {
    assert!(Command::new("sh").args(["-ec", script]).status().unwrap().success(), "{script}");
}

/// The kernel keeps a write of a killed process, and sends it again when the server is back.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an emulated host"]
async fn the_pending_write_of_a_killed_writer_is_refused_after_a_takeover() {
    require!(std::env::var_os("BASALT_EMULATED_HOST").is_none().then(|| "not an emulated host".to_owned()));
    let hosts = Hosts::new(PoolKind::Shared, &[], None);
    let a = hosts.host(1).with(&[("source", "/mnt/remote")]);
    let b = hosts.host(2).with(&[("source", "/mnt/nfs")]);
    let old = a.open().await;
    let new = b.open().await;
    let (id, _) = held_disk(&a, &old).await;
    let stale = disk(&old, id).await;

    run("ip link set remote down");
    let pending = std::thread::spawn(move || write(&stale, b"old"));
    tokio::time::sleep(Duration::from_secs(2)).await;
    a.end_export(id).await;
    b.set(id, Custody::Hold(Epoch(2)));
    let device = disk(&new, id).await;
    assert_eq!(read(&device), "two");
    write(&device, b"new").unwrap();

    run("ip link set remote up; ls /mnt/remote/basalt; sleep 15");
    pending.join().unwrap().unwrap_err();
    assert_eq!(read(&device), "new");
}
