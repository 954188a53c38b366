//! System calls for Btrfs, for which neither nix nor rustix has wrappers.
//!
//! Directories are opened by subvolume id and inode number, never by path, so a guest cannot redirect a call by
//! renaming its directories.

#![expect(unsafe_code, reason = "no safe wrappers exist for them")]

use std::ffi::OsStr;
use std::io;
use std::ops::RangeInclusive;
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;

use nix::errno::Errno;
use nix::libc;
use rustix::ioctl::{self, Getter, NoArg, Opcode, Setter, Updater, opcode};
use uuid::Uuid;

/// `struct btrfs_ioctl_vol_args`.
#[repr(C)]
struct VolumeArgs {
    unused: i64,
    name: [u8; 4088],
}

/// `struct btrfs_ioctl_vol_args_v2`.
#[repr(C)]
struct SnapshotArgs {
    source: i64,
    transaction: u64,
    flags: u64,
    unused: [u64; 4],
    name: [u8; 4040],
}

/// `struct btrfs_ioctl_get_subvol_info_args`.
#[repr(C)]
struct SubvolumeInfoArgs {
    id: u64,
    name: [u8; 256],
    parent: u64,
    directory: u64,
    generation: u64,
    flags: u64,
    rest: [u64; 26],
}

/// `struct btrfs_ioctl_received_subvol_args`.
#[repr(C)]
struct ReceivedArgs {
    uuid: [u8; 16],
    rest: [u64; 23],
}

/// `struct btrfs_ioctl_fs_info_args`.
#[repr(C)]
struct FilesystemInfoArgs {
    devices: [u64; 2],
    id: [u8; 16],
    rest: [u64; 124],
}

/// `struct btrfs_ioctl_search_args`. Each array of two numbers is the minimum and the maximum of a search range.
#[repr(C)]
struct SearchArgs {
    tree: u64,
    objects: [u64; 2],
    offsets: [u64; 2],
    transactions: [u64; 2],
    kinds: [u32; 2],
    items: u32,
    unused: [u32; 9],
    results: [u8; 3992],
}

/// `struct btrfs_ioctl_quota_ctl_args`.
#[repr(C)]
struct QuotaControl {
    command: u64,
    status: u64,
}

/// `struct btrfs_ioctl_qgroup_create_args`.
#[repr(C)]
struct QuotaGroup {
    create: u64,
    id: u64,
}

/// `struct btrfs_ioctl_qgroup_limit_args`.
#[repr(C)]
struct QuotaLimit {
    id: u64,
    flags: u64,
    referenced: u64,
    exclusive: u64,
    rest: [u64; 2],
}

/// `struct file_handle`, followed by a Btrfs file handle.
#[repr(C)]
struct FileHandle {
    length: u32,
    kind: i32,
    inode: u64,
    subvolume: u64,
    generation: u32,
}

const BTRFS_IOCTL_MAGIC: u8 = 0x94;
const CREATE: Opcode = opcode::write::<VolumeArgs>(BTRFS_IOCTL_MAGIC, 14);
const DESTROY: Opcode = opcode::write::<VolumeArgs>(BTRFS_IOCTL_MAGIC, 15);
const SEARCH: Opcode = opcode::read_write::<SearchArgs>(BTRFS_IOCTL_MAGIC, 17);
const SNAPSHOT: Opcode = opcode::write::<SnapshotArgs>(BTRFS_IOCTL_MAGIC, 23);
const SET_FLAGS: Opcode = opcode::write::<u64>(BTRFS_IOCTL_MAGIC, 26);
const GET_FILESYSTEM_INFO: Opcode = opcode::read::<FilesystemInfoArgs>(BTRFS_IOCTL_MAGIC, 31);
const SET_RECEIVED: Opcode = opcode::read_write::<ReceivedArgs>(BTRFS_IOCTL_MAGIC, 37);
const CONTROL_QUOTAS: Opcode = opcode::read_write::<QuotaControl>(BTRFS_IOCTL_MAGIC, 40);
const CHANGE_QUOTA_GROUP: Opcode = opcode::write::<QuotaGroup>(BTRFS_IOCTL_MAGIC, 42);
const SET_LIMIT: Opcode = opcode::read::<QuotaLimit>(BTRFS_IOCTL_MAGIC, 43);
const RESCAN_QUOTAS: Opcode = opcode::write::<[u64; 8]>(BTRFS_IOCTL_MAGIC, 44);
const WAIT_FOR_RESCAN: Opcode = opcode::none(BTRFS_IOCTL_MAGIC, 46);
const GET_SUBVOLUME_INFO: Opcode = opcode::read::<SubvolumeInfoArgs>(BTRFS_IOCTL_MAGIC, 60);

/// The read-only flag of a subvolume. Its value differs between the ioctl that sets it and the ioctl that reads it.
const SET_READ_ONLY: u64 = 2;
const IS_READ_ONLY: u64 = 1;
/// The inode number of the top directory of every subvolume.
pub const ROOT_INODE: u64 = 256;
/// The type and length of a file handle that consists of inode number, subvolume id and generation.
const HANDLE_TYPE: i32 = 0x4D;
const HANDLE_LENGTH: u32 = 20;

/// Makes an empty subvolume.
pub fn create(directory: impl AsFd, name: &OsStr) -> io::Result<()> {
    // SAFETY: this operation reads one `struct btrfs_ioctl_vol_args`.
    unsafe { ioctl::ioctl(directory, Setter::<CREATE, VolumeArgs>::new(volume_args(name)?)) }.map_err(io::Error::from)
}

/// Removes a subvolume that has no nested subvolumes.
pub fn destroy(directory: impl AsFd, name: &OsStr) -> io::Result<()> {
    // SAFETY: this operation reads one `struct btrfs_ioctl_vol_args`.
    unsafe { ioctl::ioctl(directory, Setter::<DESTROY, VolumeArgs>::new(volume_args(name)?)) }.map_err(io::Error::from)
}

/// Creates a writable snapshot of a subvolume, without its nested subvolumes. The snapshot is durable on return.
pub fn snapshot(source: impl AsFd, directory: impl AsFd, name: &OsStr) -> io::Result<()> {
    let source = source.as_fd();
    let args = SnapshotArgs {
        source: source.as_raw_fd().into(),
        transaction: 0,
        flags: 0,
        unused: [0; 4],
        name: nul_padded(name)?,
    };
    // SAFETY: this operation reads one `struct btrfs_ioctl_vol_args_v2`, whose descriptor stays open until it returns.
    unsafe { ioctl::ioctl(directory, Setter::<SNAPSHOT, SnapshotArgs>::new(args)) }.map_err(io::Error::from)
}

fn volume_args(name: &OsStr) -> io::Result<VolumeArgs> {
    Ok(VolumeArgs { unused: 0, name: nul_padded(name)? })
}

/// Returns a name as a zero-terminated array.
fn nul_padded<const LENGTH: usize>(name: &OsStr) -> io::Result<[u8; LENGTH]> {
    let mut buffer = [0; LENGTH];
    let name = name.as_bytes();
    match buffer.get_mut(..name.len()) {
        Some(start) if name.len() < LENGTH => start.copy_from_slice(name),
        Some(_) | None => return Err(Errno::ENAMETOOLONG.into()),
    }
    Ok(buffer)
}

/// A subvolume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Subvolume {
    pub id: u64,
    pub read_only: bool,
}

/// The subvolume of an open directory.
pub fn subvolume_info(directory: impl AsFd) -> io::Result<Subvolume> {
    // SAFETY: this operation writes one `struct btrfs_ioctl_get_subvol_info_args`.
    let info = unsafe { ioctl::ioctl(directory, Getter::<GET_SUBVOLUME_INFO, SubvolumeInfoArgs>::new())? };
    Ok(Subvolume { id: info.id, read_only: info.flags & IS_READ_ONLY != 0 })
}

/// The UUID of the file system of an open file.
pub fn filesystem_id(file: impl AsFd) -> io::Result<[u8; 16]> {
    let mut info = FilesystemInfoArgs { devices: [0; 2], id: [0; 16], rest: [0; 124] };
    // SAFETY: this operation reads and writes one `struct btrfs_ioctl_fs_info_args`.
    unsafe { ioctl::ioctl(file, Updater::<GET_FILESYSTEM_INFO, FilesystemInfoArgs>::new(&mut info))? };
    Ok(info.id)
}

/// Allows or forbids changes in a subvolume.
pub fn set_read_only(subvolume: impl AsFd, read_only: bool) -> io::Result<()> {
    let flags = if read_only { SET_READ_ONLY } else { 0 };
    // SAFETY: this operation reads one `u64`.
    unsafe { ioctl::ioctl(subvolume, Setter::<SET_FLAGS, u64>::new(flags)) }.map_err(io::Error::from)
}

/// Sets the received UUID of a writable subvolume, by which send streams identify it.
pub fn set_received_uuid(subvolume: impl AsFd, received_uuid: Uuid) -> io::Result<()> {
    let mut args = ReceivedArgs { uuid: received_uuid.into_bytes(), rest: [0; 23] };
    // SAFETY: this operation reads and writes one `struct btrfs_ioctl_received_subvol_args`.
    unsafe { ioctl::ioctl(subvolume, Updater::<SET_RECEIVED, ReceivedArgs>::new(&mut args)) }.map_err(io::Error::from)
}

/// Opens a directory by subvolume id and inode number. `pool` is any directory of the file system.
pub fn open_by_inode(pool: impl AsFd, subvolume: u64, inode: u64) -> io::Result<OwnedFd> {
    let mut handle = FileHandle { length: HANDLE_LENGTH, kind: HANDLE_TYPE, inode, subvolume, generation: 0 };
    let flags = libc::O_RDONLY | libc::O_DIRECTORY | libc::O_CLOEXEC;
    // SAFETY: the descriptor stays open until the call returns. The kernel reads `length` bytes after the header of the
    // handle.
    let descriptor = unsafe { libc::open_by_handle_at(pool.as_fd().as_raw_fd(), (&raw mut handle).cast(), flags) };
    let descriptor = Errno::result(descriptor)?;
    // SAFETY: the call has just created this descriptor, and no other code has it.
    Ok(unsafe { OwnedFd::from_raw_fd(descriptor) })
}

/// An item of a tree of the file system.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Item {
    pub offset: u64,
    pub content: Vec<u8>,
}

/// Returns the items of one kind that belong to an object in a tree of the file system.
pub fn search_items(
    pool: impl AsFd,
    tree: u64,
    object: u64,
    kind: u32,
    offsets: RangeInclusive<u64>,
) -> io::Result<Vec<Item>> {
    let (mut next_offset, end) = offsets.into_inner();
    let mut items = Vec::new();
    loop {
        let mut search = SearchArgs {
            tree,
            objects: [object; 2],
            offsets: [next_offset, end],
            transactions: [0, u64::MAX],
            kinds: [kind; 2],
            items: u32::MAX,
            unused: [0; 9],
            results: [0; 3992],
        };
        // SAFETY: this operation reads and writes one `struct btrfs_ioctl_search_args`.
        unsafe { ioctl::ioctl(&pool, Updater::<SEARCH, SearchArgs>::new(&mut search))? };
        let page = read_items(&search.results, search.items);
        let last_offset = page.last().map(|item| item.offset);
        items.extend(page);
        match last_offset.and_then(|last_offset| last_offset.checked_add(1)) {
            Some(following_offset) if following_offset <= end => next_offset = following_offset,
            Some(_) | None => return Ok(items),
        }
    }
}

/// Length of the header of a search result. Its fields are transaction, object and offset, of 8 bytes each, and then
/// kind and length, of 4 bytes each.
const SEARCH_HEADER_BYTES: usize = 32;

fn read_items(mut results: &[u8], count: u32) -> Vec<Item> {
    let mut items = Vec::new();
    for _ in 0..count {
        let (Some(offset), Some(length)) = (read_u64_at(results, 16), results.get(28..SEARCH_HEADER_BYTES)) else {
            break;
        };
        let length = length.iter().rev().fold(0, |length, byte| (length << 8) | usize::from(*byte));
        let Some(content) = results.get(SEARCH_HEADER_BYTES..SEARCH_HEADER_BYTES + length) else { break };
        items.push(Item { offset, content: content.to_vec() });
        results = &results[SEARCH_HEADER_BYTES + length..];
    }
    items
}

/// Reads a little-endian `u64` at `offset` in an item.
pub fn read_u64_at(content: &[u8], offset: usize) -> Option<u64> {
    Some(u64::from_le_bytes(*content.get(offset..)?.first_chunk()?))
}

/// Enables space accounting for subvolumes, and waits for the initial scan, which may take minutes.
pub fn enable_quotas(pool: impl AsFd) -> io::Result<()> {
    // The command is `BTRFS_QUOTA_CTL_ENABLE`.
    let mut control = QuotaControl { command: 1, status: 0 };
    // SAFETY: this operation reads and writes one `struct btrfs_ioctl_quota_ctl_args`.
    unsafe { ioctl::ioctl(&pool, Updater::<CONTROL_QUOTAS, QuotaControl>::new(&mut control))? };
    // SAFETY: this operation takes no argument.
    unsafe { ioctl::ioctl(&pool, NoArg::<WAIT_FOR_RESCAN>::new()) }.map_err(io::Error::from)
}

/// Starts a rescan of the accounted space in the background.
pub fn rescan_quotas(pool: impl AsFd) -> io::Result<()> {
    // SAFETY: this operation reads one `struct btrfs_ioctl_quota_rescan_args`, which is eight numbers.
    unsafe { ioctl::ioctl(pool, Setter::<RESCAN_QUOTAS, [u64; 8]>::new([0; 8])) }.map_err(io::Error::from)
}

/// Size limits of a subvolume in bytes. `None` means unlimited.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Limit {
    pub referenced_bytes: Option<u64>,
    pub exclusive_bytes: Option<u64>,
}

/// Sets the size limits of a subvolume. The directory `pool` must be in another subvolume, because the call fails on a
/// directory whose subvolume has reached its limit.
pub fn set_limit(pool: impl AsFd, subvolume: u64, limit: Limit) -> io::Result<()> {
    // `u64::MAX` removes a limit.
    let [referenced, exclusive] =
        [limit.referenced_bytes, limit.exclusive_bytes].map(|bytes| bytes.unwrap_or(u64::MAX));
    // The flags select both limits: `BTRFS_QGROUP_LIMIT_MAX_RFER` and `BTRFS_QGROUP_LIMIT_MAX_EXCL`.
    let mut limit = QuotaLimit { id: subvolume, flags: 3, referenced, exclusive, rest: [0; 2] };
    // SAFETY: this operation reads one `struct btrfs_ioctl_qgroup_limit_args`.
    unsafe { ioctl::ioctl(pool, Updater::<SET_LIMIT, QuotaLimit>::new(&mut limit)) }.map_err(io::Error::from)
}

/// Removes the quota group of a subvolume. Newer kernels refuse this while the subvolume exists, and remove the group
/// themselves afterwards.
pub fn remove_quota_group(pool: impl AsFd, subvolume: u64) -> io::Result<()> {
    let group = QuotaGroup { create: 0, id: subvolume };
    // SAFETY: this operation reads one `struct btrfs_ioctl_qgroup_create_args`.
    unsafe { ioctl::ioctl(pool, Setter::<CHANGE_QUOTA_GROUP, QuotaGroup>::new(group)) }.map_err(io::Error::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn structures_have_the_size_that_the_kernel_expects() {
        assert_eq!([size_of::<VolumeArgs>(), size_of::<SnapshotArgs>(), size_of::<SearchArgs>()], [4096; 3]);
        assert_eq!(
            (size_of::<SubvolumeInfoArgs>(), size_of::<ReceivedArgs>(), size_of::<QuotaLimit>()),
            (504, 200, 48)
        );
        assert_eq!((SEARCH, GET_SUBVOLUME_INFO, SET_RECEIVED), (0xD000_9411, 0x81F8_943C, 0xC0C8_9425));
    }

    #[test]
    fn search_results_are_parsed() {
        let item = |offset: u64, content: &[u8]| {
            let length = u32::try_from(content.len()).unwrap();
            // The kind, 156, is not read by the parser.
            let head = [&[0; 16][..], &offset.to_le_bytes(), &156u32.to_le_bytes(), &length.to_le_bytes()];
            [&head.concat(), content].concat()
        };
        let found = [item(257, b"first"), item(300, b"")].concat();
        let expect = [(257, &b"first"[..]), (300, &b""[..])];
        let expect = expect.map(|(offset, content)| Item { offset, content: content.to_vec() });
        assert_eq!(read_items(&found, 2), expect);
        assert_eq!(read_items(&found, 1), expect[..1]);
        let first = SEARCH_HEADER_BYTES + b"first".len();
        assert_eq!((read_items(&found[..first - 1], 2).len(), read_items(&found[..first], 2).len()), (0, 1), "cut off");
    }
}
