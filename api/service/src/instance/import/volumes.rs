//! Relates the storage volumes that an instance's backup file mentions to the uploaded files and to existing volumes.
//!
//! The `Index` is the description of the backup in that file. Its `config.container` is the saved instance, also for a
//! VM. Its `volumes` are the storage volumes that were exported with the instance, and its `volume_ids` identify all
//! volumes that the instance and its snapshots referred to.

use basalt_model::volume::{CustomVolume, Origin};
use basalt_model::{MemberName, NodeId, PoolName, ProjectName, StateView, VolumeName, keys};
use basalt_port::backups::BackupFile;
use basalt_types::backup_file::{AttachedVolume, Index};

use crate::error::Error;

pub(super) const IMPORT_WITHOUT_VOLUMES_HINT: &str = "basalt import --without-volumes";

/// Checks that `files` are the backup files of the volumes that `index` lists. If there are no files, removes the
/// volumes from `index`. Returns a text for each volume that is thus omitted from the import.
pub(super) fn match_files(index: &mut Index, files: &[Box<dyn BackupFile>]) -> Result<Vec<String>, Error> {
    if files.is_empty() {
        let describe_omission =
            |AttachedVolume { pool, name, .. }| format!("the exported data of storage volume {pool}/{name}");
        return Ok(index.volumes.drain(..).map(describe_omission).collect());
    }
    if !files.iter().map(|file| &file.index().backup_id).eq(index.volumes.iter().map(|volume| &volume.id)) {
        let why = "must be those of one export: the instance, and then each volume in the order of its index";
        return Err(Error::invalid("files", why));
    }
    Ok(Vec::new())
}

/// Returns a member that owns all of the instance's existing volumes, preferring `local_member`. The server must choose
/// this member because the LXD and Incus clients cannot name one for an import. If the request includes volume files,
/// the exported volumes are ignored, because they are restored as new volumes.
pub fn member_owning_volumes(
    view: &StateView,
    project: &ProjectName,
    index: &Index,
    has_volume_files: bool,
    local_member: NodeId,
) -> Option<MemberName> {
    let is_copied =
        |device: &String| has_volume_files && index.volumes.iter().any(|volume| volume.devices.contains(device));
    let devices = index.config.container.as_ref()?.devices.iter().filter(|(name, _)| !is_copied(name));
    let owners = devices.filter_map(|(_, device)| {
        let pool = PoolName::new(keys::disk::POOL.text(device)?).ok()?;
        // The `source` may name a directory in the volume, as `VOLUME/DIRECTORY`.
        let name = VolumeName::new(keys::disk::SOURCE.text(device)?.split('/').next()?).ok()?;
        let owners: Vec<NodeId> = view.volumes_named(&pool, project, &name).map(|volume| volume.owner).collect();
        (!owners.is_empty()).then_some(owners)
    });
    let owners = owners.reduce(|common_owners, volume_owners| {
        common_owners.into_iter().filter(|owner| volume_owners.contains(owner)).collect()
    })?;
    let owner = owners.iter().find(|owner| **owner == local_member).or(owners.first())?;
    view.members.get(owner).map(|member| member.name.clone())
}

/// Whether a volume is provably unrelated to the saved instance: it was not attached at the time of the backup, and the
/// original instance, if it exists, uses the volumes of another project.
pub(super) fn is_unrelated_volume(view: &StateView, index: &Index, volume: &CustomVolume) -> bool {
    let Some(saved_instance) = &index.config.container else { return false };
    // `volume_project` returns the project whose volumes a project uses: its own, or those of the default project. For
    // a deleted project this is unknown, so it may have used `volume`.
    let uses_other_volumes =
        |project: &ProjectName| view.projects.contains_key(project) && view.volume_project(project) != volume.project;
    let was_not_attached = if index.volume_ids.is_empty() {
        // Earlier releases did not record the ids. Only a volume whose content was sent by another program or server
        // (`Origin::External`) is then ruled out, and only if the saved instance's project could not have used it.
        volume.origin == Origin::External
            && ProjectName::new(index.project()).is_ok_and(|project| uses_other_volumes(&project))
    } else {
        // A move gives a volume a new id, so a moved volume may have been attached under its old id.
        let was_moved = matches!(&volume.origin, Origin::Copy(copy) if copy.replaces_source);
        !was_moved && !index.volume_ids.contains(&volume.id.to_string())
    };
    let key = keys::instance::VOLATILE_UUID.name();
    let uuid = saved_instance.config.get(key);
    let mut original_instances =
        view.instances.values().filter(|instance| uuid.is_some() && instance.spec.config.get(key) == uuid);
    was_not_attached && original_instances.all(|original_instance| uses_other_volumes(&original_instance.project))
}
