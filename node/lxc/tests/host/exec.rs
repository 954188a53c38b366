//! Exec, terminals and the console.

use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

use basalt_driver::{ExecRequest, GuestIo, InstanceDriver, testing};

use crate::bed::{RootKind, TestBed, access, launch, sh, text};

#[tokio::test(flavor = "multi_thread")]
async fn exec_passes_all_data_and_exit_codes() {
    let Some(bed) = TestBed::new() else { return };
    let driver = bed.driver();
    let guest = bed.guest(RootKind::Mapped);
    launch(&driver, &guest).await;
    let blob = vec![0xa5u8; 100 << 20];
    let output = testing::run(access(&driver), guest.id, testing::request(&["cat"]), blob).await;
    assert_eq!((output.exit_code, output.stdout.len(), output.stderr.len()), (0, 100 << 20, 0));
    assert!(output.stdout.iter().all(|byte| *byte == 0xa5));

    let output = sh(&driver, guest.id, "kill -9 $$").await;
    assert_eq!(output.exit_code, 137);
    let output = testing::run(access(&driver), guest.id, testing::request(&["/etc/passwd"]), Vec::new()).await;
    assert_eq!(output.exit_code, 126);
    let output = sh(&driver, guest.id, "echo out; echo err >&2; exit 42").await;
    assert_eq!((output.exit_code, text(&output).as_str(), output.stderr.as_slice()), (42, "out", &b"err\n"[..]));
    let request = ExecRequest {
        cwd: Some("/tmp".into()),
        uid: 1234,
        gid: 5678,
        ..testing::request(&["sh", "-c", "pwd; id -u; id -g; id -G; echo \"$A\"; env | wc -l"])
    };
    let output = testing::run(access(&driver), guest.id, request, Vec::new()).await;
    // A, PATH, container, and what the shell adds: PWD, OLDPWD (from the change of directory), SHLVL.
    let lines: Vec<String> = text(&output).lines().map(str::to_owned).collect();
    assert_eq!(lines[..5], ["/tmp", "1234", "5678", "5678", "b c"].map(String::from), "{output:?}");
    assert!(lines[5].trim().parse::<u32>().unwrap() <= 7, "{output:?}");
    assert!(String::from_utf8_lossy(&sh(&driver, guest.id, "pwd").await.stdout).starts_with("/root\n"));
    driver.destroy(guest.id).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_share_one_sealed_copy_of_the_engine_unless_the_guest_is_privileged() {
    let Some(bed) = TestBed::new() else { return };
    let driver = bed.driver();
    for (kind, is_shared) in [(RootKind::Mapped, true), (RootKind::Privileged, false)] {
        let guest = bed.guest(kind);
        launch(&driver, &guest).await;
        let mut running = Vec::new();
        for terminal in [None, Some((80, 24))] {
            let request = ExecRequest { terminal, ..testing::request(&["sleep", "60"]) };
            running.push(access(&driver).exec(guest.id, request).await.unwrap());
        }
        let programs = engines_of(&guest.id.to_string());
        assert_eq!(programs.len(), 2);
        assert_eq!(programs[0] == programs[1], is_shared);
        drop(running);
        driver.destroy(guest.id).await.unwrap();
    }
}

/// Returns the inodes of the programs in memory that run commands in a guest.
fn engines_of(guest: &str) -> Vec<u64> {
    let of = |process: std::fs::DirEntry| {
        let line = std::fs::read(process.path().join("cmdline")).ok()?;
        let program = process.path().join("exe");
        let in_memory = std::fs::read_link(&program).ok()?.to_string_lossy().starts_with("/memfd:lxc-attach");
        let is_outside =
            std::fs::read_link(process.path().join("ns/pid")).ok()? == std::fs::read_link("/proc/self/ns/pid").ok()?;
        let inode = std::fs::metadata(program).ok()?.ino();
        (in_memory && is_outside && String::from_utf8_lossy(&line).contains(guest)).then_some(inode)
    };
    std::fs::read_dir("/proc").unwrap().flatten().filter_map(of).collect()
}

/// Reads from a terminal until `mark` was seen.
fn read_until(master: &mut File, mark: &str) -> String {
    let mut seen = String::new();
    while !seen.contains(mark) {
        let mut buffer = [0; 1024];
        let n = master.read(&mut buffer).unwrap_or_else(|error| panic!("{error} after {seen:?}"));
        seen.push_str(&String::from_utf8_lossy(&buffer[..n]));
    }
    seen
}

#[tokio::test(flavor = "multi_thread")]
async fn terminals_support_resize_and_job_control() {
    let Some(bed) = TestBed::new() else { return };
    let driver = bed.driver();
    let guest = bed.guest(RootKind::Mapped);
    launch(&driver, &guest).await;
    let mut request = testing::request(&["sh"]);
    request.terminal = Some((91, 29));
    let (io, mut process) = access(&driver).exec(guest.id, request).await.unwrap();
    let GuestIo::Terminal(master) = io else { panic!("a terminal was asked for") };
    let mut master = File::from(master);
    master.write_all(b"tty; stty size; echo do''ne\n").unwrap();
    let (seen, mut master) =
        tokio::task::spawn_blocking(move || (read_until(&mut master, "done\r\n"), master)).await.unwrap();
    assert!(seen.contains("/dev/pts/") && seen.contains("29 91"), "{seen:?}");
    process.resize(132, 50).unwrap();
    // The size reaches the guest a moment later, so the guest's shell polls for it.
    master.write_all(b"while [ \"$(stty size)\" != '50 132' ]; do sleep 0.05; done; echo res''ized\n").unwrap();
    let mut master =
        tokio::task::spawn_blocking(move || (read_until(&mut master, "resized\r\n"), master).1).await.unwrap();
    // Job control needs a controlling terminal: the interrupt reaches the program and not the shell.
    master.write_all(b"sleep 1000\n").unwrap();
    tokio::time::sleep(Duration::from_millis(300)).await;
    master.write_all(b"\x03").unwrap();
    master.write_all(b"echo co''de $?; exit 7\n").unwrap();
    let seen = tokio::task::spawn_blocking(move || read_until(&mut master, "code 130")).await.unwrap();
    assert!(seen.contains("code 130"));
    assert_eq!(process.wait().await.unwrap(), 7);

    let mut request = testing::request(&["sleep", "1000"]);
    request.terminal = Some((80, 24));
    let (io, mut process) = access(&driver).exec(guest.id, request).await.unwrap();
    let GuestIo::Terminal(master) = io else { panic!("a terminal was asked for") };
    tokio::time::sleep(Duration::from_millis(300)).await;
    File::from(master.try_clone().unwrap()).write_all(b"\x03").unwrap();
    assert_eq!(process.wait().await.unwrap(), 130, "ended by the interrupt");
    driver.destroy(guest.id).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_init_gets_its_environment_as_written() {
    let Some(bed) = TestBed::new() else { return };
    let driver = bed.driver();
    let mut guest = bed.guest(RootKind::Mapped);
    testing::container(&mut guest).environment.insert("PS1".into(), " \"#\" ".into());
    launch(&driver, &guest).await;
    let variables = text(&sh(&driver, guest.id, "busybox tr '\\0' '|' < /proc/1/environ").await);
    assert!(variables.contains("PS1= \"#\" |"), "{variables}");
    driver.destroy(guest.id).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn exec_ends_with_its_process_while_a_background_job_runs_on() {
    let Some(bed) = TestBed::new() else { return };
    let driver = bed.driver();
    let guest = bed.guest(RootKind::Mapped);
    launch(&driver, &guest).await;
    for (terminal, job) in [(None, "4321"), (Some((80, 24)), "5432")] {
        // Without the trap, the end of a terminal's first process would end the job, too.
        // The output ends without a line break, as the process ends only after the last byte has been read.
        let script = format!("trap '' HUP; sleep {job} & busybox seq 999; echo -n 1000; exit 3");
        let mut request = testing::request(&["sh", "-c", &script]);
        request.terminal = terminal;
        let (io, mut process) = access(&driver).exec(guest.id, request).await.unwrap();
        let (GuestIo::Terminal(output) | GuestIo::Pipes { stdout: output, .. }) = io;
        let reader = tokio::task::spawn_blocking(move || read_until(&mut File::from(output), "1000"));
        let code = tokio::time::timeout(Duration::from_secs(20), process.wait()).await.expect("it ends before its job");
        assert_eq!(code.unwrap(), 3);
        reader.await.unwrap();
        drop(process);
        assert!(text(&sh(&driver, guest.id, "ps").await).contains(job), "the job runs on");
    }
    driver.destroy(guest.id).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn dropping_a_process_kills_its_children() {
    let Some(bed) = TestBed::new() else { return };
    let driver = bed.driver();
    let guest = bed.guest(RootKind::Mapped);
    launch(&driver, &guest).await;
    for terminal in [None, Some((80, 24))] {
        let mut request = testing::request(&["sh", "-c", "sleep 4321 & sleep 1234; true"]);
        request.terminal = terminal;
        let (io, process) = access(&driver).exec(guest.id, request).await.unwrap();
        tokio::time::sleep(Duration::from_millis(300)).await;
        drop((io, process));
        let deadline = Instant::now() + Duration::from_secs(20);
        loop {
            let output = text(&sh(&driver, guest.id, "ps").await);
            if !output.contains("1234") && !output.contains("4321") {
                break;
            }
            assert!(Instant::now() < deadline, "{output}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
    driver.destroy(guest.id).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_console_is_interactive_and_logged() {
    let Some(bed) = TestBed::new() else { return };
    let driver = bed.driver();
    let guest = bed.guest(RootKind::Mapped);
    std::fs::write(
        guest.container().unwrap().root.path.join("etc/inittab"),
        "::sysinit:/bin/echo booted\nconsole::respawn:-/bin/sh\n",
    )
    .unwrap();
    launch(&driver, &guest).await;
    let (io, process) = access(&driver).console(guest.id).await.unwrap();
    let GuestIo::Terminal(master) = io else { panic!("a console is a terminal") };
    let mut master = File::from(master);
    let talk = move || {
        // The newline comes first in case the shell has not printed its prompt yet.
        master.write_all(b"\necho he''llo\n").unwrap();
        read_until(&mut master, "hello\r")
    };
    let seen = tokio::time::timeout(Duration::from_secs(30), tokio::task::spawn_blocking(talk)).await.unwrap().unwrap();
    assert!(seen.contains("hello"));
    drop(process);
    // LXC answers the terminal first and writes its log after that.
    let deadline = tokio::time::Instant::now() + Duration::from_secs(10);
    loop {
        let log = String::from_utf8(access(&driver).console_log(guest.id).await.unwrap()).unwrap();
        if log.contains("booted") && log.contains("hello") {
            break;
        }
        assert!(tokio::time::Instant::now() < deadline, "{log:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    driver.destroy(guest.id).await.unwrap();
}
