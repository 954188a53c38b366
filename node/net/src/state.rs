//! The directories in which the host's network state is kept. Each bridge has a directory, which marks the bridge as
//! managed by Basalt and keeps the configuration that was last loaded for it. State that belongs to no single bridge is
//! in directories whose names begin with a dot. The name of a bridge cannot begin with a dot.
//!
//! Files are replaced by renaming, so a reader sees either the old or the new text. Directory and files are readable by
//! all, because dnsmasq reads its hosts file without being root.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use basalt_runtime::{fs, ignore_missing, spawn_blocking};

use crate::{Error, IfName};

#[derive(Debug, Clone)]
pub(crate) struct StateDirectory {
    dir: PathBuf,
}

impl StateDirectory {
    pub(crate) fn new(root: &Path, bridge: &IfName) -> Self {
        Self { dir: root.join(bridge.as_str()) }
    }

    /// The directory for the nftables rules of guest interfaces, which are the ports of bridges.
    pub(crate) fn for_ports(root: &Path) -> Self {
        Self { dir: root.join(".ports") }
    }

    /// The directory for the NAT rules of proxy devices.
    pub(crate) fn for_proxies(root: &Path) -> Self {
        Self { dir: root.join(".proxies") }
    }

    /// The directory for the ACLs of a bridge. It is outside the bridge's own directory, because ACLs are loaded before
    /// the bridge is known to be managed by Basalt.
    pub(crate) fn for_acls(root: &Path, bridge: &IfName) -> Self {
        Self { dir: root.join(".acls").join(bridge.as_str()) }
    }

    /// The directory for the relay: the VXLAN link that carries the traffic of network forwards between members.
    pub(crate) fn for_relay(root: &Path) -> Self {
        Self { dir: root.join(".relay") }
    }

    /// The directory for the bridge ports in hairpin mode.
    pub(crate) fn for_hairpins(root: &Path) -> Self {
        Self { dir: root.join(".hairpins") }
    }

    /// The directory for the confinement of restricted projects.
    pub(crate) fn for_confinement(root: &Path) -> Self {
        Self { dir: root.join(".tenants") }
    }

    /// The directory for the files with which dnsmasq validates a new value of `raw.dnsmasq` before the value is saved.
    pub(crate) fn for_dnsmasq_checks(root: &Path) -> Self {
        Self { dir: root.join(".checks") }
    }

    /// Returns the content of every file of this name in the directory and below it, in the order of their paths.
    fn read_below(&self, file: &str) -> Result<Vec<String>, Error> {
        let list_directories = || -> io::Result<Vec<PathBuf>> {
            let mut directories = Vec::new();
            for entry in fs::read_dir(&self.dir)? {
                let entry = entry?;
                if entry.file_type()?.is_dir() {
                    directories.push(entry.path());
                }
            }
            Ok(directories)
        };
        let mut directories = match list_directories() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            result => result.map_err(|source| self.error("list", &self.dir, source))?,
        };
        directories.sort();
        let mut texts = Vec::from_iter(self.read(file)?);
        for dir in directories {
            texts.extend(StateDirectory { dir }.read_below(file)?);
        }
        Ok(texts)
    }

    /// Runs `work` with this directory on a blocking thread.
    pub(crate) async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&StateDirectory) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let state = self.clone();
        let result = spawn_blocking("network state", move || work(&state)).await;
        result.map_err(|panic| self.error("use", &self.dir, io::Error::other(panic)))?
    }

    /// A directory within this one.
    pub(crate) fn subdirectory(&self, name: &str) -> Self {
        Self { dir: self.path(name) }
    }

    pub(crate) fn path(&self, file: &str) -> PathBuf {
        self.dir.join(file)
    }

    pub(crate) fn exists(&self) -> bool {
        fs::is_dir(&self.dir)
    }

    pub(crate) fn create(&self) -> Result<(), Error> {
        if self.exists() {
            return Ok(());
        }
        fs::create_dir_all(&self.dir)
            .and_then(|()| fs::set_permissions(&self.dir, Permissions::from_mode(0o755)))
            .map_err(|source| self.error("create", &self.dir, source))
    }

    pub(crate) fn read(&self, file: &str) -> Result<Option<String>, Error> {
        let path = self.path(file);
        match fs::read(&path) {
            Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(self.error("read", &path, source)),
        }
    }

    /// Returns the names of the entries; none if the directory does not exist.
    pub(crate) fn files(&self) -> Result<Vec<String>, Error> {
        match fs::read_dir(&self.dir) {
            Ok(entries) => Ok(entries.flatten().filter_map(|entry| entry.file_name().into_string().ok()).collect()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            Err(source) => Err(self.error("list", &self.dir, source)),
        }
    }

    /// Writes the file unless it already has this content.
    pub(crate) fn write(&self, file: &str, text: &str) -> Result<(), Error> {
        if self.read(file)?.as_deref() == Some(text) {
            return Ok(());
        }
        let path = self.path(file);
        let temporary_path = self.path(&format!("{file}.new"));
        fs::write(&temporary_path, text)
            .and_then(|()| fs::set_permissions(&temporary_path, Permissions::from_mode(0o644)))
            .and_then(|()| fs::rename(&temporary_path, &path))
            .map_err(|source| self.error("write", &path, source))
    }

    /// Time since the file was written; `None` if that is unknown.
    pub(crate) fn age(&self, file: &str) -> Option<Duration> {
        fs::metadata(self.path(file)).ok()?.modified().ok()?.elapsed().ok()
    }

    pub(crate) fn remove_file(&self, file: &str) -> Result<(), Error> {
        let path = self.path(file);
        ignore_missing(fs::remove_file(&path)).map_err(|source| self.error("remove", &path, source))
    }

    pub(crate) fn remove(&self) -> Result<(), Error> {
        ignore_missing(fs::remove_dir_all(&self.dir)).map_err(|source| self.error("remove", &self.dir, source))
    }

    fn error(&self, step: &'static str, path: &Path, source: io::Error) -> Error {
        Error::File { step, path: path.to_owned(), source }
    }
}

/// Returns the content of every file of this name below `root`, in the order of their paths.
pub(crate) async fn read_all(root: &Path, file: &'static str) -> Result<Vec<String>, Error> {
    StateDirectory { dir: root.to_owned() }.run_blocking(move |state| state.read_below(file)).await
}

/// The bridges that have a directory.
pub(crate) fn list_bridges(root: &Path) -> Result<Vec<IfName>, Error> {
    let list_names = || -> io::Result<Vec<IfName>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(root)? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                names.extend(entry.file_name().to_str().and_then(|name| IfName::new(name).ok()));
            }
        }
        Ok(names)
    };
    match list_names() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        result => result.map_err(|source| Error::File { step: "list", path: root.to_owned(), source }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_written_read_and_removed() {
        let root = tempfile::tempdir().unwrap();
        let state = StateDirectory::new(root.path(), &IfName::new("br0").unwrap());
        assert!(list_bridges(root.path()).unwrap().is_empty());
        assert!(list_bridges(&root.path().join("none")).unwrap().is_empty());
        state.create().unwrap();
        state.create().unwrap();
        assert_eq!(state.read("a").unwrap(), None);
        state.write("a", "1").unwrap();
        state.write("a", "2").unwrap();
        assert_eq!(state.read("a").unwrap().as_deref(), Some("2"));
        assert!(!state.path("a.new").exists());
        assert_eq!(list_bridges(root.path()).unwrap(), [IfName::new("br0").unwrap()]);
        state.remove_file("a").unwrap();
        state.remove_file("a").unwrap();
        state.remove().unwrap();
        state.remove().unwrap();
        assert!(!state.exists());
    }
}
