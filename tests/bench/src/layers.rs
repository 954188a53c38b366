//! A disk with qcow2 layers, compared with a raw one in the same `dir` pool.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use basalt_layers::Chain;
use basalt_model::pool::PoolKind;
use basalt_model::{Epoch, InstanceId, PoolName, SnapshotId, VolumeId};
use basalt_runtime::HostRunner;
use basalt_storage::{Attached, Content, NewVolume, Origin, Point, Progress, Selection, StorageHost, Store, open_pool};
use basalt_tests::host;
use tokio::runtime::Runtime;
use uuid::Uuid;

use super::comparison::timed;
use super::{Report, Sample, Target};

const ROUNDS: usize = 5;
const FIGURES: [(&str, f64); 3] =
    [("snapshot with 512 MiB of data", 0.1), ("copy with 512 MiB of data", 0.1), ("20,000 overwrites of 4 KiB", 1.25)];
/// Options of `qemu-img bench`.
const FILL: &str = "-s 1M -c 512";
const SCATTERED: &str = "-s 4k -S 24k -c 20000";

/// # Errors
/// When a step fails.
pub fn measure(report: &mut Report) -> Result<()> {
    println!("layers: qcow2 layers beside raw disks, in a `dir` pool");
    if let Err(error) = host::run(&["qemu-img", "--version"]) {
        report.skip("layers", &error.to_string());
        return Ok(());
    }
    let runtime = Runtime::new().context("start a runtime")?;
    let directory = tempfile::tempdir_in("/var/tmp")?;
    let host = StorageHost::open(directory.path(), Arc::new(HostRunner))?;
    let store = runtime.block_on(open_pool(&host, &PoolName::new("bench")?, PoolKind::Dir, &BTreeMap::new()))?;
    let mut samples = FIGURES.map(|_| [Sample::default(), Sample::default()]);
    for round in 0..ROUNDS {
        for side in [round % 2, 1 - round % 2] {
            for (sample, times) in samples.iter_mut().zip(steps(&runtime, &store, side == 0)?) {
                sample[side].0.extend(times);
            }
        }
    }
    for ((figure, most), [layered, raw]) in FIGURES.into_iter().zip(&samples) {
        report.ratio((figure, "ms"), layered, ("raw", raw), Target::AtMost(most));
    }
    Ok(())
}

/// The times of [`FIGURES`].
fn steps(runtime: &Runtime, store: &Store, layered: bool) -> Result<[Vec<f64>; 3]> {
    let new = || NewVolume {
        is_layered: layered,
        ..NewVolume::root(InstanceId(Uuid::new_v4()), Epoch(1), Content::Block, None)
    };
    let volume = new();
    let copy = new();
    let now = Selection::without_snapshots(Point::Now);
    let progress = Progress::new();
    let write = |options: &str| {
        let (file, format) = runtime.block_on(written(store, volume.id))?;
        // With native AIO, `qemu-img bench` of QEMU 10.0 overflows its stack on writes that extend the file.
        let command = format!("qemu-img bench -w --pattern=1 -t none -i threads -d 16 -f {format} {options}");
        host::run(&command.split(' ').chain([file.to_str().context("a plain path")?]).collect::<Vec<_>>()).map(drop)
    };
    runtime.block_on(store.volumes.ensure(&volume, Origin::Empty))?;
    write(FILL)?;
    let snapshot = timed(|| Ok(runtime.block_on(store.snapshots.take(volume.id, SnapshotId(Uuid::new_v4())))?))?;
    // Allocates the blocks in the new top layer.
    write(SCATTERED)?;
    let overwrites = timed(|| write(SCATTERED))?;
    let copied = timed(|| Ok(runtime.block_on(store.streams.copy(volume.id, &now, &copy, &progress)).map(drop)?))?;
    for id in [volume.id, copy.id] {
        runtime.block_on(store.volumes.destroy(id))?;
    }
    Ok([snapshot, copied, overwrites])
}

/// The file that a guest would write to, and its format.
async fn written(store: &Store, id: VolumeId) -> Result<(PathBuf, &'static str)> {
    let Some(Attached::Device { disk, .. }) = store.volumes.open(id).await? else { bail!("the volume has no disk") };
    if !disk.is_dir() {
        return Ok((disk, "raw"));
    }
    let chain = Chain::read(&disk)?;
    Ok((chain.path(&chain.top), chain.top.format.as_str()))
}
