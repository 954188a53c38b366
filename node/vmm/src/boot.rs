//! Boots a guest directly: puts into its memory what firmware and a boot loader would put there.

mod acpi;
// Reads the file systems of the root disk.
mod disk;
// Finds the kernel that the disk's boot loader would start.
mod entry;
mod linux;

use std::fs::File;
use std::io::{Read, Seek};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use vm_memory::{Bytes, GuestAddress};

use crate::layout::{RESET_PORT, RESET_VECTOR};
use crate::memory::Memory;
use crate::protocol::Config;
use disk::FileSystem;
use linux::LinuxBoot;

/// The content of a file.
trait ReadSeek: Read + Seek {}

impl<T: Read + Seek> ReadSeek for T {}

/// Loads the guest's kernel, at its start and at each reboot.
pub(crate) struct Loader {
    /// The kernel from the host, and its RAM disk.
    host_kernel: Option<(File, Option<File>)>,
    root_disk: Option<Arc<File>>,
    /// Additional kernel arguments from the configuration.
    kernel_arguments: String,
    processor_count: u8,
    interface_count: u8,
}

fn open_regular_file(description: &str, path: &Path) -> Result<File> {
    let open = || {
        // Without `O_NONBLOCK`, opening a FIFO would block.
        let file = File::options().read(true).custom_flags(nix::libc::O_NONBLOCK).open(path)?;
        ensure!(file.metadata()?.is_file(), "it is not a regular file");
        Ok(file)
    };
    open().with_context(|| format!("{description} {}", path.display()))
}

impl Loader {
    pub(crate) fn new(config: &Config, root_disk: Option<Arc<File>>) -> Result<Self> {
        let kernel = config.kernel.as_deref().map(|path| open_regular_file("kernel", path)).transpose()?;
        let initrd = config.initrd.as_deref().map(|path| open_regular_file("RAM disk", path)).transpose()?;
        Ok(Loader {
            host_kernel: kernel.map(|kernel| (kernel, initrd)),
            root_disk,
            kernel_arguments: config.kernel_arguments.clone(),
            processor_count: config.vcpu_count.try_into()?,
            interface_count: config.interfaces.len().try_into()?,
        })
    }

    /// Loads the ACPI tables, the kernel and its RAM disks into the guest's memory. Returns the kernel's entry address.
    pub(crate) fn load(&self, memory: &Memory) -> Result<u64> {
        acpi::write(memory, self.processor_count, self.interface_count)?;
        // Without UEFI, Linux reboots the VM by jumping to the reset vector of the BIOS. There is no BIOS, so put
        // machine code there that asks the monitor for a reset: `mov dx, RESET_PORT; mov al, 1; out dx, al; hlt`.
        let [low, high] = RESET_PORT.to_le_bytes();
        memory.write_slice(&[0xba, low, high, 0xb0, 1, 0xee, 0xf4], GuestAddress(RESET_VECTOR))?;
        let guest_file_systems = self.root_disk.as_ref().map(disk::open_file_systems).transpose()?.unwrap_or_default();
        let linux = match &self.host_kernel {
            Some((kernel, initrd)) => {
                let root = guest_file_systems
                    .iter()
                    .find(|file_system| file_system.has_init())
                    .map(FileSystem::guest_device_path);
                let arguments = self.command_line(&format!("root={} rw", root.as_deref().unwrap_or("/dev/vda")));
                let initrds = initrd.iter().map(|file| Box::new(file) as Box<dyn ReadSeek>).collect();
                LinuxBoot { kernel: Box::new(kernel), initrds, arguments }
            }
            None => {
                let message = "no Linux kernel was found on the root disk; the GRUB or systemd-boot configuration must \
                     reference one on ext2, ext3, ext4 or FAT: set vm.kernel, or use vm.engine=qemu";
                let linux = entry::find_default_kernel(&guest_file_systems).context(message)?;
                LinuxBoot { arguments: self.command_line(&linux.arguments), ..linux }
            }
        };
        linux.load(memory)
    }

    fn command_line(&self, base_arguments: &str) -> String {
        let console = if base_arguments.contains("console=ttyS0") { "" } else { "console=ttyS0" };
        [base_arguments, console, &self.kernel_arguments]
            .into_iter()
            .filter(|part| !part.is_empty())
            .collect::<Vec<_>>()
            .join(" ")
    }
}

#[cfg(test)]
mod tests;
