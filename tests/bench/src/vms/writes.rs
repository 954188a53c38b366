//! Guest writes to a file-backed disk. Our VM and a copy of it in bare QEMU use the same file, and run alternately.

use std::fs::File;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::bare::Original;
use super::console::Console;
use super::turns;
use crate::{Report, Sample, Target, repeats};
use basalt_tests::testbed::Testbed;
use basalt_tests::{host, migration};

const NAME: &str = "writer";
const ROUNDS: usize = repeats(8);
/// Size of the disk, all of which is written in each round.
const MEBIBYTES: u32 = 128;

pub(super) fn measure(report: &mut Report, bed: &Testbed) -> Result<()> {
    let node = &bed.nodes[0];
    let api = bed.nodes[0].api();
    let disk = bed.dir().join("disk.img");
    let directory = bed.dir().join("bare");
    let volume = bed.dir().join("bare-volume");
    File::create(&disk)?.set_len(u64::from(MEBIBYTES) << 20)?;
    let device = format!("data,type=disk,source={}", disk.display());
    // Without an interface, which only one of the two could have.
    let options = ["--no-profiles", "-s", "default", "-d", &device];
    migration::launch_vm(bed, NAME, node, &[&options[..], &migration::SMALL].concat())?;
    let first = Original::of(node)?;
    api.act(NAME, "stop", true)?;
    host::run(&["cp", "-a", &first.volume.to_string_lossy(), &volume.to_string_lossy()])?;
    api.act(NAME, "start", false)?;
    let original = Original::of(node)?;
    let bare = original.line(&directory).moved(&original.volume, &volume).beside(&disk).start(node)?;
    let mut ours = Guest::of(original.pid, &original.directory)?;
    let mut theirs = Guest::of(bare.pid(), &directory)?;
    for guest in [&mut ours, &mut theirs] {
        guest.prepare()?;
    }
    for is_ours in turns(ROUNDS) {
        if is_ours {
            ours.write_without(theirs.qemu)?;
        } else {
            node.freeze()?;
            let written = theirs.write_without(ours.qemu);
            node.thaw()?;
            written?;
        }
    }
    report.ratio(("disk writes of a VM", "MiB/s"), &ours.rates, ("bare QEMU", &theirs.rates), Target::AtLeast(0.95));
    api.act(NAME, "stop", true)?;
    api.delete(NAME).map(drop)
}

/// A guest, and the shell on its serial port.
struct Guest {
    qemu: Pid,
    console: Console,
    rates: Sample,
}

impl Guest {
    /// Waits for the shell of the VM with this runtime directory.
    fn of(qemu: i32, directory: &Path) -> Result<Self> {
        Ok(Guest { qemu: Pid::from_raw(qemu), console: Console::after_boot(directory)?, rates: Sample::default() })
    }

    /// Finds the disk by its size, as disks get their names in any order. Waits for the agent in the guest, whose start
    /// would slow down the first rounds. The first writes give the file its blocks.
    fn prepare(&mut self) -> Result<()> {
        self.console
            .run(&format!("disk=$(grep -lx {} /sys/block/*/size | cut -d/ -f4); [ -b /dev/$disk ]", MEBIBYTES << 11))?;
        self.console.run("until pidof incus-agent lxd-agent; do sleep 1; done")?;
        self.write().map(drop)
    }

    /// Measures once, while another QEMU is frozen.
    fn write_without(&mut self, other: Pid) -> Result<()> {
        kill(other, Signal::SIGSTOP)?;
        let took = self.write();
        kill(other, Signal::SIGCONT)?;
        self.rates.push(f64::from(MEBIBYTES) / took?.as_secs_f64());
        Ok(())
    }

    fn write(&mut self) -> Result<Duration> {
        let begun = Instant::now();
        self.console.run(&format!("dd if=/dev/zero of=/dev/$disk bs=1M count={MEBIBYTES} oflag=direct conv=fsync"))?;
        Ok(begun.elapsed())
    }
}
