use std::fs::File;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use basalt_driver::host::find_program;
use basalt_runtime::{CommandRunner, HostRunner, Invocation, spawn};
use serde_json::json;
use tokio::net::UnixListener;

use super::*;
use crate::driver::CONNECT_TIMEOUT;
use crate::driver::migrate::changes::{IncrementalCopy, SecondNodeSource, read_only_twin};
use crate::driver::migrate::receive::connect_disks;
use crate::driver::migrate::{DIRTY_BITMAP_NAME, DISK_READY_BYTE, POLL_INTERVAL, ROOT_DEVICE_NAME, spawn_relay};
use crate::hardware::Drive;
use crate::qmp::{BlockDirtyBitmapAdd, BlockExportAdd, NbdServerStart, Qmp};

const MIB: u64 = 1 << 20;
const SIZE: u64 = 1 << 30;

fn request(magic: [u8; 4], (flags, command): (u8, u8), length: usize) -> Vec<u8> {
    let length = &(length as u64).to_be_bytes()[if magic == REQUEST_MAGIC { 4 } else { 0 }..];
    [&magic[..], &[0, flags, 0, command], &[9; 16], length].concat()
}

#[tokio::test]
async fn only_the_flag_of_requests_for_zeros_changes() {
    for magic in [REQUEST_MAGIC, EXTENDED_REQUEST_MAGIC] {
        // A guest may write what looks like a request.
        let data = request(magic, (NO_HOLE, 6), 4096);
        let stream = |flags| {
            let option = [&b"IHAVEOPT\0\0\0\x07"[..], &(data.len() as u32).to_be_bytes(), &data].concat();
            let with_data = [(1, 1), (HAS_PAYLOAD, 7)].map(|kind| [request(magic, kind, data.len()), data.clone()]);
            let read = request(magic, (0, 0), 512);
            let zeros = request(magic, (flags, 6), 4096);
            let known = [vec![0, 0, 0, 3], option, zeros.clone(), with_data.concat().concat(), read, zeros];
            [&known.concat()[..], b"next", &data].concat()
        };
        let sent = stream(NO_HOLE | 1);
        let mut received = Vec::new();
        forward_requests(&mut BufReader::with_capacity(3, &sent[..]), &mut received).await.unwrap();
        assert_eq!(received, stream(1));
    }
}

/// A disk with data in its first 8 MiB.
fn disk(path: &Path) -> Drive {
    let file = File::create(path).unwrap();
    file.set_len(SIZE).unwrap();
    file.write_all_at(&vec![1; 8 * MIB as usize], 0).unwrap();
    Drive::inspect_root(path).unwrap()
}

/// Runs a QEMU that has only this disk, until the future is dropped.
async fn qemu(disk: &Drive) {
    let control = format!("unix:{},server=on,wait=off", disk.path.with_extension("qmp").display());
    let node = disk.block_node(disk.path.to_str().unwrap()).to_string();
    let arguments = ["-M", "none", "-nodefaults", "-display", "none", "-qmp", &control, "-blockdev", &node];
    HostRunner.run(Invocation::new("qemu-system-x86_64").args(arguments)).await.unwrap();
}

/// Exports the disk at a socket beside it, and tracks its changes.
async fn export(disk: &Drive) {
    let mut qmp = loop {
        match Qmp::connect(&disk.path.with_extension("qmp"), CONNECT_TIMEOUT).await {
            Ok(qmp) => break qmp,
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    };
    let addr = json!({ "type": "unix", "data": { "path": disk.path.with_extension("nbd") } });
    qmp.run(&NbdServerStart { addr }).await.unwrap();
    let export = json!({ "type": "nbd", "id": ROOT_DEVICE_NAME, "node-name": disk.id(), "name": ROOT_DEVICE_NAME, "writable": true });
    qmp.run(&BlockExportAdd { export }).await.unwrap();
    qmp.run(&BlockDirtyBitmapAdd { node: disk.id(), name: DIRTY_BITMAP_NAME }).await.unwrap();
}

async fn migrate(source: &Drive, target: &Drive) {
    tokio::join!(export(source), export(target));
    let socket = source.path.with_extension("line");
    let (mut ours, theirs) = tokio::io::duplex(COPY_BUFFER_BYTES);
    ours.write_u8(DISK_READY_BYTE).await.unwrap();
    let _target = spawn(
        "target",
        connect_disks(target.path.with_extension("nbd"), vec![(ROOT_DEVICE_NAME.into(), Box::new(theirs))]),
    );
    let listener = UnixListener::bind(&socket).unwrap();
    let read = read_only_twin(source);
    let changes = IncrementalCopy { qmp_socket: source.path.with_extension("qmp"), device: ROOT_DEVICE_NAME.into() };
    let file = SecondNodeSource::File(read.open().unwrap());
    let accepted = async { spawn_relay("source", listener.accept().await.unwrap().0, Box::new(ours)) };
    let (connected, _source) = tokio::join!(changes.connect(&socket, &read, &file), accepted);
    connected.unwrap();
    // What the guest does in each round, and the MiB that the target holds afterwards.
    let rounds: [(&[&str], u64); 4] = [
        (&["write -P 2 0 1M", "write -P 3 100M 4M"], 12),
        (&["discard 4M 4M", "write -z 102M 2M", "write -z -u 200M 8M"], 6),
        (&["write -P 0 300M 8M", "write -P 0 3M 1M"], 5),
        (&["discard 4k 1023M", "write -P 4 500M 1M", "write -P 5 1000M 512"], 1),
    ];
    let guest = format!("nbd+unix:///{ROOT_DEVICE_NAME}?socket={}", source.path.with_extension("nbd").display());
    let [here, there] = [source, target].map(|disk| disk.path.to_str().unwrap());
    for (commands, held) in rounds {
        let arguments = commands.iter().flat_map(|command| ["-c", command]).chain(["-f", "raw", "-d", "unmap", &guest]);
        HostRunner.run(Invocation::new("qemu-io").args(arguments)).await.unwrap();
        changes.copy_dirty_blocks(None).await.unwrap().unwrap();
        HostRunner.run(Invocation::new("qemu-img").args(["compare", "-U", here, there])).await.unwrap();
        let allocated = target.path.metadata().unwrap().blocks() * 512;
        assert_eq!(allocated / MIB, held, "{allocated} bytes after {commands:?}");
    }
}

#[tokio::test]
async fn what_a_guest_trims_or_zeroes_is_a_hole_on_the_target() {
    let missing = ["qemu-system-x86_64", "qemu-io", "qemu-img"].into_iter().find(|name| find_program(name).is_none());
    basalt_facility::require!(missing.map(|name| format!("{name} is not installed")));
    let directory = tempfile::tempdir().unwrap();
    let [source, target] = ["source", "target"].map(|name| disk(&directory.path().join(name)));
    tokio::select! {
        () = migrate(&source, &target) => {}
        _ = async { tokio::join!(qemu(&source), qemu(&target)) } => panic!("QEMU has ended"),
    }
}
