//! The states of volumes as streams, in one format for every driver. [`delta`] writes and applies the changes between two
//! states, and [`catalog`] lists the files in stored streams.
//!
//! ```text
//!  TreeView --compare (thread)--> blocks --channel--> connection
//!                  connection --channel--> blocks --unpack (thread)--> state of a Build
//! ```
//!
//! A tree is sent with owners (the guest's own ids), modes with set-uid bits, times, hard links, holes, special files,
//! ACLs, `user.*` attributes, file capabilities, and the attributes of overlay file systems, but without labels of the
//! host's own security modules. Files next to the root are sent too, except the stamps of the old place.
//!
//! **Invariants.** A stream comes from another member but contains data from a guest, so nothing in it is trusted:
//! [`block`] detects damage, [`record`] limits every length and name, and [`unpack`] creates entries through
//! [`crate::confined`], in a new directory that nobody else knows. **Failure.** The build of a bad stream is dropped. A sender
//! whose receiver has gone fails with its next block, and vice versa.

mod block;
pub mod catalog;
pub mod delta;
mod pack;
mod record;
mod unpack;

use std::io;

use crate::Error;

/// Files next to the root that identify a volume and describe its files: they belong to one place and are never sent.
pub(crate) const STAMPS: [&str; 6] =
    ["volume.json", "snapshot.json", crate::RECORD, CHECKSUMS, crate::shift::FILES[0], crate::shift::FILES[1]];
/// The last description of the volume: see [`delta::remember`].
const CHECKSUMS: &str = "checksums.bin";

/// Whether an extended attribute is sent: those that only affect the guest, or overlay file systems that a guest
/// mounts.
pub fn is_sent_xattr(name: &[u8]) -> bool {
    crate::image::pack::is_guest_xattr(name) || name.starts_with(b"trusted.overlay.")
}

/// An error while reading a stream: the stream is at fault, unless the system reports an error.
fn broken(place: &str, error: io::Error) -> Error {
    match error.raw_os_error() {
        Some(_) => Error::io(place, "read stream", error),
        None => Error::invalid("volume refused", error.to_string()),
    }
}

#[cfg(test)]
pub(crate) mod tests;
