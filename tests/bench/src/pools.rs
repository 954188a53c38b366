//! Steps of pools that copy at once, compared with the bare commands of their file systems: a volume from an image, its
//! snapshot, and the way back.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result};
use basalt_model::pool::PoolKind;
use basalt_model::{Epoch, PoolName, SnapshotId, VolumeId};
use basalt_runtime::HostRunner;
use basalt_storage::testing::{self, make_files};
use basalt_storage::{Origin, Progress, StorageHost, open_pool, probe, remove_pool};
use tokio::runtime::Runtime;
use uuid::Uuid;

use super::comparison::timed;
use super::{Report, Sample, Target};
use basalt_tests::host;

const ROUNDS: usize = 20;
const STEPS: [&str; 3] = ["volume from an image", "snapshot", "restore"];
/// Most milliseconds that a step may take beyond the bare commands.
const MOST: f64 = 20.0;

/// # Errors
/// When a step fails.
pub fn measure(report: &mut Report) -> Result<()> {
    println!("pools: steps beside the bare commands of their file systems");
    let runtime = Runtime::new().context("start a runtime")?;
    let mut known = runtime.block_on(probe(&HostRunner));
    for kind in [PoolKind::Btrfs, PoolKind::Zfs] {
        match known.remove(&kind) {
            Some(Ok(_)) => measure_pool(report, &runtime, kind)?,
            Some(Err(why)) => report.skip(kind.as_str(), &why),
            None => report.skip(kind.as_str(), "there is no such driver"),
        }
    }
    Ok(())
}

fn measure_pool(report: &mut Report, runtime: &Runtime, kind: PoolKind) -> Result<()> {
    let folder = tempfile::tempdir_in("/var/lib").context("a folder in /var/lib")?;
    let host = StorageHost::open(folder.path(), Arc::new(HostRunner))?;
    let (name, config) = (PoolName::new("bench")?, BTreeMap::from([("size".to_owned(), "2GiB".to_owned())]));
    let store = runtime.block_on(open_pool(&host, &name, kind, &config))?;
    let (image, files) = runtime.block_on(testing::image(&folder.path().join("images")))?;
    runtime.block_on(store.images.ensure(&image, &files, &Progress::new()))?;
    let place = host.pool_dir(&name);
    let bare = match kind {
        PoolKind::Zfs => on_zfs(&format!("basalt-{}-{name}", host.member), image.as_str(), &place),
        PoolKind::Btrfs | PoolKind::Dir => on_btrfs(&place, image.as_str()),
    };
    let mut beyond = STEPS.map(|_| Sample::default());
    for _ in 0..ROUNDS {
        let (volume, snapshot) = (VolumeId(Uuid::new_v4()), SnapshotId(Uuid::new_v4()));
        let made = timed(|| {
            Ok(runtime.block_on(make_files(&store, volume, Epoch(1), Origin::Image(&image), None)).map(drop)?)
        })?;
        let taken = timed(|| Ok(runtime.block_on(store.snapshots.take(volume, snapshot))?))?;
        let restored = timed(|| Ok(runtime.block_on(store.snapshots.restore(volume, snapshot)).map(drop)?))?;
        for ((ours, command), sample) in [made, taken, restored].iter().zip(&bare.steps).zip(&mut beyond) {
            let theirs = timed(|| host::run(&["sh", "-ec", command.as_str()]).map(drop))?;
            ours.iter().zip(theirs).for_each(|(ours, theirs)| sample.push(ours - theirs));
        }
        host::run(&["sh", "-ec", bare.clean_up.as_str()])?;
        runtime.block_on(store.volumes.destroy(volume))?;
    }
    for (step, sample) in STEPS.iter().zip(&beyond) {
        report.check(&format!("{step}, {}, beyond bare", kind.as_str()), sample, "ms", Target::AtMost(MOST));
    }
    runtime.block_on(store.images.destroy(&image))?;
    drop(store);
    Ok(runtime.block_on(remove_pool(&host, &name, kind, &config))?)
}

/// The commands that somebody would type for the same steps.
struct Bare {
    steps: [String; 3],
    clean_up: String,
}

fn on_btrfs(pool: &Path, image: &str) -> Bare {
    let (pool, quiet) = (pool.display(), ">/dev/null");
    let (volume, snapshot) = (format!("{pool}/bare"), format!("{pool}/bare-snapshot"));
    Bare {
        steps: [
            format!("btrfs subvolume snapshot {pool}/images/{image} {volume} {quiet}"),
            format!("btrfs subvolume snapshot -r {volume} {snapshot} {quiet}"),
            format!("btrfs subvolume delete {volume} {quiet}; btrfs subvolume snapshot {snapshot} {volume} {quiet}"),
        ],
        clean_up: format!("btrfs subvolume delete {volume} {snapshot} {quiet}"),
    }
}

fn on_zfs(zpool: &str, image: &str, pool: &Path) -> Bare {
    let mount = pool.join("bare");
    Bare {
        steps: [
            format!("zfs clone -o mountpoint={} {zpool}/images/{image}@readonly {zpool}/bare", mount.display()),
            format!("zfs snapshot {zpool}/bare@bare"),
            format!("zfs rollback {zpool}/bare@bare"),
        ],
        clean_up: format!("zfs destroy -r {zpool}/bare; rm -df {}", mount.display()),
    }
}
