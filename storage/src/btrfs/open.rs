//! Opens a Btrfs pool: creates its file system if there is none, mounts it, and checks that the pool belongs to this
//! member.

pub(super) mod grow;

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use basalt_model::{PoolName, keys};
use basalt_runtime::{CommandRunner, Invocation, block_in_place, fs, ignore_missing};

use super::send::BtrfsStreams;
use super::source::{self, Content, Source};
use super::subvolumes::Subvolumes;
use crate::dir::{self, PoolBase, make_directory};
use crate::memory::LocationRecord;
use crate::{Error, StorageHost, Store, filesystem, loop_file};

pub(crate) use grow::grow;

/// Lets guests remove the subvolumes that they have made.
const DEFAULT_MOUNT_OPTIONS: &str = "user_subvol_rm_allowed";
/// The first kernel that can mount btrfs with an id map.
const MIN_KERNEL: (u32, u32) = (5, 15);
/// Time limit for a host command. It is long, because `mkfs.btrfs` discards the whole device first, and an unmount
/// flushes all dirty data.
const COMMAND_DEADLINE: Duration = Duration::from_secs(600);

/// Opens the pool; creates it if it does not exist.
pub(crate) async fn open(
    host: &StorageHost,
    name: &PoolName,
    config: &BTreeMap<String, String>,
) -> Result<Store, Error> {
    let setup = PoolSetup::read(host, name, config)?;
    let was_mounted = setup.is_mounted()?;
    if !was_mounted && !setup.has_file_system()? {
        setup.location_record.check_not_lost()?;
        setup.make_file_system().await?;
    }
    setup.mount(was_mounted).await?;
    let store = match dir::open_in(host, name, setup.base()).await {
        Err(error) => return Err(setup.unmount_after_error(was_mounted, error).await),
        Ok(store) => store,
    };
    if let Err(error) = setup.use_direct_io().await {
        tracing::info!(%error, "the loop device of {} uses buffered I/O", setup.error_context);
    }
    let native = BtrfsStreams::new(store.clone(), &setup.base().path, setup.runner, setup.error_context);
    Ok(Store { native_streams: Some(Arc::new(native)), ..Store::new(Arc::new(store)) })
}

/// Applies the configured mount options to an open pool. Fails with [`Error::Invalid`] if the kernel refuses them.
pub(crate) async fn update_mount_options(
    host: &StorageHost,
    name: &PoolName,
    config: &BTreeMap<String, String>,
) -> Result<(), Error> {
    let setup = PoolSetup::read(host, name, config)?;
    if setup.is_mounted()? {
        setup.remount().await.map_err(|error| match error {
            Error::Host { .. } => {
                Error::invalid(keys::pool::BTRFS_MOUNT_OPTIONS.name(), basalt_runtime::error_chain(&error))
            }
            other_error => other_error,
        })
    } else {
        Ok(())
    }
}

/// Makes an existing pool belong to this member, unless the member to which the pool belongs still uses it.
pub(crate) async fn take_over(
    host: &StorageHost,
    name: &PoolName,
    config: &BTreeMap<String, String>,
) -> Result<(), Error> {
    let setup = PoolSetup::read(host, name, config)?;
    let was_mounted = setup.is_mounted()?;
    if !was_mounted && !setup.has_file_system()? {
        return Err(Error::not_found(format!("the file system of {}", setup.error_context)));
    }
    setup.mount(was_mounted).await?;
    match dir::take_over_from(host, name, setup.base()).await {
        Err(error) => Err(setup.unmount_after_error(was_mounted, error).await),
        Ok(()) => Ok(()),
    }
}

/// Removes the pool unless it holds volumes. If the operator supplied a directory or device, only the pool's files are
/// removed from it.
pub(crate) async fn remove(
    host: &StorageHost,
    name: &PoolName,
    config: &BTreeMap<String, String>,
) -> Result<(), Error> {
    let setup = PoolSetup::read(host, name, config)?;
    let was_mounted = setup.is_mounted()?;
    if was_mounted || setup.has_file_system()? {
        setup.mount(was_mounted).await?;
        if let Err(error) = dir::remove_from(host, name, setup.base()).await {
            return Err(setup.unmount_after_error(was_mounted, error).await);
        }
        setup.unmount().await?;
    }
    setup.location_record.forget()?;
    setup.remove_files().map_err(|error| setup.io_error("remove files", error))
}

/// Returns the version of btrfs-progs, or the reason why this host cannot have Btrfs pools.
pub(crate) async fn probe(runner: &dyn CommandRunner) -> Result<String, String> {
    if !fs::exists("/dev/btrfs-control") {
        return Err("the kernel does not support btrfs".to_owned());
    }
    if !filesystem::kernel_version().is_ok_and(|kernel_version| kernel_version >= MIN_KERNEL) {
        return Err(format!("btrfs pools require Linux {}.{}", MIN_KERNEL.0, MIN_KERNEL.1));
    }
    let output = runner.run(Invocation::new("btrfs").arg("--version")).await.map_err(|error| error.to_string())?;
    let text = output.stdout_text();
    let version = text.split_whitespace().find_map(|word| word.strip_prefix('v'));
    Ok(version.unwrap_or("btrfs").to_owned())
}

/// The configuration of one pool, with the steps that create, mount and remove its file system.
struct PoolSetup {
    /// Where the pool is stored: a loop file, a device, or a directory that the operator has mounted.
    source: Source,
    /// The mount point, unless the source is a directory that the operator has mounted.
    directory: PathBuf,
    /// The configured mount options.
    mount_options: Option<String>,
    /// The record of where the pool was created, by which a lost file system is detected.
    location_record: LocationRecord,
    runner: Arc<dyn CommandRunner>,
    /// `pool NAME`, for errors.
    error_context: String,
}

impl PoolSetup {
    fn read(host: &StorageHost, name: &PoolName, config: &BTreeMap<String, String>) -> Result<Self, Error> {
        let source = source::read(host, name, config)?;
        Ok(PoolSetup {
            location_record: LocationRecord::new(host, name, source.path()),
            source,
            directory: host.pool_dir(name),
            mount_options: keys::pool::BTRFS_MOUNT_OPTIONS.text(config).map(str::to_owned),
            runner: host.runner.clone(),
            error_context: format!("pool {name}"),
        })
    }

    fn io_error(&self, step: &str, error: io::Error) -> Error {
        Error::io(&self.error_context, step, error)
    }

    async fn run(&self, step: &str, command: Invocation) -> Result<(), Error> {
        let result = self.runner.run(command.time_limit(COMMAND_DEADLINE)).await;
        result.map(|_| ()).map_err(|error| Error::exec(&self.error_context, step, error))
    }

    /// Describes the pool's directory to the `dir` driver, on which this driver is built.
    fn base(&self) -> PoolBase {
        let (path, is_default_file) = match &self.source {
            Source::Directory(path) => (path, false),
            Source::Device(_) => (&self.directory, false),
            Source::File { is_default_path: is_default_file, .. } => (&self.directory, *is_default_file),
        };
        PoolBase {
            path: path.clone(),
            is_in_state_dir: is_default_file,
            disk: self.disk().map(Path::to_owned),
            detect_capabilities: Subvolumes::capabilities,
        }
    }

    /// Returns the loop file or device that holds the file system; `None` if the source is a directory.
    fn disk(&self) -> Option<&Path> {
        match &self.source {
            Source::File { path, .. } | Source::Device(path) => Some(path),
            Source::Directory(_) => None,
        }
    }

    fn is_mounted(&self) -> Result<bool, Error> {
        match self.disk() {
            Some(_) => {
                filesystem::is_mount_point(&self.directory).map_err(|error| self.io_error("look for mount", error))
            }
            None => Ok(true),
        }
    }

    /// Whether the file or device holds a file system.
    fn has_file_system(&self) -> Result<bool, Error> {
        let Some(disk) = self.disk() else { return Ok(true) };
        match (Content::detect(disk).map_err(|error| self.io_error("look at source", error))?, &self.source) {
            (Content::Btrfs, _) => Ok(true),
            (Content::Nothing, _) | (Content::Other, Source::Device(_) | Source::Directory(_)) => Ok(false),
            (Content::Other, Source::File { .. }) => {
                let reason =
                    format!("{} contains no btrfs file system: restore it, or remove it to start over", disk.display());
                Err(Error::invalid(&self.error_context, reason))
            }
        }
    }

    /// Creates the file system. A loop file is renamed to its final path only once the file system is complete.
    async fn make_file_system(&self) -> Result<(), Error> {
        let mkfs = |disk: &Path| Invocation::new("mkfs.btrfs").arg("-q").arg(disk.display().to_string());
        let (path, size, is_default_file) = match &self.source {
            Source::Device(device) if !fs::exists(device) => {
                return Err(Error::not_found(device.display().to_string()));
            }
            // `mkfs.btrfs` refuses a device that has an existing signature.
            Source::Device(device) => return self.run("make file system", mkfs(device)).await,
            Source::Directory(_) => return Ok(()),
            Source::File { path, size, is_default_path: is_default_file } => (path, *size, *is_default_file),
        };
        let new_path = temporary_path(path);
        let parent = path.parent().unwrap_or(path);
        let directory_result = if is_default_file { make_directory(parent, 0o700) } else { Ok(()) };
        directory_result
            .and_then(|()| loop_file::create(&new_path, size))
            .map_err(|error| self.io_error("make file", error))?;
        if let Err(error) = self.run("make file system", mkfs(&new_path)).await {
            // If the removal fails, the next attempt truncates the file.
            let _ = fs::remove_file(&new_path);
            return Err(error);
        }
        let rename_result =
            fs::rename(&new_path, path).and_then(|()| block_in_place(|| File::open(parent)?.sync_all()));
        rename_result.map_err(|error| self.io_error("make file", error))?;
        tracing::info!(file = %path.display(), "created a btrfs file system for {}", self.error_context);
        Ok(())
    }

    async fn remount(&self) -> Result<(), Error> {
        let (Some(_), Some(options)) = (self.disk(), &self.mount_options) else { return Ok(()) };
        let command = Invocation::new("mount").arg("-o").arg(format!("remount,{options}"));
        self.run("change mount options", command.arg(self.directory.display().to_string())).await
    }

    /// Mounts the file system, or applies the mount options if it is already mounted.
    async fn mount(&self, is_mounted: bool) -> Result<(), Error> {
        let Some(disk) = self.disk() else { return Ok(()) };
        let directory = self.directory.display().to_string();
        if is_mounted {
            if let Err(error) = self.remount().await {
                tracing::warn!(%error, "{} keeps its previous mount options", self.error_context);
            }
            return Ok(());
        }
        make_directory(&self.directory, 0o711).map_err(|error| self.io_error("make directory", error))?;
        let options = self.mount_options.as_deref().unwrap_or(DEFAULT_MOUNT_OPTIONS);
        let options = match self.source {
            Source::File { .. } => format!("loop,{options}"),
            Source::Device(_) | Source::Directory(_) => options.to_owned(),
        };
        let command = Invocation::new("mount").args(["-t", "btrfs", "-o"]).arg(options);
        self.run("mount", command.arg(disk.display().to_string()).arg(directory)).await
    }

    /// Enables direct I/O on the loop device, if that is safe on the file system that holds the loop file. Without
    /// direct I/O, the host caches the pool's data twice, and writes reach the disk only at the next sync.
    async fn use_direct_io(&self) -> Result<(), Error> {
        match &self.source {
            Source::File { path, .. } if filesystem::suits_direct_io(path).unwrap_or(false) => {
                self.change_loop_devices("enable direct I/O", path, "--direct-io=on").await
            }
            Source::File { .. } | Source::Device(_) | Source::Directory(_) => Ok(()),
        }
    }

    /// Applies an option of `losetup` to the loop devices that are backed by `file`.
    async fn change_loop_devices(&self, step: &str, file: &Path, option: &str) -> Result<(), Error> {
        let find_command = Invocation::new("losetup").args(["--noheadings", "--output", "NAME", "--associated"]);
        let result = self.runner.run(find_command.arg(file.display().to_string())).await;
        let devices =
            result.map_err(|error| Error::exec(&self.error_context, "find loop device", error))?.stdout_text();
        for device in devices.split_whitespace() {
            self.run(step, Invocation::new("losetup").args([option, device])).await?;
        }
        Ok(())
    }

    async fn unmount(&self) -> Result<(), Error> {
        match self.disk() {
            Some(_) => self.run("unmount", Invocation::new("umount").arg(self.directory.display().to_string())).await,
            None => Ok(()),
        }
    }

    /// Unmounts the file system, unless it `was_mounted` already before the failed action began. Returns `error`.
    async fn unmount_after_error(&self, was_mounted: bool, error: Error) -> Error {
        if !was_mounted && let Err(error) = self.unmount().await {
            tracing::warn!(%error, "an unused file system remains mounted");
        }
        error
    }

    /// Removes the directory that the file system was mounted on, and then the loop file if it is at the default path.
    fn remove_files(&self) -> io::Result<()> {
        match &self.source {
            Source::Directory(_) => Ok(()),
            Source::Device(_) | Source::File { is_default_path: false, .. } => {
                ignore_missing(fs::remove_dir(&self.directory))
            }
            Source::File { path, is_default_path: true, .. } => {
                ignore_missing(fs::remove_dir(&self.directory))?;
                ignore_missing(fs::remove_file(temporary_path(path)))?;
                ignore_missing(fs::remove_file(path))
            }
        }
    }
}

/// Returns the temporary path of a loop file that is being formatted. The suffix is unusual, so that it does not
/// collide with a file of the operator.
fn temporary_path(path: &Path) -> PathBuf {
    PathBuf::from(format!("{}.basalt-new", path.display()))
}
