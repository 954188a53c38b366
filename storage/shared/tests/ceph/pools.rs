//! Pools that are refused, removed, or do not respond.

use std::time::{Duration, Instant};

use basalt_facility::{ceph, require};
use basalt_model::Epoch;
use basalt_runtime::error_chain;
use basalt_storage::testing::make_container_volume;
use basalt_storage::{BuildStart, Content, ErrorKind, NewVolume, Origin};
use uuid::Uuid;

use super::Bed;
use crate::bed::{Host, id, signal};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "starts another Ceph"]
async fn pools_of_others_are_refused_and_never_changed() {
    require!(ceph::missing());
    let bed = Bed::start();
    let refusal = async |host: Host| error_chain(&host.try_open().await.unwrap_err());
    bed.ceph.run("rbd create p/incus_p --size 0");
    assert!(refusal(bed.host(1)).await.contains("belongs to Incus or LXD"));
    bed.ceph.run("rbd mv p/incus_p p/other");
    let host = bed.host(1);
    let mut stranger = bed.host(2);
    let id = id();
    let store = host.open().await;
    stranger.member.cluster_id = Uuid::from_u128(2);
    stranger.remove().await.unwrap();
    assert!(refusal(stranger).await.contains("belongs to pool shared of Basalt cluster"));
    assert!(refusal(bed.host(3).with(&[("source", "q")])).await.contains("ceph osd pool create q"));
    assert!(refusal(bed.host(3).with(&[("source", "--help")])).await.contains("must begin with"));
    assert!(refusal(bed.host(3).with(&[("ceph.user.name", "nobody")])).await.contains("keyring of client.nobody"));
    assert!(refusal(bed.host(3).with(&[("ceph.cluster_name", "none")])).await.contains("/etc/ceph/none.conf"));

    make_container_volume(&store, id, Epoch(1), Origin::Empty, Some(16 << 20)).await.unwrap();
    assert_eq!(bed.host(3).remove().await.unwrap_err().kind(), ErrorKind::Busy);
    store.volumes.destroy(id).await.unwrap();
    host.remove().await.unwrap();
    assert_eq!(bed.ceph.run("rbd ls p"), "other\n");

    let own = bed.host(4).with(&[("source", "q"), ("ceph.user.name", "admin"), ("ceph.osd.data_pool_name", "p")]);
    let store = own.open().await;
    make_container_volume(&store, id, Epoch(1), Origin::Empty, Some(16 << 20)).await.unwrap();
    assert!(bed.ceph.run("rados -p p ls").contains("rbd_data."), "the data is in the other pool");
    store.volumes.destroy(id).await.unwrap();
    for _ in 0..2 {
        own.remove().await.unwrap();
    }
    assert!(!bed.ceph.run("rados -p q ls").contains("basalt.pool"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "waits for timeouts"]
async fn calls_fail_at_once_while_ceph_does_not_respond() {
    require!(ceph::missing());
    let bed = Bed::start();
    let store = bed.host(1).open().await;
    let first = id();
    let make = async |id| make_container_volume(&store, id, Epoch(1), Origin::Empty, Some(16 << 20)).await;
    make(first).await.unwrap();
    bed.ceph.suspend_osd(true);
    assert!(error_chain(&make(id()).await.unwrap_err()).contains("pool shared: Ceph does not respond"));
    let begun = Instant::now();
    make(id()).await.unwrap_err();
    assert!(store.volumes.find(first).await.unwrap().unwrap().is_complete);
    assert!(store.volumes.fault().await.unwrap().is_some());
    assert!(begun.elapsed() < Duration::from_secs(10), "a call has waited for the timeout");
    bed.ceph.suspend_osd(false);
    store.volumes.space().await.unwrap();
    make(id()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "waits for Ceph's figures"]
async fn a_full_pool_refuses_volumes_and_leaks_none() {
    require!(ceph::missing_manager());
    let bed = Bed::with_manager();
    let host = bed.host(1);
    let first = id();
    let root = make_container_volume(&host.open().await, first, Epoch(1), Origin::Empty, Some(64 << 20)).await.unwrap();
    std::fs::write(root.path.join("data"), vec![7; 40 << 20]).unwrap();
    std::fs::File::open(root.path.join("data")).unwrap().sync_all().unwrap();
    bed.ceph.run("ceph osd pool set-quota p max_bytes 32M");
    let wait_until_full = |is_full: bool| {
        let begun = Instant::now();
        while bed.ceph.run("ceph osd pool ls detail").contains("full_quota") != is_full {
            assert!(begun.elapsed() < Duration::from_secs(60), "{is_full}: {}", bed.ceph.run("ceph df detail"));
            std::thread::sleep(Duration::from_secs(1));
        }
    };
    wait_until_full(true);
    // Another agent has no earlier figures.
    let store = host.open().await;
    let make = async || make_container_volume(&store, id(), Epoch(1), Origin::Empty, Some(16 << 20)).await;
    let space = store.volumes.space().await.unwrap();
    assert_eq!((space.used, space.total), (32 << 20, 32 << 20));
    assert_eq!(make().await.unwrap_err().kind(), ErrorKind::NoSpace);
    // Whether this works depends on the release of Ceph.
    let destroyed = store.volumes.destroy(first).await;
    assert_eq!(bed.images() == 0, destroyed.is_ok(), "{destroyed:?}");
    bed.ceph.run("ceph osd pool set-quota p max_bytes 0");
    wait_until_full(false);
    store.volumes.destroy(first).await.unwrap();
    assert_eq!(bed.ceph.run("rados -p p ls").matches("rbd_data").count(), 0);
    tokio::time::sleep(Duration::from_secs(5)).await;
    make().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "waits until Ceph drops a watch"]
async fn a_volume_is_destroyed_after_the_client_of_its_build_was_killed() {
    require!(ceph::missing());
    let bed = Bed::start();
    let host = bed.host(1);
    let store = host.open().await;
    let volume = NewVolume::custom(id(), Epoch(1), Content::Block, Some(16 << 20));
    let BuildStart::New(mut build) = store.streams.build(&volume, None).await.unwrap() else { panic!("it exists") };
    build.begin_state(false, Some(16 << 20)).await.unwrap();
    signal(&host.scratch_daemon(), "KILL");
    drop(build);
    store.volumes.destroy(volume.id).await.unwrap();
    assert_eq!(bed.images(), 0);
}
