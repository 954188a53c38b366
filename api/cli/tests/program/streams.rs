//! Commands in instances, screens and terminals.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use rustix::termios::{LocalModes, Winsize, tcgetattr, tcsetwinsize};
use serde_json::json;

use crate::server::{Running, text};

#[test]
fn exec_passes_on_streams_and_exit_code() {
    let running = Running::start(true);
    let mut child = running
        .command(&["exec", "c1", "--env", "A=b", "--cwd", "/srv", "--", "wc", "-c"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut stdin = child.stdin.take().unwrap();
    stdin.write_all(&vec![0; 5 << 20]).unwrap();
    drop(stdin);
    let done = child.wait_with_output().unwrap();
    assert_eq!(done.status.code(), Some(5), "{}", text(&done.stderr));
    assert_eq!((text(&done.stdout), text(&done.stderr)), ("to out".to_owned(), "to err".to_owned()));
    let (.., body) = running.requests()[0].clone();
    assert_eq!(body["command"], json!(["wc", "-c"]));
    assert_eq!(
        (&body["environment"], &body["cwd"], &body["interactive"]),
        (&json!({"A": "b"}), &json!("/srv"), &json!(false))
    );
}

#[test]
fn a_screen_is_shown_in_the_viewer_that_is_installed() {
    let running = Running::start(true);
    let viewers = running.directory.path().join("viewers");
    std::fs::create_dir(&viewers).unwrap();
    let start = |option: &[&str]| {
        let mut command = running.command(&[&["console", "v1"][..], option].concat());
        command.env("PATH", &viewers).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.spawn().unwrap()
    };
    // Without one, the user can connect another.
    let mut child = start(&["--vga"]);
    let mut address = String::new();
    BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut address).unwrap();
    let socket = address.trim().strip_prefix("spice+unix://").unwrap();
    let mut viewer = std::os::unix::net::UnixStream::connect(socket).unwrap();
    let mut answer = [0; 4];
    viewer.write_all(b"REDQ").unwrap();
    viewer.read_exact(&mut answer).unwrap();
    assert_eq!(&answer, b"REDQ");
    drop(viewer);
    let ended = child.wait_with_output().unwrap();
    assert!(ended.status.success() && text(&ended.stderr).contains("virt-viewer"), "{}", text(&ended.stderr));
    assert!(!Path::new(socket).exists());
    assert_eq!(running.requests()[0].2["type"], "vga");
    // Stands in for a viewer: it prints its argument, and ends.
    for (viewer, option) in [("spicy", "--uri="), ("remote-viewer", "")] {
        std::os::unix::fs::symlink("/bin/echo", viewers.join(viewer)).unwrap();
        let ended = start(&["--type", "vga"]).wait_with_output().unwrap();
        let shown = text(&ended.stdout);
        assert!(ended.status.success() && shown.starts_with(&format!("{option}spice+unix:///")), "{shown}");
    }
    std::os::unix::fs::symlink("/bin/echo", viewers.join("xtigervncviewer")).unwrap();
    let ended = start(&["--type", "vnc"]).wait_with_output().unwrap();
    assert!(ended.status.success() && text(&ended.stdout).starts_with('/'), "{}", text(&ended.stderr));
    assert_eq!(running.requests().last().unwrap().2["type"], "vnc");
    assert!(text(&running.run(&["console", "v1", "--port", "0"]).stderr).contains("--type vnc"));
    let file = running.directory.path().join("screen.png");
    assert!(running.run(&["console", "v1", "--screenshot", file.to_str().unwrap()]).status.success());
    assert_eq!(std::fs::read(file).unwrap(), b"a picture");
    assert_eq!(running.requests().last().unwrap().1, "/1.0/instances/v1/console?type=vga");
}

#[test]
fn a_loop_keeps_the_rest_of_its_list() {
    let running = Running::start(true);
    running.server.exit.send_replace(Some(0));
    let list = running.directory.path().join("names");
    std::fs::write(&list, "web1\nweb2\n").unwrap();
    let mut list = std::fs::File::open(list).unwrap();
    list.read_exact(&mut [0; 5]).unwrap();
    let launched = running.command(&["launch", "debian"]).stdin(list.try_clone().unwrap()).output().unwrap();
    assert_eq!(launched.status.code(), Some(0), "{}", text(&launched.stderr));
    let mut rest = String::new();
    list.read_to_string(&mut rest).unwrap();
    assert_eq!(rest, "web2\n");
}

/// Reads from the terminal until `wanted` appears.
fn expect(screen: &mut std::fs::File, wanted: &str) {
    let mut seen = Vec::new();
    let mut buffer = [0; 256];
    while !text(&seen).contains(wanted) {
        let length = screen.read(&mut buffer).unwrap();
        assert!(length > 0, "the terminal closed: {}", text(&seen));
        seen.extend_from_slice(&buffer[..length]);
    }
}

#[test]
fn an_attached_terminal_is_raw_and_sends_its_size() {
    let running = Running::start(true);
    let size = nix::pty::Winsize { ws_row: 30, ws_col: 100, ws_xpixel: 0, ws_ypixel: 0 };
    let pty = nix::pty::openpty(Some(&size), None).unwrap();
    let end = || -> OwnedFd { pty.slave.try_clone().unwrap() };
    let mut command = running.command(&["exec", "c1", "--", "sh"]);
    let mut child = command.env("TERM", "xterm").stdin(end()).stdout(end()).stderr(end()).spawn().unwrap();
    let cooked = || tcgetattr(&pty.slave).unwrap().local_modes.contains(LocalModes::ICANON);
    let mut screen = std::fs::File::from(pty.master.try_clone().unwrap());

    let deadline = Instant::now() + Duration::from_secs(20);
    while cooked() {
        assert!(Instant::now() < deadline, "the terminal did not become raw");
        std::thread::sleep(Duration::from_millis(5));
    }
    screen.write_all(b"hello\x03").unwrap();
    expect(&mut screen, "hello\x03");
    let (.., body) = running.requests()[0].clone();
    assert_eq!((&body["interactive"], &body["width"], &body["height"]), (&json!(true), &json!(100), &json!(30)));
    assert_eq!(body["environment"]["TERM"], "xterm");

    tcsetwinsize(&pty.master, Winsize { ws_row: 50, ws_col: 120, ws_xpixel: 0, ws_ypixel: 0 }).unwrap();
    let pid = nix::unistd::Pid::from_raw(i32::try_from(child.id()).unwrap());
    nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGWINCH).unwrap();
    let resized = json!({"command": "window-resize", "args": {"width": "120", "height": "50"}});
    while !running.server.controls.lock().contains(&resized) {
        assert!(Instant::now() < deadline, "the new size was not sent");
        std::thread::sleep(Duration::from_millis(5));
    }
    screen.write_all(b"q").unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(3));
    assert!(cooked(), "the terminal is still in raw mode");
}
