//! Creates, grows and mounts the ext4 file system on an export. An export presents a disk image of the shared storage
//! on this host, either as an RBD device of the kernel or as a FUSE file (`fuse_file`). A FUSE file is mounted through
//! a loop device.

use std::path::Path;

use basalt_runtime::{Invocation, fs};
use basalt_storage::{Error, make_directory};

use super::{Export, path_text};
use crate::link::LONG_CALL_TIMEOUT;

const MOUNT_STEP: &str = "mount file system";
/// Mounts the loop device `$1` on `$4` with the options `$3`, if its backing file is still `$2`. Otherwise exits with
/// `LOOP_GONE_EXIT_CODE`. The script keeps the device open, so that the kernel cannot reassign it to another volume.
const MOUNT_LOOP_SCRIPT: &str = r#"command exec 3<"$1" && [ "$(cat "/sys/block/${1##*/}/loop/backing_file")" = "$2" ] || exit 70
    mount -t ext4 -o "$3" "$1" "$4""#;
const LOOP_GONE_EXIT_CODE: i32 = 70;

impl Export<'_> {
    pub(crate) fn is_mounted(&self) -> bool {
        is_mount_point(&self.volume_directory)
    }

    /// Creates an empty ext4 file system. A new image reads as zeros, so the inode tables and the journal need not be
    /// initialised.
    pub(crate) async fn format_ext4(&self) -> Result<(), Error> {
        // `-T default` selects the parameters of a large file system, because the volume may grow.
        let command = Invocation::new("mkfs.ext4").args(["-q", "-F", "-T", "default", "-b", "4096", "-m", "0"]).args([
            "-E",
            "nodiscard,lazy_itable_init=1,lazy_journal_init=1",
            &path_text(&self.fuse_file()),
        ]);
        self.backend.run_on_host("create file system", command.time_limit(LONG_CALL_TIMEOUT)).await
    }

    /// Grows the unmounted file system to the size of the image. A crash during the resize can damage the file system.
    pub(crate) async fn grow_file_system(&self) -> Result<(), Error> {
        let step = "grow file system";
        let file = path_text(&self.fuse_file());
        match self
            .backend
            .runner()
            .run(Invocation::new("e2fsck").args(["-f", "-p", &file]).time_limit(LONG_CALL_TIMEOUT))
            .await
        {
            // Exit code 1 means that errors were corrected, such as files that were deleted while they were open.
            Err(error) if error.exit_code() != Some(1) => {
                return Err(Error::exec(self.backend.error_context(), step, error));
            }
            Ok(_) | Err(_) => {}
        }
        self.backend.run_on_host(step, Invocation::new("resize2fs").arg(file).time_limit(LONG_CALL_TIMEOUT)).await
    }

    pub(crate) async fn mount(&self, writable: bool) -> Result<(), Error> {
        make_directory(&self.volume_directory, 0o700).map_err(|error| self.backend.io_error(MOUNT_STEP, error))?;
        // `noload` skips the replay of the journal. A snapshot needs no replay, because its file system was frozen.
        let options = if writable { "discard,noinit_itable" } else { "ro,noload" };
        // There is a device only if the kernel's RBD client has mapped the image.
        match self.mapping().device() {
            Some(device) => self.mount_device(&path_text(&device), options).await?,
            None if self.mount_existing_loop_device(options).await? => {}
            None => self.mount_new_loop_device(writable, options).await?,
        }
        if !writable {
            return Ok(());
        }
        // Remove `lost+found` if it is empty, because volume transfers and backups would treat it as the user's data.
        let lost_and_found = self.volume_directory.join("lost+found");
        self.backend
            .run_blocking(MOUNT_STEP, move || {
                let _ = std::fs::remove_dir(lost_and_found);
                Ok(())
            })
            .await
    }

    async fn mount_device(&self, device: &str, options: &str) -> Result<(), Error> {
        let command =
            Invocation::new("mount").args(["-t", "ext4", "-o", options, device, &path_text(&self.volume_directory)]);
        self.backend.run_on_host(MOUNT_STEP, command.time_limit(LONG_CALL_TIMEOUT)).await
    }

    /// Mounts the loop device that a container still uses, and returns whether there is one. With a second loop device,
    /// the kernel would run two instances of the same file system.
    async fn mount_existing_loop_device(&self, options: &str) -> Result<bool, Error> {
        let Some(device) = self.loop_devices()?.pop() else { return Ok(false) };
        let args = [
            "-c",
            MOUNT_LOOP_SCRIPT,
            "sh",
            &device,
            &path_text(&self.fuse_file()),
            options,
            &path_text(&self.volume_directory),
        ];
        match self.backend.runner().run(Invocation::new("sh").args(args).time_limit(LONG_CALL_TIMEOUT)).await {
            Ok(_) => self.release_loop_devices().await.map(|()| true),
            Err(error) if error.exit_code() == Some(LOOP_GONE_EXIT_CODE) => Ok(false),
            Err(error) => Err(Error::exec(self.backend.error_context(), MOUNT_STEP, error)),
        }
    }

    async fn mount_new_loop_device(&self, writable: bool, options: &str) -> Result<(), Error> {
        // `mount -o loop` is not used, because it inspects all loop devices of the host: one export that hangs would
        // block the mounts of other pools. Direct I/O would avoid caching the data twice, but Linux 7.3 writes wrong
        // data with direct I/O on a FUSE file.
        let read_only = (!writable).then_some("--read-only");
        let command =
            Invocation::new("losetup").args(read_only).args(["--find", "--show", &path_text(&self.fuse_file())]);
        let output = self
            .backend
            .runner()
            .run(command)
            .await
            .map_err(|error| Error::exec(self.backend.error_context(), MOUNT_STEP, error))?;
        let mount_result = self.mount_device(String::from_utf8_lossy(&output.stdout).trim(), options).await;
        mount_result.and(self.release_loop_devices().await)
    }

    fn loop_devices(&self) -> Result<Vec<String>, Error> {
        let entries = fs::read_dir("/sys/block").map_err(|error| self.backend.io_error("list loop devices", error))?;
        let devices = entries.flatten().map(|device| path_text(&Path::new("/dev").join(device.file_name())));
        Ok(devices.filter(|device| loop_setting(device, "backing_file") == path_text(&self.fuse_file())).collect())
    }

    /// Makes the kernel remove the export's loop devices as soon as nothing uses them.
    pub(crate) async fn release_loop_devices(&self) -> Result<(), Error> {
        for device in self.loop_devices()?.iter().filter(|device| loop_setting(device, "autoclear") == "0") {
            self.backend
                .run_on_host("release loop device", Invocation::new("losetup").args(["--detach", device]))
                .await?;
        }
        Ok(())
    }

    pub(crate) async fn set_frozen(&self, is_frozen: bool) -> Result<(), Error> {
        let option = if is_frozen { "--freeze" } else { "--unfreeze" };
        let command = Invocation::new("fsfreeze")
            .args([option, &path_text(&self.volume_directory)])
            .time_limit(LONG_CALL_TIMEOUT);
        self.backend.run_on_host("freeze or thaw file system", command).await
    }

    pub(crate) async fn unmount(&self, options: &[&str]) -> Result<(), Error> {
        if !self.is_mounted() {
            return Ok(());
        }
        let command = Invocation::new("umount").arg("--no-canonicalize").args(options.iter().copied());
        self.backend
            .run_on_host(
                "unmount file system",
                command.arg(path_text(&self.volume_directory)).time_limit(LONG_CALL_TIMEOUT),
            )
            .await?;
        // Removing the mount point also detaches the mount in other mount namespaces, and makes later writes to this
        // path fail.
        fs::remove_dir(&self.volume_directory).map_err(|error| self.backend.io_error("remove mount point", error))
    }
}

fn loop_setting(device: &str, name: &str) -> String {
    let file = format!("/sys/block/{}/loop/{name}", device.trim_start_matches("/dev/"));
    fs::read_to_string(file).unwrap_or_default().trim_end().to_owned()
}

pub(crate) fn is_mount_point(path: &Path) -> bool {
    find_mount(path).is_some()
}

pub(crate) struct Mount {
    pub(crate) is_writable: bool,
}

/// Looks up a mount point in the mount table. The path itself is not accessed, because that can hang.
pub(crate) fn find_mount(path: &Path) -> Option<Mount> {
    let escaped_path = path_text(path).replace('\\', "\\134").replace(' ', "\\040").replace('\t', "\\011");
    let mounts = fs::read("/proc/self/mounts").ok()?;
    String::from_utf8_lossy(&mounts).lines().find_map(|line| {
        let mut fields = line.split(' ');
        let mount_point = fields.nth(1)?;
        let options = fields.nth(1)?;
        (mount_point == escaped_path).then(|| Mount { is_writable: options.starts_with("rw") })
    })
}
