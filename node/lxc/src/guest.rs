//! Threads that work inside a running guest: on its paths, and with the rights of its users.
//!
//! A thread that has entered a guest's mount namespace stays in it and cannot be reused, so each piece of work gets a
//! new thread.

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

/// Does `work` in a thread of its own, which may enter the mount namespace of a guest.
pub(crate) async fn run_on_own_thread<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (result_sender, result_receiver) = oneshot::channel();
    std::thread::Builder::new().name("mounts".to_owned()).spawn(move || {
        // The caller may be gone.
        let _ = result_sender.send(work());
    })?;
    result_receiver.await.unwrap_or_else(|_| Err(io::Error::other("the thread panicked")))
}

/// The mount namespace of a guest, and its users and groups.
pub(crate) struct GuestNamespaces {
    mount_namespace: File,
    pub(crate) uid_map: GuestIdMap,
    pub(crate) gid_map: GuestIdMap,
}

/// ID map of a guest's users or groups: pairs of the first guest ID and the range of host IDs. The first pair begins
/// with the guest's root.
pub(crate) struct GuestIdMap(Vec<(u32, Range<u32>)>);

impl GuestIdMap {
    /// Reads `uid_map` or `gid_map`. The file has several lines if `raw.idmap` maps further host IDs into the guest.
    fn read(init: Process, file_name: &str) -> io::Result<Self> {
        let parse_line = |line: &str| {
            let mut fields = line.split_whitespace().map_while(|field| field.parse::<u32>().ok());
            let first_guest_id = fields.next()?;
            let base = fields.next()?;
            let size = fields.next()?;
            Some((first_guest_id, base..base.saturating_add(size)))
        };
        let text = fs::read_to_string(format!("/proc/{}/{file_name}", init.pid))?;
        Ok(GuestIdMap(text.lines().filter_map(parse_line).collect()))
    }

    /// Whether an id of the host is one of the guest's.
    pub(crate) fn contains_host_id(&self, id: u32) -> bool {
        self.0.iter().any(|(_, range)| range.contains(&id))
    }

    /// Returns the host id `id` if the guest maps it, else the host id of the guest's root.
    fn mapped_or_root(&self, id: u32) -> u32 {
        let root = self.0.first().map_or(id, |(_, range)| range.start);
        if self.contains_host_id(id) { id } else { root }
    }

    /// Returns the host id for a guest id. `None` if the guest has no such id.
    pub(crate) fn to_host(&self, id: u32) -> Option<u32> {
        self.0.iter().find_map(|(first_guest_id, range)| {
            let host_id = range.start.checked_add(id.checked_sub(*first_guest_id)?)?;
            range.contains(&host_id).then_some(host_id)
        })
    }
}

impl GuestNamespaces {
    /// Opens the mount namespace and reads the ID maps of the guest whose init process is `init`.
    pub(crate) fn open(init: Process) -> io::Result<Self> {
        let mounts = File::open(format!("/proc/{}/ns/mnt", init.pid))?;
        let users = GuestIdMap::read(init, "uid_map")?;
        let groups = GuestIdMap::read(init, "gid_map")?;
        match init.is_alive() {
            true => Ok(GuestNamespaces { mount_namespace: mounts, uid_map: users, gid_map: groups }),
            // The pid may already belong to another process.
            false => Err(io::Error::new(io::ErrorKind::NotFound, "the guest has ended")),
        }
    }

    /// Moves this thread into the guest's mount namespace.
    pub(crate) fn enter_mount_namespace(&self) -> io::Result<()> {
        rustix::thread::set_thread_groups(&[])?;
        Ok(setns(&self.mount_namespace, CloneFlags::CLONE_NEWNS)?)
    }

    /// Runs `work` with the file system IDs of the owner of `directory`, or of the guest's root if the owner is not in
    /// the guest's ID map.
    ///
    /// The work cannot run as the host's root, for two reasons. That user has no ID on an id-mapped mount. It also has
    /// too many rights: the guest may have replaced `directory` with a symbolic link to a directory of the host that
    /// the guest itself may only read.
    pub(crate) fn run_as_directory_owner<T>(
        &self,
        directory: &Path,
        work: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        self.run_as_owner_of(&fs::metadata(directory)?, work)
    }

    /// Like [`GuestNamespaces::run_as_directory_owner`], for the parent directory of `path`. `work` gets the open
    /// directory, which the guest cannot replace, and the last component of `path`. It must not follow symbolic links.
    ///
    /// If the directory belongs to a user and group of the guest, `work` runs with `CAP_DAC_OVERRIDE`: like the guest's
    /// root, it is not restricted by permission bits.
    pub(crate) fn run_in_parent_directory<T>(
        &self,
        path: &Path,
        work: impl FnOnce(&File, &OsStr) -> rustix::io::Result<T>,
    ) -> io::Result<T> {
        let (parent, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
        let directory = File::from(open(parent, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?);
        let owner_metadata = directory.metadata()?;
        self.run_as_owner_of(&owner_metadata, || {
            if self.uid_map.contains_host_id(owner_metadata.uid())
                && self.gid_map.contains_host_id(owner_metadata.gid())
            {
                // The kernel drops `CAP_DAC_OVERRIDE` whenever the file system user ID changes to a non-root user.
                let mut sets = capabilities(None)?;
                sets.effective |= sets.permitted & CapabilitySet::DAC_OVERRIDE;
                set_capabilities(None, sets)?;
            }
            Ok(work(&directory, name)?)
        })
    }

    fn run_as_owner_of<T>(&self, owner_metadata: &Metadata, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        setfsgid(Gid::from_raw(self.gid_map.mapped_or_root(owner_metadata.gid())));
        setfsuid(Uid::from_raw(self.uid_map.mapped_or_root(owner_metadata.uid())));
        let result = work();
        setfsuid(Uid::from_raw(0));
        setfsgid(Gid::from_raw(0));
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_of_the_host_can_be_one_of_the_guest() {
        let ids = GuestIdMap(vec![(0, 1_000_000..1_001_000), (1000, 1000..1001), (1001, 1_001_001..1_065_536)]);
        assert_eq!(
            [0, 1000, 1_000_007, 1_001_001].map(|id| ids.mapped_or_root(id)),
            [1_000_000, 1000, 1_000_007, 1_001_001]
        );
        assert!(ids.contains_host_id(1000) && !ids.contains_host_id(0), "the host's root is none of them");
        let host_ids = [Some(1_000_000), Some(1000), Some(1_001_001), Some(1_065_535), None];
        assert_eq!([0, 1000, 1001, 65_535, 65_536].map(|id| ids.to_host(id)), host_ids);
    }
}
