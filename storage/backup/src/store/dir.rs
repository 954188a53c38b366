//! An object store for backups that keeps each object as a file in a directory of this host.

use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use basalt_runtime::spawn_blocking;
use basalt_storage::Error;
use basalt_storage::confined::Tree;
use bytes::Bytes;

use super::{ERROR_SUBJECT, MAX_OBJECT_SIZE, ObjectStore};

/// Only the agent needs access to the files.
const DIRECTORY_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;

/// An object store in an existing directory. Symbolic links in it cannot lead to files outside of it.
#[derive(Debug, Clone)]
pub struct Directory {
    path: PathBuf,
}

impl Directory {
    /// The directory is opened again by each call, because its disk may be unmounted and mounted at any time.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Directory { path: path.into() }
    }

    /// Runs `work` on a blocking thread, with the opened directory and the relative path `name`. `step` names the
    /// action in error messages.
    async fn run_blocking<T: Send + 'static>(
        &self,
        step: &'static str,
        name: &str,
        work: impl FnOnce(&Tree, &Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let path = self.path.clone();
        let name = PathBuf::from(name);
        let error_context = path.display().to_string();
        let object = name.display().to_string();
        // The flag in the error says whether the store's directory itself could not be opened.
        let task = spawn_blocking(step, move || {
            let tree = Tree::open(&path).map_err(|error| (true, error))?;
            work(&tree, &name).map_err(|error| (false, error))
        });
        task.await?.map_err(|(is_open_error, error)| match error.kind() {
            ErrorKind::NotFound if is_open_error => {
                Error::invalid(ERROR_SUBJECT, format!("there is no directory {error_context}"))
            }
            ErrorKind::NotFound => Error::not_found(object),
            _ => Error::io(error_context, step, error),
        })
    }
}

/// Creates the parent directories of an object. Each is made durable before anything is put into it.
fn make_parents(tree: &Tree, name: &Path) -> io::Result<()> {
    let ancestors: Vec<&Path> = name.ancestors().skip(1).filter(|ancestor| !ancestor.as_os_str().is_empty()).collect();
    for directory in ancestors.into_iter().rev() {
        match tree.mkdir(directory, DIRECTORY_MODE) {
            Ok(()) => sync(tree, directory)?,
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Makes the directory entry of `name` durable, by syncing its parent directory.
fn sync(tree: &Tree, name: &Path) -> io::Result<()> {
    match name.parent().filter(|parent| !parent.as_os_str().is_empty()) {
        Some(parent) => tree.subtree(parent)?.sync(),
        None => tree.sync(),
    }
}

/// Treats a missing file or directory as success.
fn default_if_missing<T: Default>(result: io::Result<T>) -> io::Result<T> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(T::default()),
        result => result,
    }
}

#[async_trait]
impl ObjectStore for Directory {
    async fn put(&self, name: &str, object: Bytes) -> Result<(), Error> {
        self.run_blocking("store backup", name, move |tree, name| {
            make_parents(tree, name)?;
            tree.replace(name, &object, FILE_MODE)?;
            sync(tree, name)
        })
        .await
    }

    async fn get(&self, name: &str) -> Result<Bytes, Error> {
        self.run_blocking("read backup", name, |tree, name| {
            let file = tree.open_file(name)?;
            let mut object = Vec::with_capacity(file.metadata()?.len().min(MAX_OBJECT_SIZE as u64) as usize);
            file.take(MAX_OBJECT_SIZE as u64 + 1).read_to_end(&mut object)?;
            if object.len() > MAX_OBJECT_SIZE {
                Err(io::Error::new(ErrorKind::InvalidData, "an object is too large"))
            } else {
                Ok(Bytes::from(object))
            }
        })
        .await
    }

    async fn list(&self, directory: &str) -> Result<Vec<String>, Error> {
        self.run_blocking("list backups", directory, |tree, directory| {
            let entries = default_if_missing(tree.read_dir(directory))?;
            let names = entries.into_iter().filter_map(|entry| entry.name.into_string().ok());
            // Names that begin with a dot are temporary files.
            Ok(names.filter(|name| !name.starts_with('.')).collect())
        })
        .await
    }

    async fn remove(&self, name: &str) -> Result<(), Error> {
        self.run_blocking("remove backup", name, |tree, name| {
            default_if_missing(tree.remove(name).and_then(|()| sync(tree, name)))
        })
        .await
    }

    async fn clear(&self, directory: &str) -> Result<(), Error> {
        self.run_blocking("remove backup", directory, |tree, directory| default_if_missing(tree.remove_all(directory)))
            .await
    }
}
