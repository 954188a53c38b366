//! `qemu-storage-daemon`, which presents a chain as a raw file, and merges layers. These futures also block.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use basalt_runtime::{CommandRunner, Invocation, Streaming, block_in_place};
use nix::mount::{MntFlags, umount2};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::ChildStdout;

use crate::chain::LIST;
use crate::{Cache, Chain, Format};

const PROGRAM: &str = "qemu-storage-daemon";
/// The daemon ignores the end of its input, and would outlive a killed agent. If it fails, `cat` has to end too.
const SCRIPT: &str =
    r#"{ echo '{"execute":"qmp_capabilities"}'; cat; echo '{"execute":"quit"}'; } | { "$@" || kill 0; }"#;
/// A daemon runs as long as its disk is read.
const DEADLINE: Duration = Duration::from_secs(365 * 24 * 3600);

/// A running daemon that has opened its files. Dropping it kills it.
#[derive(Debug)]
struct Daemon {
    process: Streaming,
    output: Lines<BufReader<ChildStdout>>,
}

impl Daemon {
    /// Starts a daemon on a chain, with more arguments.
    async fn start(runner: &dyn CommandRunner, chain: &Chain, writable: bool, more: &[String]) -> io::Result<Self> {
        chain.check()?;
        let nodes = chain.nodes(writable, Cache::default()).0;
        // Options take effect in order, so the monitor answers only after all others have succeeded.
        let command = Invocation::new("sh")
            .args(["-c", SCRIPT, "sh", PROGRAM])
            .args(nodes.iter().flat_map(|node| ["--blockdev".to_owned(), node.to_string()]))
            .args(more)
            .args(["--chardev", "stdio,id=monitor", "--monitor", "chardev=monitor"])
            .deadline(DEADLINE);
        let mut process = runner.stream(command).await.map_err(io::Error::other)?;
        let output = BufReader::new(process.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?).lines();
        let mut daemon = Daemon { process, output };
        match daemon.until(|message| message.get("return").is_some()).await {
            Ok(()) => Ok(daemon),
            Err(error) => daemon.quit().await.and(Err(error)),
        }
    }

    async fn send(&mut self, command: Value) -> io::Result<()> {
        let input = self.process.stdin.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
        input.write_all(format!("{command}\n").as_bytes()).await
    }

    /// Reads messages until one is `wanted`. A message with an error fails, whether it is an answer or an event.
    async fn until(&mut self, wanted: impl Fn(&Value) -> bool) -> io::Result<()> {
        loop {
            let line = self.output.next_line().await?.ok_or(io::ErrorKind::UnexpectedEof)?;
            let message: Value = serde_json::from_str(&line)?;
            if let Some(error) = message.get("error").or_else(|| message["data"].get("error")) {
                return Err(io::Error::other(format!("{PROGRAM}: {error}")));
            }
            if wanted(&message) {
                return Ok(());
            }
        }
    }

    /// Waits until it has closed its files.
    async fn quit(self) -> io::Result<()> {
        self.process.wait().await.map_err(|error| match error.stderr().trim() {
            "" => io::Error::other(error),
            // The command line, with every layer, would hide the reason.
            said => io::Error::other(said),
        })
    }
}

/// The content of a chain as a raw file.
#[derive(Debug)]
pub struct Export {
    pub file: File,
    daemon: Option<Daemon>,
}

impl Export {
    /// Opens a chain whose top layer has no other writer. The caller removes the new file `mountpoint` afterwards.
    pub async fn open(
        runner: &dyn CommandRunner,
        chain: &Chain,
        mountpoint: &Path,
        writable: bool,
    ) -> io::Result<Self> {
        let open = |path: &Path| block_in_place(|| File::options().read(true).write(writable).open(path));
        if chain.top.format == Format::Raw {
            return Ok(Export { file: open(&chain.path(&chain.top))?, daemon: None });
        }
        block_in_place(|| File::create_new(mountpoint))?;
        let export = json!({
            "type": "fuse", "id": "disk", "node-name": chain.nodes(writable, Cache::default()).1,
            "mountpoint": mountpoint.to_string_lossy(), "writable": writable, "allow-other": "off",
        });
        let daemon = Daemon::start(runner, chain, writable, &["--export".to_owned(), export.to_string()]).await?;
        let file = open(mountpoint);
        // The open file keeps the export alive, and no mount remains to be cleaned up. This also fails if the daemon has
        // mounted it in another namespace, and the file is the empty mountpoint.
        block_in_place(|| umount2(mountpoint, MntFlags::MNT_DETACH))?;
        Ok(Export { file: file?, daemon: Some(daemon) })
    }

    /// A path for this program and its children. Not being that of a regular file, it also keeps callers from comparing
    /// inodes, which are the same for all exports.
    pub fn path(&self) -> PathBuf {
        format!("/proc/{}/fd/{}", std::process::id(), self.file.as_raw_fd()).into()
    }

    /// Waits until its layers are closed.
    pub async fn close(self) -> io::Result<()> {
        drop(self.file);
        match self.daemon {
            Some(daemon) => daemon.quit().await,
            None => Ok(()),
        }
    }
}

/// Copies all but the lowest `keep` layers of a chain into its top layer.
pub async fn stream(runner: &dyn CommandRunner, chain: &Chain, keep: usize) -> io::Result<()> {
    // QEMU insists on writing a name into the header. Programs that follow it find no disk there.
    let job = json!({
        "job-id": "merge", "device": chain.top.top_name(), "base-node": chain.frozen_name(keep), "backing-file": LIST,
    });
    // Reopening flushes the layer and reports errors, which closing it would only log.
    let mut node = chain.top.top_node(chain.frozen_name(keep), Cache::default());
    node["read-only"] = true.into();
    let mut daemon = Daemon::start(runner, chain, true, &[]).await?;
    let streamed = async {
        daemon.send(json!({ "execute": "block-stream", "arguments": job })).await?;
        daemon.until(|message| message["event"] == "BLOCK_JOB_COMPLETED").await?;
        daemon.send(json!({ "execute": "blockdev-reopen", "arguments": { "options": [node] }, "id": "flush" })).await?;
        daemon.until(|message| message["id"] == "flush").await
    };
    let streamed = streamed.await;
    daemon.quit().await.and(streamed)
}
