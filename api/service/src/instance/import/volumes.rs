//! Finds the member that has the storage volumes of an instance in a backup file. The stock clients cannot name one.

use basalt_model::{MemberName, NodeId, PoolName, ProjectName, StateView, VolumeName, keys};
use basalt_types::backup_file::Index;

/// A member that has all of the instance's volumes that still exist: `me` if it is one.
pub fn with_volumes(view: &StateView, project: &ProjectName, index: &Index, me: NodeId) -> Option<MemberName> {
    let owners = index.config.container.as_ref()?.devices.values().filter_map(|device| {
        let pool = PoolName::new(keys::disk::POOL.text(device)?).ok()?;
        // A directory in the volume may follow its name.
        let name = VolumeName::new(keys::disk::SOURCE.text(device)?.split('/').next()?).ok()?;
        let owners: Vec<NodeId> = view.volumes_named(&pool, project, &name).map(|volume| volume.owner).collect();
        (!owners.is_empty()).then_some(owners)
    });
    let owners = owners.reduce(|all, next| all.into_iter().filter(|owner| next.contains(owner)).collect())?;
    let owner = owners.iter().find(|owner| **owner == me).or(owners.first())?;
    view.members.get(owner).map(|member| member.name.clone())
}
