//! ZFS in the kernel together with udev, and across a reinstallation. These checks change the host's ID and its `/dev`, so
//! they run only in the emulated host of `make deep`.

use std::collections::BTreeMap;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::sync::Arc;

use basalt_model::Epoch;
use basalt_model::pool::PoolKind;
use basalt_runtime::{CommandRunner, HostRunner, Invocation, error_chain};
use basalt_storage::{
    Attached, Content, Error, NewVolume, Origin, StorageHost, open_pool, remove_pool, take_over_pool,
};

use crate::conformance::{id, pool};

pub(crate) async fn in_an_emulated_host(host: &StorageHost, zpool: &str, dir: &Path) -> Result<(), Error> {
    if std::env::var_os("BASALT_EMULATED_HOST").is_none() {
        return Ok(());
    }
    a_disk_is_left_to_its_guest(host, zpool).await?;
    a_renamed_disk_and_a_new_host_id(dir).await
}

async fn sh(script: &str) -> String {
    HostRunner.run(Invocation::new("sh").args(["-ec", script])).await.unwrap().stdout_text().trim().to_owned()
}

/// In a dataset of the operator that has the defaults of ZFS.
async fn a_disk_is_left_to_its_guest(host: &StorageHost, zpool: &str) -> Result<(), Error> {
    let dataset = format!("{zpool}/plain");
    let name = pool("defaults");
    sh(&format!("zfs create -o canmount=off -o acltype=off -o xattr=on {dataset}")).await;
    let config = BTreeMap::from([("source".to_owned(), dataset.clone())]);
    let store = open_pool(host, &name, PoolKind::Zfs, &config).await?;
    let volume = NewVolume::custom(id(), Epoch(1), Content::Block, Some(16 << 20));
    let Attached::Device { disk, .. } = store.volumes.ensure(&volume, Origin::Empty).await? else { panic!("no disk") };
    let inherited = sh(&format!("zfs get -H -o value volmode,acltype,xattr {dataset}/instances/{}", volume.id)).await;
    assert_eq!(inherited, "dev\nposix\nsa");
    sh(&format!("zfs create -V 16M {zpool}/theirs; udevadm settle")).await;
    for (device, is_probed) in [(disk.display().to_string(), false), (format!("/dev/zvol/{zpool}/theirs"), true)] {
        let found = format!("mkswap -L guest {device}; udevadm trigger --settle {device}; udevadm info {device}");
        let found = sh(&found).await;
        assert_eq!([found.contains("ID_FS_TYPE"), found.contains("by-label")], [is_probed; 2], "{found}");
    }
    store.volumes.destroy(volume.id).await?;
    remove_pool(host, &name, PoolKind::Zfs, &config).await?;
    sh(&format!("udevadm settle; zfs destroy {zpool}/theirs; zfs destroy {dataset}")).await;
    Ok(())
}

async fn a_renamed_disk_and_a_new_host_id(dir: &Path) -> Result<(), Error> {
    const HOST_ID: &str = "/sys/module/spl/parameters/spl_hostid";
    let [old, new] = ["installed", "reinstalled"].map(|name| {
        std::fs::create_dir(dir.join(name)).unwrap();
        StorageHost::open(&dir.join(name), Arc::new(HostRunner)).unwrap()
    });
    let name = pool("disk");
    let file = dir.join("disk").display().to_string();
    let zpool = format!("basalt-{}-{name}", old.member_name);
    let device = sh(&format!("mkdir -p /dev/disk/by-id; truncate -s 128M {file}; losetup --find --show {file}")).await;
    let source = |path: &str| BTreeMap::from([("source".to_owned(), path.to_owned())]);
    for link in ["/dev/renamed", "/dev/disk/by-id/stable"] {
        symlink(&device, link).unwrap();
    }
    open_pool(&old, &name, PoolKind::Zfs, &source("/dev/renamed")).await?;
    sh(&format!("zpool export {zpool}; rm /dev/renamed")).await;
    open_pool(&old, &name, PoolKind::Zfs, &source("/dev/renamed")).await?;

    // The copy is that of a zpool that was not exported.
    sh(&format!("zpool sync {zpool}; cp {file} {file}.copy; zpool export {zpool}")).await;
    sh(&format!("dd if={file}.copy of={device} bs=1M conv=fsync")).await;
    let before = sh(&format!("cat {HOST_ID}; echo 1234 >{HOST_ID}")).await;
    let refused = error_chain(&take_over_pool(&new, &name, PoolKind::Zfs, &source(&device)).await.unwrap_err());
    let remedy = refused.split('`').find(|part| part.starts_with("zpool import -f"));
    sh(remedy.unwrap_or_else(|| panic!("{refused}"))).await;
    take_over_pool(&new, &name, PoolKind::Zfs, &source(&device)).await?;
    open_pool(&new, &name, PoolKind::Zfs, &source(&device)).await?;
    remove_pool(&new, &name, PoolKind::Zfs, &source(&device)).await?;
    sh(&format!("echo {before} >{HOST_ID}; losetup --detach {device}; rm /dev/disk/by-id/stable")).await;
    Ok(())
}
