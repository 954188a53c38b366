//! Determines where a Btrfs pool keeps its data: at the configured path, or in a loop file that Basalt creates.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, FileTypeExt};
use std::path::{Component, Path, PathBuf};

use basalt_model::{PoolName, keys};
use basalt_runtime::{block_in_place, fs};

use crate::{Error, StorageHost, filesystem, loop_file};

/// Minimum size of a pool in bytes. A Btrfs file system needs about 110 MiB.
const MIN_SIZE: u64 = 128 << 20;

/// Storage of a pool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Source {
    /// A sparse file. `is_default_path` says that the user has configured no path, so Basalt may remove the file.
    File { path: PathBuf, size: Option<u64>, is_default_path: bool },
    /// A whole disk or partition, which may be missing.
    Device(PathBuf),
    /// A directory on a btrfs that the operator has mounted.
    Directory(PathBuf),
}

impl Source {
    pub(super) fn path(&self) -> &Path {
        match self {
            Source::File { path, .. } | Source::Device(path) | Source::Directory(path) => path,
        }
    }
}

/// Determines the pool's source from its configuration and from the type of the configured path.
pub(super) fn read(host: &StorageHost, pool: &PoolName, config: &BTreeMap<String, String>) -> Result<Source, Error> {
    let invalid_error = |reason: String| Error::invalid(format!("pool {pool}"), reason);
    let size = loop_file::configured_size(pool, config)?;
    if size.is_some_and(|size| size < MIN_SIZE) {
        return Err(invalid_error(format!("size must be at least {} MiB for btrfs", MIN_SIZE >> 20)));
    }
    let Some(source) = keys::pool::SOURCE.text(config) else {
        return Ok(Source::File {
            path: host.state_dir.join("disks").join(format!("{pool}.btrfs")),
            size,
            is_default_path: true,
        });
    };
    let path = PathBuf::from(source);
    let is_plain = path.is_absolute() && path.components().all(|part| part != Component::ParentDir);
    let parent = if is_plain { path.parent() } else { None };
    let Some(parent) = parent else {
        return Err(invalid_error(format!(
            "source {source:?} is not an absolute path to a directory, a device or a file"
        )));
    };
    let is_btrfs = |directory: &Path| filesystem::is_btrfs(directory).unwrap_or(false);
    match fs::metadata(&path) {
        Ok(metadata) if metadata.is_dir() && is_btrfs(&path) => Ok(Source::Directory(path)),
        Ok(metadata) if metadata.is_dir() => {
            Err(invalid_error(format!("the directory {source} is not on btrfs: is its disk mounted?")))
        }
        Ok(metadata) if metadata.file_type().is_block_device() => Ok(Source::Device(path)),
        Ok(metadata) if metadata.is_file() => Ok(Source::File { path, size, is_default_path: false }),
        Ok(_) => Err(invalid_error(format!("source {source} is neither a directory nor a device nor a file"))),
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(Error::io(source, "look for source", error)),
        Err(_) if path.starts_with("/dev") => Ok(Source::Device(path)),
        // The path does not exist yet. If it lies on Btrfs, it becomes a directory: a loop file would only be slower.
        Err(_) if size.is_none() && is_btrfs(parent) => Ok(Source::Directory(path)),
        Err(_) => Ok(Source::File { path, size, is_default_path: false }),
    }
}

/// Returns the pools that have a Btrfs file system in a loop file at the default path, `disks/POOL.btrfs` in the state
/// directory.
pub(crate) fn pools_in_default_files(state_dir: &Path) -> io::Result<Vec<PoolName>> {
    let mut files = loop_file::list_files(state_dir, "btrfs")?;
    files.retain(|(_, path)| Content::detect(path).is_ok_and(|content| content == Content::Btrfs));
    Ok(files.into_iter().map(|(pool, _)| pool).collect())
}

/// What a file or device holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Content {
    /// The path does not exist, or is an empty file.
    Nothing,
    Btrfs,
    /// Anything else, even if that is only zeros.
    Other,
}

impl Content {
    /// Checks for the magic number of Btrfs, which `mkfs.btrfs` writes last.
    pub(super) fn detect(path: &Path) -> io::Result<Self> {
        block_in_place(|| {
            const MAGIC: &[u8; 8] = b"_BHRfS_M";
            let file = match File::open(path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Content::Nothing),
                result => result?,
            };
            let metadata = file.metadata()?;
            if metadata.is_file() && metadata.len() == 0 {
                return Ok(Content::Nothing);
            }
            let mut magic = [0; MAGIC.len()];
            // The magic number is 64 bytes into the superblock, which is at 64 KiB.
            match file.read_exact_at(&mut magic, (64 << 10) + 64) {
                Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => Err(error),
                Ok(()) if magic == *MAGIC => Ok(Content::Btrfs),
                Ok(()) | Err(_) => Ok(Content::Other),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use basalt_model::MemberName;
    use basalt_runtime::ScriptedRunner;

    use super::*;

    fn source(pairs: &[(&str, &str)]) -> Result<Source, Error> {
        let host = StorageHost {
            state_dir: "/s".into(),
            runner: Arc::new(ScriptedRunner::new()),
            member_name: MemberName::new("n1").unwrap(),
            layer_switcher: None,
        };
        let config = pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        read(&host, &PoolName::new("fast").unwrap(), &config)
    }

    #[test]
    fn sources() {
        let own = |size| Source::File { path: "/s/disks/fast.btrfs".into(), size, is_default_path: true };
        assert_eq!(source(&[]).unwrap(), own(None));
        assert_eq!(source(&[("size", "2GiB"), ("source", "")]).unwrap(), own(Some(2 << 30)));
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("disk");
        std::fs::write(&file, "").unwrap();
        let given = Source::File { path: file.clone(), size: Some(1 << 30), is_default_path: false };
        assert_eq!(source(&[("size", "1GiB"), ("source", file.to_str().unwrap())]).unwrap(), given);
        assert_eq!(source(&[("source", "/dev/no-such")]).unwrap(), Source::Device("/dev/no-such".into()), "it is away");
        for (bad, says) in [
            (("source", "/proc"), "is not on btrfs"),
            (("source", "/dev/null"), "neither a directory nor a device nor a file"),
            (("source", "/"), "not an absolute path"),
            (("source", "../x"), "not an absolute path"),
            (("source", "/dev/../etc"), "not an absolute path"),
            (("size", "64MiB"), "at least 128 MiB"),
            (("size", "5 elephants"), "is not a size"),
        ] {
            let error = source(&[bad]).unwrap_err().to_string();
            assert!(error.contains(says), "{bad:?}: {error}");
        }
    }

    #[test]
    fn contents() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("disk");
        let of = || Content::detect(&path).unwrap();
        assert_eq!(of(), Content::Nothing);
        let disk = File::create(&path).unwrap();
        assert_eq!(of(), Content::Nothing);
        disk.set_len(1 << 10).unwrap();
        assert_eq!(of(), Content::Other);
        disk.set_len(1 << 20).unwrap();
        assert_eq!(of(), Content::Other);
        disk.write_all_at(b"_BHRfS_M", 65_600).unwrap();
        assert_eq!(of(), Content::Btrfs);
    }
}
