//! A file with a large hole, which no step may read, send or store.

use std::fs::File;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use basalt_model::pool::PoolKind;
use basalt_storage::{Content, TreeView};
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

use super::tree::Contents;

/// Bytes of data at each end.
const END: u64 = 1 << 20;
pub(super) const LARGE: u64 = 4 << 30;
/// What a copy may hold beyond its original on zfs-fuse, which cannot punch holes: the former data.
pub(super) const NEVER_FREED: u64 = 2 * END;

/// Before Linux 6.18, Btrfs sends a changed hole as zeros, and zfs-fuse never reports one. Then only the space that it
/// takes is checked.
pub(super) fn size(kind: PoolKind) -> u64 {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
    let version: Vec<u32> = release.split('.').take(2).map(|number| number.parse().unwrap()).collect();
    if kind == PoolKind::Zfs || (kind == PoolKind::Btrfs && version < vec![6, 18]) { 32 << 20 } else { LARGE }
}

/// Bytes that this process has read so far, from files and from pipes.
pub(super) fn bytes_read() -> u64 {
    let counters = std::fs::read_to_string("/proc/self/io").unwrap();
    counters.lines().find_map(|line| line.strip_prefix("rchar: ")).unwrap().parse().unwrap()
}

pub(super) fn path(view: &TreeView, content: Content) -> PathBuf {
    if content == Content::Files { view.root().join("sparse") } else { view.volume_directory().join("root.img") }
}

/// Writes both ends; then punches a hole in the first block; then trims nearly all, like a VM's `fstrim`.
pub(super) fn edit(path: &Path, size: u64, state: usize) {
    let file = File::options().create(true).truncate(false).read(true).write(true).open(path).unwrap();
    match state {
        0 => [0, size - END].into_iter().for_each(|at| file.write_all_at(&vec![7; END as usize], at).unwrap()),
        1 => punch(&file, 0, 4096),
        _ => punch(&file, 8192, size - 16384),
    }
    file.sync_all().unwrap();
}

fn punch(file: &File, at: u64, length: u64) {
    match fallocate(file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, at, length) {
        Err(Errno::OPNOTSUPP) => {}
        punched => return punched.unwrap(),
    }
    // On zfs-fuse, only truncation frees space.
    let size = file.metadata().unwrap().len();
    let mut rest = vec![0; (size - at - length) as usize];
    file.read_exact_at(&mut rest, at + length).unwrap();
    file.set_len(at).and_then(|()| file.set_len(size)).unwrap();
    for (offset, page) in (at + length..).step_by(4096).zip(rest.chunks(4096)).filter(|(_, page)| *page != [0; 4096]) {
        file.write_all_at(page, offset).unwrap();
    }
}

pub(super) fn contents(path: &Path) -> Contents {
    let file = File::open(path).unwrap();
    let found = file.metadata().unwrap();
    let mut data = vec![0; END as usize];
    assert!(found.blocks() > 1, "the space of {} is not reported yet", path.display());
    let sums = [0, found.len() - END].map(|at| {
        file.read_exact_at(&mut data, at).unwrap();
        crc32fast::hash(&data)
    });
    [(PathBuf::new(), (format!("{} bytes, {sums:x?}", found.len()), found.blocks() * 512))].into()
}
