//! Classifies the errors that occur while a volume is received into a storage pool (`Error::Store`), to decide whether
//! the transfer is retried.

use basalt_storage::ErrorKind;

use crate::error::Error;

fn kind(error: &Error) -> Option<ErrorKind> {
    match error {
        Error::Store(error) => Some(error.kind()),
        Error::Refused(_) | Error::PeerUnreachable(_) | Error::IncompatibleStream | Error::Protocol(_) => None,
    }
}

/// Whether the error certainly comes from the pool. Any other error may be caused by a truncated stream.
pub(super) fn is_pool_failure(error: &Error) -> bool {
    use ErrorKind::{Busy, NoSpace, NotFound, Unsupported};
    matches!(kind(error), Some(Busy | NoSpace | NotFound | Unsupported))
}

/// Whether the pool was temporarily busy.
pub(super) fn is_busy(error: &Error) -> bool {
    kind(error) == Some(ErrorKind::Busy)
}

/// Whether the error may mean that a stream in the file system's native format is incompatible with the local volume.
/// For example, the file system refuses an incremental stream whose base is a clone's snapshot in place of the clone's
/// origin. The file systems' tools report an incompatible stream in many different ways, so this test is broad.
///
/// The fallback is to send the volume as files. Errors for which that fallback would not help are excluded: a full
/// pool, or a volume that is gone or has another epoch.
pub(super) fn may_be_incompatible(error: &Error) -> bool {
    let is_epoch_mismatch = matches!(error, Error::Store(basalt_storage::Error::EpochMismatch { .. }));
    // `ErrorKind::Host` means that a system call or a command on the host failed.
    matches!(kind(error), Some(ErrorKind::Invalid | ErrorKind::Unsupported | ErrorKind::Host)) && !is_epoch_mismatch
}

#[cfg(test)]
mod tests {
    use basalt_model::{Epoch, VolumeId};
    use basalt_storage::Error as Store;
    use uuid::Uuid;

    use super::*;

    #[test]
    fn errors_are_distinguished() {
        let text = || "it".to_owned();
        let source = || std::io::Error::other("why").into();
        let found = Epoch(2);
        let wanted = Epoch(1);
        // Each tuple holds the expected results of `is_pool_failure`, `is_busy` and `may_be_incompatible`.
        for (error, expect) in [
            (Store::NotFound { object: text() }, (true, false, false)),
            (Store::NoSpace { location: text(), step: text(), source: source() }, (true, false, false)),
            (Store::Busy { object: text(), why: text() }, (true, true, false)),
            (Store::Unsupported { feature: text(), why: text() }, (true, false, true)),
            (Store::Invalid { object: text(), why: text() }, (false, false, true)),
            (Store::Host { location: text(), step: text(), source: source() }, (false, false, true)),
            (Store::EpochMismatch { id: VolumeId(Uuid::nil()), found, wanted }, (false, false, false)),
        ] {
            let shown = error.to_string();
            let error = Error::Store(error);
            assert_eq!((is_pool_failure(&error), is_busy(&error), may_be_incompatible(&error)), expect, "{shown}");
        }
        let gone = Error::PeerUnreachable(text());
        assert!(!is_pool_failure(&gone) && !is_busy(&gone) && !may_be_incompatible(&gone));
    }
}
