//! Creates, lists and enlarges loop files: sparse files that each hold the file system of a pool.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use basalt_model::{PoolName, keys};
use basalt_runtime::{block_in_place, spawn_blocking};

use crate::image::reserve;
use crate::{Error, filesystem};

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

/// The configured size of a pool's loop file, in bytes.
pub(crate) fn configured_size(pool: &PoolName, config: &BTreeMap<String, String>) -> Result<Option<u64>, Error> {
    let size = keys::pool::SIZE.of(config).filter(|size| *size > 0);
    match (keys::pool::SIZE.text(config), size) {
        (Some(text), None) => Err(Error::invalid(format!("pool {pool}"), format!("size {text:?} is not a size"))),
        (Some(_) | None, size) => Ok(size),
    }
}

/// The pools that have a loop file with this extension in a state directory, each with the path of its file.
pub(crate) fn list_files(state_dir: &Path, extension_name: &str) -> io::Result<Vec<(PoolName, PathBuf)>> {
    let files = match std::fs::read_dir(state_dir.join("disks")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other?,
    };
    let paths: Vec<PathBuf> = files.map(|file| Ok(file?.path())).collect::<io::Result<_>>()?;
    let parse_pool_file = |path: PathBuf| {
        if path.extension()? != extension_name {
            return None;
        }
        let name = path.file_stem()?;
        Some((PoolName::new(name.to_str()?).ok()?, path))
    };
    Ok(paths.into_iter().filter_map(parse_pool_file).collect())
}

/// Returns the pools whose loop files have holes, if filling all holes would use the reserve of their disk. The files
/// of ZFS pools have the extension `img`, and those of Btrfs pools `btrfs`. Does blocking I/O.
pub fn overcommitted_pools(state_dir: &Path) -> io::Result<Vec<PoolName>> {
    let mut pools = Vec::new();
    let mut unallocated_bytes = 0_u64;
    for (pool, path) in [list_files(state_dir, "img")?, list_files(state_dir, "btrfs")?].concat() {
        let metadata = std::fs::metadata(path)?;
        // `st_blocks` counts units of 512 bytes.
        let hole_bytes = metadata.len().saturating_sub(metadata.blocks().saturating_mul(512));
        unallocated_bytes = unallocated_bytes.saturating_add(hole_bytes);
        pools.extend((hole_bytes > 0).then_some(pool));
    }
    let has_enough_space =
        pools.is_empty() || unallocated_bytes <= reserve::bytes_above_reserve_blocking(&state_dir.join("disks"))?;
    Ok(if has_enough_space { Vec::new() } else { pools })
}

/// Creates a sparse file of this size, or of the default size. An existing file is truncated.
pub(crate) fn create(path: &Path, size: Option<u64>) -> io::Result<()> {
    block_in_place(|| {
        let directory = path.parent().unwrap_or(path);
        let size = match size {
            Some(size) => size,
            None => default_size(filesystem::free_bytes(directory)?, reserve::bytes_above_reserve_blocking(directory)?),
        };
        let file = File::options().create(true).truncate(true).write(true).mode(0o600).open(path)?;
        file.set_len(size)?;
        file.sync_all()
    })
}

/// Enlarges the file of a pool that is in use. Refuses to shrink it, which would cut off the end of its file system.
pub(crate) async fn grow(pool: &str, path: &Path, size: u64) -> Result<(), Error> {
    let resize_error = |error: io::Error| match error.kind() {
        io::ErrorKind::FileTooLarge | io::ErrorKind::InvalidInput => {
            Error::invalid(pool, "size exceeds the maximum file size on the disk that holds the pool")
        }
        _ => Error::io(pool, "enlarge file", error),
    };
    let file = block_in_place(|| File::options().write(true).open(path)).map_err(resize_error)?;
    let length = block_in_place(|| file.metadata()).map_err(resize_error)?.len();
    if size < length {
        let reason =
            format!("size must be at least {}MiB, its current size: a pool can only grow", length.div_ceil(MIB));
        return Err(Error::invalid(pool, reason));
    }
    block_in_place(|| file.set_len(size)).map_err(resize_error)?;
    // Make the new length durable before the file system grows, so that a crash cannot leave it larger than its file.
    spawn_blocking("sync loop file", move || file.sync_all()).await?.map_err(resize_error)
}

/// The error of a pool that has no loop file, or one that its driver cannot enlarge.
pub(crate) fn cannot_grow_error(pool: &str) -> Error {
    Error::unsupported(pool, "basaltd cannot enlarge the storage that it was made on: use the tools of the host")
}

/// Returns a fifth of the free space, between 5 and 30 GiB. A full pool must not fill its disk, so the result is capped
/// at `spare_bytes`, the free space outside the reserve. It is at least 128 MiB, so that a file system fits.
fn default_size(free_bytes: u64, spare_bytes: u64) -> u64 {
    (free_bytes / 5).clamp(5 * GIB, 30 * GIB).min(spare_bytes / MIB * MIB).max(128 * MIB)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_sizes() {
        for (free, size) in
            [(GIB, 128 * MIB), (4 * GIB, 3 * GIB), (7 * GIB, 5 * GIB), (50 * GIB, 10 * GIB), (1000 * GIB, 30 * GIB)]
        {
            assert_eq!(default_size(free, free - GIB), size);
        }
    }

    #[test]
    fn a_file_is_sparse_and_emptied() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("disk");
        std::fs::write(&path, "left by an earlier attempt").unwrap();
        create(&path, Some(GIB)).unwrap();
        let found = std::fs::metadata(&path).unwrap();
        assert_eq!((found.len(), found.blocks()), (GIB, 0));
    }

    #[test]
    fn files_overcommit_their_disk_together() {
        let dir = tempfile::tempdir().unwrap();
        let disks = dir.path().join("disks");
        let pools = || overcommitted_pools(dir.path()).unwrap().len();
        assert_eq!(pools(), 0);
        std::fs::create_dir(&disks).unwrap();
        let size = reserve::bytes_above_reserve_blocking(&disks).unwrap() / 3 * 2;
        for (file, overcommitted) in [("a.img", 0), ("b.btrfs", 2)] {
            create(&disks.join(file), Some(size)).unwrap();
            assert_eq!(pools(), overcommitted);
        }
    }

    #[tokio::test]
    async fn a_file_only_grows() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("disk");
        create(&path, Some(GIB)).unwrap();
        for _ in 0..2 {
            grow("pool fast", &path, 2 * GIB).await.unwrap();
        }
        for (size, expected_text) in [(GIB, "at least 2048MiB"), (u64::MAX, "exceeds the maximum file size")] {
            let refused = grow("pool fast", &path, size).await.unwrap_err().to_string();
            assert!(refused.contains(expected_text), "{refused}");
        }
        assert_eq!(std::fs::metadata(&path).unwrap().len(), 2 * GIB);
        assert!(grow("pool fast", &dir.path().join("none"), GIB).await.is_err(), "it is not made");
    }
}
