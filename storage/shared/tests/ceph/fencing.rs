//! Volumes that change their holder.

use std::sync::atomic::Ordering;
use std::time::Duration;

use basalt_facility::{ceph, require};
use basalt_model::Epoch;
use basalt_model::volume::Custody;
use basalt_storage::testing::{make_container_volume, open_root};
use basalt_storage::{Error, ErrorKind, Origin};

use super::Bed;
use crate::bed::{disk, held_disk, id, read, signal, write};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "starts another Ceph"]
async fn a_former_holder_that_wakes_up_changes_nothing() {
    require!(ceph::missing());
    let bed = Bed::start();
    let a = bed.host(1);
    let b = bed.host(2);
    let old = a.open().await;
    let new = b.open().await;
    let (id, snapshot) = held_disk(&a, &old).await;
    // This client has neither the lock nor, after 30 seconds, a watch: only its record shows it.
    let (quiet, _) = held_disk(&a, &old).await;
    old.snapshots.restore(quiet, old.snapshots.list(quiet).await.unwrap()[0]).await.unwrap();
    let stale = [disk(&old, id).await, disk(&old, quiet).await];
    [id, quiet].iter().for_each(|id| signal(&a.daemon(*id), "STOP"));
    tokio::time::sleep(Duration::from_secs(35)).await;
    assert_eq!(new.volumes.list().await.unwrap(), [], "it finds nothing that it does not hold");
    for (id, expected) in [(id, "two"), (quiet, "one")] {
        b.set(id, Custody::Hold(Epoch(2)));
        assert_eq!(read(&disk(&new, id).await), expected);
        write(&disk(&new, id).await, b"new").unwrap();
        signal(&a.daemon(id), "CONT");
    }
    for device in stale {
        write(&device, b"old").unwrap_err();
    }
    // It still believes that it is the holder.
    let refused = old.snapshots.restore(id, snapshot).await;
    assert!(matches!(refused, Err(Error::EpochMismatch { found: Epoch(2), .. })), "{refused:?}");
    assert_eq!(old.volumes.destroy(id).await.unwrap_err().kind(), ErrorKind::Busy);
    a.set(id, Custody::None);
    a.set(quiet, Custody::Discard(Epoch(1)));
    for id in [id, quiet] {
        old.volumes.destroy(id).await.unwrap();
        assert_eq!(old.volumes.find(id).await.unwrap(), None);
        assert_eq!(read(&disk(&new, id).await), "new");
    }
    new.snapshots.restore(id, snapshot).await.unwrap();
    assert_eq!(read(&disk(&new, id).await), "one");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "starts another Ceph"]
async fn the_next_holder_waits_for_what_is_not_flushed() {
    require!(ceph::missing());
    let bed = Bed::start();
    let a = bed.host(1);
    let b = bed.host(2);
    let id = id();
    let old = a.open().await;
    let new = b.open().await;
    let root = make_container_volume(&old, id, Epoch(1), Origin::Empty, Some(32 << 20)).await.unwrap();
    std::fs::write(root.path.join("cached"), "kept").unwrap();
    a.set(id, Custody::None);
    b.set(id, Custody::Hold(Epoch(2)));
    b.script.others_are_online.store(true, Ordering::SeqCst);
    let release = async {
        tokio::time::sleep(Duration::from_secs(2)).await;
        old.volumes.destroy(id).await.unwrap();
    };
    let (root, ()) = tokio::join!(open_root(&new, id), release);
    assert_eq!(std::fs::read_to_string(root.unwrap().unwrap().path.join("cached")).unwrap(), "kept");
    assert_eq!(bed.ceph.run("ceph osd blocklist ls").trim(), "", "nobody had to be fenced");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes"]
async fn a_claim_is_completed_after_a_crash_at_any_step() {
    require!(ceph::missing());
    let bed = Bed::start();
    let hosts = [bed.host(1), bed.host(2)];
    let (id, _) = held_disk(&hosts[0], &hosts[0].open().await).await;
    let mut stale = disk(&hosts[0].open().await, id).await;
    let mut expected = *b"two";
    for step in 0.. {
        let old = &hosts[step % 2];
        let new = &hosts[(step + 1) % 2];
        old.set(id, Custody::None);
        new.set(id, Custody::Hold(Epoch(step as u64 + 2)));
        let store = new.open().await;
        new.runner.fail_after(step.try_into().unwrap());
        let _ = store.volumes.open(id).await;
        drop(store);
        let has_crashed = new.runner.disarm();
        let device = disk(&new.open().await, id).await;
        write(&stale, b"old").unwrap_err();
        assert_eq!(read(&device).as_bytes(), expected, "step {step}");
        expected = format!("{step:03}").into_bytes().try_into().unwrap();
        write(&device, &expected).unwrap();
        stale = device;
        old.open().await.volumes.destroy(id).await.unwrap();
        if !has_crashed {
            assert!(step > 8, "a claim has only {step} steps");
            return;
        }
    }
}

/// A restore whose outcome is unknown must not make the next holder use another image than the guests did here.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes"]
async fn the_next_holder_gets_what_was_written_after_an_interrupted_restore() {
    require!(ceph::missing());
    let bed = Bed::start();
    let a = bed.host(1);
    let b = bed.host(2);
    let new = b.open().await;
    for step in 0.. {
        let store = a.open().await;
        let (id, snapshot) = held_disk(&a, &store).await;
        a.runner.fail_after(step);
        let _ = store.snapshots.restore(id, snapshot).await;
        drop(store);
        let has_crashed = a.runner.disarm();
        let device = disk(&a.open().await, id).await;
        assert!(["one", "two"].contains(&read(&device).as_str()), "step {step}");
        write(&device, b"new").unwrap();
        b.set(id, Custody::Hold(Epoch(2)));
        assert_eq!(read(&disk(&new, id).await), "new", "step {step}");
        assert_eq!(new.snapshots.list(id).await.unwrap(), [snapshot]);
        if !has_crashed {
            return;
        }
    }
}
