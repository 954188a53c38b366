//! How long a container with many files is frozen for a snapshot in a `dir` pool, compared with one `find` over them. That is
//! the last pass of the copy. Freezing and thawing its processes takes a few milliseconds more.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context, Result};
use basalt_model::pool::PoolKind;
use basalt_model::{Epoch, PoolName, SnapshotId, VolumeId};
use basalt_runtime::HostRunner;
use basalt_storage::samples::{make_container_volume, open_root};
use basalt_storage::{Origin, Progress, Recurrence, StorageHost, open_pool};
use basalt_tests::host;
use basalt_tests::testbed::{Options, Testbed};
use tokio::runtime::Runtime;
use uuid::Uuid;

use super::comparison::timed;
use super::{Report, Sample, Target};

const DIRECTORIES: usize = 2000;
const FILES_EACH: usize = 100;
/// Files that the guest changes just before it is frozen.
const CHANGED: usize = 8;
const ROUNDS: usize = 5;

/// # Errors
/// When a step fails.
pub fn measure(report: &mut Report) -> Result<()> {
    let files = DIRECTORIES * FILES_EACH;
    println!("freeze: the last pass over {files} files in a `dir` pool, beside `find`");
    let runtime = Runtime::new().context("start a runtime")?;
    let bed = Testbed::unstarted(&Options::fake(0))?;
    let state = bed.dir().join("state");
    std::fs::create_dir(&state).context("a state directory")?;
    let storage = StorageHost::open(&state, Arc::new(HostRunner))?;
    let store = runtime.block_on(open_pool(&storage, &PoolName::new("bench")?, PoolKind::Dir, &BTreeMap::new()))?;
    let volume = VolumeId(Uuid::new_v4());
    runtime.block_on(make_container_volume(&store, volume, Epoch(1), Origin::Empty, None))?;
    let root = runtime.block_on(open_root(&store, volume))?.context("the volume is missing")?.path;
    for directory in (0..DIRECTORIES).map(|number| root.join(number.to_string())) {
        std::fs::create_dir(&directory)?;
        (0..FILES_EACH).try_for_each(|number| std::fs::write(directory.join(format!("file-{number}")), ""))?;
    }
    let path = root.to_str().context("the path is not text")?;
    let mut frozen = Vec::new();
    let mut found = Vec::new();
    for round in 0..ROUNDS {
        let draft =
            runtime.block_on(store.snapshots.begin_draft_copy(volume, Recurrence::Periodic, &Progress::new()))?;
        let draft = draft.context("the pool makes no drafts")?;
        (0..CHANGED).try_for_each(|number| std::fs::write(root.join(format!("{number}/file-0")), round.to_string()))?;
        let begun = std::time::Instant::now();
        let draft = runtime.block_on(draft.catch_up())?;
        frozen.push(begun.elapsed().as_secs_f64() * 1000.0);
        let snapshot = SnapshotId(Uuid::new_v4());
        runtime.block_on(draft.into_snapshot(snapshot))?;
        runtime.block_on(store.snapshots.remove(volume, snapshot))?;
        found.extend(timed(|| host::run(&["find", path, "-fprint", "/dev/null"]).map(drop))?);
    }
    let figure = format!("frozen for a snapshot, {files} files");
    report.ratio((&figure, "ms"), &Sample(frozen), ("find", &Sample(found)), Target::AtMost(2.0));
    Ok(())
}
