//! The driver on the real host. A boot is costly, so one VM goes through all steps.

#![allow(
    clippy::unwrap_used,
    reason = "tests may panic; the lint knows only those functions that are tests themselves"
)]

use std::fs::File;
use std::time::Duration;

use basalt_driver::{Disk, Error, FirmwareKind, GuestSpec, GuestStatus, InstanceDriver, Links, State, testing};
use basalt_model::InstanceId;
use basalt_model::device::{DiskBus, DiskCache, DiskIo};
use basalt_qemu::QemuDriver;

use crate::agent;
use crate::bed::{CLEAN, Deadline, FORCE, LIMITS, MEMORY, TestBed, access, agent_answers, nic, run, type_until, vm};

async fn status(driver: &QemuDriver, id: InstanceId) -> GuestStatus {
    testing::status(driver, id).await
}

async fn console_log(driver: &QemuDriver, id: InstanceId) -> String {
    String::from_utf8_lossy(&access(driver).console_log(id).await.unwrap()).into_owned()
}

/// Checks that a failure before the guest runs leaves it stopped, and says why.
async fn refusals(bed: &TestBed, driver: &QemuDriver, guest: &GuestSpec) {
    let mut bad = guest.clone();
    vm(&mut bad).raw_qemu = Some("-device no-such-device".into());
    let error = driver.start(&bad).await.unwrap_err().to_string();
    assert!(error.contains("'no-such-device' is not a valid device model name"), "{error}");
    let mut bad = guest.clone();
    bad.limits.memory_bytes = Some(1 << 50);
    assert!(matches!(driver.start(&bad).await, Err(Error::Host(why)) if why.starts_with("limits.memory is")));
    let now = status(driver, guest.id).await;
    assert_eq!((now.state, now.start_number, now.pid), (State::Stopped, 0, None));

    // The agent is killed in the middle of a start, a little later each time.
    for (start, wait) in [(2, 30), (3, 150), (4, 300)] {
        let guest = GuestSpec { start_number: start, ..guest.clone() };
        let cut = tokio::time::timeout(Duration::from_millis(wait), driver.start(&guest)).await;
        // No agent restarts faster.
        tokio::time::sleep(Duration::from_millis(500)).await;
        let next = bed.driver();
        let now = status(&next, guest.id).await;
        assert_eq!(now.state == State::Running, now.start_number == start, "{cut:?}: {now:?}");
        next.stop(guest.id, FORCE).await.unwrap();
    }
}

/// Checks that the agent has come from its CD with the guest's name, and that the guest has an IOMMU.
async fn has_its_fixtures(driver: &QemuDriver, id: InstanceId) {
    let script = "hostname; cat /run/agent.cd; cd /sys/firmware/acpi/tables; ls DMAR";
    let output = testing::run(access(driver), id, testing::request(&["sh", "-c", script]), Vec::new()).await;
    assert_eq!(String::from_utf8_lossy(&output.stdout), "v1\n/dev/sr0\nDMAR\n", "{output:?}");
}

/// Gives a running guest its new devices, and waits until a script in it prints `expected`.
async fn follows(driver: &QemuDriver, guest: &GuestSpec, expected: &str) {
    const SEEN: &str = "ls /sys/class/net | grep -c enp; cat /sys/block/sdb/size 2>/dev/null || echo none";
    let deadline = Deadline::of(driver, guest.id).await;
    // On a busy host, the guest may release a device too late. Agents try again, too.
    while let Err(error) = driver.prepare(guest).await {
        deadline.check(error);
    }
    loop {
        let seen = testing::run(access(driver), guest.id, testing::request(&["sh", "-c", SEEN]), Vec::new()).await;
        if seen.stdout == expected.as_bytes() {
            return;
        }
        deadline.check(format_args!("{seen:?}, not {expected:?}"));
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Checks that devices come, change and go while the guest runs.
async fn devices_change(bed: &TestBed, driver: &QemuDriver, guest: &GuestSpec) {
    let source = bed.directory.path().join("data.img");
    let image = File::create(&source).unwrap();
    image.set_len(1 << 20).unwrap();
    let mut more = guest.clone();
    more.disks.push(Disk { device: "data".into(), source, ..Disk::default() });
    vm(&mut more).disk_limits.insert("data".into(), LIMITS);
    more.nics.push(nic(1));
    follows(driver, &more, "2\n2048\n").await;
    assert!(run("ip", &["link", "show", "master", "br0", "up"]).await.contains("tapbasalt1"));
    image.set_len(2 << 20).unwrap();
    follows(driver, &more, "2\n4096\n").await;
    // The next agent knows what is plugged in.
    follows(&bed.driver(), guest, "1\nnone\n").await;
    assert!(!run("ip", &["link"]).await.contains("tapbasalt1"));
}

/// Checks that the guest uses added processors and memory, and releases the memory. It keeps the processors: an
/// emulated VM cannot unplug any, nor does it get more memory before its next start.
async fn limits_change(driver: &QemuDriver, guest: &mut GuestSpec) {
    const SEEN: &str = "grep -c ^processor /proc/cpuinfo; awk '/^MemTotal/ { print ($2 > 1200000) }' /proc/meminfo";
    // As many as the host has, if it has only one.
    let processors = u32::try_from(std::thread::available_parallelism().unwrap().get().min(2)).unwrap();
    vm(guest).vcpu_count = processors;
    let model = testing::run(access(driver), guest.id, testing::request(&["cat", "/proc/cpuinfo"]), Vec::new()).await;
    let is_emulated = String::from_utf8_lossy(&model.stdout).contains("QEMU TCG");
    let deadline = Deadline::of(driver, guest.id).await;
    for (memory, has_more) in [(MEMORY + (512 << 20), u8::from(!is_emulated)), (MEMORY, 0)] {
        guest.limits.memory_bytes = Some(memory);
        // On a busy host, the guest may need longer. Agents try again, too.
        while let Err(error) = driver.prepare(guest).await {
            let why = error.to_string();
            assert!(why.contains("at its next start"), "{why}");
            deadline.check(&why);
            if is_emulated && memory > MEMORY && !why.contains("limits.cpu") {
                break;
            }
        }
        let seen = testing::run(access(driver), guest.id, testing::request(&["sh", "-c", SEEN]), Vec::new()).await;
        assert_eq!(String::from_utf8_lossy(&seen.stdout), format!("{processors}\n{has_more}\n"), "{seen:?}");
    }
}

/// Checks that a directory of the host comes and goes while the guest runs.
async fn directories_change(bed: &TestBed, driver: &QemuDriver, guest: &GuestSpec) {
    let source = bed.directory.path().join("shared");
    std::fs::create_dir_all(source.join("sub")).unwrap();
    std::fs::write(source.join("sub/file"), "of the host").unwrap();
    let mut more = guest.clone();
    let within = "sub".into();
    let path = Some("/srv/files".into());
    more.disks.push(Disk { device: "files".into(), source, subpath: within, path, ..Disk::default() });
    let deadline = Deadline::of(driver, guest.id).await;
    let script = "cat /srv/files/file 2>/dev/null; echo > /srv/files/new && rm /srv/files/new && echo ' written'";
    for (guest, expected) in [(&more, "of the host written\n"), (guest, "")] {
        while let Err(error) = driver.prepare(guest).await {
            deadline.check(error);
        }
        let seen = testing::run(access(driver), guest.id, testing::request(&["sh", "-c", script]), Vec::new()).await;
        assert!(seen.stdout.starts_with(expected.as_bytes()), "{seen:?}");
        assert_eq!(seen.stdout.starts_with(b"of the host"), !expected.is_empty(), "{seen:?}");
    }
}

/// Checks that a VM resumes after its file systems were frozen, with its memory intact.
async fn saves_its_state(driver: &QemuDriver, guest: &mut GuestSpec) {
    let boot = async |id| {
        agent_answers(driver, id).await;
        let request = testing::request(&["cat", "/proc/sys/kernel/random/boot_id"]);
        testing::run(access(driver), id, request, Vec::new()).await.stdout
    };
    let before = boot(guest.id).await;
    let frozen = driver.files().unwrap().quiesce(guest.id).await.expect("its file systems can be frozen");
    driver.pause(guest.id).await.unwrap();
    driver.resume(guest.id).await.unwrap();
    assert!(frozen.thaw().await);
    testing::check_saved_memory(driver, guest).await;
    assert_eq!(boot(guest.id).await, before);
}

/// Checks that the guest's agent answers again after a reboot from inside.
async fn reboots(driver: &QemuDriver, id: InstanceId) {
    access(driver).clear_console_log(id).await.unwrap();
    type_until(driver, id, "reboot\n", "BdsDxe").await;
    agent_answers(driver, id).await;
    let log = console_log(driver, id).await;
    assert!(log.contains("BdsDxe"), "{log}");
}

/// Gives a VM another disk, or a CD, on this bus.
fn add_disk(bed: &TestBed, guest: &mut GuestSpec, file: &str, bus: DiskBus) {
    let source = bed.directory.path().join(file);
    File::create(&source).unwrap().set_len(1 << 20).unwrap();
    let device = file.replace('.', "-");
    vm(guest).disk_io.insert(device.clone(), DiskIo { bus, cache: DiskCache::Unsafe });
    vm(guest).disk_limits.insert(device.clone(), LIMITS);
    guest.disks.push(Disk { device, source, ..Disk::default() });
}

/// Checks that a VM does not start without the machine type of its first start, unless new hardware is requested.
async fn needs_its_machine_type(driver: &QemuDriver, guest: &GuestSpec) {
    let mut renewed = guest.clone();
    vm(&mut renewed).hardware_version = Some("2".into());
    let path = vm(&mut renewed).state_directory.join("hardware.json");
    let recorded = std::fs::read_to_string(&path).unwrap();
    std::fs::write(&path, recorded.replace("pc-q35-", "pc-q35-9")).unwrap();
    let refused = driver.prepare(guest).await.unwrap_err();
    assert!(matches!(&refused, Error::Host(why) if why.contains("change hardware.version")), "{refused}");
    driver.prepare(&renewed).await.unwrap();
    std::fs::write(&path, recorded).unwrap();
    driver.prepare(guest).await.unwrap();
}

/// Checks that a VM has the machine type of its first start, and its first interface where it was.
fn has_its_hardware(found: &GuestStatus) {
    let command = std::fs::read(format!("/proc/{}/cmdline", found.pid.unwrap())).unwrap();
    let command = String::from_utf8_lossy(&command);
    let mac = nic(0).mac.to_string();
    let port = r#""bus":"port4""#;
    assert!(command.split('\0').any(|word| word.starts_with("pc-q35-")), "{command}");
    assert!(command.split('\0').any(|word| word.contains(&mac) && word.contains(port)), "{command}");
}

#[tokio::test]
async fn a_vm_from_start_to_end() {
    let Some(bed) = TestBed::new().await else { return };
    let driver = bed.driver();
    let mut guest = bed.guest();
    let id = guest.id;
    driver.prepare(&guest).await.unwrap();
    refusals(&bed, &driver, &guest).await;
    agent::is_absent(&bed, &guest).await;

    guest.start_number = 5;
    driver.start(&guest).await.unwrap();
    let running = status(&driver, id).await;
    assert_eq!((running.state, running.start_number), (State::Running, 5));
    driver.start(&guest).await.unwrap();
    assert_eq!(status(&driver, id).await, running, "the second start did nothing");
    assert!(run("ip", &["link", "show", "master", "br0", "up"]).await.contains("tapbasalt0"));
    type_until(&driver, id, "echo /sys/class/net/e*\n", "/sys/class/net/enp5s0").await;
    assert!(driver.screens().unwrap().screenshot(id).await.unwrap().starts_with(b"\x89PNG"));
    let usage = driver.usage(id).await.unwrap();
    assert!(usage.cpu_ns > 0 && usage.memory_used_bytes > 64 << 20 && usage.memory_total == MEMORY, "{usage:?}");

    agent_answers(&driver, id).await;
    has_its_fixtures(&driver, id).await;
    let Links::Reported { links, process_count: processes, guest_metrics: measured } = driver.links(id).await.unwrap()
    else {
        panic!("the host sees none")
    };
    assert!(processes > 1);
    assert!(measured.is_some_and(|measured| measured.cpu_ns.contains_key(&(0, "steal"))));
    assert!(links.iter().any(|link| link.mac == Some(guest.nics[0].mac) && link.mtu == 1400), "{links:?}");
    agent::serves(&bed, &driver, &guest).await;
    agent::keeps_its_connections(&bed, &driver, &guest).await;
    agent::runs_a_program_despite_a_late_connection(&bed, &guest).await;

    devices_change(&bed, &driver, &guest).await;
    directories_change(&bed, &driver, &guest).await;

    // The next agent finds the guest as it was left, and its sockets free.
    driver.pause(id).await.unwrap();
    let paused = status(&driver, id).await;
    drop(driver);
    let driver = bed.driver();
    assert_eq!((paused.state, status(&driver, id).await), (State::Frozen, paused));
    driver.resume(id).await.unwrap();
    driver.prepare(&guest).await.unwrap();

    reboots(&driver, id).await;

    // After the last boot: with two emulated CPUs, Linux sometimes hangs while it boots, as one stops getting interrupts.
    limits_change(&driver, &mut guest).await;
    saves_its_state(&driver, &mut guest).await;
    driver.stop(id, CLEAN).await.unwrap();
    let stopped = status(&driver, id).await;
    assert_eq!((stopped.state, stopped.start_number, stopped.pid), (State::Stopped, guest.start_number, None));
    assert_eq!(stopped.failure, None);
    let log = console_log(&driver, id).await;
    assert!(log.contains("ower"), "{log}");

    needs_its_machine_type(&driver, &guest).await;
    guest.start_number += 1;
    guest.nics.insert(0, nic(1));
    for (file, bus) in
        [("a.img", DiskBus::VirtioBlk), ("b.img", DiskBus::Nvme), ("c.iso", DiskBus::Usb), ("e.iso", DiskBus::Sata)]
    {
        add_disk(&bed, &mut guest, file, bus);
    }
    vm(&mut guest).firmware = FirmwareKind::Bios;
    vm(&mut guest).watchdog = true;
    vm(&mut guest).smbios_oem_strings.insert("greeting".to_owned(), "hello, world".to_owned());
    vm(&mut guest).tpm_device = Some("tpm0".to_owned());
    driver.start(&guest).await.unwrap();
    has_its_hardware(&status(&driver, id).await);
    let secrets = bed.directory.path().join("volume/tpm/tpm2-00.permall");
    assert!(secrets.exists());

    // QEMU hangs, and recovers.
    let pid = status(&driver, id).await.pid.unwrap().to_string();
    run("kill", &["-STOP", &pid]).await;
    let failure = status(&driver, id).await.failure;
    run("kill", &["-CONT", &pid]).await;
    assert_eq!(failure.unwrap().cause, basalt_model::reason::Cause::Unresponsive);
    assert_eq!(status(&driver, id).await.failure, None);

    // QEMU is killed, and the driver sends an event.
    guest.nics.push(nic(2));
    add_disk(&bed, &mut guest, "d.img", DiskBus::Usb);
    driver.prepare(&guest).await.unwrap();
    let mut events = driver.take_events().unwrap();
    let kill = async |found: GuestStatus| drop(run("kill", &["-9", &found.pid.unwrap().to_string()]).await);
    testing::check_exit_event(&driver, &mut events, id, kill).await;
    let why = status(&driver, id).await.failure.expect("why it ended").text;
    assert!(why.starts_with("QEMU was killed (signal 9)"), "{why}");
    assert!(bed.log(id, "qemu.log").exists());
    driver.destroy(id).await.unwrap();
    assert_eq!(driver.inspect(id).await.unwrap(), None);
    assert!(!run("ip", &["link"]).await.contains("tapbasalt"));
    let processes = run("ps", &["-eo", "pid,stat,args"]).await;
    let left: Vec<&str> = processes.lines().filter(|line| line.contains(&id.to_string())).collect();
    assert!(left.is_empty(), "{left:?}");
}
