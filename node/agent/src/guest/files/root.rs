//! A guest's `/`, restricted to what the guest's own root could do.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;

use basalt_port::files::{MAX_LINKS, OpenOptions, SetAttributes, link_destination};
use basalt_storage::TreeView;
use basalt_storage::confined::{Chroot, Directory, Listing, Node, NodeKind};
use rustix::fs::{self, AtFlags, Mode, OFlags};
use rustix::io::Errno;

use super::owner::{Ids, Owners};

/// File systems that store files, by their magic numbers in statfs(2). Others are interfaces to a kernel, on which the
/// host has more rights than the guest: their files are never opened or changed.
const FILE_SYSTEMS: [u64; 26] = [
    0xEF53,      // ext2, ext3, ext4
    0x5846_5342, // xfs
    0x9123_683E, // btrfs
    0x2FC1_2FC1, // zfs
    0xCA45_1A4E, // bcachefs
    0xF2F5_2010, // f2fs
    0x3153_464A, // jfs
    0x0102_1994, // tmpfs
    0x8584_58F6, // ramfs
    0x794C_7630, // overlayfs
    0x6573_5546, // fuse, virtiofs
    0x7371_7368, // squashfs
    0xE0F5_E1E2, // erofs
    0x9660,      // iso9660
    0x1501_3346, // udf
    0x4D44,      // fat
    0x2011_BAB0, // exfat
    0x7366_746E, // ntfs
    0x6969,      // nfs
    0xFF53_4D42, // cifs
    0xFE53_4D42, // smb2
    0x0102_1997, // 9p
    0x00C3_6400, // ceph
    0x0116_1970, // gfs2
    0x7461_636F, // ocfs2
    0x6163_6673, // acfs
];

/// Root directory of a guest's files.
#[derive(Debug)]
pub(super) struct Root {
    chroot: Chroot,
    owners: Arc<Owners>,
    /// Whether this is the view of a running guest, which includes kernel file systems.
    live: bool,
    /// Keeps a snapshot mounted.
    _view: Option<Arc<TreeView>>,
}

/// Kind of access to a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AccessKind {
    Read,
    Write,
}

/// Opens the directory of a process in `/proc`; `None` if there is no such process.
pub(super) fn process(pid: u32) -> io::Result<Option<OwnedFd>> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    match fs::open(format!("/proc/{pid}"), flags, Mode::empty()) {
        Ok(directory) => Ok(Some(directory)),
        Err(Errno::NOENT) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

impl Root {
    /// Returns the root directory of a running process.
    pub(super) fn of_process(process: &OwnedFd) -> io::Result<Root> {
        // A container has its own mount namespace. A process that shares ours would expose the host's files.
        if namespace(process.as_fd())? == namespace(fs::open("/proc/self", OFlags::PATH, Mode::empty())?.as_fd())? {
            return Err(io::Error::other("the guest's process is not in a container"));
        }
        let owners = Owners { uids: ids(process, "uid_map")?, gids: ids(process, "gid_map")? };
        Ok(Root { chroot: Chroot::of_process(process)?, owners: Arc::new(owners), live: true, _view: None })
    }

    /// Returns the root directory of a volume on which no guest runs.
    pub(super) fn of_volume(chroot: Chroot, owners: Owners, view: Option<Arc<TreeView>>) -> Root {
        Root { chroot, owners: Arc::new(owners), live: false, _view: view }
    }

    pub(super) fn owners(&self) -> Arc<Owners> {
        Arc::clone(&self.owners)
    }

    /// Whether a file is on the guest's root file system, rather than on another mount.
    pub(super) fn has(&self, file: &File) -> bool {
        let device = |node: io::Result<Node>| node.ok().map(|node| node.attributes().identity.0);
        let own = device(self.node(Path::new("/"), true));
        own.is_some() && own == device(Node::of_file(file))
    }

    /// Returns an entry, for reading its attributes.
    pub(super) fn node(&self, path: &Path, follow: bool) -> io::Result<Node> {
        self.chroot.node(path, follow)
    }

    /// Opens a directory for listing.
    pub(super) fn list(&self, path: &Path) -> io::Result<Listing> {
        let node = self.chroot.node(path, true)?;
        self.check_mode(&node, AccessKind::Read)?;
        node.list()
    }

    /// Returns the parent directory of `path`, in which its last name may be created, moved or removed.
    pub(super) fn place(&self, path: &Path) -> io::Result<(Directory, OsString)> {
        let (directory, name) = self.chroot.place(path)?;
        self.check_access(directory.node(), AccessKind::Write)?;
        Ok((directory, name))
    }

    /// Opens a regular file, or creates it. If `path` is a dangling link, creates the link's target, as the guest's
    /// kernel would.
    pub(super) fn open(&self, path: &Path, how: OpenOptions) -> io::Result<File> {
        let mut path = path.to_owned();
        for _ in 0..MAX_LINKS {
            match (self.chroot.node(&path, true), how.create) {
                (Ok(_), Some(_)) if how.exclusive => return Err(Errno::EXIST.into()),
                (Ok(node), _) => return self.open_node(&node, how),
                (Err(error), Some(mode)) if error.kind() == io::ErrorKind::NotFound => {
                    let (directory, name) = self.place(&path)?;
                    match directory.create(&name, mode, how.append) {
                        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && !how.exclusive => {}
                        made => return made,
                    }
                    // The name is a dangling link, or another process created the file first.
                    match directory.entry(&name).and_then(|node| node.target()) {
                        Ok(target) => path = link_destination(&path, &target),
                        Err(_) => continue,
                    }
                }
                (Err(error), _) => return Err(error),
            }
        }
        Err(Errno::LOOP.into())
    }

    fn open_node(&self, node: &Node, how: OpenOptions) -> io::Result<File> {
        if node.attributes().kind == NodeKind::Dir {
            return Err(Errno::ISDIR.into());
        }
        if how.read || !how.write {
            self.check_access(node, AccessKind::Read)?;
        }
        if how.write {
            self.check_access(node, AccessKind::Write)?;
        }
        let file = node.reopen(how.read, how.write, how.append)?;
        if how.write && how.truncate {
            file.set_len(0)?;
        }
        Ok(file)
    }

    /// Applies the given changes in an order that preserves all of them: a change of owner clears set-uid bits.
    pub(super) fn set(&self, node: &Node, set: SetAttributes) -> io::Result<()> {
        if let Some(size) = set.size {
            self.check_access(node, AccessKind::Write)?;
            if node.attributes().kind == NodeKind::Dir {
                return Err(Errno::ISDIR.into());
            }
            node.reopen(false, true, false)?.set_len(size)?;
        }
        if (SetAttributes { size: None, ..set }) == SetAttributes::default() {
            return Ok(());
        }
        self.owned(node)?;
        if set.uid.is_some() || set.gid.is_some() {
            let held = node.attributes();
            let uid = set.uid.map_or(Ok(held.uid), |uid| self.owners.uids.outside(uid))?;
            let gid = set.gid.map_or(Ok(held.gid), |gid| self.owners.gids.outside(gid))?;
            node.chown(uid, gid)?;
        }
        if let Some(mode) = set.mode {
            node.chmod(mode)?;
        }
        if let Some((accessed, modified)) = set.times {
            node.set_times(accessed, modified)?;
        }
        Ok(())
    }

    /// Checks that the guest's root may act as the file's owner: the owner must be in the guest's ID map, and the file
    /// must not be on a kernel file system.
    pub(super) fn owned(&self, node: &Node) -> io::Result<()> {
        let found = node.attributes();
        if self.owners.know(found.uid, found.gid) { self.check_file_system(node) } else { Err(Errno::PERM.into()) }
    }

    fn check_access(&self, node: &Node, what: AccessKind) -> io::Result<()> {
        self.check_mode(node, what)?;
        self.check_file_system(node)
    }

    /// The guest's root may override file modes only if the owner is in its id map.
    fn check_mode(&self, node: &Node, what: AccessKind) -> io::Result<()> {
        let found = node.attributes();
        let others = match what {
            AccessKind::Read => 0o4,
            AccessKind::Write => 0o2,
        };
        if self.owners.know(found.uid, found.gid) || found.mode & others != 0 {
            Ok(())
        } else {
            Err(Errno::ACCESS.into())
        }
    }

    fn check_file_system(&self, node: &Node) -> io::Result<()> {
        if !self.live || FILE_SYSTEMS.contains(&node.filesystem()?) { Ok(()) } else { Err(Errno::ACCESS.into()) }
    }
}

/// Returns the identity of a process's mount namespace.
fn namespace(process: BorrowedFd<'_>) -> io::Result<(u64, u64)> {
    let found = fs::statat(process, "ns/mnt", AtFlags::empty())?;
    Ok((found.st_dev, found.st_ino))
}

fn ids(process: &OwnedFd, map: &str) -> io::Result<Ids> {
    let mut text = String::new();
    let file = fs::openat(process, map, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?;
    File::from(file).read_to_string(&mut text)?;
    Ids::parse(&text)
}
