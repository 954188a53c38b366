//! `basalt-vmm` without an agent, with guests of a few instructions. They need KVM, but hardly any speed of it.

use std::fs::File;
use std::io::{BufRead, BufReader, IoSlice};
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::{Result, anyhow};
use basalt_vmm::protocol::{Config, Failure, Request};
use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};
use serde::de::DeserializeOwned;
use tempfile::TempDir;

use crate::{testbed, wait};

/// Memory of each VM, in bytes.
pub const MEMORY: u64 = 128 << 20;
/// Prints `x` and sleeps: `mov dx, 0x3f8; mov al, 'x'; out dx, al; hlt`.
pub const IDLE: &[u8] = &[0x66, 0xba, 0xf8, 0x03, 0xb0, b'x', 0xee, 0xf4];
const NOBODY: u32 = 65_534;

/// Writes an ELF file that is loaded at 1 MiB, and runs this code in long mode.
pub fn write_kernel(path: &Path, code: &[u8]) -> Result<()> {
    let address = (1u64 << 20).to_le_bytes();
    let length = (code.len() as u64).to_le_bytes();
    let header: [(usize, &[u8]); 5] =
        [(0, b"\x7fELF\x02\x01\x01"), (18, &[62]), (24, &address), (32, &[64]), (54, &[56, 0, 1])];
    let segment: [(usize, &[u8]); 6] =
        [(64, &[1]), (73, &[4]), (88, &address), (96, &length), (104, &length), (0x400, code)];
    let mut file = vec![0; 0x400 + code.len()];
    for (offset, bytes) in header.into_iter().chain(segment) {
        file[offset..][..bytes.len()].copy_from_slice(bytes);
    }
    Ok(std::fs::write(path, file)?)
}

/// Sends a request to the monitor with this runtime directory, and waits for its answer.
pub fn ask<T: DeserializeOwned>(directory: &Path, request: &Request, file: Option<BorrowedFd<'_>>) -> Result<T> {
    let stream = UnixStream::connect(directory.join("control.sock"))?;
    let line = serde_json::to_string(request)? + "\n";
    let files: Vec<_> = file.iter().map(AsRawFd::as_raw_fd).collect();
    let beside: Vec<_> = file.iter().map(|_| ControlMessage::ScmRights(&files)).collect();
    sendmsg::<()>(stream.as_raw_fd(), &[IoSlice::new(line.as_bytes())], &beside, MsgFlags::MSG_NOSIGNAL, None)?;
    let mut answer = String::new();
    BufReader::new(stream).read_line(&mut answer)?;
    serde_json::from_str::<Result<T, Failure>>(&answer)?.map_err(|failure| anyhow!(failure.why))
}

/// A monitor, which is killed with this.
#[derive(Debug)]
pub struct Monitor {
    pub process: Child,
    directory: TempDir,
}

impl Monitor {
    /// Starts an empty VM that would boot this code.
    pub fn start(code: &[u8]) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let file = |name: &str| directory.path().join(name);
        write_kernel(&file("kernel"), code)?;
        std::fs::create_dir(file("share"))?;
        let config = Config {
            runtime_directory: directory.path().to_owned(),
            monitor_uid: NOBODY,
            vcpu_count: 1,
            memory_bytes: MEMORY,
            generation: [0; 16],
            kernel: Some(file("kernel")),
            initrd: None,
            kernel_arguments: String::new(),
            disks: Vec::new(),
            interfaces: Vec::new(),
            shared_directory: file("share"),
        };
        std::fs::write(file("config"), serde_json::to_vec(&config)?)?;
        let mut command = Command::new("/bin/sh");
        command.args(["-c", r#"exec "$@" 3<&0"#, "sh"]).arg(testbed::programs().join("basalt-vmm"));
        command.arg("run").args([file("config"), file("pid")]).stderr(File::create(file("log"))?);
        let process = command.stdin(OwnedFd::from(UnixListener::bind(file("control.sock"))?)).spawn()?;
        Ok(Monitor { process, directory })
    }

    /// Starts a VM that runs this code.
    pub fn boot(code: &[u8]) -> Result<Self> {
        let monitor = Monitor::start(code)?;
        monitor.notify(&Request::Boot, None)?;
        // Its guest may end it before it answers.
        let _ = monitor.notify(&Request::Resume, None);
        Ok(monitor)
    }

    pub fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub fn ask<T: DeserializeOwned>(&self, request: &Request, file: Option<BorrowedFd<'_>>) -> Result<T> {
        let log = || std::fs::read_to_string(self.file("log")).unwrap_or_default();
        ask(self.directory.path(), request, file).map_err(|error| anyhow!("{request:?}: {error}; {}", log()))
    }

    pub fn notify(&self, request: &Request, file: Option<BorrowedFd<'_>>) -> Result<()> {
        self.ask(request, file)
    }

    /// Waits until the guest has printed this many bytes. Returns all that it has.
    pub fn printed(&self, count: usize) -> Result<Vec<u8>> {
        let read = || Ok(Some(std::fs::read(self.file("console.log"))?).filter(|log| log.len() >= count));
        wait::until("the guest prints", Duration::from_secs(60), read)
    }

    /// Waits until it ends by itself. Returns its exit code, and what it has said.
    pub fn end(&mut self) -> Result<(Option<i32>, String)> {
        let status = wait::until("the monitor ends", Duration::from_secs(60), || Ok(self.process.try_wait()?))?;
        Ok((status.code(), std::fs::read_to_string(self.file("log"))?))
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}
