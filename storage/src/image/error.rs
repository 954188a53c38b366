//! Errors for images that are malformed or refused.

use crate::Error;
use std::io;

/// The subject of errors about image archives.
pub(super) const ERROR_SUBJECT: &str = "image";

pub(super) fn refusal_error(refusal: super::rules::Refusal) -> Error {
    match refusal {
        super::rules::Refusal::NoSpace(_) => Error::NoSpace {
            place: "image".into(),
            step: refusal.to_string(),
            source: Box::new(io::Error::from(io::ErrorKind::StorageFull)),
        },
        super::rules::Refusal::Member { .. }
        | super::rules::Refusal::TooMany(_)
        | super::rules::Refusal::TooLarge(_) => Error::invalid("image refused", refusal.to_string()),
    }
}

/// Classifies an error from reading the archive named `what`. The archive is at fault, unless it is a system error.
pub fn archive_read_error(what: &str, error: &io::Error) -> Error {
    match error.raw_os_error() {
        Some(code) => Error::io(what, "read archive", io::Error::from_raw_os_error(code)),
        None => Error::invalid(what, format!("is corrupt, truncated or not supported: {error}")),
    }
}
