//! Export and import of a stopped container, compared with `tar` on the same files and the same disk. Nothing is compressed.

mod scheduled;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::comparison::timed;
use super::{Report, Sample, Target, repeats};
use basalt_tests::host;
use basalt_tests::testbed::{Options, Testbed};

const ROUNDS: usize = repeats(5);
/// At least 0.8 times as fast as `tar`.
const TARGET: Target = Target::AtMost(1.25);
/// 200 MiB in one file, and 2000 small ones.
const FILL: &str = "dd if=/dev/urandom of=/data bs=1M count=200; mkdir /small; i=0; \
                    while [ $i -lt 2000 ]; do echo $i > /small/$i; i=$((i + 1)); done; sync";

/// # Errors
/// When a step fails.
pub fn measure(report: &mut Report) -> Result<()> {
    files(report)?;
    scheduled::measure(report)
}

/// Creates the stopped container `b`, and returns the directory of its volume.
fn filled_container(bed: &Testbed) -> Result<String> {
    let node = &bed.nodes[0];
    let api = bed.nodes[0].api();
    let image = bed.dir().join("busybox.tar.gz");
    basalt_tests::image::busybox(&image)?;
    node.basalt(&["image", "import", image.to_str().context("a plain path")?, "--alias", "busybox"])?;
    api.create("b", "busybox", None, &Value::Null)?;
    api.act("b", "start", false)?;
    node.basalt(&["exec", "b", "--", "sh", "-c", FILL])?;
    api.act("b", "stop", true)?;
    let volumes = node.dir.join("storage-pools/default/instances");
    // The pool may be mounted only in the node's namespace.
    let mut entries = std::fs::read_dir(format!("/proc/{}/root{}", node.holder(), volumes.display()))?;
    let volume = volumes.join(entries.next().context("the container has a volume")??.file_name());
    volume.to_str().map(str::to_owned).context("a plain path")
}

/// Times a step. What the step before has left to write must not count.
fn synced(step: &dyn Fn() -> Result<()>) -> Result<Vec<f64>> {
    host::run(&["sync"])?;
    timed(step)
}

fn files(report: &mut Report) -> Result<()> {
    println!("backups: one node, a `dir` pool");
    let bed = Testbed::cluster(&Options::real(1))?;
    let node = &bed.nodes[0];
    let api = bed.nodes[0].api();
    let path = |name: &str| bed.dir().join(name).to_str().map(str::to_owned).context("a plain path");
    let ours = path("ours.tar")?;
    let theirs = path("theirs.tar")?;
    let unpacked = path("unpacked")?;
    let volume = &filled_container(&bed)?;

    let mut exports = Vec::new();
    let mut packs = Vec::new();
    let mut imports = Vec::new();
    let mut unpacks = Vec::new();
    for _ in 0..ROUNDS {
        for file in [&ours, &theirs] {
            host::try_run(&["rm", "-f", file]);
        }
        exports.extend(synced(&|| node.basalt(&["export", "b", &ours, "--compression", "none"]).map(drop))?);
        packs.extend(synced(&|| host::run(&["tar", "--xattrs", "-C", volume, "-cf", &theirs, "rootfs"]).map(drop))?);
        imports.extend(synced(&|| node.basalt(&["import", &ours, "again"]).map(drop))?);
        std::fs::create_dir_all(&unpacked)?;
        unpacks.extend(synced(&|| {
            host::run(&["tar", "--xattrs", "-C", &unpacked, "-xf", &theirs])?;
            host::run(&["sync", "-f", &unpacked]).map(drop)
        })?);
        let config = api.get("/1.0/instances/again")?;
        ensure!(config["status"] == "Stopped", "the import is not there: {config}");
        api.delete("again")?;
        std::fs::remove_dir_all(&unpacked)?;
    }
    let [exports, packs, imports, unpacks] = [exports, packs, imports, unpacks].map(Sample);
    report.ratio(("export of 200 MiB, stopped, dir", "ms"), &exports, ("tar", &packs), TARGET);
    report.ratio(("import of 200 MiB, dir", "ms"), &imports, ("tar and sync", &unpacks), TARGET);
    Ok(())
}
