//! An RBD image as a block device of this host's kernel.
//!
//! ```text
//!   <directory>/image    a link whose text is the image's name, made before it is mapped
//!               mapped   a link to the device whose client is recorded
//! ```
//! The kernel reuses device numbers, so a device belongs to the mapping only while it maps the recorded image.

use std::io;
use std::path::{Path, PathBuf};

use basalt_runtime::{CommandRunner, ExecError, Invocation, block_in_place, fs, ignore_missing};

use crate::link::LONG_DEADLINE;

const SYSFS_BUS: &str = "/sys/bus/rbd";
const DEVICE_PREFIX: &str = "/dev/rbd";
const BUSY_MESSAGES: [&str; 2] = ["Device or resource busy", "Operation now in progress"];

/// The mapping that is recorded in the directory of an export, which presents an image of the shared storage on this
/// host.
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

    /// Returns the number of any device of the image.
    pub(crate) fn find_device_number(self) -> Option<String> {
        let devices = fs::read_dir(format!("{SYSFS_BUS}/devices")).into_iter().flatten().flatten();
        devices.filter_map(|device| device.file_name().into_string().ok()).find(|number| self.has_image(number))
    }

    /// Removes all devices of the image. Returns `false` if one is being removed, or is in use and not `is_forced`.
    pub(crate) async fn unmap(self, runner: &dyn CommandRunner, is_forced: bool) -> Result<bool, ExecError> {
        while let Some(number) = self.find_device_number() {
            // Unlike `rbd unmap`, this needs neither Ceph's configuration nor udev, which may have ended in a shutdown.
            let single_major_file = format!("{SYSFS_BUS}/remove_single_major");
            let file = if fs::exists(&single_major_file) { single_major_file } else { format!("{SYSFS_BUS}/remove") };
            let request = if is_forced { format!("{number} force") } else { number.clone() };
            let command = Invocation::new("tee").arg(file).stdin(request.as_bytes()).env("LC_ALL", "C");
            match runner.run(command.time_limit(LONG_DEADLINE)).await {
                Err(error) if BUSY_MESSAGES.iter().any(|text| error.stderr().contains(text)) => return Ok(false),
                Err(error) if self.has_image(&number) => return Err(error),
                // The lease guard may have removed the device first.
                Ok(_) | Err(_) => {}
            }
        }
        Ok(true)
    }
}
