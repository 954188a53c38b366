//! An RBD image as a block device of this host's kernel.
//!
//! ```text
//!   <directory>/image    a symbolic link whose text is the image's name, created before the image is mapped
//!               mapped   a symbolic link to the device, created after the image has been mapped successfully
//! ```
//! The kernel reuses device numbers, so a device belongs to the mapping only while it maps the recorded image.

use std::io;
use std::path::{Path, PathBuf};

use basalt_runtime::{CommandRunner, ExecError, Invocation, block_in_place, fs, ignore_missing};

use crate::link::LONG_CALL_TIMEOUT;

const SYSFS_BUS: &str = "/sys/bus/rbd";
const DEVICE_PREFIX: &str = "/dev/rbd";
const BUSY_MESSAGES: [&str; 2] = ["Device or resource busy", "Operation now in progress"];

/// The mapping of one RBD image to a block device. The field is the directory in which the mapping is recorded.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Mapping<'a>(pub(crate) &'a Path);

impl Mapping<'_> {
    /// Records the image's name before mapping, so that the device can be found even if the agent is killed before it
    /// learns the device's path.
    pub(crate) fn record_image(self, image: &str) -> io::Result<()> {
        block_in_place(|| {
            ignore_missing(std::fs::remove_file(self.0.join("mapped")))?;
            ignore_missing(std::fs::remove_file(self.0.join("image")))?;
            std::os::unix::fs::symlink(image, self.0.join("image"))
        })
    }

    pub(crate) fn record_device(self, device: &str) -> io::Result<()> {
        block_in_place(|| std::os::unix::fs::symlink(device, self.0.join("mapped")))
    }

    /// Returns the recorded device, if it still maps the recorded image.
    pub(crate) fn device(self) -> Option<PathBuf> {
        let device = fs::read_link(self.0.join("mapped")).ok()?;
        self.has_image(device.to_str()?.strip_prefix(DEVICE_PREFIX)?).then_some(device)
    }

    /// Whether the device with this number maps the recorded image itself, and not a snapshot of it.
    fn has_image(self, device_number: &str) -> bool {
        let read_attribute =
            |name| fs::read_to_string(format!("{SYSFS_BUS}/devices/{device_number}/{name}")).unwrap_or_default();
        let image = fs::read_link(self.0.join("image"));
        image.is_ok_and(|image| image.as_os_str() == read_attribute("name").trim_end())
            && read_attribute("current_snap").trim_end() == "-"
    }

    /// Returns the number (`N` in `/dev/rbdN`) of a device that maps the recorded image.
    pub(crate) fn find_device_number(self) -> Option<String> {
        let devices = fs::read_dir(format!("{SYSFS_BUS}/devices")).into_iter().flatten().flatten();
        devices.filter_map(|device| device.file_name().into_string().ok()).find(|number| self.has_image(number))
    }

    /// Removes all devices of the image. Returns `false` if a device remains, because its removal is still in progress,
    /// or because it is in use and `is_forced` is false.
    pub(crate) async fn unmap(self, runner: &dyn CommandRunner, is_forced: bool) -> Result<bool, ExecError> {
        while let Some(number) = self.find_device_number() {
            // Unlike `rbd unmap`, a write to sysfs needs neither Ceph's configuration nor udev, which may already have
            // exited while the host shuts down.
            let single_major_file = format!("{SYSFS_BUS}/remove_single_major");
            let file = if fs::exists(&single_major_file) { single_major_file } else { format!("{SYSFS_BUS}/remove") };
            let request = if is_forced { format!("{number} force") } else { number.clone() };
            let command = Invocation::new("tee").arg(file).stdin(request.as_bytes()).env("LC_ALL", "C");
            match runner.run(command.time_limit(LONG_CALL_TIMEOUT)).await {
                Err(error) if BUSY_MESSAGES.iter().any(|text| error.stderr().contains(text)) => return Ok(false),
                Err(error) if self.has_image(&number) => return Err(error),
                // The lease guard may have removed the device first.
                Ok(_) | Err(_) => {}
            }
        }
        Ok(true)
    }
}
