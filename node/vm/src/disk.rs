//! Names by which a guest knows its disks, the same as in Incus.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use sha2::{Digest, Sha256};

/// Maximum length of the serial number of a disk that is not on a SCSI bus.
const MAX_SERIAL_LENGTH: usize = 20;

/// The serial number of a disk that is not on a SCSI bus.
pub fn serial(device: &str) -> String {
    guest_visible_name(device, MAX_SERIAL_LENGTH - "incus_".len())
}

/// The name of a device in the guest. The device's name is replaced by its hash if it has more than `max_length`
/// characters, or any character that QEMU refuses in an identifier.
pub fn guest_visible_name(device: &str, max_length: usize) -> String {
    if device.len() <= max_length && !device.contains(['/', ':']) {
        return format!("incus_{device}");
    }
    let mut hash = URL_SAFE_NO_PAD.encode(Sha256::digest(device.as_bytes()));
    hash.truncate(max_length);
    format!("incus_{hash}")
}
