//! Lets a thread of the agent access files as the root user of a guest.
//!
//! On an id-mapped mount, the kernel refuses (`EOVERFLOW`) to create a file whose user id is not in the map. So the
//! thread takes the host id of the guest's root user, for file access only (`setfsuid`, which is per thread). The
//! kernel then clears the capabilities that let root override file modes, so this module raises them again. These
//! capabilities allow more than the guest's root user may do. The sibling module `root`, which performs the file
//! operations, refuses such operations.

use std::io;

use nix::unistd::{Gid, Uid, getegid, geteuid, setfsgid, setfsuid};
use rustix::io::Errno;
use rustix::thread::{CapabilitySet, CapabilitySets, capabilities, set_capabilities};

/// Runs `work` with `uid` and `gid` as the thread's file system ids, and with root's ability to override file modes.
/// Restores the thread's identity afterwards, even after a panic.
pub(super) fn act_as<T>(uid: u32, gid: u32, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let original_ids = (geteuid(), getegid());
    let target_ids = (Uid::from_raw(uid), Gid::from_raw(gid));
    // Without root rights, as in a developer's test, files belong to the current user in any case.
    if original_ids == target_ids || (uid == 0 && !original_ids.0.is_root()) {
        return work();
    }
    let _guard = IdentityGuard::assume(original_ids, target_ids.0, target_ids.1)?;
    work()
}

struct IdentityGuard {
    original_ids: (Uid, Gid),
    saved_capabilities: CapabilitySets,
}

impl IdentityGuard {
    fn assume(original_ids: (Uid, Gid), uid: Uid, gid: Gid) -> io::Result<IdentityGuard> {
        let saved_capabilities = capabilities(None)?;
        let guard = IdentityGuard { original_ids, saved_capabilities };
        setfsgid(gid);
        setfsuid(uid);
        // Each call returns the previous id and does not report failure, so a second call checks the first.
        if setfsgid(gid) != gid || setfsuid(uid) != uid {
            return Err(Errno::PERM.into());
        }
        let mode_overrides = CapabilitySet::CHOWN
            | CapabilitySet::DAC_OVERRIDE
            | CapabilitySet::DAC_READ_SEARCH
            | CapabilitySet::FOWNER
            | CapabilitySet::FSETID;
        let effective = capabilities(None)?.effective | (mode_overrides & saved_capabilities.permitted);
        set_capabilities(None, CapabilitySets { effective, ..saved_capabilities })?;
        Ok(guard)
    }
}

impl Drop for IdentityGuard {
    fn drop(&mut self) {
        setfsuid(self.original_ids.0);
        setfsgid(self.original_ids.1);
        let restore_result = set_capabilities(None, self.saved_capabilities);
        // These second calls return the ids that the first calls have set.
        let uid = setfsuid(self.original_ids.0);
        let gid = setfsgid(self.original_ids.1);
        // Restoring the thread's own ids and permitted capabilities cannot fail. A thread with a wrong identity must
        // not continue.
        assert!(
            restore_result.is_ok() && (uid, gid) == self.original_ids,
            "cannot restore the identity of a thread: {restore_result:?}"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_identity_of_the_thread_is_restored() {
        if !geteuid().is_root() {
            basalt_facility::skip(module_path!(), "not root");
            return;
        }
        let before = capabilities(None).unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        let dir = tempfile::tempdir().unwrap();
        act_as(1_000_000, 1_000_001, || {
            // Both need root's ability to override modes.
            std::fs::write(file.path(), "x")?;
            std::fs::write(dir.path().join("made"), "x")
        })
        .unwrap();
        let made = std::fs::metadata(dir.path().join("made")).unwrap();
        use std::os::unix::fs::MetadataExt;
        assert_eq!((made.uid(), made.gid()), (1_000_000, 1_000_001));
        let panicked = std::panic::catch_unwind(|| act_as(5, 5, || -> io::Result<()> { panic!("thud") }));
        assert!(panicked.is_err());
        std::fs::write(dir.path().join("ours"), "x").unwrap();
        assert_eq!(std::fs::metadata(dir.path().join("ours")).unwrap().uid(), 0);
        assert_eq!(capabilities(None).unwrap(), before);
    }
}
