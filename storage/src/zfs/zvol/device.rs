//! Finds the device of a zvol. udev creates the links in `/dev/zvol` some time after ZFS has created or renamed a zvol.
//! Until then, a link may lead to the device of another zvol.

#![expect(unsafe_code, reason = "there is no safe function that returns the name of a zvol")]

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use rustix::io::Errno;
use rustix::ioctl::{self, Getter, Opcode, opcode};

const LINKS_DIRECTORY: &str = "/dev/zvol";
/// Size of the buffer in which the kernel returns a name.
const NAME_BUFFER_BYTES: usize = 256;
/// `BLKZNAME`, which returns the name of a zvol.
const GET_NAME: Opcode = opcode::read::<[u8; NAME_BUFFER_BYTES]>(0x12, 125);

/// The link to the device of a zvol, whether it exists or not.
pub(super) fn link_path(name: &str) -> PathBuf {
    Path::new(LINKS_DIRECTORY).join(name)
}

/// Whether the link leads to the device of this zvol now.
pub(super) fn is_ready(name: &str) -> io::Result<bool> {
    is_device_of(&link_path(name), name)
}

/// Asks udev to recreate the link of a zvol. udev loses links when zvols are renamed in quick succession.
pub(super) fn retrigger_udev(name: &str) -> io::Result<()> {
    for entry in std::fs::read_dir("/sys/block")?.flatten() {
        let device = entry.file_name();
        if device.as_encoded_bytes().starts_with(b"zd") && is_device_of(&Path::new("/dev").join(device), name)? {
            return std::fs::write(entry.path().join("uevent"), "change");
        }
    }
    Ok(())
}

fn is_device_of(path: &Path, name: &str) -> io::Result<bool> {
    let device = match File::open(path) {
        Ok(device) => device,
        // The link, or the device that it led to, has gone.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(error) if Errno::from_io_error(&error) == Some(Errno::NXIO) => return Ok(false),
        Err(error) => return Err(error),
    };
    // SAFETY: this operation writes at most 256 bytes, the size of the buffer.
    let name_buffer: [u8; NAME_BUFFER_BYTES] =
        match unsafe { ioctl::ioctl(&device, Getter::<GET_NAME, [u8; NAME_BUFFER_BYTES]>::new()) } {
            Ok(name_buffer) => name_buffer,
            // The device is not a zvol.
            Err(Errno::NOTTY) => return Ok(false),
            Err(error) => return Err(error.into()),
        };
    Ok(name_buffer.split(|byte| *byte == 0).next() == Some(name.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ioctl_number_matches_blkzname() {
        assert_eq!(GET_NAME, 0x8100_127D);
        assert!(!is_ready("none/such").unwrap());
    }
}
