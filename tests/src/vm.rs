//! Small VMs, emulated by QEMU, for tests that the host's own kernel or hardware cannot run.
//!
//! ```text
//!  image.sh -----once----> kernel, initrd, root.ext4        below the directory `deep` of cargo's target directory
//!  run() --disk of a job--> early.sh --> init.sh --> the job; what it prints comes over the serial console
//! ```
//!
//! A job's writes to the VM's own disk are discarded when it ends. Everything takes about ten times as long as on the
//! host.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::host;

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/vm");
/// With `norandmaps`, the emulator translates a program once, not for each process. The timer is periodic as a precaution:
/// the emulator can lose an interrupt at the exit of a nested guest, and a one-shot timer would never fire again.
pub const KERNEL_ARGUMENTS: &str = "console=ttyS0 quiet mitigations=off panic=-1 no_timer_check tsc=reliable cryptomgr.notests \
    norandmaps init_on_alloc=0 nohz=off highres=off";
/// What the VM prints last.
const ENDED: &str = "== ended with ";
/// Ends an emulator that hangs.
const WATCHDOG: &str = "modprobe i6300esb && busybox watchdog -t 10 -T 120 /dev/watchdog";
/// Space on a job's disk in addition to its files.
const SPARE_BYTES: u64 = 16 << 20;

/// The purpose of a VM. Each has AppArmor and cgroup v2.
#[derive(Debug, Clone, Copy)]
pub enum Kind {
    /// It has ZFS in its kernel.
    Zfs,
    /// It has KVM, an IOMMU and two processors.
    Hypervisor,
    /// It has KVM.
    Kvm,
}

/// What a VM runs, as root.
#[derive(Debug)]
pub struct Job<'a> {
    /// Names its log. Jobs with different names can run at the same time.
    pub name: &'a str,
    pub kind: Kind,
    /// Files of this host, which it finds in `/job`.
    pub files: &'a [PathBuf],
    /// A line for its shell.
    pub command: &'a str,
    /// Options of QEMU for more devices.
    pub devices: &'a [String],
    pub limit: Duration,
}

/// Builds the image of a release of Debian, by default that of this host, and returns its directory.
///
/// # Errors
/// If it cannot be built.
pub fn image(release: Option<&str>) -> Result<PathBuf> {
    let _guard = host::lock("emulated-host")?;
    let directory = host::target()?.join("deep").join(release.unwrap_or("host"));
    let made = Command::new(format!("{SCRIPTS}/image.sh")).arg(&directory).args(release).status();
    let made = made.context("start image.sh")?;
    if !made.success() {
        bail!("image.sh: {made}");
    }
    Ok(directory)
}

/// Runs a job, and returns its output. Builds the VM first, which takes up to 15 minutes the first time.
///
/// # Errors
/// If the VM cannot be built, or the job fails or times out. The error contains the end of the output.
pub fn run(job: &Job<'_>) -> Result<String> {
    // Without ZFS, the default pool is on Btrfs, which is faster here.
    let (board, arguments) = match job.kind {
        Kind::Zfs => ("-machine pc -cpu EPYC -smp 1 -m 3072", ""),
        // With every feature that QEMU can emulate (`max`), the VM's nested guests hang.
        Kind::Hypervisor => (
            "-machine q35 -cpu EPYC,+svm -smp 2 -m 6144 -device intel-iommu,intremap=on",
            "module_blacklist=zfs intel_iommu=on",
        ),
        Kind::Kvm => ("-machine q35 -cpu EPYC,+svm -smp 1 -m 6144", "module_blacklist=zfs"),
    };
    let directory = image(None)?;
    let scratch = tempfile::tempdir_in(&directory).context("make a directory for the job")?;
    let disk = scratch.path().join("disk");
    let log = directory.join(format!("{}.log", job.name));
    // A short path, as it is that of a socket.
    let sockets = tempfile::tempdir().context("make a directory for the shell")?;
    let shell = sockets.path().join("shell");
    make_disk(job, &script(job, &shell), &scratch.path().join("files"), &disk)?;
    // That of an earlier run must not count for this one.
    let _ = std::fs::remove_file(&log);
    println!("The emulated host prints to {}", log.display());
    let seconds = job.limit.as_secs().to_string();
    let drive = |path: &Path, options: &str| format!("if=virtio,format=raw,file={},{options}", path.display());
    let path = |name: &str| directory.join(name).display().to_string();
    // Nested guests last only with Debian's own QEMU, with a thread for each CPU, and without nested paging.
    let emulator = path("emulator/usr/bin/qemu-system-x86_64");
    let line = ["timeout", "--foreground", &seconds, &emulator, "-accel", "tcg,thread=multi,tb-size=1024"];
    let hardware = ["-nodefaults", "-display", "none", "-no-reboot", "-device", "i6300esb"];
    let rest = [
        ("-kernel", path("kernel")),
        ("-initrd", path("initrd")),
        ("-append", format!("{KERNEL_ARGUMENTS} program=/sbin/run-job kvm_amd.npt=0 {arguments}")),
        ("-drive", drive(&directory.join("root.ext4"), "snapshot=on,cache=unsafe")),
        ("-drive", drive(&disk, "readonly=on")),
        ("-device", "virtio-rng-pci".to_owned()),
        ("-serial", format!("file:{}", log.display())),
        ("-serial", format!("unix:{},server=on,wait=off", shell.display())),
    ];
    let rest = rest.iter().flat_map(|(option, value)| [*option, value.as_str()]);
    let devices = job.devices.iter().map(String::as_str);
    let ran = host::run(
        &line.into_iter().chain(board.split(' ')).chain(hardware).chain(rest).chain(devices).collect::<Vec<_>>(),
    );
    let output =
        std::fs::read_to_string(&log).with_context(|| format!("the emulated host has not started: {ran:?}"))?;
    if output.contains(&format!("{ENDED}0")) {
        Ok(output)
    } else {
        let lines: Vec<&str> = output.lines().collect();
        let cause = match ran {
            Err(error) => format!("The emulator has failed or timed out: {error:#}"),
            Ok(_) if output.contains(ENDED) => "The job has failed.".to_owned(),
            Ok(_) => "The emulated host has hung or crashed. Run the part again.".to_owned(),
        };
        bail!("{}\n{cause}", lines[lines.len().saturating_sub(60)..].join("\n"))
    }
}

/// The script that runs a job. With `BASALT_TESTBED_KEEP`, a failure starts a shell on the second serial port. A job in
/// bash can call `inspect` for that shell at any point.
fn script(job: &Job<'_>, socket: &Path) -> String {
    let hint = format!("The host waits until this shell exits: socat -,rawer {}", socket.display());
    let inspect = match std::env::var_os("BASALT_TESTBED_KEEP") {
        Some(_) => format!("echo '{hint}'; setsid --ctty --wait bash <>/dev/ttyS1 >&0 2>&0"),
        None => "false".to_owned(),
    };
    let run = format!("RUST_BACKTRACE=1 {} || {{ inspect; false; }}", job.command);
    format!("#!/bin/bash\ninspect() {{ {inspect}; }}\nexport -f inspect\n{WATCHDOG}\n{run}\n")
}

/// Makes a disk with the files of a job, and the script that runs it.
fn make_disk(job: &Job<'_>, script: &str, files: &Path, disk: &Path) -> Result<()> {
    std::fs::create_dir(files)?;
    let mut size = SPARE_BYTES;
    for file in job.files {
        let copy = files.join(file.file_name().context("a file has a name")?);
        // With space for the file system's metadata.
        size += std::fs::copy(file, copy).with_context(|| file.display().to_string())? / 10 * 11;
    }
    let run = files.join("run");
    std::fs::write(&run, script)?;
    std::fs::set_permissions(&run, PermissionsExt::from_mode(0o755))?;
    std::fs::File::create(disk)?.set_len(size)?;
    let files = files.display().to_string();
    let disk = disk.display().to_string();
    host::run(&["mkfs.ext4", "-q", "-F", "-O", "^has_journal", "-m", "0", "-d", &files, &disk]).map(drop)
}
