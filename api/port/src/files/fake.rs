//! In-memory files for tests. Symbolic links are not followed; the entries of a directory are found by their paths. All
//! calls use the same files: their `Tree` argument, which selects an instance, volume or snapshot, is ignored.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;

use crate::files::{
    FileAttributes, FileEntry, FileError, FileKind, Files, OpenDir, OpenFile, OpenOptions, SetAttributes, Tree,
};

#[derive(Debug, Clone)]
struct Entry {
    attributes: FileAttributes,
    content: Vec<u8>,
}

type Entries = Arc<Mutex<BTreeMap<PathBuf, Entry>>>;

#[derive(Debug)]
pub struct MemoryFiles(Entries);

fn new_entry(kind: FileKind, mode: u32, content: &[u8]) -> Entry {
    let size = content.len() as u64;
    let attributes =
        FileAttributes { kind, mode, uid: 0, gid: 0, size, link_count: 1, modified_at_secs: 1_700_000_000 };
    Entry { attributes, content: content.to_vec() }
}

impl Default for MemoryFiles {
    fn default() -> Self {
        let root = (PathBuf::from("/"), new_entry(FileKind::Dir, 0o755, b""));
        MemoryFiles(Arc::new(Mutex::new(BTreeMap::from([root]))))
    }
}

fn entry_at<'a>(tree: &'a mut BTreeMap<PathBuf, Entry>, path: &Path) -> Result<&'a mut Entry, FileError> {
    tree.get_mut(&Path::new("/").join(path)).ok_or(FileError::NotFound)
}

fn apply_attributes(entry: &mut Entry, changes: SetAttributes) {
    if let Some(size) = changes.size {
        // Limit the size to 1 MiB, because tests of hostile input request huge sizes.
        entry.content.resize(usize::try_from(size).unwrap_or(usize::MAX).min(1 << 20), 0);
        entry.attributes.size = entry.content.len() as u64;
    }
    let attributes = &mut entry.attributes;
    attributes.uid = changes.uid.unwrap_or(attributes.uid);
    attributes.gid = changes.gid.unwrap_or(attributes.gid);
    attributes.mode = changes.mode.unwrap_or(attributes.mode);
    attributes.modified_at_secs =
        changes.access_and_modify_times.map_or(attributes.modified_at_secs, |(_, modified)| modified);
}

impl MemoryFiles {
    pub fn content(&self, path: &str) -> Option<Vec<u8>> {
        self.0.lock().get(Path::new(path)).map(|entry| entry.content.clone())
    }

    fn add(&self, path: &Path, entry: Entry) -> Result<(), FileError> {
        let mut tree = self.0.lock();
        let path = Path::new("/").join(path);
        let parent = path.parent().ok_or(FileError::Exists)?;
        if entry_at(&mut tree, parent)?.attributes.kind != FileKind::Dir {
            return Err(FileError::NotDir);
        }
        if tree.contains_key(&path) {
            return Err(FileError::Exists);
        }
        tree.insert(path, entry);
        Ok(())
    }

    fn children(&self, path: &Path) -> Vec<FileEntry> {
        let path = Path::new("/").join(path);
        let tree = self.0.lock();
        let as_child = |(name, entry): (&PathBuf, &Entry)| {
            if name.parent() != Some(&path) {
                return None;
            }
            let name = name.file_name()?.to_owned();
            Some(FileEntry { name, attributes: entry.attributes.clone() })
        };
        tree.iter().filter_map(as_child).collect()
    }
}

struct MemoryFile {
    entries: Entries,
    path: PathBuf,
    appends: bool,
}

#[async_trait]
impl OpenFile for MemoryFile {
    async fn read_at(&self, offset: u64, length: usize) -> Result<Bytes, FileError> {
        let mut tree = self.entries.lock();
        let content = &entry_at(&mut tree, &self.path)?.content;
        let start = usize::try_from(offset).unwrap_or(usize::MAX).min(content.len());
        let end = start.saturating_add(length).min(content.len());
        Ok(Bytes::copy_from_slice(&content[start..end]))
    }

    async fn write_at(&self, offset: u64, bytes: Bytes) -> Result<(), FileError> {
        let mut tree = self.entries.lock();
        let entry = entry_at(&mut tree, &self.path)?;
        let start = if self.appends { entry.content.len() } else { usize::try_from(offset).unwrap_or(usize::MAX) };
        // Files are limited to 64 MiB. The `None` in `NoSpace` says that no storage pool is named.
        let end = start.checked_add(bytes.len()).filter(|end| *end < 64 << 20).ok_or(FileError::NoSpace(None))?;
        entry.content.resize(entry.content.len().max(end), 0);
        entry.content[start..end].copy_from_slice(&bytes);
        entry.attributes.size = entry.content.len() as u64;
        Ok(())
    }

    async fn attributes(&self) -> Result<FileAttributes, FileError> {
        Ok(entry_at(&mut self.entries.lock(), &self.path)?.attributes.clone())
    }

    async fn set_attributes(&self, changes: SetAttributes) -> Result<(), FileError> {
        apply_attributes(entry_at(&mut self.entries.lock(), &self.path)?, changes);
        Ok(())
    }

    async fn sync(&self) -> Result<(), FileError> {
        Ok(())
    }
}

/// The entries of a directory that have not been returned yet.
struct MemoryDir(Vec<FileEntry>);

#[async_trait]
impl OpenDir for MemoryDir {
    async fn next(&mut self, count: usize) -> Result<Vec<FileEntry>, FileError> {
        let remaining_entries = self.0.split_off(count.min(self.0.len()));
        Ok(std::mem::replace(&mut self.0, remaining_entries))
    }
}

#[async_trait]
impl Files for MemoryFiles {
    async fn stat(&self, _: Tree, path: &Path, _follow: bool) -> Result<FileAttributes, FileError> {
        Ok(entry_at(&mut self.0.lock(), path)?.attributes.clone())
    }

    async fn set_attributes(&self, _: Tree, path: &Path, changes: SetAttributes) -> Result<(), FileError> {
        apply_attributes(entry_at(&mut self.0.lock(), path)?, changes);
        Ok(())
    }

    async fn open(&self, _: Tree, path: &Path, options: OpenOptions) -> Result<Arc<dyn OpenFile>, FileError> {
        if let Some(mode) = options.create_mode {
            match self.add(path, new_entry(FileKind::File, mode, b"")) {
                Err(FileError::Exists) if !options.exclusive => {}
                other => other?,
            }
        }
        let mut tree = self.0.lock();
        let entry = entry_at(&mut tree, path)?;
        match entry.attributes.kind {
            FileKind::File if options.truncate => {
                apply_attributes(entry, SetAttributes { size: Some(0), ..Default::default() })
            }
            FileKind::File => {}
            FileKind::Dir => return Err(FileError::IsDir),
            _ => return Err(FileError::Invalid("no regular file".into())),
        }
        Ok(Arc::new(MemoryFile { entries: self.0.clone(), path: path.to_owned(), appends: options.append }))
    }

    async fn open_dir(&self, _: Tree, path: &Path) -> Result<Box<dyn OpenDir>, FileError> {
        entry_at(&mut self.0.lock(), path)?;
        Ok(Box::new(MemoryDir(self.children(path))))
    }

    async fn mkdir(&self, _: Tree, path: &Path, mode: u32) -> Result<(), FileError> {
        self.add(path, new_entry(FileKind::Dir, mode, b""))
    }

    async fn remove_file(&self, _: Tree, path: &Path) -> Result<(), FileError> {
        let path = Path::new("/").join(path);
        let mut tree = self.0.lock();
        if entry_at(&mut tree, &path)?.attributes.kind == FileKind::Dir {
            return Err(FileError::IsDir);
        }
        tree.remove(&path);
        Ok(())
    }

    async fn remove_dir(&self, _: Tree, path: &Path) -> Result<(), FileError> {
        if !self.children(path).is_empty() {
            return Err(FileError::NotEmpty);
        }
        self.0.lock().remove(&Path::new("/").join(path)).map(drop).ok_or(FileError::NotFound)
    }

    async fn rename(&self, _: Tree, from: &Path, to: &Path, replace: bool) -> Result<(), FileError> {
        let mut tree = self.0.lock();
        if !replace && entry_at(&mut tree, to).is_ok() {
            return Err(FileError::Exists);
        }
        let entry = entry_at(&mut tree, from)?.clone();
        tree.remove(&Path::new("/").join(from));
        tree.insert(Path::new("/").join(to), entry);
        Ok(())
    }

    async fn symlink(&self, _: Tree, target: &Path, path: &Path) -> Result<(), FileError> {
        self.add(path, new_entry(FileKind::Symlink, 0o777, target.as_os_str().as_encoded_bytes()))
    }

    async fn hard_link(&self, _: Tree, existing_path: &Path, path: &Path) -> Result<(), FileError> {
        let entry = entry_at(&mut self.0.lock(), existing_path)?.clone();
        self.add(path, entry)
    }

    async fn readlink(&self, _: Tree, path: &Path) -> Result<PathBuf, FileError> {
        let mut tree = self.0.lock();
        let entry = entry_at(&mut tree, path)?;
        match entry.attributes.kind {
            FileKind::Symlink => Ok(String::from_utf8_lossy(&entry.content).into_owned().into()),
            _ => Err(FileError::Invalid("no link".into())),
        }
    }
}
