//! Threads that work inside a running guest: on its paths, and with the rights of its users.
//!
//! A thread that enters a namespace stays in it, so each piece of work has a thread of its own.

use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use basalt_runtime::fs;
use nix::sched::{CloneFlags, setns};
use nix::unistd::{Gid, Uid, setfsgid, setfsuid};
use rustix::fs::{Mode, OFlags, open};
use rustix::thread::{CapabilitySet, capabilities, set_capabilities};
use tokio::sync::oneshot;

use crate::process::Process;

/// Does `work` in a thread of its own, which may enter a guest.
pub(crate) async fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (answer, reply) = oneshot::channel();
    std::thread::Builder::new().name("mounts".to_owned()).spawn(move || {
        // The caller may be gone.
        let _ = answer.send(work());
    })?;
    reply.await.unwrap_or_else(|_| Err(io::Error::other("the thread panicked")))
}

/// The mount namespace of a guest, and its users and groups.
pub(crate) struct Guest {
    mounts: File,
    pub(crate) users: HostIds,
    pub(crate) groups: HostIds,
}

/// ID map of a guest's users or groups: pairs of the first guest ID and the range of host IDs. The first pair begins
/// with the guest's root.
pub(crate) struct HostIds(Vec<(u32, Range<u32>)>);

impl HostIds {
    /// Reads `uid_map` or `gid_map`. There are several lines if the guest has ids of the host (`raw.idmap`).
    fn read(init: Process, map: &str) -> io::Result<Self> {
        let range = |line: &str| {
            let mut fields = line.split_whitespace().map_while(|field| field.parse::<u32>().ok());
            let first = fields.next()?;
            let base = fields.next()?;
            let size = fields.next()?;
            Some((first, base..base.saturating_add(size)))
        };
        let text = fs::read_to_string(format!("/proc/{}/{map}", init.pid))?;
        Ok(HostIds(text.lines().filter_map(range).collect()))
    }

    /// Whether an id of the host is one of the guest's.
    pub(crate) fn has(&self, id: u32) -> bool {
        self.0.iter().any(|(_, range)| range.contains(&id))
    }

    /// Returns `id` if it is one of the guest's, else that of its root.
    fn nearest(&self, id: u32) -> u32 {
        let root = self.0.first().map_or(id, |(_, range)| range.start);
        if self.has(id) { id } else { root }
    }

    /// Returns the host's id for one of the guest. `None` if the guest has no such id.
    pub(crate) fn of(&self, id: u32) -> Option<u32> {
        self.0.iter().find_map(|(first, range)| {
            let host = range.start.checked_add(id.checked_sub(*first)?)?;
            range.contains(&host).then_some(host)
        })
    }
}

impl Guest {
    pub(crate) fn open(init: Process) -> io::Result<Self> {
        let mounts = File::open(format!("/proc/{}/ns/mnt", init.pid))?;
        let users = HostIds::read(init, "uid_map")?;
        let groups = HostIds::read(init, "gid_map")?;
        match init.alive() {
            true => Ok(Guest { mounts, users, groups }),
            // The pid may already belong to another process.
            false => Err(io::Error::new(io::ErrorKind::NotFound, "the guest has ended")),
        }
    }

    /// Moves this thread into the guest's mount namespace.
    pub(crate) fn enter(&self) -> io::Result<()> {
        rustix::thread::set_thread_groups(&[])?;
        Ok(setns(&self.mounts, CloneFlags::CLONE_NEWNS)?)
    }

    /// Runs `work` with the file system IDs of the owner of `directory`, or of the guest's root if the owner is not in
    /// the guest's ID map. The host's root is unmapped on an id-mapped mount, and has too many rights: the guest may
    /// have replaced the directory with a link to a host directory that it may only read.
    pub(crate) fn as_owner<T>(&self, directory: &Path, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        self.as_owner_of(&fs::metadata(directory)?, work)
    }

    /// Like [`Guest::as_owner`], for the last component of `path`. If the guest owns the parent directory, its mode is
    /// overridden, as for the guest's root. `work` gets the open directory, which the guest cannot replace, and must
    /// not follow links.
    pub(crate) fn in_parent<T>(
        &self,
        path: &Path,
        work: impl FnOnce(&File, &OsStr) -> rustix::io::Result<T>,
    ) -> io::Result<T> {
        let (parent, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
        let directory = File::from(open(parent, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?);
        let found = directory.metadata()?;
        self.as_owner_of(&found, || {
            if self.users.has(found.uid()) && self.groups.has(found.gid()) {
                // The kernel drops this capability at each change to a non-root user.
                let mut sets = capabilities(None)?;
                sets.effective |= sets.permitted & CapabilitySet::DAC_OVERRIDE;
                set_capabilities(None, sets)?;
            }
            Ok(work(&directory, name)?)
        })
    }

    fn as_owner_of<T>(&self, found: &Metadata, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        setfsgid(Gid::from_raw(self.groups.nearest(found.gid())));
        setfsuid(Uid::from_raw(self.users.nearest(found.uid())));
        let done = work();
        setfsuid(Uid::from_raw(0));
        setfsgid(Gid::from_raw(0));
        done
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_of_the_host_can_be_one_of_the_guest() {
        let ids = HostIds(vec![(0, 1_000_000..1_001_000), (1000, 1000..1001), (1001, 1_001_001..1_065_536)]);
        assert_eq!([0, 1000, 1_000_007, 1_001_001].map(|id| ids.nearest(id)), [1_000_000, 1000, 1_000_007, 1_001_001]);
        assert!(ids.has(1000) && !ids.has(0), "the host's root is none of them");
        let hosts = [Some(1_000_000), Some(1000), Some(1_001_001), Some(1_065_535), None];
        assert_eq!([0, 1000, 1001, 65_535, 65_536].map(|id| ids.of(id)), hosts);
    }
}
