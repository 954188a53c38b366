//! Files of this member's guests and storage volumes: accessed from the host, and for virtual machines through the agent
//! inside.

mod kept;
mod unmounted;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use basalt_agent::guest::files::NodeFiles;
use basalt_driver::Drivers;
use basalt_migration::pause_lock::Paused;
use basalt_model::Cluster;
use basalt_model::instance::Kind;
use basalt_port::PortError;
use basalt_port::files::{
    ByteStream, FileAttributes, FileError, FileServers, Files, OpenDir, OpenFile, OpenOptions, SetAttributes, Tree,
};
use basalt_sftp::client::ServedFiles;

use self::kept::{CheckedFile, check_writable};
use super::guests;

/// Forwards each call to the implementation for volumes, or for the guest's kind.
#[derive(Debug)]
pub struct AllFiles {
    containers: NodeFiles,
    vms: ServedFiles<Agents>,
}

impl AllFiles {
    pub fn new(containers: NodeFiles, paused: Arc<Paused>) -> Self {
        let cluster = containers.cluster.clone();
        let drivers = containers.drivers.clone();
        let vms = ServedFiles(Agents { cluster, drivers, paused });
        Self { containers, vms }
    }

    fn of(&self, tree: Tree, path: &Path) -> Result<&dyn Files, FileError> {
        let Tree::Instance(id) = tree else { return Ok(&self.containers) };
        let view = self.containers.cluster.view();
        let instance = view.instances.get(&id).ok_or_else(|| PortError::NotFound("Instance".into()))?;
        match instance.spec.kind {
            Kind::Container => {
                unmounted::check(&view, instance, path)?;
                Ok(&self.containers)
            }
            Kind::VirtualMachine => Ok(&self.vms),
        }
    }

    /// Like [`Self::of`], but first checks that the tree may be modified.
    fn to_change(&self, tree: Tree, path: &Path) -> Result<&dyn Files, FileError> {
        if matches!(tree, Tree::Snapshot(..)) {
            return Err(FileError::ReadOnly);
        }
        check_writable(&*self.containers.cluster, tree)?;
        self.of(tree, path)
    }
}

/// Agents in virtual machines, reached through their drivers.
#[derive(Debug)]
struct Agents {
    cluster: Arc<dyn Cluster>,
    drivers: Drivers,
    paused: Arc<Paused>,
}

#[async_trait]
impl FileServers for Agents {
    async fn connect(&self, tree: Tree) -> Result<Box<dyn ByteStream>, PortError> {
        let Tree::Instance(id) = tree else {
            return Err(PortError::Invalid("no agent serves the files of a storage volume".into()));
        };
        let view = self.cluster.view();
        let instance = view.instances.get(&id).ok_or_else(|| PortError::NotFound("Instance".into()))?;
        let files = self.drivers.of(instance).and_then(|driver| driver.files());
        let files =
            files.ok_or_else(|| PortError::Invalid("this kind of instance does not support file access".into()))?;
        self.paused.enter(id, || files.sftp(id)).await.map_err(guests::error)
    }
}

#[async_trait]
impl Files for AllFiles {
    async fn stat(&self, tree: Tree, path: &Path, follow: bool) -> Result<FileAttributes, FileError> {
        self.of(tree, path)?.stat(tree, path, follow).await
    }

    async fn set_attributes(&self, tree: Tree, path: &Path, set: SetAttributes) -> Result<(), FileError> {
        self.to_change(tree, path)?.set_attributes(tree, path, set).await
    }

    async fn open(&self, tree: Tree, path: &Path, how: OpenOptions) -> Result<Arc<dyn OpenFile>, FileError> {
        if !(how.write || how.append || how.truncate || how.create.is_some()) {
            return self.of(tree, path)?.open(tree, path, how).await;
        }
        let file = self.to_change(tree, path)?.open(tree, path, how).await?;
        Ok(Arc::new(CheckedFile { file, tree, cluster: Arc::clone(&self.containers.cluster) }))
    }

    async fn open_dir(&self, tree: Tree, path: &Path) -> Result<Box<dyn OpenDir>, FileError> {
        self.of(tree, path)?.open_dir(tree, path).await
    }

    async fn mkdir(&self, tree: Tree, path: &Path, mode: u32) -> Result<(), FileError> {
        self.to_change(tree, path)?.mkdir(tree, path, mode).await
    }

    async fn remove_file(&self, tree: Tree, path: &Path) -> Result<(), FileError> {
        self.to_change(tree, path)?.remove_file(tree, path).await
    }

    async fn remove_dir(&self, tree: Tree, path: &Path) -> Result<(), FileError> {
        self.to_change(tree, path)?.remove_dir(tree, path).await
    }

    async fn rename(&self, tree: Tree, from: &Path, to: &Path, replace: bool) -> Result<(), FileError> {
        self.of(tree, from)?;
        self.to_change(tree, to)?.rename(tree, from, to, replace).await
    }

    async fn symlink(&self, tree: Tree, target: &Path, path: &Path) -> Result<(), FileError> {
        self.to_change(tree, path)?.symlink(tree, target, path).await
    }

    async fn hard_link(&self, tree: Tree, existing: &Path, path: &Path) -> Result<(), FileError> {
        self.to_change(tree, path)?.hard_link(tree, existing, path).await
    }

    async fn readlink(&self, tree: Tree, path: &Path) -> Result<PathBuf, FileError> {
        self.of(tree, path)?.readlink(tree, path).await
    }

    async fn prepare_replacement(&self, tree: Tree, existing: &Path, replacement: &Path) -> bool {
        let Tree::Instance(id) = tree else { return false };
        let view = self.containers.cluster.view();
        let driver = view.instances.get(&id).and_then(|instance| self.containers.drivers.of(instance));
        let Some(files) = driver.and_then(|driver| driver.files()) else { return false };
        let root = Path::new("/");
        match (root.join(existing).to_str(), root.join(replacement).to_str()) {
            (Some(existing), Some(replacement)) => files.prepare_replacement(id, existing, replacement).await,
            // The agent takes the arguments of a command as text.
            (None, _) | (_, None) => false,
        }
    }
}
