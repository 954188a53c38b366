//! The root directory of a guest's files, as accessed from the host. Each operation is restricted to what the guest's
//! own root user could do.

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

use super::owner::{IdMapping, OwnerMappings};

/// File systems that store files, by their magic numbers in statfs(2). Others are interfaces to a kernel, on which the
/// host has more rights than the guest: their files are never opened or changed.
const STORAGE_FILE_SYSTEMS: [u64; 26] = [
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
    /// The guest's mappings of uids and gids.
    id_mappings: Arc<OwnerMappings>,
    /// Whether this is the root of a running guest, whose mounts include kernel file systems.
    is_running_guest: bool,
    /// Keeps a snapshot mounted.
    _snapshot_mount: Option<Arc<TreeView>>,
}

/// Kind of access to a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AccessKind {
    Read,
    Write,
}

/// Opens the directory of a process in `/proc`; `None` if there is no such process.
pub(super) fn open_process_directory(pid: u32) -> io::Result<Option<OwnedFd>> {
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
        if mount_namespace_id(process.as_fd())?
            == mount_namespace_id(fs::open("/proc/self", OFlags::PATH, Mode::empty())?.as_fd())?
        {
            return Err(io::Error::other("the guest's process is not in a container"));
        }
        let owners = OwnerMappings { uids: read_id_map(process, "uid_map")?, gids: read_id_map(process, "gid_map")? };
        Ok(Root {
            chroot: Chroot::of_process(process)?,
            id_mappings: Arc::new(owners),
            is_running_guest: true,
            _snapshot_mount: None,
        })
    }

    /// Returns the root directory of a volume on which no guest runs.
    pub(super) fn of_volume(chroot: Chroot, owners: OwnerMappings, snapshot_mount: Option<Arc<TreeView>>) -> Root {
        Root { chroot, id_mappings: Arc::new(owners), is_running_guest: false, _snapshot_mount: snapshot_mount }
    }

    pub(super) fn id_mappings(&self) -> Arc<OwnerMappings> {
        Arc::clone(&self.id_mappings)
    }

    /// Whether a file is on the guest's root file system, rather than on another mount.
    pub(super) fn is_on_root_file_system(&self, file: &File) -> bool {
        let device_number = |node: io::Result<Node>| node.ok().map(|node| node.attributes().device_and_inode.0);
        let root_device = device_number(self.open_entry(Path::new("/"), true));
        root_device.is_some() && root_device == device_number(Node::of_file(file))
    }

    /// Returns the directory entry at `path`, for reading its attributes. A `Node` is an `O_PATH` handle of a file of
    /// any type. `follows_link` says whether a symbolic link in the last component is followed.
    pub(super) fn open_entry(&self, path: &Path, follows_link: bool) -> io::Result<Node> {
        self.chroot.node(path, follows_link)
    }

    /// Opens a directory for listing.
    pub(super) fn list(&self, path: &Path) -> io::Result<Listing> {
        let node = self.chroot.node(path, true)?;
        self.check_mode(&node, AccessKind::Read)?;
        node.list()
    }

    /// Returns the parent directory of `path`, in which its last name may be created, moved or removed.
    pub(super) fn open_writable_parent(&self, path: &Path) -> io::Result<(Directory, OsString)> {
        let (directory, name) = self.chroot.open_parent(path)?;
        self.check_access(directory.node(), AccessKind::Write)?;
        Ok((directory, name))
    }

    /// Opens a regular file, or creates it. If `path` is a dangling link, creates the link's target, as the guest's
    /// kernel would.
    pub(super) fn open(&self, path: &Path, options: OpenOptions) -> io::Result<File> {
        let mut path = path.to_owned();
        for _ in 0..MAX_LINKS {
            match (self.chroot.node(&path, true), options.create_mode) {
                (Ok(_), Some(_)) if options.exclusive => return Err(Errno::EXIST.into()),
                (Ok(node), _) => return self.open_node(&node, options),
                (Err(error), Some(mode)) if error.kind() == io::ErrorKind::NotFound => {
                    let (directory, name) = self.open_writable_parent(&path)?;
                    match directory.create(&name, mode, options.append) {
                        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && !options.exclusive => {}
                        result => return result,
                    }
                    // The name is a dangling link, or another process created the file first.
                    match directory.entry(&name).and_then(|node| node.link_target()) {
                        Ok(target) => path = link_destination(&path, &target),
                        Err(_) => continue,
                    }
                }
                (Err(error), _) => return Err(error),
            }
        }
        Err(Errno::LOOP.into())
    }

    fn open_node(&self, node: &Node, options: OpenOptions) -> io::Result<File> {
        if node.attributes().kind == NodeKind::Dir {
            return Err(Errno::ISDIR.into());
        }
        if options.read || !options.write {
            self.check_access(node, AccessKind::Read)?;
        }
        if options.write {
            self.check_access(node, AccessKind::Write)?;
        }
        let file = node.reopen(options.read, options.write, options.append)?;
        if options.write && options.truncate {
            file.set_len(0)?;
        }
        Ok(file)
    }

    /// Applies the given changes. The mode is set after the file owner, because a change of owner clears set-uid bits.
    pub(super) fn set_attributes(&self, node: &Node, changes: SetAttributes) -> io::Result<()> {
        if let Some(size) = changes.size {
            self.check_access(node, AccessKind::Write)?;
            if node.attributes().kind == NodeKind::Dir {
                return Err(Errno::ISDIR.into());
            }
            node.open_for_writing()?.set_len(size)?;
        }
        if (SetAttributes { size: None, ..changes }) == SetAttributes::default() {
            return Ok(());
        }
        self.check_may_act_as_owner(node)?;
        if changes.uid.is_some() || changes.gid.is_some() {
            let attributes = node.attributes();
            let uid = changes.uid.map_or(Ok(attributes.uid), |uid| self.id_mappings.uids.to_host(uid))?;
            let gid = changes.gid.map_or(Ok(attributes.gid), |gid| self.id_mappings.gids.to_host(gid))?;
            node.chown(uid, gid)?;
        }
        if let Some(mode) = changes.mode {
            node.chmod(mode)?;
        }
        if let Some((accessed_at, modified_at)) = changes.access_and_modify_times {
            node.set_times(accessed_at, modified_at)?;
        }
        Ok(())
    }

    /// Checks that the guest's root may act as the file's owner: the owner must be in the guest's ID map, and the file
    /// must not be on a kernel file system.
    pub(super) fn check_may_act_as_owner(&self, node: &Node) -> io::Result<()> {
        let attributes = node.attributes();
        if self.id_mappings.are_mapped(attributes.uid, attributes.gid) {
            self.check_file_system(node)
        } else {
            Err(Errno::PERM.into())
        }
    }

    fn check_access(&self, node: &Node, access: AccessKind) -> io::Result<()> {
        self.check_mode(node, access)?;
        self.check_file_system(node)
    }

    /// Checks the permission bits of a file. The guest's root overrides them if the file's owner and group are in the
    /// guest's ID map. Otherwise it has only the permissions for "others".
    fn check_mode(&self, node: &Node, access: AccessKind) -> io::Result<()> {
        let attributes = node.attributes();
        let others_bit = match access {
            AccessKind::Read => 0o4,
            AccessKind::Write => 0o2,
        };
        if self.id_mappings.are_mapped(attributes.uid, attributes.gid) || attributes.mode & others_bit != 0 {
            Ok(())
        } else {
            Err(Errno::ACCESS.into())
        }
    }

    fn check_file_system(&self, node: &Node) -> io::Result<()> {
        if !self.is_running_guest || STORAGE_FILE_SYSTEMS.contains(&node.filesystem_magic()?) {
            Ok(())
        } else {
            Err(Errno::ACCESS.into())
        }
    }
}

/// Returns the device and inode number that identify a process's mount namespace.
fn mount_namespace_id(process: BorrowedFd<'_>) -> io::Result<(u64, u64)> {
    let stat = fs::statat(process, "ns/mnt", AtFlags::empty())?;
    Ok((stat.st_dev, stat.st_ino))
}

fn read_id_map(process: &OwnedFd, file_name: &str) -> io::Result<IdMapping> {
    let mut text = String::new();
    let file = fs::openat(process, file_name, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?;
    File::from(file).read_to_string(&mut text)?;
    IdMapping::parse(&text)
}
