//! QEMU without an agent, with the command line that the agent gave one of its VMs.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use basalt_tests::testbed::Node;
use basalt_tests::{census, host, wait};
use serde_json::{Value, json};

const LIMIT: Duration = Duration::from_secs(60);
/// Prints the time and becomes QEMU, whose control socket is descriptor 3. So entering the node's namespaces is not counted.
const BEGIN: &str = r#"exec 3<&0 </dev/null; echo "$EPOCHREALTIME"; exec "$@""#;

/// The only VM that runs on a node.
#[derive(Debug)]
pub(super) struct Original {
    pub(super) pid: i32,
    /// Its runtime directory.
    pub(super) directory: PathBuf,
    /// Its volume.
    pub(super) volume: PathBuf,
    arguments: Vec<String>,
}

impl Original {
    pub(super) fn of(node: &Node) -> Result<Self> {
        let (id, guest) = census::guests(node).pop_first().context("a running VM")?;
        let line = std::fs::read_to_string(format!("/proc/{}/cmdline", guest.pid)).context("QEMU's command line")?;
        Ok(Original {
            pid: guest.pid,
            directory: node.dir.join("qemu").join(&id),
            volume: node.dir.join("storage-pools/default/instances").join(&id),
            arguments: line.split_terminator('\0').map(str::to_owned).collect(),
        })
    }

    /// Its command line, with the sockets and logs in another directory.
    pub(super) fn line(&self, directory: &Path) -> Line {
        Line { directory: directory.to_owned(), arguments: self.arguments.clone() }.moved(&self.directory, directory)
    }
}

/// A command line for bare QEMU.
#[derive(Debug, Clone)]
pub(super) struct Line {
    pub(super) directory: PathBuf,
    arguments: Vec<String>,
}

impl Line {
    /// With the files of one directory in another.
    pub(super) fn moved(mut self, from: &Path, to: &Path) -> Self {
        let from = from.to_string_lossy();
        let to = to.to_string_lossy();
        self.arguments.iter_mut().for_each(|argument| *argument = argument.replace(&*from, &to));
        self
    }

    pub(super) fn with(mut self, arguments: &[&str]) -> Self {
        self.arguments.extend(arguments.iter().map(|argument| (*argument).to_owned()));
        self
    }

    /// For a VM that can migrate within one host.
    pub(super) fn without_vsock(mut self) -> Self {
        let is_vsock = |value: &String| value.contains("id=vsock,") || value.contains(r#""id":"vsock""#);
        while let Some(at) = self.arguments.iter().position(is_vsock) {
            self.arguments.drain(at - 1..=at);
        }
        self
    }

    /// For a VM that runs beside the original, and shares one disk with it.
    pub(super) fn beside(mut self, disk: &Path) -> Self {
        for argument in &mut self.arguments {
            let Ok(mut object) = serde_json::from_str::<Value>(argument) else { continue };
            if let Some(address) = object["guest-cid"].as_u64() {
                object["guest-cid"] = json!(address + 1);
            } else if object["file"]["filename"].as_str().is_some_and(|name| Path::new(name) == disk) {
                object["file"]["locking"] = json!("off");
            } else {
                continue;
            }
            *argument = object.to_string();
        }
        self
    }

    /// Starts the VM in the node's namespaces, and lets it run: an incoming one, once it has arrived.
    pub(super) fn start(&self, node: &Node) -> Result<Bare> {
        let directory = &self.directory;
        // Left by the start before.
        let _ = std::fs::remove_dir_all(directory);
        std::fs::create_dir_all(directory.join("vsock")).context("a directory for bare QEMU")?;
        let vsock = self.vsock(node)?;
        let control = directory.join("qmp.sock");
        let log = directory.join("qemu.log");
        let listener = UnixListener::bind(&control)?;
        let output = File::create(&log)?;
        let mut command = node.inside(Path::new("bash"));
        command.args(["-c", BEGIN, "bash"]).args(&self.arguments).env("LC_ALL", "C");
        command.stdin(OwnedFd::from(listener)).stdout(output.try_clone()?).stderr(output);
        let qemu = Running(command.spawn().context("start bare QEMU")?);
        // Only QEMU may keep the socket, so that its end is noticed.
        drop(command);
        Bare::resume(qemu, vsock, &control)
            .with_context(|| format!("bare QEMU: {}", std::fs::read_to_string(&log).unwrap_or_default()))
    }

    /// Starts the program that provides vsock, if the VM needs one.
    fn vsock(&self, node: &Node) -> Result<Option<Running>> {
        let control = self.directory.join("vsock/control");
        if !self.arguments.iter().any(|argument| argument.contains(&*control.to_string_lossy())) {
            return Ok(None);
        }
        let mut command = node.inside(&host::which("vhost-device-vsock").context("vhost-device-vsock")?);
        command
            .arg("--guest-cid=3")
            .arg("--socket")
            .arg(&control)
            .arg("--uds-path")
            .arg(self.directory.join("vsock/guest"));
        let log = File::create(self.directory.join("vsock.log"))?;
        let program = Running(command.stderr(log).spawn().context("start vhost-device-vsock")?);
        wait::until_true("vhost-device-vsock listens", LIMIT, || Ok(control.exists()))?;
        Ok(Some(program))
    }
}

/// A running VM. Dropping it kills it.
#[derive(Debug)]
pub(super) struct Bare {
    qemu: Running,
    _vsock: Option<Running>,
    monitor: BufReader<UnixStream>,
}

impl Bare {
    /// Lets a VM run as soon as its QEMU answers.
    fn resume(qemu: Running, vsock: Option<Running>, control: &Path) -> Result<Self> {
        let socket = UnixStream::connect(control)?;
        socket.set_read_timeout(Some(LIMIT))?;
        let mut bare = Bare { qemu, _vsock: vsock, monitor: BufReader::new(socket) };
        // Commands that come before its greeting may be lost.
        bare.message()?;
        bare.run("qmp_capabilities", json!({}))?;
        bare.run("cont", json!({}))?;
        Ok(bare)
    }

    /// Runs a QMP command.
    pub(super) fn run(&mut self, command: &str, arguments: Value) -> Result<()> {
        let mut request = json!({"execute": command});
        request["arguments"] = arguments;
        self.monitor.get_mut().write_all(request.to_string().as_bytes())?;
        while self.message().context(command.to_owned())?["return"].is_null() {}
        Ok(())
    }

    fn message(&mut self) -> Result<Value> {
        let mut line = String::new();
        ensure!(self.monitor.read_line(&mut line)? > 0, "it has ended");
        let message: Value = serde_json::from_str(&line)?;
        ensure!(message["error"].is_null(), "{message}");
        Ok(message)
    }

    pub(super) fn pid(&self) -> i32 {
        self.qemu.0.id().cast_signed()
    }
}

#[derive(Debug)]
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
