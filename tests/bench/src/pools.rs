//! Steps of pools that copy at once, compared with the bare commands of their file systems: a volume from an image, its
//! snapshot, and the restore.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use basalt_model::pool::{PoolKind, ZFS_FUSE};
use basalt_model::{Epoch, PoolName, SnapshotId, VolumeId};
use basalt_runtime::HostRunner;
use basalt_storage::samples::{self, make_container_volume};
use basalt_storage::{Origin, Progress, StorageHost, open_pool, probe};
use basalt_tests::testbed::{Options, Testbed, sweep};
use basalt_tests::{host, wait};
use tokio::runtime::Runtime;
use uuid::Uuid;

use super::comparison::timed;
use super::{Report, Sample, Target};

const ROUNDS: usize = 10;
const STEPS: [&str; 3] = ["volume from an image", "snapshot", "restore"];
/// Most milliseconds that a step may take beyond the bare commands.
const MOST: f64 = 20.0;
/// How long zfs-fuse may hold an unmounted dataset before it is woken, as in the product.
const WAKE_AFTER: Duration = Duration::from_secs(1);

/// # Errors
/// When a step fails.
pub fn measure(report: &mut Report) -> Result<()> {
    println!("pools: steps beside the bare commands of their file systems");
    let runtime = Runtime::new().context("start a runtime")?;
    let mut known = runtime.block_on(probe(&HostRunner));
    for kind in [PoolKind::Btrfs, PoolKind::Zfs] {
        match known.remove(&kind) {
            Some(Ok(version)) => {
                let name = if version.starts_with(ZFS_FUSE) { ZFS_FUSE } else { kind.as_str() };
                measure_pool(report, &runtime, kind, name).with_context(|| format!("pool on {name}"))?;
            }
            Some(Err(why)) => report.skip(kind.as_str(), &why),
            None => report.skip(kind.as_str(), "there is no such driver"),
        }
    }
    Ok(())
}

fn measure_pool(report: &mut Report, runtime: &Runtime, kind: PoolKind, label: &str) -> Result<()> {
    // It removes the pools and mounts in its directory, also after a failure, and waits until zfs-fuse has released them.
    let bed = Testbed::unstarted(&Options::fake(0))?;
    let state = bed.dir().join("state");
    std::fs::create_dir(&state).context("a state directory")?;
    let host = StorageHost::open(&state, Arc::new(HostRunner))?;
    let name = PoolName::new("bench")?;
    let config = BTreeMap::from([("size".to_owned(), "2GiB".to_owned())]);
    let store = runtime.block_on(open_pool(&host, &name, kind, &config))?;
    let (image, files) = runtime.block_on(samples::image(&state.join("images")))?;
    runtime.block_on(store.images.ensure(&image, &files, &Progress::new()))?;
    let place = host.pool_dir(&name);
    let zpool = format!("basalt-{}-{name}", host.member_name);
    let mut steps = STEPS.map(|_| Sample::default());
    let mut beyond = STEPS.map(|_| Sample::default());
    for round in 0..ROUNDS {
        let volume = VolumeId(Uuid::new_v4());
        let snapshot = SnapshotId(Uuid::new_v4());
        let ours = [
            timed(|| {
                Ok(runtime
                    .block_on(make_container_volume(&store, volume, Epoch(1), Origin::Image(&image), None))
                    .map(drop)?)
            })?,
            timed(|| Ok(runtime.block_on(store.snapshots.take(volume, snapshot))?))?,
            timed(|| Ok(runtime.block_on(store.snapshots.restore(volume, snapshot)).map(drop)?))?,
        ];
        let bare = format!("bare{round}");
        let theirs = match kind {
            PoolKind::Zfs => on_zfs(&zpool, &place, image.as_str(), &bare)?,
            PoolKind::Btrfs | PoolKind::Dir | PoolKind::Ceph | PoolKind::Shared => {
                on_btrfs(&place, image.as_str(), &bare)?
            }
        };
        for (step, (ours, theirs)) in ours.concat().into_iter().zip(theirs.concat()).enumerate() {
            steps[step].push(ours);
            beyond[step].push(ours - theirs);
        }
    }
    for ((step, whole), beyond) in STEPS.iter().zip(&steps).zip(&beyond) {
        report.note(&format!("{step}, {label}"), whole, "ms");
        report.check(&format!("{step}, {label}, beyond bare"), beyond, "ms", Target::AtMost(MOST));
    }
    Ok(())
}

/// Runs a command line, whose words contain no spaces.
fn run(line: &str) -> Result<()> {
    host::run(&line.split(' ').collect::<Vec<_>>()).map(drop)
}

/// The times of the commands that an operator would type for [`STEPS`].
fn on_btrfs(pool: &Path, image: &str, name: &str) -> Result<[Vec<f64>; 3]> {
    let pool = pool.display();
    let volume = format!("{pool}/{name}");
    let snapshot = format!("{pool}/{name}-snapshot");
    Ok([
        timed(|| run(&format!("btrfs subvolume snapshot {pool}/images/{image} {volume}")))?,
        timed(|| run(&format!("btrfs subvolume snapshot -r {volume} {snapshot}")))?,
        timed(|| {
            run(&format!("btrfs subvolume delete {volume}"))?;
            run(&format!("btrfs subvolume snapshot {snapshot} {volume}"))
        })?,
    ])
}

/// The same for ZFS.
fn on_zfs(zpool: &str, pool: &Path, image: &str, name: &str) -> Result<[Vec<f64>; 3]> {
    let dataset = format!("{zpool}/{name}");
    let mount = pool.join(name);
    let origin = format!("{zpool}/images/{image}@readonly");
    Ok([
        timed(|| run(&format!("zfs clone -o mountpoint={} {origin} {dataset}", mount.display())))?,
        timed(|| run(&format!("zfs snapshot {dataset}@bare")))?,
        timed(|| {
            // A rollback unmounts the dataset, and may fail because zfs-fuse only releases that some time later.
            let begun = Instant::now();
            wait::until_true("the rollback", Duration::from_secs(20), || {
                if begun.elapsed() > WAKE_AFTER {
                    sweep::wake_zfs_fuse(zpool, pool);
                }
                run(&format!("zfs rollback {dataset}@bare")).map(|()| true)
            })
        })?,
    ])
}
