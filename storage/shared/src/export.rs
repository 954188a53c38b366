//! An export makes a disk image in the shared storage (an RBD image or a file) accessible on this host: as a file that
//! `qemu-storage-daemon` serves through FUSE, or as a block device of the kernel's RBD client ([`Mapping`]).
//!
//! ```text
//!   <directory>/export   the FUSE mount
//!               pid      the process id of the daemon, which outlives the agent
//!               device   a symbolic link to `export`, created when the FUSE mount or the mapping is ready for use
//! ```
//! This module accesses the mounts only through child processes, because an access hangs while the storage is
//! unreachable.

mod mount;

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use basalt_driver::host::process::Process;
use basalt_runtime::{Invocation, block_in_place, error_chain, fs, ignore_missing};
use basalt_storage::{Error, make_directory};
use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::mount::{MntFlags, umount2};
use serde_json::{Value, json};

pub(crate) use mount::is_mount_point;
use mount::{Mount, find_mount};

use crate::backend::Backend;
use crate::link::LONG_CALL_TIMEOUT;
use crate::manifest::State;
use crate::mapping::Mapping;

const DAEMON: &str = "qemu-storage-daemon";
/// How long the daemon may take to close its image.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long `Export::discard` tries to flush and close the export before it kills the daemon.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(15);
/// Limits for retrying a busy device, which the kernel releases only a moment after the unmount.
const BUSY_ATTEMPTS: usize = 50;
pub(crate) const BUSY_RETRY_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug)]
pub(crate) struct Export<'a> {
    pub(crate) backend: &'a dyn Backend,
    /// The directory of the export, with the files in the diagram above.
    pub(crate) directory: PathBuf,
    /// The volume's own directory. For a file system, it is the mount point. For a disk, it holds the small files that
    /// accompany the disk, such as the VM's firmware state.
    pub(crate) volume_directory: PathBuf,
}

/// What is exported.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Source<'a> {
    /// The image with this name.
    Writable(&'a str),
    /// The name of an image, and optionally the name of one of its snapshots.
    ReadOnly(&'a str, Option<&'a str>),
    /// An image that stays unchanged: writes go to a local file. `State` has the name and the size of the image.
    Overlay(&'a State),
}

pub(crate) fn path_text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

impl Export<'_> {
    pub(crate) fn fuse_file(&self) -> PathBuf {
        self.directory.join("export")
    }

    /// Returns the path through which the export is used. Callers recognise an unchanged regular file by its inode
    /// number, but all FUSE exports have the same number. The path is a symbolic link, so that they skip this test.
    pub(crate) fn device(&self) -> PathBuf {
        self.directory.join("device")
    }

    pub(crate) fn mapping(&self) -> Mapping<'_> {
        Mapping(&self.directory)
    }

    /// Whether the device can be used.
    pub(crate) fn is_up(&self) -> bool {
        block_in_place(|| {
            let pid = std::fs::read_to_string(self.directory.join("pid")).ok().and_then(|pid| pid.trim().parse().ok());
            let is_served = || {
                pid.is_some_and(|pid| is_daemon_of_export(&self.directory, pid)) && is_mount_point(&self.fuse_file())
            };
            self.device().is_symlink() && (self.mapping().device().is_some() || is_served())
        })
    }

    /// Maps an image through the kernel's client. Returns `false` if that is not possible. The export must be closed.
    pub(crate) async fn try_map(&self, image: &str) -> Result<bool, Error> {
        let Some(client) = self.backend.kernel_client() else { return Ok(false) };
        let to_error = |error| self.backend.io_error("map image", error);
        make_directory(&self.directory, 0o700).and_then(|()| self.mapping().record_image(image)).map_err(to_error)?;
        match client.map(image).await {
            Ok(device) => self.mapping().record_device(&device).map(|()| true).map_err(to_error),
            Err(error) => {
                tracing::warn!(
                    image,
                    error = error_chain(&error),
                    "cannot use the kernel's RBD client; using FUSE instead"
                );
                self.unmap(true).await.map(|_| false)
            }
        }
    }

    /// Unmaps the kernel's block devices of the image. Returns `false` if a device remains, because its removal is
    /// still in progress, or because it is in use and `is_forced` is false.
    async fn unmap(&self, is_forced: bool) -> Result<bool, Error> {
        let result = self.mapping().unmap(self.backend.runner(), is_forced).await;
        result.map_err(|error| Error::exec(self.backend.error_context(), "unmap image", error))
    }

    /// Starts the daemon. The export must be closed.
    pub(crate) async fn start(&self, source: Source<'_>) -> Result<(), Error> {
        let step = "export image";
        self.backend.link().check_reachable()?;
        let prepare_result = make_directory(&self.directory, 0o700).and_then(|()| fs::write(self.fuse_file(), b""));
        prepare_result.map_err(|error| self.backend.io_error(step, error))?;
        let (mut node, is_writable) = match source {
            Source::Writable(image) => (self.backend.block_node(image, None), true),
            Source::ReadOnly(image, snapshot) => (self.backend.block_node(image, snapshot), false),
            Source::Overlay(state) => (self.create_overlay(state).await?, true),
        };
        node["node-name"] = "image".into();
        node["read-only"] = (!is_writable).into();
        // `allow-other` is needed because QEMU inspects its disks after dropping privileges. Despite this option, only
        // root can open the file.
        let export = json!({
            "type": "fuse", "id": "image", "node-name": "image", "mountpoint": path_text(&self.fuse_file()),
            "writable": is_writable, "allow-other": "on",
        });
        let command = Invocation::new(DAEMON)
            .args([
                "--blockdev",
                &node.to_string(),
                "--export",
                &export.to_string(),
                &pid_option(&self.directory),
                "--daemonize",
            ])
            .directory("/");
        self.backend.runner().run(command).await.map(drop).map_err(|error| match error.stderr().trim() {
            stderr if stderr.contains("Unknown driver") => Error::unsupported(
                self.backend.error_context(),
                "QEMU has no RBD client: apt-get install qemu-block-extra",
            ),
            _ => Error::exec(self.backend.error_context(), step, error),
        })
    }

    /// Creates an empty overlay on an image, and returns its QEMU block node.
    async fn create_overlay(&self, state: &State) -> Result<Value, Error> {
        let file = path_text(&self.directory.join("overlay"));
        let mut backing = self.backend.block_node(&state.image, None);
        let create_command =
            Invocation::new("qemu-img").args(["create", "-q", "-f", "qcow2", &file, &state.size.to_string()]);
        self.backend.run_on_host("create overlay", create_command).await?;
        // The member that held the volume before may still have the image locked.
        backing["read-only"] = true.into();
        backing["force-share"] = true.into();
        Ok(json!({ "driver": "qcow2", "file": { "driver": "file", "filename": file }, "backing": backing }))
    }

    /// Creates the `device` link, which marks the export as ready for use.
    pub(crate) fn mark_ready(&self) -> Result<(), Error> {
        block_in_place(|| {
            std::os::unix::fs::symlink("export", self.device())
                .map_err(|error| self.backend.io_error("export image", error))
        })
    }

    /// Flushes the host's cache of the file system or the device.
    pub(crate) async fn sync(&self) -> Result<(), Error> {
        let device = self.mapping().device().unwrap_or_else(|| self.fuse_file());
        let args = if self.is_mounted() {
            ["-f".into(), path_text(&self.volume_directory)]
        } else {
            ["--".into(), path_text(&device)]
        };
        self.backend.run_on_host("flush volume", Invocation::new("sync").args(args).time_limit(LONG_CALL_TIMEOUT)).await
    }

    /// Whether the export has failed permanently. Either the storage refuses reads, because it has blocked this
    /// export's client or the client has lost its lock on the image, or ext4 has stopped writing after an error.
    pub(crate) async fn has_failed(&self, is_writable: bool) -> bool {
        let (device, flag) = match self.mapping().device() {
            Some(device) => (device, Some("iflag=direct")),
            // No direct I/O is needed: opening the FUSE file drops its page cache.
            None => (self.fuse_file(), None),
        };
        let read_command =
            Invocation::new("dd").args([&format!("if={}", path_text(&device)), "of=/dev/null", "count=1"]).args(flag);
        if self
            .backend
            .runner()
            .run(read_command.time_limit(LONG_CALL_TIMEOUT))
            .await
            .is_err_and(|error| error.exit_code().is_some())
        {
            return true;
        }
        // Only a write reveals an aborted journal: not all kernels show it in the mount options.
        let directory = self.volume_directory.clone();
        let is_aborted = move || {
            let create_result = File::options().write(true).custom_flags(OFlag::O_TMPFILE.bits()).open(directory);
            Ok(create_result.is_err_and(|error| matches!(Errno::try_from(error), Ok(Errno::EROFS | Errno::EIO))))
        };
        is_writable && self.is_mounted() && self.backend.run_blocking("test volume", is_aborted).await.unwrap_or(false)
    }

    /// Closes the export. If it is still in use on this host, returns [`Error::Busy`] and leaves it usable.
    pub(crate) async fn close(&self) -> Result<(), Error> {
        let previous_mount = find_mount(&self.volume_directory);
        // An interrupted mount may have left a loop device.
        self.release_loop_devices().await?;
        self.unmount(&[]).await?;
        for _ in 0..BUSY_ATTEMPTS {
            if self.unmap(false).await?
                && block_in_place(|| umount2(&self.fuse_file(), MntFlags::UMOUNT_NOFOLLOW)) != Err(Errno::EBUSY)
            {
                return self.stop_daemon_and_unmap().await;
            }
            tokio::time::sleep(BUSY_RETRY_INTERVAL).await;
        }
        // A container still has the file system mounted in its own namespace, so restore the host's mount.
        if let Some(Mount { is_writable }) = previous_mount {
            self.mount(is_writable).await?;
        }
        Err(Error::Busy { object: "the volume".into(), why: "stop the instances that use it first".into() })
    }

    /// Closes the export. Whatever still uses it gets I/O errors.
    pub(crate) async fn force_close(&self) -> Result<(), Error> {
        if self.close().await.is_ok() {
            return Ok(());
        }
        if let Err(error) = self.sync().await {
            tracing::warn!(volume = %self.volume_directory.display(), %error, "closing a volume that cannot be flushed");
        }
        self.unmount(&["--lazy"]).await?;
        self.stop_daemon_and_unmap().await
    }

    /// Closes the export of a volume whose data can be discarded, even if it cannot be flushed, as in a full pool.
    pub(crate) async fn discard(&self) -> Result<(), Error> {
        if let Ok(result) = tokio::time::timeout(DISCARD_TIMEOUT, self.force_close()).await {
            return result;
        }
        for daemon in find_daemons(&self.directory).map_err(|error| self.backend.io_error("close image", error))? {
            daemon.kill().map_err(|error| self.backend.io_error("close image", error))?;
        }
        // The pending writes of a kernel mapping cannot be aborted, so this may time out too.
        tokio::time::timeout(CLOSE_TIMEOUT, self.force_close()).await.unwrap_or_else(|_| Err(storage_hangs_error()))
    }

    async fn stop_daemon_and_unmap(&self) -> Result<(), Error> {
        let to_error = |error| self.backend.io_error("close image", error);
        if fs::read_dir(&self.directory).is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
            return Ok(());
        }
        ignore_missing(fs::remove_file(self.device())).map_err(to_error)?;
        if !self.unmap(true).await? {
            return Err(storage_hangs_error());
        }
        for daemon in find_daemons(&self.directory).map_err(to_error)? {
            if !daemon.terminate(CLOSE_TIMEOUT).await.map_err(to_error)? {
                daemon.kill().map_err(to_error)?;
                daemon.wait_for_exit().await.map_err(to_error)?;
            }
        }
        // Remove all stacked mounts. The call fails once none is left.
        while block_in_place(|| umount2(&self.fuse_file(), MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW)).is_ok() {}
        Ok(())
    }

    /// Removes `directory` and `volume_directory`. The export must be closed.
    pub(crate) async fn remove(&self) -> Result<(), Error> {
        if self.is_mounted() {
            return Err(Error::Busy {
                object: self.volume_directory.display().to_string(),
                why: "it is still mounted".into(),
            });
        }
        let directories = [self.volume_directory.clone(), self.directory.clone()];
        let remove_directories =
            move || directories.iter().try_for_each(|directory| ignore_missing(fs::remove_dir_all(directory)));
        self.backend.run_blocking("remove directories", remove_directories).await
    }
}

fn storage_hangs_error() -> Error {
    Error::Busy { object: "the volume".into(), why: "its device still waits for the storage".into() }
}

fn pid_option(directory: &Path) -> String {
    format!("--pidfile={}", directory.join("pid").display())
}

fn is_daemon_of_export(directory: &Path, pid: u32) -> bool {
    let command_line = fs::read(format!("/proc/{pid}/cmdline"));
    let option = pid_option(directory);
    command_line
        .is_ok_and(|command_line| command_line.split(|byte| *byte == 0).any(|argument| argument == option.as_bytes()))
}

/// Finds the daemons of an export by command line, including any whose start was interrupted before it wrote its pid
/// file.
pub(crate) fn find_daemons(directory: &Path) -> io::Result<Vec<Process>> {
    let pids = fs::read_dir("/proc")?.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    Ok(pids.filter(|pid| is_daemon_of_export(directory, *pid)).filter_map(Process::find).collect())
}
