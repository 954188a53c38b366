//! Virtual machines, from launch to deletion. An emulated one takes long to boot, so rows share one. In `make test`, all
//! clients have the rows of [`sessions`], and our own has the others; `make deep` has every row with the stock clients.

mod empty;
mod live;
mod vnc;

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};

use basalt_tests::compat::{Cli, Client, Rows, Terminal};
use basalt_tests::{facility, image, migration, require, wait};

use super::{Bed, TIMEOUT, console, with_stock_clients};

/// How a SPICE viewer begins: version 2.2, then 18 bytes that ask for the main channel.
const SPICE: &[u8] = b"REDQ\x02\0\0\0\x02\0\0\0\x12\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\0\0\x12\0\0\0";
/// A VM of another hypervisor.
const OVF: &str = include_str!("machine/lab.ovf");
const PACK: &str = include_str!("machine/pack.sh");
const IMPORT: &str = "virtual machine: import from other hypervisors";

/// It boots with the default settings: by UEFI, with secure boot.
#[test]
fn all_clients_use_one_vm() {
    require!(facility::machines());
    let (mut rows, mut bed) = start(Client::Basalt);
    // Outside the rows, so that the clean-up after a failed one does not delete it.
    ready(&bed);
    has_secure_boot(&bed);
    replaces_files(&bed);
    reset_graphics(&bed);
    sessions(&mut rows, &bed);
    hardware(&mut rows, &bed);
    with_stock_clients(&mut bed, sessions).into_iter().chain([rows]).for_each(Rows::done);
}

#[test]
#[ignore = "make deep"]
fn a_small_vm_is_saved_and_restarted() {
    require!(facility::machines());
    let (mut rows, bed) = start(Client::Basalt);
    bed.run(&[&["launch", "tiny", "v1", "--vm", "--target", &bed.home][..], &migration::SMALL].concat());
    lifecycle(&mut rows, &bed);
    rows.done();
}

#[test]
fn vms_are_created_empty_or_imported() {
    require!(facility::machines());
    let (mut rows, bed) = start(Client::Basalt);
    without_system(&mut rows, &bed);
    rows.row("virtual machine: create --iso, --windows", || empty::installation(&bed));
    rows.row(IMPORT, || import(&bed));
    rows.done();
    empty::keeps_a_detached_volume(&bed);
}

#[test]
#[ignore = "make deep"]
fn a_vm_is_imported_with_old_hardware() {
    require!(facility::machines());
    let (mut rows, bed) = start(Client::Basalt);
    rows.row(IMPORT, || import_disk(&bed));
    rows.done();
}

#[test]
#[ignore = "make deep"]
fn vms_with_lxc_of_lxd_5() {
    walk(Client::Lxc);
}

#[test]
#[ignore = "make deep"]
fn vms_with_incus_6() {
    walk(Client::Incus);
}

fn walk(client: Client) {
    require!(Cli::missing(client).or_else(facility::machines));
    let (mut rows, bed) = start(client);
    sessions(&mut rows, &bed);
    hardware(&mut rows, &bed);
    lifecycle(&mut rows, &bed);
    without_system(&mut rows, &bed);
    bed.run(&["image", "delete", "tiny"]);
    rows.done();
}

/// Starts the cluster, with the image `tiny`.
fn start(client: Client) -> (Rows, Bed) {
    let (rows, bed) = super::start(client);
    image::machine(&bed.home().join("tiny.tar.gz")).unwrap();
    bed.run(&["image", "import", "tiny.tar.gz", "--alias", "tiny"]);
    (rows, bed)
}

/// Rows in which clients differ most. They leave the VM as it was.
fn sessions(rows: &mut Rows, bed: &Bed) {
    rows.row("virtual machine: launch, list, info", || launch(bed));
    rows.row("virtual machine: exec", || exec(bed));
    rows.row("virtual machine: exec on a terminal", || terminal(bed));
    rows.row("virtual machine: file push, pull", || files(bed));
    rows.row("virtual machine: console", || serial(bed));
    rows.row("virtual machine: console log", || log(bed));
    match facility::screens() {
        None => rows.row("virtual machine: graphical console", || screen(bed)),
        Some(why) => facility::skip(&format!("graphical consoles with {}", bed.cli.client), &why),
    }
    if bed.ours() {
        rows.row("virtual machine: screenshot", || screenshot(bed));
        rows.row("virtual machine: VNC console", || vnc::screen(bed));
    }
    rows.row("virtual machine: pause, resume", || pause(bed));
}

fn hardware(rows: &mut Rows, bed: &Bed) {
    rows.row("virtual machine: limits.memory, limits.cpu while it runs", || live::limits(bed));
    rows.row("virtual machine: attach, detach disks, CDs, interfaces while it runs", || live::devices(bed));
    rows.row("virtual machine: share a directory of the member while it runs", || live::directory(bed));
}

/// Rows that boot the VM again or save its memory. The last one deletes it.
fn lifecycle(rows: &mut Rows, bed: &Bed) {
    rows.row("virtual machine: snapshot, restore", || snapshot(bed));
    rows.row("virtual machine: snapshot --stateful, restore", || snapshot_of_memory(bed));
    rows.row("virtual machine: stop --stateful, start", || suspend(bed));
    rows.row("virtual machine: stop, start, restart", || restart(bed));
    rows.row("virtual machine: delete", || delete(bed));
}

fn without_system(rows: &mut Rows, bed: &Bed) {
    rows.row("virtual machine: create --empty, info without an agent", || empty::info(bed));
    rows.row("virtual machine: publish", || empty::publish(bed));
}

/// Makes sure that `v1` runs and its agent responds, so that each row can also run alone.
fn ready(bed: &Bed) {
    if bed.run(&["list", "v1", "--format", "csv", "-c", "n"]).trim().is_empty() {
        bed.run(&["launch", "tiny", "v1", "--vm", "--target", &bed.home]);
    }
    responds(bed, "v1");
}

/// Waits until the agent in a VM responds.
fn responds(bed: &Bed, name: &str) {
    migration::wait_for_agent(bed.bed.node(&bed.home).unwrap(), name).unwrap();
}

fn status(bed: &Bed) -> String {
    bed.line(&["list", "v1", "--format", "csv", "-c", "s"])
}

fn guest(bed: &Bed, script: &str) -> String {
    bed.line(&["exec", "v1", "--", "sh", "-c", script])
}

fn launch(bed: &Bed) {
    ready(bed);
    let csv = bed.run(&["list", "--format", "csv", "-c", "nstL"]);
    let kind = if bed.ours() { "VIRTUAL MACHINE" } else { "VIRTUAL-MACHINE" };
    assert!(csv.contains(&format!("v1,RUNNING,{kind},{}\n", bed.home)), "{csv}");
    assert!(csv.contains("c1,RUNNING,CONTAINER,"), "{csv}");
    let csv = bed.run(&["list", "type=virtual-machine", "--format", "csv", "-c", "n"]);
    assert_eq!(csv.trim(), "v1");
    // The agent reports the address, and other members get it a moment later.
    wait::until_true("v1 has an address", TIMEOUT, || {
        Ok(bed.try_run(&["list", "v1", "--format", "csv", "-c", "4"])?.contains("(enp5s0)"))
    })
    .unwrap();
    let info = bed.run(&["info", "v1"]);
    assert!(info.contains("virtual-machine") && info.contains("enp5s0"), "{info}");
}

fn exec(bed: &Bed) {
    ready(bed);
    let output = bed.output(&["exec", "v1", "--", "sh", "-c", "hostname; echo err >&2; exit 42"]);
    assert_eq!((&output.stdout[..], &output.stderr[..], output.status.code()), (&b"v1\n"[..], &b"err\n"[..], Some(42)));
    let bytes: Vec<u8> = (0..=255).cycle().take(1 << 20).collect();
    let output = bed.output_with_input(&["exec", "v1", "--", "cat"], &bytes);
    assert_eq!((output.status.code(), output.stdout == bytes), (Some(0), true));
    // It does not depend on the client.
    if bed.ours() {
        ask_host(bed);
    }
}

/// A program in the guest asks for a key at the socket of its agent, which passes that on to the host.
fn ask_host(bed: &Bed) {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/stock/ask.c");
    let program = bed.home().join("ask");
    let built = Command::new("cc").args(["-static", "-o"]).args([&program, &source]).status().unwrap();
    assert!(built.success(), "the C library for static programs is not installed (package libc6-dev)");
    bed.run(&["file", "push", "ask", "v1/root/ask", "--mode", "0755"]);
    bed.run(&["config", "set", "v1", "user.a=own"]);
    let ask = "/root/ask /dev/incus/sock /1.0/config/user.a || /root/ask /dev/lxd/sock /1.0/config/user.a";
    wait::until_true("the host answers its guest", TIMEOUT, || {
        Ok(bed.try_run(&["exec", "v1", "--", "sh", "-c", ask]).is_ok_and(|answer| answer.ends_with("\r\n\r\nown")))
    })
    .unwrap();
}

fn terminal(bed: &Bed) {
    ready(bed);
    let mut terminal = Terminal::start(&bed.command(&["exec", "-t", "v1", "--", "sh"]), 91, 31).unwrap();
    terminal.type_in("stty size; tty\r").unwrap();
    terminal.expect("31 91").unwrap();
    terminal.expect("/dev/pts/").unwrap();
    terminal.type_in("exit 5\r").unwrap();
    assert_eq!(terminal.wait().unwrap().code(), Some(5));
}

fn files(bed: &Bed) {
    ready(bed);
    let bytes: Vec<u8> = (0..=255).cycle().take(1 << 20).collect();
    std::fs::write(bed.home().join("sent"), &bytes).unwrap();
    bed.run(&["file", "push", "sent", "v1/root/sent", "--mode", "0640", "--uid", "12", "--gid", "34"]);
    assert_eq!(guest(bed, "stat -c '%a %u %g %s' /root/sent"), format!("640 12 34 {}", bytes.len()));
    bed.run(&["file", "pull", "v1/root/sent", "returned"]);
    assert_eq!(std::fs::read(bed.home().join("returned")).unwrap(), bytes);
    let error = bed.refused(&["file", "pull", "v1/no/such", "-"]);
    assert!(error.to_lowercase().contains("not found") || error.contains("not exist"), "{error}");
    guest(bed, "rm /root/sent");
}

/// Checks that the firmware enforces Secure Boot, and that Linux finds Microsoft's old and new certificates in its variables.
fn has_secure_boot(bed: &Bed) {
    let script = "mkdir /run/efi; modprobe efivarfs; mount -t efivarfs efivarfs /run/efi; cd /run/efi
        echo enforced $(od -An -tu1 SecureBoot-8*) $(strings KEK-8* | grep -o 'KEK.*CA 20..') $(grep Microsoft /proc/keys)";
    let found = guest(bed, script);
    for expected in [
        // Four bytes of attributes, and the value.
        "enforced 6 0 0 0 1 ",
        "KEK CA 2011",
        "KEK 2K CA 2023",
        "Microsoft Corporation UEFI CA 2011",
        "Microsoft UEFI CA 2023",
        "Windows UEFI CA 2023",
    ] {
        assert!(found.contains(expected), "{expected}: {found}");
    }
}

/// Checks that an upload never writes to the old file, which a crash would leave incomplete, unless that has another name.
fn replaces_files(bed: &Bed) {
    let inode = guest(bed, "cd /root; echo old >plain; echo old >linked; ln linked twin; stat -c %i plain");
    std::fs::write(bed.home().join("new"), "new\n").unwrap();
    for path in ["v1/root/plain", "v1/root/linked"] {
        bed.run(&["file", "push", "new", path]);
    }
    let found = guest(bed, "cd /root; echo $(cat plain twin) $(ls -A | grep -c upload) $(stat -c %i plain)");
    assert!(found.strip_prefix("new new 0 ").is_some_and(|new_inode| new_inode != inode), "{found}, before {inode}");
}

fn serial(bed: &Bed) {
    ready(bed);
    let mut terminal = console::attach_terminal(bed, "v1").unwrap();
    terminal.type_in("\recho typed on $(tty)\r").unwrap();
    terminal.expect("typed on /dev/ttyS0").unwrap();
    console::detach(&mut terminal);
}

fn log(bed: &Bed) {
    ready(bed);
    console::log(bed, "v1");
}

/// Takes the place of a viewer, which clients do not find here: they print the address of the screen, and wait for it.
fn screen(bed: &Bed) {
    ready(bed);
    // Now and then, a stock client looks whether viewers are left before it has counted the first one, and ends.
    let attempts = if bed.ours() { 1 } else { 3 };
    assert!((0..attempts).any(|_| view(bed)), "the client has closed the viewer's connection");
}

/// Returns whether the client has kept the connection of a viewer until the screen answered.
fn view(bed: &Bed) -> bool {
    let mut client = bed.command(&["console", "v1", "--type", "vga"]).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(client.stdout.take().unwrap()).lines().map(Result::unwrap);
    let address = lines.find_map(|line| Some(line.trim().strip_prefix("spice+unix://")?.to_owned()));
    let mut viewer = UnixStream::connect(address.unwrap()).unwrap();
    viewer.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut answer = [0; 4];
    let has_answered = viewer.write_all(SPICE).and_then(|()| viewer.read_exact(&mut answer)).is_ok();
    assert!(!has_answered || &answer == b"REDQ", "{answer:?}");
    // The client ends with the last connection.
    drop(viewer);
    let ended = wait::until("the client ends", TIMEOUT, || Ok(client.try_wait()?)).unwrap();
    assert!(ended.success());
    has_answered
}

fn screenshot(bed: &Bed) {
    ready(bed);
    bed.run(&["console", "v1", "--screenshot", "screen.png"]);
    let picture = std::fs::read(bed.home().join("screen.png")).unwrap();
    assert!(picture.starts_with(b"\x89PNG"), "{} bytes", picture.len());
    let metadata = std::fs::metadata(bed.home().join("screen.png")).unwrap();
    assert_eq!(std::os::unix::fs::MetadataExt::mode(&metadata) & 0o777, 0o600);
}

/// Linux resets a virtio device whenever it probes it, as at each boot. With virtio-vga, that can deadlock an emulated VM.
fn reset_graphics(bed: &Bed) {
    let script = "cd /sys/bus/pci; card=$(grep -l 0x030000 devices/*/class | cut -d/ -f2); for n in $(seq 300); do
        echo $card >devices/$card/driver/unbind; echo $card >drivers_probe || exit; done; echo $n";
    assert_eq!(guest(bed, script), "300");
}

fn pause(bed: &Bed) {
    ready(bed);
    bed.run(&["pause", "v1"]);
    assert_eq!(status(bed), "FROZEN");
    let error = bed.refused(&["exec", "v1", "--", "true"]);
    assert!(error.contains("Instance is frozen"), "{error}");
    bed.run(&[if bed.lxc() { "start" } else { "resume" }, "v1"]);
    assert_eq!(status(bed), "RUNNING");
    assert_eq!(guest(bed, "hostname"), "v1");
}

/// The client's commands that take and restore a snapshot.
fn snapshots(bed: &Bed) -> [&'static [&'static str]; 2] {
    if bed.lxc() { [&["snapshot"], &["restore"]] } else { [&["snapshot", "create"], &["snapshot", "restore"]] }
}

fn snapshot(bed: &Bed) {
    ready(bed);
    let [create, restore] = snapshots(bed);
    guest(bed, "echo then > /root/diary; sync");
    bed.run(&[create, &["v1", "one"]].concat());
    guest(bed, "echo now > /root/diary; sync");
    // A running VM is stopped for the restore, and then started again.
    bed.run(&[restore, &["v1", "one"]].concat());
    ready(bed);
    assert_eq!(guest(bed, "cat /root/diary"), "then");
}

/// Starts a program in the guest that counts as long as it lives.
fn count(bed: &Bed) {
    ready(bed);
    bed.run(&["config", "set", "v1", "migration.stateful=true"]);
    let program = "while :; do n=$((n+1)); echo $n > /root/count; sleep 1; done";
    guest(bed, &format!("({program}) </dev/null >/dev/null 2>&1 & echo $! > /root/counter"));
}

fn counts_on(bed: &Bed) {
    ready(bed);
    let before = guest(bed, "cat /root/count");
    let now = || Ok(bed.try_run(&["exec", "v1", "--", "cat", "/root/count"])?.trim() != before);
    wait::until_true("the program in v1 counts on", TIMEOUT, now).unwrap();
}

fn snapshot_of_memory(bed: &Bed) {
    count(bed);
    let [create, restore] = snapshots(bed);
    bed.run(&[create, &["v1", "two", "--stateful"]].concat());
    // Its agent has to connect again.
    ready(bed);
    guest(bed, "kill $(cat /root/counter)");
    bed.run(&[restore, &["v1", "two", "--stateful"]].concat());
    counts_on(bed);
}

fn suspend(bed: &Bed) {
    count(bed);
    bed.run(&["stop", "v1", "--stateful"]);
    assert_eq!(status(bed), "STOPPED");
    bed.bed.node(&bed.home).unwrap().restart().unwrap();
    bed.run(&["start", "v1"]);
    counts_on(bed);
}

fn restart(bed: &Bed) {
    ready(bed);
    // Queries its owner, as the state on other members is a few seconds old.
    let home = bed.bed.node(&bed.home).unwrap().api();
    let pid = || Ok(home.get("/1.0/instances/v1/state")?["pid"].as_i64().filter(|pid| *pid > 0));
    bed.run(&["stop", "v1"]);
    assert_eq!(status(bed), "STOPPED");
    bed.run(&["start", "v1"]);
    assert_eq!(status(bed), "RUNNING");
    let first = wait::until("the process id", TIMEOUT, pid).unwrap();
    // By force, as the agent in the guest cannot respond yet.
    bed.run(&["restart", "v1", "--force"]);
    wait::until("a new process id", TIMEOUT, || Ok(pid()?.filter(|pid| *pid != first))).unwrap();
    assert_eq!(status(bed), "RUNNING");
}

fn delete(bed: &Bed) {
    if bed.run(&["list", "v1", "--format", "csv", "-c", "n"]).trim().is_empty() {
        bed.run(&["launch", "tiny", "v1", "--vm"]);
    }
    let error = bed.refused(&["delete", "v1"]);
    assert!(error.to_lowercase().contains("running"), "{error}");
    bed.run(&["delete", "--force", "v1"]);
    assert_eq!(bed.line(&["list", "v1", "--format", "csv", "-c", "n"]), "");
}

fn shell(bed: &Bed, script: &str) {
    let output = bed.tool(&["sh", "-c", script]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// Imports a plain disk, with the hardware of an old system.
fn import_disk(bed: &Bed) {
    shell(bed, "tar -xf tiny.tar.gz rootfs.img");
    let old = ["--firmware", "bios", "--bus", "sata"];
    bed.run(&[&["import-vm", "rootfs.img", "--name", "bare", "--target", &bed.home], &old[..]].concat());
    bed.run(&["config", "device", "override", "bare", "eth0", "io.bus=e1000"]);
    bed.run(&["start", "bare"]);
    responds(bed, "bare");
    let drivers =
        "cd /sys/bus/pci/drivers; ls -d ahci/*/ata*/host*/target*/*/block/sda e1000/*/net/enp5s0 && ip -4 addr";
    let shown = || Ok(bed.try_run(&["exec", "bare", "--", "sh", "-c", drivers])?.contains("global enp5s0"));
    wait::until_true("bare has its drivers and an address", TIMEOUT, shown).unwrap();
    bed.run(&["delete", "--force", "bare"]);
}

/// Imports a damaged disk, and an OVA.
fn import(bed: &Bed) {
    std::fs::write(bed.home().join("lab.ovf"), OVF).unwrap();
    shell(bed, PACK);
    shell(bed, "head -c 2M rootfs.img >half.qcow2");
    let error = bed.refused(&["import-vm", "half.qcow2", "--firmware", "bios"]);
    assert!(error.contains("damaged or cut off"), "{error}");

    bed.run(&["import-vm", "lab.ova", "--target", &bed.home]);
    bed.run(&["config", "set", "lab", "agent.nic_config=true"]);
    bed.run(&["start", "lab"]);
    responds(bed, "lab");
    let look = "cat /sys/class/net/eth0/address; for disk in /dev/sd?; do head -c 5 $disk | grep -o hello; done; true";
    assert_eq!(bed.line(&["exec", "lab", "--", "sh", "-c", look]), "00:50:56:00:00:01\nhello");
    bed.run(&["delete", "--force", "lab"]);
    bed.run(&["storage", "volume", "delete", "default", "lab-disk2"]);
}
