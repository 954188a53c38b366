//! The states of volumes as streams, in one format for every driver. [`delta`] writes and applies the changes between
//! two states, and [`catalog`] lists the files in stored streams.
//!
//! ```text
//!  TreeView --compare (thread)--> blocks --channel--> connection
//!                  connection --channel--> blocks --unpack (thread)--> state of a Build
//! ```
//!
//! A tree is sent with owners (the guest's own ids), modes with set-uid bits, times, hard links, holes, special files,
//! [extended attributes](is_sent_xattr), `chattr` flags and Btrfs subvolumes. Files next to the root are sent too,
//! except the stamp files.
//!
//! **Invariants.** A stream comes from another member but contains data from a guest, so nothing in it is trusted:
//! [`block`] detects damage, [`record`] limits every length and name, and [`unpack`] creates entries through
//! [`crate::confined`], in a new directory that nobody else knows. **Failure.** The build of a bad stream is dropped. A
//! sender whose receiver has gone fails with its next block, and vice versa.

mod block;
pub mod catalog;
pub mod delta;
mod pack;
mod record;
mod unpack;

use std::io;

use crate::Error;

/// Stamp files: files next to the root that identify a volume and describe its files. They are specific to one copy of
/// the volume, and are never sent.
pub(crate) const STAMPS: [&str; 6] = [
    "volume.json",
    "snapshot.json",
    crate::RECORD_FILE,
    CHECKSUMS_FILE,
    crate::shift::ID_MAP_FILES[0],
    crate::shift::ID_MAP_FILES[1],
];
/// The file that caches the volume's last description: see [`delta::cache_checksums`].
pub(crate) const CHECKSUMS_FILE: &str = "checksums.bin";

/// Whether an extended attribute is sent. Excluded are attributes that are specific to one file system or host, and
/// attributes by which the host's security modules grant rights to programs.
pub fn is_sent_xattr(name: &[u8]) -> bool {
    let is_reserved = name.starts_with(crate::properties::RESERVED_PREFIX) || name.starts_with(b"trusted.SGI_");
    is_basic_xattr(name)
        || name.starts_with(b"trusted.") && !is_reserved
        || [crate::copy::SELINUX_LABEL.as_bytes(), b"security.NTACL", b"security.ima"].contains(&name)
}

/// Whether every release has sent an extended attribute, and no host adds it by itself.
fn is_basic_xattr(name: &[u8]) -> bool {
    crate::image::pack::is_guest_xattr(name) || name.starts_with(b"trusted.overlay.")
}

/// An error while reading a stream: the stream is at fault, unless the system reports an error.
fn stream_read_error(error_context: &str, error: io::Error) -> Error {
    match error.raw_os_error() {
        Some(_) => Error::io(error_context, "read stream", error),
        None => Error::invalid("volume refused", error.to_string()),
    }
}

#[cfg(test)]
pub(crate) mod tests;
