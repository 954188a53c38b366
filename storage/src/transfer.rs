//! Streams the states of a volume (its snapshots and its current content), in one format for every driver. [`delta`]
//! writes and applies the changes between two states, and [`catalog`] lists the files in stored streams.
//!
//! ```text
//!  TreeView --compare (thread)--> blocks --channel--> connection
//!                  connection --channel--> blocks --unpack (thread)--> state of a Build
//! ```
//!
//! A `TreeView` gives read access to the files of one state, and blocks are the frames into which a stream is divided.
//!
//! A directory tree is sent with file owners (as the guest sees their ids), modes with set-uid bits, times, hard links,
//! holes, special files, [extended attributes](is_sent_xattr), `chattr` flags and Btrfs subvolumes. A volume's
//! directory may have further files next to the guest's root directory. These are sent too, except the stamp files.
//!
//! **Invariants.** A stream comes from another member but contains data from a guest, so nothing in it is trusted:
//! [`block`] detects damage, [`record`] limits every length and name, and [`unpack`] creates entries through
//! [`crate::confined`], in a new private directory.
//!
//! **Failure.** A volume under construction is dropped if its stream is invalid. A sender whose receiver has
//! disconnected fails with its next block, and so does a receiver whose sender has disconnected.

mod block;
pub mod catalog;
pub mod delta;
mod pack;
mod record;
mod unpack;

use std::io;

use crate::Error;

/// Stamp files: files next to the guest's root directory that identify a volume and describe its files. They are
/// specific to one copy of the volume, and are never sent. `RECORD_FILE` is the recovery record.
pub(crate) const STAMPS: [&str; 6] = [
    "volume.json",
    "snapshot.json",
    crate::RECORD_FILE,
    CHECKSUMS_FILE,
    crate::shift::ID_MAP_FILES[0],
    crate::shift::ID_MAP_FILES[1],
];
/// The file that caches the checksums of the volume's files: see [`delta::cache_checksums`].
pub(crate) const CHECKSUMS_FILE: &str = "checksums.bin";

/// Whether an extended attribute is sent. Excluded are attributes that are specific to one file system or host, and
/// attributes by which the host's security modules grant rights to programs.
pub fn is_sent_xattr(name: &[u8]) -> bool {
    // `RESERVED_PREFIX` marks Basalt's own attributes, and `trusted.SGI_` marks those of XFS.
    let is_reserved = name.starts_with(crate::properties::RESERVED_PREFIX) || name.starts_with(b"trusted.SGI_");
    is_basic_xattr(name)
        || name.starts_with(b"trusted.") && !is_reserved
        || [crate::copy::SELINUX_LABEL.as_bytes(), b"security.NTACL", b"security.ima"].contains(&name)
}

/// Whether an extended attribute is one that all releases send, and that no host adds by itself.
fn is_basic_xattr(name: &[u8]) -> bool {
    crate::image::pack::is_guest_xattr(name) || name.starts_with(b"trusted.overlay.")
}

/// Classifies an error from reading a stream. The stream is at fault, unless the error comes from a system call.
fn stream_read_error(error_context: &str, error: io::Error) -> Error {
    match error.raw_os_error() {
        Some(_) => Error::io(error_context, "read stream", error),
        None => Error::invalid("volume refused", error.to_string()),
    }
}

#[cfg(test)]
pub(crate) mod tests;
