//! Errors for images that are malformed or refused.

use crate::Error;
use std::io;

/// The word with which error messages refer to an image archive.
pub(super) const ERROR_SUBJECT: &str = "image";

/// Converts the reason why an image's archive is refused into a storage error.
pub(super) fn refusal_error(refusal: super::rules::Refusal) -> Error {
    match refusal {
        super::rules::Refusal::NoSpace(_) => Error::NoSpace {
            location: "image".into(),
            step: refusal.to_string(),
            source: Box::new(io::Error::from(io::ErrorKind::StorageFull)),
        },
        super::rules::Refusal::BadEntry { .. }
        | super::rules::Refusal::TooManyEntries(_)
        | super::rules::Refusal::TooLarge(_) => Error::invalid("image refused", refusal.to_string()),
    }
}

/// Classifies an error from reading an archive. The archive is at fault, unless the error comes from a system call.
pub fn archive_read_error(archive_name: &str, error: &io::Error) -> Error {
    match error.raw_os_error() {
        Some(code) => Error::io(archive_name, "read archive", io::Error::from_raw_os_error(code)),
        None => Error::invalid(archive_name, format!("is corrupt, truncated or not supported: {error}")),
    }
}
