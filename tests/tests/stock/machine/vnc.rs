//! The screen of `v1` in a VNC viewer, whose place these tests take.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Stdio;

use basalt_tests::wait;
use serde_json::json;

use super::ready;
use crate::stock::{Bed, TIMEOUT};

const VERSION: &[u8; 12] = b"RFB 003.008\n";

pub(super) fn screen(bed: &Bed) {
    ready(bed);
    let line = ["console", "v1", "--type", "vnc", "--port", "0"];
    let mut client = bed.command(&line).stdout(Stdio::piped()).spawn().unwrap();
    let mut address = String::new();
    BufReader::new(client.stdout.as_mut().unwrap()).read_line(&mut address).unwrap();
    // The port is in the client's network namespace.
    let port = address.trim().strip_prefix("vnc://127.0.0.1:").unwrap();
    let (mut viewer, far) = UnixStream::pair().unwrap();
    let input = OwnedFd::from(far.try_clone().unwrap());
    let output = OwnedFd::from(far);
    let mut relay = bed.tool(&["busybox", "nc", "127.0.0.1", port]).stdin(input).stdout(output).spawn().unwrap();
    viewer.set_read_timeout(Some(TIMEOUT)).unwrap();
    view(&mut viewer);
    drop(viewer);
    let ended = wait::until("the client ends", TIMEOUT, || Ok(client.try_wait()?)).unwrap();
    assert!(ended.success());
    relay.wait().unwrap();
    browser(bed);
}

fn read<const LENGTH: usize>(from: &mut impl Read) -> [u8; LENGTH] {
    let mut bytes = [0; LENGTH];
    from.read_exact(&mut bytes).unwrap();
    bytes
}

/// Greets the server as RFC 6143 says, and gets a first picture.
fn view(server: &mut UnixStream) {
    assert_eq!(&read(server), VERSION);
    server.write_all(VERSION).unwrap();
    assert_eq!(read(server), [1, 1], "one type of security: none");
    server.write_all(&[1]).unwrap();
    assert_eq!(read(server), [0; 4], "that is accepted");
    // The screen may be shared.
    server.write_all(&[1]).unwrap();
    let size = read::<4>(server);
    let format = read::<16>(server);
    let mut name = vec![0; u32::from_be_bytes(read(server)) as usize];
    server.read_exact(&mut name).unwrap();
    assert_eq!(name, b"QEMU (v1)");
    // Asks for all of it, from the upper left corner on.
    server.write_all(&[&[3, 0, 0, 0, 0, 0][..], &size].concat()).unwrap();
    let [kind, _, rectangles @ ..] = read::<4>(server);
    assert!(kind == 0 && u16::from_be_bytes(rectangles) > 0, "an update of the picture");
    for _ in 0..u16::from_be_bytes(rectangles) {
        let [_, _, width, height] = [(); 4].map(|()| usize::from(u16::from_be_bytes(read(server))));
        assert_eq!(read(server), [0; 4], "raw pixels");
        assert!(width > 0 && height > 0);
        server.read_exact(&mut vec![0; width * height * usize::from(format[0] / 8)]).unwrap();
    }
}

/// Connects as noVNC does, through a member that does not have the VM.
fn browser(bed: &Bed) {
    let api = bed.bed.nodes.iter().find(|node| node.name != bed.home).unwrap().api();
    let started = api.call("POST", "/1.0/instances/v1/console", &json!({"type": "vnc", "force": true})).unwrap();
    let operation = started.metadata().unwrap();
    let id = operation["id"].as_str().unwrap();
    let secret = operation["metadata"]["fds"]["0"].as_str().unwrap();
    let mut socket = UnixStream::connect(api.socket()).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let request = format!(
        "GET /1.0/operations/{id}/websocket?secret={secret} HTTP/1.1\r\nHost: basalt\r\nConnection: Upgrade\r\n\
         Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\
         Sec-WebSocket-Protocol: binary\r\n\r\n"
    );
    socket.write_all(request.as_bytes()).unwrap();
    let mut socket = BufReader::new(socket);
    let head: Vec<String> = (&mut socket).lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
    assert!(head.iter().any(|line| line.eq_ignore_ascii_case("sec-websocket-protocol: binary")), "{head:?}");
    assert_eq!(read(&mut socket), [0x82, 12], "a binary frame");
    assert_eq!(&read(&mut socket), VERSION);
}
