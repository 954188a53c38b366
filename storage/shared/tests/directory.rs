//! The driver `shared`, in a local directory, whose locks are real too, or below `BASALT_SHARED_SOURCE`.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::Duration;

use basalt_facility::{missing_exports, require};
use basalt_model::pool::PoolKind;
use basalt_model::volume::Custody;
use basalt_model::{Epoch, SnapshotId};
use basalt_runtime::error_chain;
use basalt_storage::testing::{self, Subject, make_container_volume};
use basalt_storage::{Accounting, Error, ErrorKind, Origin, Store};
use uuid::Uuid;

use crate::bed::{Host, Hosts, disk, held_disk, id, read, signal, write};

struct Bed {
    hosts: Hosts,
    source: tempfile::TempDir,
}

impl Bed {
    fn new() -> Self {
        let parent = std::env::var_os("BASALT_SHARED_SOURCE").map_or_else(std::env::temp_dir, PathBuf::from);
        let source = tempfile::Builder::new().prefix("a, 'b' $c").tempdir_in(parent).unwrap();
        std::fs::create_dir(source.path().join("basalt")).unwrap();
        std::fs::write(source.path().join("basalt/one-kernel"), "").unwrap();
        Bed { hosts: Hosts::new(PoolKind::Shared, &[("source", source.path().to_str().unwrap())], None), source }
    }

    fn host(&self, node: u64) -> Host {
        self.hosts.host(node)
    }

    fn files(&self) -> Vec<PathBuf> {
        let entries =
            ["images", "registers"].map(|name| self.source.path().join("basalt").join(name).read_dir().unwrap());
        entries.into_iter().flatten().map(|entry| entry.unwrap().path()).collect()
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes"]
async fn ports() {
    require!(missing_exports());
    let bed = Bed::new();
    let image = testing::image(&bed.hosts.directory.path().join("images")).await.unwrap();
    testing::conformance(&Subject {
        store: bed.host(1).open().await,
        image,
        unpacks_image_content: true,
        supports_quotas: true,
    })
    .await;
    assert_eq!(bed.files(), [] as [PathBuf; 0]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes"]
async fn interrupted_builds() {
    require!(missing_exports());
    let bed = Bed::new();
    let host = bed.host(1);
    testing::interrupted_builds(async || host.try_open().await).await;
    assert_eq!(bed.files(), [] as [PathBuf; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_holder_waits_for_the_lock_and_the_former_one_changes_nothing() {
    require!(missing_exports());
    let bed = Bed::new();
    let a = bed.host(1);
    let b = bed.host(2);
    let old = a.open().await;
    let new = b.open().await;
    let (id, snapshot) = held_disk(&a, &old).await;
    let stale = disk(&old, id).await;
    assert_eq!(new.volumes.list().await.unwrap(), [], "it finds nothing that it does not hold");
    // What an agent leaves that is killed during a commit.
    std::fs::write(bed.source.path().join(format!("basalt/registers/vol.{id}/manifest.1.99")), "{\"epo").unwrap();
    b.set(id, Custody::Hold(Epoch(2)));
    let mut claim = std::pin::pin!(disk(&new, id));
    tokio::time::timeout(Duration::from_secs(3), &mut claim).await.expect_err("the former writer has its lock");
    write(&stale, b"end").unwrap();
    a.end_export(id).await;
    let device = claim.await;
    assert_eq!(read(&device), "end");
    write(&device, b"new").unwrap();
    // It still believes that it is the holder.
    for refused in [old.volumes.open(id).await.map(drop), old.snapshots.restore(id, snapshot).await.map(drop)] {
        assert!(matches!(refused, Err(Error::EpochMismatch { found: Epoch(2), .. })), "{refused:?}");
    }
    a.set(id, Custody::Discard(Epoch(1)));
    old.volumes.destroy(id).await.unwrap();
    assert_eq!(read(&disk(&new, id).await), "new");
    new.snapshots.restore(id, snapshot).await.unwrap();
    assert_eq!(read(&disk(&new, id).await), "one");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes long on an emulated host"]
async fn a_claim_is_completed_after_a_crash_at_any_step() {
    require!(missing_exports());
    let bed = Bed::new();
    let hosts = [bed.host(1), bed.host(2)];
    let (id, _) = held_disk(&hosts[0], &hosts[0].open().await).await;
    let mut expected = *b"two";
    for step in 0.. {
        let old = &hosts[step % 2];
        let new = &hosts[(step + 1) % 2];
        signal(&old.daemon(id), "KILL");
        old.set(id, Custody::None);
        new.set(id, Custody::Hold(Epoch(step as u64 + 2)));
        let store = new.open().await;
        new.runner.fail_after(step.try_into().unwrap());
        let _ = store.volumes.open(id).await;
        drop(store);
        let has_crashed = new.runner.disarm();
        let device = disk(&new.open().await, id).await;
        assert_eq!(read(&device).as_bytes(), expected, "step {step}");
        expected = format!("{step:03}").into_bytes().try_into().unwrap();
        write(&device, &expected).unwrap();
        old.open().await.volumes.destroy(id).await.unwrap();
        if !has_crashed {
            assert!(step > 8, "a claim has only {step} steps");
            return;
        }
    }
}

/// Two instances of one ext4 would overwrite each other's metadata.
#[tokio::test(flavor = "multi_thread")]
async fn a_file_system_that_a_container_has_is_not_mounted_a_second_time() {
    require!(missing_exports());
    let bed = Bed::new();
    let id = id();
    let store = bed.host(1).open().await;
    let root = make_container_volume(&store, id, Epoch(1), Origin::Empty, Some(16 << 20)).await.unwrap().path;
    let container = bed.hosts.directory.path().join("container");
    std::fs::create_dir(&container).unwrap();
    nix::mount::mount(Some(&root), &container, None::<&str>, nix::mount::MsFlags::MS_BIND, None::<&str>).unwrap();
    let refused = store.volumes.resize(id, Some(8 << 20), Accounting::default()).await.unwrap_err();
    assert!(error_chain(&refused).contains("stop its instances first"), "{refused:?}");
    assert_eq!(root.metadata().unwrap().dev(), container.metadata().unwrap().dev());
}

#[tokio::test(flavor = "multi_thread")]
async fn directories_of_others_and_those_that_are_not_mounted_are_refused() {
    require!(missing_exports());
    let bed = Bed::new();
    let refusal = async |host: Host| error_chain(&host.try_open().await.unwrap_err());
    let host = bed.host(1);
    let mut stranger = bed.host(2);
    let id = id();
    let store = host.open().await;
    stranger.member.cluster_id = Uuid::from_u128(2);
    stranger.remove().await.unwrap();
    assert!(refusal(stranger).await.contains("belongs to pool shared of Basalt cluster"));
    let local = bed.hosts.directory.path().to_str().unwrap();
    for (source, why) in [("nfs", "absolute path"), (&format!("{local}/none"), "does not exist"), (local, "not on NFS")]
    {
        assert!(refusal(bed.host(3).with(&[("source", source)])).await.contains(why), "{source}");
    }

    make_container_volume(&store, id, Epoch(1), Origin::Empty, Some(16 << 20)).await.unwrap();
    assert_eq!(bed.host(3).remove().await.unwrap_err().kind(), ErrorKind::Busy);
    let other = bed.host(4);
    let second = other.open().await;
    other.set(id, Custody::Hold(Epoch(2)));
    let [there, away] = ["basalt", "away"].map(|name| bed.source.path().join(name));
    std::fs::rename(&there, &away).unwrap();
    assert!(error_chain(&second.volumes.find(id).await.unwrap_err()).contains("check that the directory is mounted"));
    host.try_open().await.unwrap_err();
    assert!(!there.exists(), "a member with volumes creates no new pool");
    let another = Bed::new();
    let late = another.host(5);
    late.script.others_are_online.store(true, Ordering::SeqCst);
    assert!(refusal(late).await.contains("the same export"));
    std::fs::rename(&away, &there).unwrap();
    // As in a recovery, on a member that has kept its records.
    std::fs::remove_file(there.join("owner")).unwrap();
    host.open().await;
    store.volumes.destroy(id).await.unwrap();
    assert_eq!(bed.files(), [] as [PathBuf; 0]);
    host.remove().await.unwrap();
    assert!(!there.join("owner").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_pool_recovers_when_snapshots_are_removed_and_guests_restart() {
    require!(missing_exports());
    let source = tempfile::tempdir().unwrap();
    let id = id();
    let on_host = |script: &str| {
        let status = std::process::Command::new("sh").args(["-ec", script]).current_dir(source.path()).status();
        assert!(status.unwrap().success(), "{script}");
    };
    on_host("truncate -s 48M disk; mkfs.ext4 -q -m 0 disk");
    let hosts = Hosts::new(PoolKind::Shared, &[], None);
    let mount = hosts.directory.path().join("mount").display().to_string();
    on_host(&format!(
        "mkdir {mount}; mount -o loop disk {mount}; mkdir {mount}/basalt; touch {mount}/basalt/one-kernel"
    ));
    let pool = hosts.host(1).with(&[("source", &mount)]).open_pool().await.unwrap();
    let store = Store::new(pool.clone());
    let root = make_container_volume(&store, id, Epoch(1), Origin::Empty, Some(256 << 20)).await.unwrap();
    let flushed = |name: &str, bytes: usize| {
        std::fs::write(root.path.join(name), vec![7; bytes])?;
        std::fs::File::open(root.path.join(name))?.sync_all()
    };
    flushed("early", 4 << 20).unwrap();
    let snapshot = SnapshotId(Uuid::new_v4());
    store.snapshots.take(id, snapshot).await.unwrap();
    on_host(&format!(
        "! cat /dev/zero 2>/dev/null >{mount}/filler; sync {mount}/filler; ! cat /dev/zero 2>/dev/null >>{mount}/filler"
    ));
    flushed("late", 8 << 20).unwrap_err();
    store.snapshots.take(id, SnapshotId(Uuid::new_v4())).await.unwrap_err();
    store.snapshots.remove(id, snapshot).await.unwrap();
    on_host(&format!("rm {mount}/filler"));
    pool.repair(id).await.unwrap();
    flushed("later", 1 << 20).unwrap();
    assert_eq!(std::fs::read(root.path.join("early")).unwrap(), vec![7; 4 << 20]);
    store.volumes.destroy(id).await.unwrap();
}
