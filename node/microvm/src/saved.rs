//! The files of saved memory, in the directory for a VM's state.
//!
//! ```text
//!   micro.memory   written by the monitor: sparse and uncompressed, so that the next monitor can map it
//!   micro.json     the Header. Written last and deleted first: without it, there is no saved memory
//! ```
//! Neither file is modified once it is complete. A resumed guest keeps the memory file mapped until it stops, even
//! after the file has been deleted.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::{Arc, Weak};

use basalt_model::InstanceId;
use basalt_runtime::fs::{ignore_missing, replace_file, temporary_path};
use basalt_vmm::protocol::Processor;
use parking_lot::Mutex;
use rustix::fs::{MemfdFlags, SealFlags, SeekFrom, fcntl_add_seals, memfd_create, seek};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::hardware::Hardware;

const MEMORY_FILE: &str = "micro.memory";
const HEADER_FILE: &str = "micro.json";
/// Bytes that are copied at a time.
const COPY_BLOCK_BYTES: usize = 64 << 10;

/// What another monitor must know about a VM to resume it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Description {
    /// The name of the engine, which distinguishes this description from one of a VM that runs in QEMU.
    pub(crate) engine: String,
    /// The instance whose identity (such as the host name and machine id) the guest has. `None` for the guest of a
    /// copied instance that has not received its own identity yet.
    #[serde(rename = "identity")]
    pub(crate) identity_instance_id: Option<InstanceId>,
    pub(crate) processor: Processor,
    pub(crate) hardware: Hardware,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Header {
    /// The id by which the agent refers to the saved memory. A later save with other content may have the same id.
    pub(crate) name: Uuid,
    /// Identifies the content: equal only for copies of the same file.
    #[serde(rename = "content")]
    pub(crate) content_id: Uuid,
    #[serde(rename = "machine")]
    pub(crate) vm_description: Description,
}

pub(crate) fn read_header(directory: &Path) -> io::Result<Option<Header>> {
    match std::fs::read(directory.join(HEADER_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => Ok(Some(serde_json::from_slice(&result?)?)),
    }
}

/// Creates an empty memory file, and deletes any previously saved memory.
pub(crate) fn create_memory_file(directory: &Path) -> io::Result<File> {
    remove(directory)?;
    File::options().write(true).create_new(true).mode(0o600).open(directory.join(MEMORY_FILE))
}

/// Marks the saved memory as valid. The memory file must already be synced.
pub(crate) fn commit(directory: &Path, header: &Header) -> io::Result<()> {
    replace_file(&directory.join(HEADER_FILE), &serde_json::to_vec(header)?, 0o600)
}

/// Deletes the saved memory, complete or not.
pub(crate) fn remove(directory: &Path) -> io::Result<()> {
    // Sync the removal of the header. The saved memory must not become valid again after a power failure, because it
    // no longer matches the guest's disk once the guest has run.
    ignore_missing(std::fs::remove_file(directory.join(HEADER_FILE)).and_then(|()| File::open(directory)?.sync_all()))?;
    ignore_missing(std::fs::remove_file(temporary_path(&directory.join(HEADER_FILE))))?;
    ignore_missing(std::fs::remove_file(directory.join(MEMORY_FILE)))
}

pub(crate) fn open(directory: &Path) -> io::Result<File> {
    File::open(directory.join(MEMORY_FILE))
}

/// The memory that copies of one saved VM share, by [`Header::content_id`].
///
/// Each copy has its own memory file, and the host would cache the same content once per file. So all copies map one
/// sealed memfd instead. They cannot all map the file of one copy, because that would prevent the deletion of that
/// copy's volume.
#[derive(Debug, Default)]
pub(crate) struct SharedMemoryFiles(Mutex<BTreeMap<Uuid, Weak<File>>>);

impl SharedMemoryFiles {
    /// Returns a sealed memfd with the memory that is saved in `directory`. Calls with the same `content_id` return the
    /// same memfd for as long as a caller still holds it. Does blocking I/O.
    pub(crate) fn open(&self, directory: &Path, content_id: Uuid) -> io::Result<Arc<File>> {
        let mut files = self.0.lock();
        files.retain(|_, file| file.strong_count() > 0);
        if let Some(file) = files.get(&content_id).and_then(Weak::upgrade) {
            return Ok(file);
        }
        let file = Arc::new(copy_to_sealed_memfd(&open(directory)?)?);
        files.insert(content_id, Arc::downgrade(&file));
        Ok(file)
    }
}

/// Copies a file into a new sealed memfd. Holes and blocks of zeros are skipped, so that they take no memory.
fn copy_to_sealed_memfd(source: &File) -> io::Result<File> {
    let memfd = File::from(memfd_create("saved memory", MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING)?);
    memfd.set_len(source.metadata()?.len())?;
    let mut block = vec![0; COPY_BLOCK_BYTES];
    let zeros = vec![0; COPY_BLOCK_BYTES];
    let mut offset = 0;
    loop {
        offset = match seek(source, SeekFrom::Data(offset)) {
            Err(Errno::NXIO) => break,
            result => result?,
        };
        let count = source.read_at(&mut block, offset)?;
        if count == 0 {
            break;
        }
        if block[..count] != zeros[..count] {
            memfd.write_all_at(&block[..count], offset)?;
        }
        offset += count as u64;
    }
    // One guest must not change what the others read.
    fcntl_add_seals(&memfd, SealFlags::SEAL | SealFlags::SHRINK | SealFlags::GROW | SealFlags::WRITE)?;
    Ok(memfd)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn copies_share_one_file_that_none_can_change() {
        let directory = tempfile::tempdir().unwrap();
        let file = create_memory_file(directory.path()).unwrap();
        file.write_all_at(&vec![0; 1 << 20], 0).unwrap();
        file.write_all_at(b"state", 8 << 20).unwrap();
        assert!(read_header(directory.path()).unwrap().is_none(), "it is not complete");
        let shared = SharedMemoryFiles::default();
        let content = Uuid::new_v4();
        let first = shared.open(directory.path(), content).unwrap();
        assert!(Arc::ptr_eq(&first, &shared.open(directory.path(), content).unwrap()));
        assert!(!Arc::ptr_eq(&first, &shared.open(directory.path(), Uuid::new_v4()).unwrap()));
        let mut state = [0; 5];
        first.read_exact_at(&mut state, 8 << 20).unwrap();
        assert_eq!(&state, b"state");
        assert!(first.metadata().unwrap().blocks() * 512 <= 2 << 20);
        assert!(first.write_all_at(b"x", 0).is_err() && first.set_len(0).is_err());
        remove(directory.path()).unwrap();
        drop(first);
        assert!(shared.open(directory.path(), content).is_err(), "nobody holds it any more");
    }
}
