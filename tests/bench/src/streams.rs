//! Copies of 1 GiB between members, over TLS, compared with the same data in a local pipe; and refreshes of such a copy.

use std::path::PathBuf;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::comparison::{alternate, timed};
use super::{Report, Sample, Target, repeats};
use basalt_tests::host;
use basalt_tests::testbed::{Options, Testbed};

/// Files of 16 MiB.
const FILES: usize = repeats(64);
const ROUNDS: usize = repeats(5);

/// Kinds of pools that are measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Btrfs,
    Dir,
}

/// # Errors
/// When a step fails.
pub fn measure(report: &mut Report) -> Result<()> {
    for (kind, name) in [(Kind::Btrfs, "btrfs"), (Kind::Dir, "dir")] {
        host::try_run(&["modprobe", name]);
        let known = std::fs::read_to_string("/proc/filesystems").context("the kernel's file systems")?;
        if kind == Kind::Dir || known.contains(name) {
            between(report, kind, name).with_context(|| format!("streams on {name}"))?
        } else {
            report.skip(&format!("copy to a member, {name}"), "the kernel has no such file system")
        }
    }
    Ok(())
}

fn between(report: &mut Report, kind: Kind, name: &str) -> Result<()> {
    println!("streams: two nodes, `{name}` pools");
    let bed = Testbed::cluster(&Options { storage: name.into(), ..Options::real(2) })?;
    let first = &bed.nodes[0];
    let api = bed.nodes[0].api();
    let file = bed.dir().join("busybox.tar.gz");
    basalt_tests::image::busybox(&file)?;
    first.basalt(&["image", "import", file.to_str().context("a plain path")?, "--alias", "busybox"])?;
    api.create("s", "busybox", Some(&first.name), &Value::Null)?;
    api.act("s", "start", false)?;
    first.basalt(&["exec", "s", "--", "sh", "-c", &fill("/data")])?;
    api.act("s", "stop", true)?;
    let pipe = Pipe::new(kind, bed.dir().join("pipe"))?;
    let path = format!("/1.0/instances?target={}", bed.nodes[1].name);
    let copy = |refresh: bool| json!({"name": "c", "source": {"type": "copy", "source": "s", "refresh": refresh}});
    let speeds = alternate([true, false], ROUNDS, |is_ours, round| {
        if is_ours && round > 0 {
            api.delete("c")?;
        }
        // Earlier writes and removals must not count towards this run.
        host::run(&["sync"])?;
        let took = if is_ours { timed(|| api.run("POST", &path, &copy(false)).map(drop))? } else { pipe.run()? };
        Ok((FILES * 16) as f64 / took[0] * 1000.0)
    })?;
    let [copies, pipes] = speeds.map(Sample);
    let figure = format!("copy of 1 GiB to a member, {name}");
    report.ratio((&figure, "MiB/s"), &copies, ("local pipe, synced", &pipes), Target::AtLeast(0.9));
    let mut refreshes = Sample::default();
    for _ in 0..ROUNDS {
        let took = timed(|| api.run("POST", "/1.0/instances", &copy(true)).map(drop))?;
        took.into_iter().for_each(|ms| refreshes.push(ms));
    }
    report.check(&format!("refresh of 1 GiB, unchanged, {name}"), &refreshes, "ms", Target::AtMost(1000.0));
    Ok(())
}

/// A script that fills a directory with random data.
fn fill(directory: &str) -> String {
    format!(
        "mkdir {directory} && for i in $(seq {FILES}); do dd if=/dev/urandom of={directory}/$i bs=1M count=16 || exit 1; done \
         && sync"
    )
}

/// The same data in two directories of this host, `from/state` and `to`. On Btrfs, each is a file system of its own, as those
/// of two members are.
#[derive(Debug)]
struct Pipe {
    kind: Kind,
    directory: PathBuf,
}

impl Pipe {
    fn new(kind: Kind, directory: PathBuf) -> Result<Self> {
        std::fs::create_dir(&directory).context("a directory for the pipe")?;
        let pipe = Pipe { kind, directory };
        let fill = fill("from/data");
        pipe.shell(&match kind {
            Kind::Dir => format!("mkdir from to && {fill} && mv from/data from/state"),
            // The testbed unmounts what is in its directory. A pool's loop device uses direct I/O too.
            Kind::Btrfs => format!(
                "for side in from to; do truncate -s 8G $side.img && mkfs.btrfs -q $side.img && mkdir $side && \
                 mount -o loop $side.img $side || exit 1; losetup --direct-io=on $(findmnt -no SOURCE $side); done && \
                 {fill} && btrfs subvolume snapshot -r from from/state"
            ),
        })?;
        Ok(pipe)
    }

    /// Sends the data through the pipe, and removes it there. Returns how many milliseconds the first of both took.
    fn run(&self) -> Result<Vec<f64>> {
        let (send, remove) = match self.kind {
            Kind::Dir => ("mkdir to/state && tar -C from/state -c . | tar -C to/state -x", "rm -r to/state"),
            Kind::Btrfs => ("btrfs send -q from/state | btrfs receive -q to", "btrfs subvolume delete to/state"),
        };
        let took = timed(|| self.shell(&format!("{send} && sync -f to")))?;
        self.shell(remove)?;
        Ok(took)
    }

    fn shell(&self, script: &str) -> Result<()> {
        let directory = self.directory.to_str().context("a plain path")?;
        host::run(&["sh", "-c", &format!("cd {directory} && {script}")]).map(drop)
    }
}
