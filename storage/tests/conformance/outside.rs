//! ZFS pools that other programs change.

use std::collections::BTreeMap;

use basalt_model::Epoch;
use basalt_model::pool::PoolKind;
use basalt_runtime::{CommandRunner, HostRunner, Invocation};
use basalt_storage::testing::{make_container_volume, open_root};
use basalt_storage::{Error, Origin, StorageHost, open_pool, remove_pool};

use crate::conformance::zfs::Zpool;
use crate::conformance::{id, pool};

/// Changes to a pool by other programs are reported, and nothing that is missing is replaced.
pub(crate) async fn changes_by_others(host: &StorageHost) -> Result<(), Error> {
    let run = |args: &[&str]| HostRunner.run(Invocation::new(args[0]).args(args[1..].iter().copied()));
    let name = pool("shared");
    let config = BTreeMap::from([("size".to_owned(), "64MiB".to_owned())]);
    let zpool = format!("basalt-{}-{name}", host.member_name);
    let guard = Zpool(zpool.clone());
    let store = open_pool(host, &name, PoolKind::Zfs, &config).await?;
    let volumes = [id(), id()];
    for volume in volumes {
        make_container_volume(&store, volume, Epoch(1), Origin::Empty, None).await?;
    }
    run(&["zpool", "export", &zpool]).await.unwrap();
    for failed in [
        store.volumes.list().await.map(drop),
        store.volumes.find(volumes[0]).await.map(drop),
        store.volumes.space().await.map(drop),
        make_container_volume(&store, id(), Epoch(1), Origin::Empty, None).await.map(drop),
    ] {
        assert_eq!(failed.unwrap_err().to_string(), format!("pool {name}: {zpool} is gone"));
    }
    drop(store);

    let file = host.state_dir.join("disks").join(format!("{name}.img"));
    let aside = file.with_extension("aside");
    std::fs::rename(&file, &aside).unwrap();
    let refused = open_pool(host, &name, PoolKind::Zfs, &config).await.unwrap_err();
    assert!(refused.to_string().ends_with("shared.img is missing"), "{refused}");
    std::fs::rename(&aside, &file).unwrap();

    let store = open_pool(host, &name, PoolKind::Zfs, &config).await?;
    run(&["zfs", "destroy", &format!("{zpool}/instances/{}", volumes[0])]).await.unwrap();
    assert_eq!(store.volumes.find(volumes[0]).await?, None);
    assert!(open_root(&store, volumes[1]).await?.is_some(), "the rest continues");
    for volume in volumes {
        store.volumes.destroy(volume).await?;
    }
    remove_pool(host, &name, PoolKind::Zfs, &config).await?;
    drop(guard);
    Ok(())
}
