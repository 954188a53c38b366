//! Manages a dir pool's `tmp` directory. Volumes, snapshots and images are created there and then renamed into place.
//! They are moved back there before they are removed, so an incomplete directory is never visible under its real name.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;

use super::{DirStore, DirStoreInner, make_directory};
use crate::Error;

/// A directory in `tmp` that exists as long as this value. Dropping the value only queues the directory for removal:
/// the next call to the store that measures the pool or needs space removes it.
#[derive(Debug)]
pub(crate) struct TempDirectory {
    pub(crate) path: PathBuf,
    removal_queue: UnusedDirectories,
}

/// Paths of the dropped `TempDirectory` values that await removal.
#[derive(Debug, Clone, Default)]
pub(super) struct UnusedDirectories(Arc<Mutex<Vec<PathBuf>>>);

impl Drop for TempDirectory {
    fn drop(&mut self) {
        self.removal_queue.0.lock().push(std::mem::take(&mut self.path));
    }
}

impl DirStore {
    /// Creates a directory in `tmp`, on a blocking thread.
    pub(crate) async fn temp_directory(&self) -> Result<TempDirectory, Error> {
        self.run_blocking("make temporary directory", DirStoreInner::temp_directory).await
    }

    /// Removes the directories of all dropped `TempDirectory` values.
    pub(crate) async fn remove_unused(&self) -> Result<(), Error> {
        self.run_blocking("remove temporary directories", |inner| {
            inner.remove_dropped_temp_directories();
            Ok(())
        })
        .await
    }
}

// The following methods perform blocking I/O.
impl DirStoreInner {
    /// The path of a new entry in `tmp`.
    pub(super) fn temp_path(&self) -> PathBuf {
        self.remove_dropped_temp_directories();
        self.pool_directory.join("tmp").join(self.next_temp_number.fetch_add(1, Ordering::Relaxed).to_string())
    }

    /// Creates a directory in `tmp`.
    pub(super) fn temp_directory(&self) -> Result<TempDirectory, Error> {
        let directory = TempDirectory { path: self.temp_path(), removal_queue: self.unused_directories.clone() };
        make_directory(&directory.path, 0o700).map_err(|error| self.io_error("make temporary directory", error))?;
        Ok(directory)
    }

    /// Removes the directories of all dropped `TempDirectory` values.
    pub(super) fn remove_dropped_temp_directories(&self) {
        let unused_paths = std::mem::take(&mut *self.unused_directories.0.lock());
        unused_paths.iter().for_each(|temp| self.remove_temp(temp));
    }

    pub(super) fn rename_durably(&self, from: &Path, to: &Path) -> Result<(), Error> {
        let parent = to.parent().unwrap_or(&self.pool_directory);
        let result = std::fs::rename(from, to).and_then(|()| File::open(parent)?.sync_all());
        result.map_err(|error| self.io_error("move into place", error))
    }

    /// Hides `path` at once, by moving it to `tmp`, then removes it as far as possible. `step` names the action in
    /// errors.
    pub(super) fn discard(&self, path: &Path, step: &str) -> Result<(), Error> {
        let io_error = |error| self.io_error(step, error);
        let number = self.next_temp_number.fetch_add(1, Ordering::Relaxed);
        let hidden_path = self.pool_directory.join("tmp").join(format!("{number}-gone"));
        match std::fs::rename(path, &hidden_path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            other => other.map_err(io_error)?,
        }
        self.remove_temp(&hidden_path);
        Ok(())
    }

    /// Advances the counter that names new entries of `tmp` past the leftover entries, which could not be removed.
    pub(super) fn skip_leftover_numbers(&self) -> Result<(), Error> {
        for name in self.list_names("tmp")? {
            if let Ok(number) = name.trim_end_matches("-gone").parse::<u64>() {
                self.next_temp_number.fetch_max(number.saturating_add(1), Ordering::Relaxed);
            }
        }
        Ok(())
    }

    /// Removes an entry of `tmp`. A failure is logged, and the removal is retried when the pool is next opened.
    pub(super) fn remove_temp(&self, temp: &Path) {
        if let Err(error) = self.capabilities.tree_operations.remove(temp) {
            tracing::warn!(pool = %self.pool, path = %temp.display(), %error, "temporary directory not removed");
        }
    }
}
