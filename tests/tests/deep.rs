//! Tests for `make deep`: they take long, or need another kernel than that of the host.

mod monitor;
mod stock_kernel;

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use basalt_tests::testbed::{basalt, basaltd, programs};
use basalt_tests::vm::{self, Job, Kind};
use basalt_tests::{facility, host, image, require};
use serde_json::Value;

const LIMIT: Duration = Duration::from_secs(3600);

/// The suite that defines what a pool does, on ZFS in the kernel, where disks are zvols.
#[test]
#[ignore = "make deep"]
fn pools_conform_on_zfs_in_the_kernel_in_a_vm() {
    require!(facility::emulation());
    conforms("zfs::conforms").unwrap();
}

/// What incremental backups of zvols rely on.
#[test]
#[ignore = "make deep"]
fn zvols_report_changed_blocks_in_a_vm() {
    require!(facility::emulation());
    conforms("zfs::changed_blocks_are_reported").unwrap();
}

/// Crashes, out-of-space conditions and external changes there.
#[test]
#[ignore = "make deep"]
fn pools_survive_on_zfs_in_the_kernel_in_a_vm() {
    require!(facility::emulation());
    conforms("zfs::pools_survive").unwrap();
}

/// The same on plain directories, where only the kernel can limit their space.
#[test]
#[ignore = "make deep"]
fn plain_directories_conform_with_quotas_in_a_vm() {
    require!(facility::emulation());
    conforms("quotas::plain_directories_limit_files_by_projects").unwrap();
}

/// The conformance suite of the driver `shared`, on the kernel's NFS client and server.
#[test]
#[ignore = "make deep"]
fn shared_directories_conform_on_nfs_in_a_vm() {
    require!(facility::emulation());
    on_nfs("nfs", "directory::ports", 1).unwrap();
}

/// Its other tests there: crashes, claims and refusals.
#[test]
#[ignore = "make deep"]
fn shared_directories_survive_on_nfs_in_a_vm() {
    require!(facility::emulation());
    on_nfs("nfs-faults", "directory:: --skip directory::ports", 6).unwrap();
}

#[test]
#[ignore = "make deep"]
fn nfs_refuses_late_writes_in_a_vm() {
    require!(facility::emulation());
    on_nfs("nfs-fence", "nfs::", 1).unwrap();
}

/// Runs `count` tests of the driver `shared`.
fn on_nfs(name: &str, filter: &str, count: usize) -> Result<()> {
    let files = &[test_program("shared")?, script("nfs.sh")];
    let command = &format!("bash /job/nfs.sh {filter}");
    let output = vm::run(&Job { name, kind: Kind::Kvm, files, command, devices: &[], limit: LIMIT })?;
    ensure!(output.contains(&format!(" {count} passed")) && !output.contains("skipped: "), "{output}");
    Ok(())
}

/// VMs on KVM, with PCI and USB devices and NUMA nodes of their member.
#[test]
#[ignore = "make deep"]
fn vms_take_hardware_in_a_vm() {
    require!(facility::emulation().or_else(facility::machines));
    hardware("passthrough", Kind::Hypervisor).unwrap();
}

/// VLANs, and CPU and memory hot-plug.
#[test]
#[ignore = "make deep"]
fn vms_run_on_kvm_in_a_vm() {
    require!(facility::emulation().or_else(facility::machines));
    hardware("processors", Kind::Hypervisor).unwrap();
}

/// CPU baselines, Hyper-V enlightenments and saved memory. On one CPU: with two, the emulated host often hangs in long runs.
#[test]
#[ignore = "make deep"]
fn vms_get_cpu_models_in_a_vm() {
    require!(facility::emulation().or_else(facility::machines));
    hardware("models", Kind::Kvm).unwrap();
}

/// In the first tier, because any new compiler or library can add a system call that the monitor's filters refuse.
#[test]
fn the_monitor_boots_a_guest_if_this_host_has_kvm() {
    if facility::microvms().is_none() {
        let suites = std::env::current_exe().unwrap();
        let output = host::run(&[&suites.to_string_lossy(), "--ignored", "deep::monitor::a_guest_ends"]).unwrap();
        assert!(output.contains("1 passed"), "{output}");
    }
}

/// The tests of `basalt-vmm` that need KVM. The first tier runs the unit test among them if this host has KVM.
#[test]
#[ignore = "make deep"]
fn tiny_guests_run_on_kvm_here_and_in_a_vm() {
    require!(facility::emulation());
    let suites = std::env::current_exe().unwrap();
    if facility::microvms().is_none() {
        let output = host::run(&[&suites.to_string_lossy(), "--ignored", "deep::monitor::"]).unwrap();
        assert!(output.contains("4 passed"), "{output}");
    }
    let files = &[suites, programs().join("basalt-vmm"), test_program("basalt_vmm").unwrap()];
    let command = "BASALT_BIN_DIR=/job /job/suites-* --ignored --nocapture deep::monitor:: &&
        /job/basalt_vmm-* --nocapture kvm::registers::";
    let output =
        vm::run(&Job { name: "monitor", kind: Kind::Kvm, files, command, devices: &[], limit: LIMIT }).unwrap();
    assert!(output.contains("4 passed") && output.contains("1 passed") && !output.contains("skipped: "), "{output}");
}

/// MicroVMs with Linux, with the stock clients: see the script.
#[test]
#[ignore = "make deep"]
fn microvms_run_and_fork_in_a_vm() {
    require!(facility::emulation().or_else(facility::machines));
    microvms("microvms", "cluster jail memory fork life").unwrap();
}

/// The same with live migration to a second member, and with failing disks.
#[test]
#[ignore = "make deep"]
fn microvms_migrate_in_a_vm() {
    require!(facility::emulation().or_else(facility::machines));
    microvms("microvms-moves", "cluster join move faults").unwrap();
}

/// The same with a guest that must be throttled.
#[test]
#[ignore = "make deep"]
fn microvms_are_throttled_in_a_vm() {
    require!(facility::emulation().or_else(facility::machines));
    microvms("microvms-throttle", "cluster join throttle").unwrap();
}

/// The same with agents that are killed at their work.
#[test]
#[ignore = "make deep"]
fn microvms_survive_their_agents_in_a_vm() {
    require!(facility::emulation().or_else(facility::machines));
    microvms("microvms-crashes", "cluster crashes join broken_moves").unwrap();
}

/// The testbed of `make demo` and `make test` on a stock Debian, which has AppArmor, cgroup v2 and VLANs.
#[test]
#[ignore = "make deep"]
fn the_testbed_runs_containers_under_apparmor_in_a_vm() {
    require!(facility::emulation());
    let files = &[std::env::current_exe().unwrap(), basaltd().to_owned(), basalt().to_owned()];
    let command = "apparmor_parser /etc/apparmor.d/usr.bin.lxc-start &&
        BASALT_BIN_DIR=/job /job/suites-* --ignored --nocapture deep::stock_kernel::";
    let output =
        vm::run(&Job { name: "testbed", kind: Kind::Kvm, files, command, devices: &[], limit: LIMIT }).unwrap();
    assert!(output.contains("1 passed"), "{output}");
}

/// The first-tier tests of the LXC driver, shared between two hosts, except for the one that needs a compiler.
#[test]
#[ignore = "make deep"]
fn the_lxc_driver_works_under_apparmor_in_a_vm() {
    require!(facility::emulation());
    let files = &[test_program("lxc").unwrap(), host::which("ethtool").unwrap()];
    let run = |name, filter: String| {
        let command = &format!(
            "apparmor_parser /etc/apparmor.d/usr.bin.lxc-start && cp /job/ethtool /sbin &&
            /job/lxc-* --nocapture --color never --skip vsock {filter}"
        );
        let output = vm::run(&Job { name, kind: Kind::Kvm, files, command, devices: &[], limit: LIMIT }).unwrap();
        assert!(!output.contains(" 0 passed"), "{output}");
    };
    let half = ["conforms", "exec::", "device_files::", "hotplug::"];
    std::thread::scope(|scope| {
        scope.spawn(|| run("lxc-1", half.join(" ")));
        run("lxc-2", format!("--skip {}", half.join(" --skip ")));
    });
}

/// The first-tier tests of ACLs, forwards and confinement. Debian's kernel refuses rules that later ones accept.
#[test]
#[ignore = "make deep"]
fn the_firewall_works_on_the_stock_kernel_in_a_vm() {
    require!(facility::emulation());
    let files = &[test_program("net").unwrap(), host::which("ethtool").unwrap()];
    let command = "cp /job/ethtool /sbin && ln -s /bin/busybox /usr/local/bin/ping &&
        /job/net-* --nocapture --color never acl:: confiner::";
    let output =
        vm::run(&Job { name: "firewall", kind: Kind::Kvm, files, command, devices: &[], limit: LIMIT }).unwrap();
    assert!(!output.contains(" 0 passed"), "{output}");
}

fn script(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/deep").join(name)
}

/// Runs these parts of the script.
fn microvms(name: &str, parts: &str) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let tiny = directory.path().join("tiny.tar.gz");
    let at = directory.path().to_str().context("a path is text")?;
    image::machine(&tiny)?;
    let kernel =
        "cd $0; tar -xf tiny.tar.gz; qemu-img convert rootfs.img raw; mcopy -i raw@@1M ::vmlinuz ::initrd.img .
        start=$(LC_ALL=C grep -abo 7zXZ vmlinuz | head -n 1); tail -c +${start%:*} vmlinuz | xz -d --single-stream >vmlinux";
    host::run(&["sh", "-ec", kernel, at])?;
    let mut files = vec![tiny, script("micro.sh"), script("checks.sh")];
    files.extend(["vmlinux", "initrd.img"].map(|name| directory.path().join(name)));
    files.extend(["basaltd", "basalt", "basalt-vmm"].map(|name| programs().join(name)));
    for client in ["incus", "lxc"] {
        files.push(host::which(client).with_context(|| format!("{client} is not installed"))?);
    }
    let command = &format!("bash /job/micro.sh {parts}");
    vm::run(&Job { name, kind: Kind::Kvm, files: &files, command, devices: &[], limit: LIMIT }).map(drop)
}

/// Runs one part of the script.
fn hardware(part: &str, kind: Kind) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let tiny = directory.path().join("tiny.tar.gz");
    image::machine(&tiny)?;
    let mut devices = format!("{HARDWARE} {}", if matches!(kind, Kind::Hypervisor) { NUMA } else { "" });
    for name in ["pci", "usb"] {
        let disk = directory.path().join(name);
        let mut content = format!("{name} disk").into_bytes();
        content.resize(1 << 20, 0);
        std::fs::write(&disk, content)?;
        devices.push_str(&format!(" -drive if=none,id={name},format=raw,file={}", disk.display()));
    }
    let devices: Vec<String> = devices.split_whitespace().map(str::to_owned).collect();
    let hyperv = directory.path().join("hyperv");
    let source = script("hyperv.s");
    host::run(&["cc", "-nostdlib", "-static", "-o", &hyperv.to_string_lossy(), &source.to_string_lossy()])?;
    let files = &[script("hardware.sh"), script("checks.sh"), tiny, hyperv, basaltd().to_owned(), basalt().to_owned()];
    let command = &format!("bash /job/hardware.sh {part}");
    vm::run(&Job { name: part, kind, files, command, devices: &devices, limit: LIMIT }).map(drop)
}

/// An NVMe disk in a group of its own; a graphics card with sound; a USB disk.
const HARDWARE: &str = "
    -device pcie-root-port,id=bay,chassis=1,addr=10 -device nvme,bus=bay,drive=pci,serial=pci
    -device bochs-display,addr=11.0,multifunction=on,romfile= -device intel-hda,addr=11.1
    -device qemu-xhci,addr=12 -device usb-storage,drive=usb,serial=stick";
/// A NUMA node for each of two CPUs.
const NUMA: &str = "
    -object memory-backend-ram,id=low,size=3G -numa node,memdev=low,cpus=0
    -object memory-backend-ram,id=high,size=3G -numa node,memdev=high,cpus=1";

/// Runs one test of the suite in the VM.
fn conforms(name: &str) -> Result<()> {
    let suite = test_program("storage")?;
    let program = suite.file_name().context("a program has a name")?.to_string_lossy();
    let rules = "cp /job/basaltd.udev /etc/udev/rules.d/60-basaltd.rules && udevadm control --reload";
    let test =
        format!("BASALT_EMULATED_HOST=1 exec /job/{program} --include-ignored --nocapture --exact conformance::{name}");
    let command = &format!("sh -c '{rules} && {test}'");
    let files = &[suite.clone(), Path::new(env!("CARGO_MANIFEST_DIR")).join("../node/debian/basaltd.udev")];
    let output = vm::run(&Job { name, kind: Kind::Zfs, files, command, devices: &[], limit: LIMIT })?;
    ensure!(output.contains("1 passed") && !output.contains("skipped: "), "{output}");
    Ok(())
}

/// The program with the tests `name`, which no two crates have, or with the unit tests of the library `name`. It is built now if
/// necessary.
fn test_program(name: &str) -> Result<PathBuf> {
    let arguments = ["test", "--workspace", "--no-run", "--tests", "--message-format=json"];
    let built = host::cargo().args(arguments).stderr(Stdio::inherit()).output().context("run cargo")?;
    ensure!(built.status.success(), "the tests do not build");
    let built = String::from_utf8_lossy(&built.stdout);
    let artifacts = built.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let found = artifacts
        .filter(|made| made["target"]["name"] == name)
        .find_map(|made| made["executable"].as_str().map(PathBuf::from));
    found.with_context(|| format!("cargo has built no tests {name}"))
}
