//! How the number of a container's files affects its downtime in a move.

use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};
use basalt_tests::testbed::{Options, Testbed};
use basalt_tests::{host, image, migration};
use serde_json::Value;

use super::ticker;
use crate::comparison::alternate;
use crate::{Report, Sample, Target, repeats};

const FIGURE: &str = "move with 200,000 files, btrfs, down";
/// Each has 1000 files.
const DIRECTORIES: usize = repeats(200);
/// The first round of a move copies all files.
const LIMIT: Duration = Duration::from_secs(600);

/// # Errors
/// When a step fails.
pub fn measure(report: &mut Report) -> Result<()> {
    host::try_run(&["modprobe", "btrfs"]);
    if !std::fs::read_to_string("/proc/filesystems").context("the kernel's file systems")?.contains("btrfs") {
        report.skip(FIGURE, "the kernel has no such file system");
        return Ok(());
    }
    println!("many files: two nodes, `btrfs` pools");
    let bed = Testbed::cluster(&Options { storage: "btrfs".into(), ..Options::real(2) })?;
    let first = &bed.nodes[0];
    let api = bed.nodes[0].api().timeout(LIMIT);
    let file = bed.dir().join("busybox.tar.gz");
    image::busybox(&file)?;
    first.basalt(&["image", "import", file.to_str().context("a plain path")?, "--alias", "busybox"])?;
    for name in ["full", "empty"] {
        ticker::start(first, name, &ticker::program("", ""), Value::Null)?;
    }
    let fill =
        format!("for d in $(seq {DIRECTORIES}); do mkdir /d$d; for f in $(seq 1000); do echo $f >/d$d/$f; done; done");
    first.basalt(&["exec", "full", "--", "sh", "-ec", &fill])?;
    let gaps = alternate(["full", "empty"], repeats(3), |name, round| {
        // Earlier writes and removals must not count towards this move.
        host::run(&["sync"])?;
        let begun = SystemTime::now();
        migration::relocate(&api, name, &bed.nodes[(round + 1) % 2].name, None)?;
        Ok(ticker::gap(&api, name, begun)?.as_secs_f64() * 1000.0)
    })?;
    let [full, empty] = gaps.map(Sample);
    report.ratio((FIGURE, "ms"), &full, ("without them", &empty), Target::AtMost(1.5));
    Ok(())
}
