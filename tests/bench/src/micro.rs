//! MicroVMs with a guest of a few instructions: the monitor alone, then what a cluster adds to it.

use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use basalt_vmm::protocol::{Request, Stage, Status};
use serde_json::json;

use super::{Report, Sample, Target};
use basalt_tests::monitor::{self, IDLE, MEMORY, Monitor};
use basalt_tests::testbed::{Options, Testbed};
use basalt_tests::{facility, wait};

const ROUNDS: usize = 15;
/// Time between two looks at a guest that is moved.
const POLL: Duration = Duration::from_millis(1);

/// # Errors
/// When a step fails.
pub fn measure(report: &mut Report) -> Result<()> {
    println!("microVMs: one processor, 128 MiB");
    if let Some(why) = facility::microvms() {
        report.skip("microVMs", &why);
        return Ok(());
    }
    let bare = alone(report)?;
    let bed = Testbed::cluster(&Options::real(2))?;
    let kernel = bed.dir().join("kernel");
    let api = bed.nodes[0].api();
    monitor::write_kernel(&kernel, IDLE)?;
    let config = json!({ "vm.engine": "micro", "vm.kernel": kernel, "limits.memory": MEMORY.to_string() });
    let root = json!({ "type": "disk", "path": "/", "pool": "default", "size": "16MiB" });
    let launch = json!({
        "name": "m", "type": "virtual-machine", "source": { "type": "none" }, "profiles": [], "start": true,
        "config": config, "devices": { "root": root },
    });
    // A KVM that is itself nested may run guests of a few instructions, but no Linux: members do not use that.
    if !api.get("/1.0")?["environment"]["driver"].as_str().is_some_and(|engines| engines.contains("micro")) {
        report.skip("microVMs in a cluster", "the KVM of this host runs no ordinary guests");
        return Ok(());
    }
    let mut share = Sample::default();
    for round in 0..ROUNDS {
        if round > 0 {
            api.act("m", "stop", true).and_then(|_| api.delete("m"))?;
        }
        let begun = Instant::now();
        api.run("POST", &format!("/1.0/instances?target={}", bed.nodes[0].name), &launch)?;
        share.push(begun.elapsed().as_secs_f64() * 1e3 - bare.median());
    }
    report.check("creation and start of a microVM, the agent's part", &share, "ms", Target::AtMost(20.0));
    let mut blackouts = Sample::default();
    for node in bed.nodes.iter().cycle().skip(1).take(ROUNDS) {
        let path = format!("/1.0/instances/m?target={}", node.name);
        let live = json!({ "migration": true, "live": true });
        blackouts.push_time(blackout(&bed, || api.run("POST", &path, &live).map(drop))?);
    }
    report.check("move of a microVM, blackout", &blackouts, "ms", Target::AtMost(50.0));
    Ok(())
}

/// Measures monitors without an agent. Returns how long their starts took.
fn alone(report: &mut Report) -> Result<Sample> {
    let [mut ready, mut start, mut memory, mut restore] = [(); 4].map(|()| Sample::default());
    for _ in 0..ROUNDS {
        let begun = Instant::now();
        let source = Monitor::boot(IDLE)?;
        start.push_time(begun.elapsed());
        source.printed(1)?;
        memory.push(overhead(source.process.id())?);
        let file = tempfile::tempfile()?;
        source.notify(&Request::Save { max_bytes: None }, Some(file.as_fd()))?;
        let copy = Monitor::start(IDLE)?;
        copy.ask::<Status>(&Request::Status, None)?;
        ready.push_time(processor_time(copy.process.id())?);
        let begun = Instant::now();
        copy.notify(&Request::Restore, Some(file.as_fd())).and_then(|()| copy.notify(&Request::Resume, None))?;
        restore.push_time(begun.elapsed());
    }
    report.check("monitor, processor time until it takes requests", &ready, "ms", Target::AtMost(8.0));
    report.note("monitor, start until its guest runs", &start, "ms");
    report.check("monitor, restore until its guest runs", &restore, "ms", Target::AtMost(10.0));
    report.check("monitor, memory beside the guest's", &memory, "MiB", Target::AtMost(5.0));
    report.ratio(
        ("monitor, memory", "MiB"),
        &memory,
        ("QEMU's microvm", &Sample::one(overhead_of_qemu()?)),
        Target::AtMost(0.1),
    );
    Ok(start)
}

/// What all threads of a process have used.
fn processor_time(pid: u32) -> Result<Duration> {
    let used = |thread: std::io::Result<std::fs::DirEntry>| -> Result<u64> {
        Ok(std::fs::read_to_string(thread?.path().join("schedstat"))?
            .split(' ')
            .next()
            .context("schedstat")?
            .parse()?)
    };
    Ok(Duration::from_nanos(std::fs::read_dir(format!("/proc/{pid}/task"))?.map(used).sum::<Result<_>>()?))
}

/// MiB that are resident in all mappings of a process but the guest's memory, as Firecracker's tests count them.
fn overhead(pid: u32) -> Result<f64> {
    let mappings = std::fs::read_to_string(format!("/proc/{pid}/smaps"))?;
    let kib = |key: &'static str| {
        mappings.lines().filter_map(move |line| line.strip_prefix(key)?.split_whitespace().next()?.parse::<u64>().ok())
    };
    Ok(kib("Size:")
        .zip(kib("Rss:"))
        .filter(|(size, _)| *size != MEMORY >> 10)
        .map(|(_, resident)| resident)
        .sum::<u64>() as f64
        / 1024.0)
}

/// The same for QEMU's smallest VM, whose only device is a serial port.
fn overhead_of_qemu() -> Result<f64> {
    let directory = tempfile::tempdir()?;
    let socket = directory.path().join("qmp");
    let mut qemu = Command::new("qemu-system-x86_64");
    qemu.args("-machine microvm -accel kvm -m 128 -nodefaults -display none -serial null -S -qmp".split(' '));
    let mut qemu = qemu.arg(format!("unix:{},server=on,wait=off", socket.display())).spawn()?;
    // It sends its greeting once the VM is created.
    let greets = || Ok(std::io::Read::read(&mut std::os::unix::net::UnixStream::connect(&socket)?, &mut [0])? > 0);
    let found = wait::until_true("QEMU greets", Duration::from_secs(60), greets).and_then(|()| overhead(qemu.id()));
    qemu.kill().and_then(|()| qemu.wait())?;
    found
}

/// The longest time for which no monitor of the cluster runs a guest during the `work`.
fn blackout(bed: &Testbed, work: impl FnOnce() -> Result<()> + Send) -> Result<Duration> {
    let directories = || -> Vec<PathBuf> {
        let entries = bed.nodes.iter().filter_map(|node| std::fs::read_dir(node.dir.join("micro")).ok());
        entries.flatten().flatten().map(|entry| entry.path()).collect()
    };
    let runs = |directory: &Path| {
        monitor::ask::<Status>(directory, &Request::Status, None).is_ok_and(|it| it.stage == Stage::Running)
    };
    std::thread::scope(|scope| {
        let work = scope.spawn(work);
        let mut seen = Instant::now();
        let mut longest = Duration::ZERO;
        while !work.is_finished() {
            std::thread::sleep(POLL);
            let is_running = directories().iter().any(|directory| runs(directory));
            longest = longest.max(seen.elapsed());
            if is_running {
                seen = Instant::now();
            }
        }
        work.join().ok().context("the move has panicked")?.map(|()| longest)
    })
}
