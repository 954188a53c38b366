//! Runs `qemu-storage-daemon` to export a chain of qcow2 layers as a raw file and to merge layers. The async functions
//! of this module also do blocking file I/O.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use basalt_runtime::{CommandRunner, Invocation, StreamingCommand, block_in_place};
use nix::mount::{MntFlags, umount2};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::ChildStdout;

use crate::chain::LIST_FILE;
use crate::{Cache, Chain, Format};

const PROGRAM: &str = "qemu-storage-daemon";
/// Runs the daemon, passes standard input on to its QMP monitor, and sends `quit` when standard input closes. The
/// daemon itself ignores end of file, and would outlive a killed agent. If the daemon fails, `kill 0` also ends `cat`.
const WRAPPER_SCRIPT: &str =
    r#"{ echo '{"execute":"qmp_capabilities"}'; cat; echo '{"execute":"quit"}'; } | { "$@" || kill 0; }"#;
/// Effectively unlimited: a daemon runs for as long as its disk is being read.
const DEADLINE: Duration = Duration::from_secs(365 * 24 * 3600);

/// A running daemon that has opened its files. The process is killed on drop.
#[derive(Debug)]
struct Daemon {
    process: StreamingCommand,
    output: Lines<BufReader<ChildStdout>>,
}

impl Daemon {
    /// Starts a daemon on a chain, with additional command-line arguments.
    async fn start(
        runner: &dyn CommandRunner,
        chain: &Chain,
        writable: bool,
        extra_args: &[String],
    ) -> io::Result<Self> {
        // A qcow2 header may name any file of the host as its external data file, which the daemon would open as root.
        chain.refuse_external_data_files()?;
        let (block_nodes, _top_node_name) = chain.nodes(writable, Cache::default());
        // Options take effect in order, so the QMP monitor answers only after all other options have succeeded.
        let command = Invocation::new("sh")
            .args(["-c", WRAPPER_SCRIPT, "sh", PROGRAM])
            .args(block_nodes.iter().flat_map(|node| ["--blockdev".to_owned(), node.to_string()]))
            .args(extra_args)
            .args(["--chardev", "stdio,id=monitor", "--monitor", "chardev=monitor"])
            .time_limit(DEADLINE);
        let mut process = runner.stream(command).await.map_err(io::Error::other)?;
        let output = BufReader::new(process.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?).lines();
        let mut daemon = Daemon { process, output };
        match daemon.read_until(|message| message.get("return").is_some()).await {
            Ok(()) => Ok(daemon),
            Err(error) => daemon.quit().await.and(Err(error)),
        }
    }

    async fn send(&mut self, command: Value) -> io::Result<()> {
        let input = self.process.stdin.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
        input.write_all(format!("{command}\n").as_bytes()).await
    }

    /// Reads QMP messages until one satisfies `is_awaited`. Fails on any response or event that reports an error.
    async fn read_until(&mut self, is_awaited: impl Fn(&Value) -> bool) -> io::Result<()> {
        loop {
            let line = self.output.next_line().await?.ok_or(io::ErrorKind::UnexpectedEof)?;
            let message: Value = serde_json::from_str(&line)?;
            if let Some(error) = message.get("error").or_else(|| message["data"].get("error")) {
                return Err(io::Error::other(format!("{PROGRAM}: {error}")));
            }
            if is_awaited(&message) {
                return Ok(());
            }
        }
    }

    /// Ends the daemon and waits until it has closed its files.
    async fn quit(self) -> io::Result<()> {
        self.process.wait().await.map_err(|error| match error.stderr().trim() {
            "" => io::Error::other(error),
            // Report only stderr: the command line lists every layer and would bury the reason.
            stderr => io::Error::other(stderr),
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
    /// Opens a chain whose top layer has no other writer. Unless that layer is raw, this creates the file `mountpoint`
    /// for a FUSE export, and the caller must remove the file afterwards.
    pub async fn open(
        runner: &dyn CommandRunner,
        chain: &Chain,
        mountpoint: &Path,
        writable: bool,
    ) -> io::Result<Self> {
        let open_file = |path: &Path| block_in_place(|| File::options().read(true).write(writable).open(path));
        if chain.top.format == Format::Raw {
            return Ok(Export { file: open_file(&chain.path(&chain.top))?, daemon: None });
        }
        block_in_place(|| File::create_new(mountpoint))?;
        let (_block_nodes, top_node_name) = chain.nodes(writable, Cache::default());
        let export = json!({
            "type": "fuse", "id": "disk", "node-name": top_node_name,
            "mountpoint": mountpoint.to_string_lossy(), "writable": writable, "allow-other": "off",
        });
        let daemon = Daemon::start(runner, chain, writable, &["--export".to_owned(), export.to_string()]).await?;
        let file = open_file(mountpoint);
        // Detach the mount at once, so that none is left to clean up. The open file keeps the export alive. The unmount
        // is also a check: it fails if the daemon has mounted the export in another mount namespace, in which case
        // `file` is only the empty mount point.
        block_in_place(|| umount2(mountpoint, MntFlags::MNT_DETACH))?;
        Ok(Export { file: file?, daemon: Some(daemon) })
    }

    /// Returns a path to the export that is valid for this process and its children. All exports have the same inode
    /// number. The path is a link in `/proc`, not a regular file, which keeps callers from comparing those numbers.
    pub fn path(&self) -> PathBuf {
        format!("/proc/{}/fd/{}", std::process::id(), self.file.as_raw_fd()).into()
    }

    /// Closes the export and waits until the layer files are closed.
    pub async fn close(self) -> io::Result<()> {
        drop(self.file);
        match self.daemon {
            Some(daemon) => daemon.quit().await,
            None => Ok(()),
        }
    }
}

/// Copies all but the lowest `kept_count` layers of a chain into its top layer.
pub async fn merge_into_top(runner: &dyn CommandRunner, chain: &Chain, kept_count: usize) -> io::Result<()> {
    // QEMU always writes a backing file name into the header. Give it `LIST_FILE`, the JSON file that lists the
    // layers, so that a program that follows the name finds no disk image.
    // `frozen_node_name` is the name of the read-only block node for the lowest `kept_count` layers.
    let job = json!({
        "job-id": "merge", "device": chain.top.top_node_name(), "base-node": chain.frozen_node_name(kept_count), "backing-file": LIST_FILE,
    });
    // After the job, the top layer is reopened read-only with these options. Reopening flushes the layer and reports
    // write errors, whereas closing the layer would only log them.
    let mut node = chain.top.top_node(chain.frozen_node_name(kept_count), Cache::default());
    node["read-only"] = true.into();
    let writable = true;
    let mut daemon = Daemon::start(runner, chain, writable, &[]).await?;
    let run_job = async {
        daemon.send(json!({ "execute": "block-stream", "arguments": job })).await?;
        daemon.read_until(|message| message["event"] == "BLOCK_JOB_COMPLETED").await?;
        daemon.send(json!({ "execute": "blockdev-reopen", "arguments": { "options": [node] }, "id": "flush" })).await?;
        daemon.read_until(|message| message["id"] == "flush").await
    };
    let result = run_job.await;
    daemon.quit().await.and(result)
}
