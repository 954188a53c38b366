//! The command and attribute numbers of Btrfs send streams.

/// Kinds of commands: `BTRFS_SEND_C_*` in the kernel. The variants from `Subvolume` to `Symlink` create an object of
/// that type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Subvolume,
    Snapshot,
    File,
    Directory,
    Device,
    Fifo,
    Socket,
    Symlink,
    Rename,
    Link,
    Unlink,
    RemoveDirectory,
    SetXattr,
    RemoveXattr,
    Write,
    Clone,
    Truncate,
    /// `chmod`.
    Mode,
    /// `chown`.
    Owner,
    /// `utimes`.
    Times,
    /// The end of the stream.
    End,
    /// `fallocate`; since version 2 of the stream format.
    Allocate = 22,
    /// Flags of an inode, such as those of `chattr`; since version 2. They are not transferred.
    Flags,
}

impl Kind {
    /// All supported commands. The number of a command in a stream is its discriminant plus 1.
    pub(super) const ALL: [Kind; 23] = [
        Kind::Subvolume,
        Kind::Snapshot,
        Kind::File,
        Kind::Directory,
        Kind::Device,
        Kind::Fifo,
        Kind::Socket,
        Kind::Symlink,
        Kind::Rename,
        Kind::Link,
        Kind::Unlink,
        Kind::RemoveDirectory,
        Kind::SetXattr,
        Kind::RemoveXattr,
        Kind::Write,
        Kind::Clone,
        Kind::Truncate,
        Kind::Mode,
        Kind::Owner,
        Kind::Times,
        Kind::End,
        Kind::Allocate,
        Kind::Flags,
    ];
}

/// Kinds of attributes, which are the arguments of a command: `BTRFS_SEND_A_*` in the kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u16)]
pub enum Attribute {
    Uuid = 1,
    Inode = 3,
    Size = 4,
    Mode = 5,
    Uid = 6,
    Gid = 7,
    /// The device number of a device node.
    Device = 8,
    /// The modification time.
    Modified = 10,
    XattrName = 13,
    XattrValue = 14,
    Path = 15,
    /// The new path in a rename.
    PathTo = 16,
    /// The path to which a hard or symbolic link refers.
    PathLink = 17,
    Offset = 18,
    Data = 19,
    CloneUuid = 20,
    ClonePath = 22,
    CloneOffset = 23,
    CloneLength = 24,
    AllocateMode = 25,
}
