//! Refuses writes to storage volumes that are about to be replaced or moved, because the data would be lost. Each write
//! is checked, since an SFTP session or an upload may have begun long before.

use std::sync::Arc;

use async_trait::async_trait;
use basalt_model::Cluster;
use basalt_port::PortError;
use basalt_port::files::{FileAttributes, FileError, OpenFile, SetAttributes, Tree};
use bytes::Bytes;

/// Checks that data written now to `tree`, the files of a guest, volume or snapshot, will not be lost. Fails if `tree`
/// is a storage volume that is being replaced or moved, or has been deleted.
pub(super) fn check_writable(cluster: &dyn Cluster, tree: Tree) -> Result<(), PortError> {
    let Tree::Volume(id) = tree else { return Ok(()) };
    let view = cluster.view();
    let volume = view.volumes.get(&id).filter(|volume| volume.is_ready());
    let volume = volume.ok_or_else(|| PortError::NotFound("Storage volume".into()))?;
    match view.volume_change_blocker(volume) {
        Some(why) => Err(PortError::Conflict(format!("storage volume {} {why}", volume.name))),
        None => Ok(()),
    }
}

/// A file that is open for writing, and checks its volume before each change.
pub(super) struct CheckedFile {
    pub(super) file: Arc<dyn OpenFile>,
    pub(super) tree: Tree,
    pub(super) cluster: Arc<dyn Cluster>,
}

#[async_trait]
impl OpenFile for CheckedFile {
    async fn read_at(&self, offset: u64, length: usize) -> Result<Bytes, FileError> {
        self.file.read_at(offset, length).await
    }

    async fn write_at(&self, offset: u64, bytes: Bytes) -> Result<(), FileError> {
        check_writable(&*self.cluster, self.tree)?;
        self.file.write_at(offset, bytes).await
    }

    async fn attributes(&self) -> Result<FileAttributes, FileError> {
        self.file.attributes().await
    }

    async fn set_attributes(&self, attributes: SetAttributes) -> Result<(), FileError> {
        check_writable(&*self.cluster, self.tree)?;
        self.file.set_attributes(attributes).await
    }

    async fn sync(&self) -> Result<(), FileError> {
        self.file.sync().await
    }

    /// Whether the file is known to have only one hard link and no extended attributes.
    async fn has_no_links_or_xattrs(&self) -> bool {
        self.file.has_no_links_or_xattrs().await
    }
}

#[cfg(test)]
mod tests {
    use basalt_model::command::{PoolCommand, VolumeCommand};
    use basalt_model::volume::{CopyOf, CustomVolume, Origin, Report};
    use basalt_model::{Command, InstanceId, testing};
    use basalt_raft::testing::LocalCluster;

    use super::*;

    #[test]
    fn writes_to_a_volume_that_is_being_moved_are_refused() {
        let cluster = LocalCluster::initialised_with(testing::init());
        cluster.apply(&Command::Pool(PoolCommand::Add(testing::pool("default")))).unwrap();
        let create_volume = |volume: &CustomVolume| {
            let create = VolumeCommand::Create { volume: Box::new(volume.clone()), snapshots: Vec::new() };
            cluster.apply(&Command::Volume(create)).unwrap();
        };
        let report_ready = |volume: &CustomVolume| {
            let report = VolumeCommand::Report { id: volume.id, epoch: volume.epoch, report: Report::Ready };
            cluster.apply(&Command::Volume(report)).unwrap();
        };
        let old = testing::volume("default", "old");
        create_volume(&old);
        report_ready(&old);
        let check_old_volume = || check_writable(&*cluster, Tree::Volume(old.id));
        assert!(check_old_volume().is_ok());
        // A volume is moved by creating a copy that replaces it.
        let copy =
            CopyOf { source: old.id, source_snapshot: None, snapshot_id_pairs: Vec::new(), replaces_source: true };
        let new = CustomVolume { origin: Origin::Copy(Box::new(copy)), ..testing::volume("default", "new") };
        create_volume(&new);
        assert!(check_old_volume().unwrap_err().to_string().contains("is being moved"));
        report_ready(&new);
        assert!(matches!(check_old_volume(), Err(PortError::NotFound(_))));
        assert!(check_writable(&*cluster, Tree::Instance(InstanceId(old.id.0))).is_ok());
    }
}
