//! VMs of a fake QEMU, with a few bytes of memory.

use std::io::IoSliceMut;
use std::os::fd::{AsRawFd, RawFd};

use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg, send};
use serde_json::Value;
use tokio::io::{AsyncWriteExt, Interest};
use tokio::net::{UnixListener, UnixStream};

use super::*;

const MEMORY: &[u8] = b"what the VM knows";

/// Reads a command, and takes the file that comes with it.
async fn read(client: &UnixStream, file: &mut Option<RawFd>) -> String {
    let receive = || -> io::Result<String> {
        let mut bytes = [0; 4096];
        let mut space = nix::cmsg_space!([RawFd; 1]);
        let mut parts = [IoSliceMut::new(&mut bytes)];
        let message = recvmsg::<()>(client.as_raw_fd(), &mut parts, Some(&mut space[..]), MsgFlags::empty())?;
        for control in message.cmsgs()? {
            if let ControlMessageOwned::ScmRights(files) = control {
                *file = files.first().copied();
            }
        }
        let length = message.bytes;
        Ok(String::from_utf8_lossy(&bytes[..length]).into_owned())
    };
    client.async_io(Interest::READABLE, receive).await.unwrap()
}

/// Serves one client after the other. Sends the memory when it is asked to, and then says that it is this far.
async fn serve(listener: UnixListener, far: Value) {
    let mut file = None;
    loop {
        let (mut client, _) = listener.accept().await.unwrap();
        client.write_all(b"{\"QMP\": {}}\r\n").await.unwrap();
        loop {
            let line = read(&client, &mut file).await;
            if line.is_empty() {
                break;
            }
            let command: Value = serde_json::from_str(&line).unwrap();
            let answer = match command["execute"].as_str().unwrap() {
                "migrate" => {
                    let file: RawFd = file.take().unwrap();
                    assert_eq!(send(file, MEMORY, MsgFlags::MSG_NOSIGNAL), Ok(MEMORY.len()));
                    nix::unistd::close(file).unwrap();
                    json!({})
                }
                "query-migrate" => far.clone(),
                _ => json!({}),
            };
            client.write_all(format!("{}\r\n", json!({ "return": answer })).as_bytes()).await.unwrap();
        }
    }
}

/// Saves a VM whose QEMU says that it is this far. Returns what the file holds.
async fn save(far: Value, limit: Option<u64>) -> Result<Vec<u8>, String> {
    let root = tempfile::tempdir().unwrap();
    let id: InstanceId = "00000000-0000-4000-8000-000000000001".parse().unwrap();
    let directory = Directory::for_instance(root.path(), id);
    std::fs::create_dir(directory.path()).unwrap();
    let listener = UnixListener::bind(directory.file("qmp.sock")).unwrap();
    let engine = MemoryWriter { id, directory, process: Process::find(std::process::id()).unwrap() };
    let saved = tokio::select! {
        saved = engine.write(root.path().to_owned(), "head".into(), limit) => saved,
        () = serve(listener, far) => panic!("it serves for ever"),
    };
    let found = memory::open(root.path()).unwrap();
    assert_eq!(found.is_some(), saved.is_ok());
    saved.map_err(|error| error.user_message())?;
    let mut all = Vec::new();
    let mut memory = found.unwrap().1;
    io::Read::read_to_end(&mut memory, &mut all).unwrap();
    Ok(all)
}

#[tokio::test]
async fn all_that_qemu_sends_is_kept() {
    assert_eq!(save(json!({ "status": "completed" }), None).await.unwrap(), MEMORY);
}

#[tokio::test]
async fn a_file_without_its_end_is_not_used() {
    let failed = json!({ "status": "failed", "error-desc": "a device refuses" });
    assert_eq!(save(failed, None).await.unwrap_err(), "could not save its memory: a device refuses");
}

#[tokio::test]
async fn the_limit_is_named() {
    let refused = save(json!({ "status": "completed" }), Some(1)).await.unwrap_err();
    assert!(refused.contains("more than 0 MiB, the size.state of the root disk"), "{refused}");
}
