//! Storage volumes that move along with an instance to another member.
//!
//! The volumes are chosen when the instance's move begins. They keep their ids, and get their new owner and epoch when
//! the move is committed. Until then, the guest may write to them, but no request may change them.

use super::{Content, CustomVolume};
use crate::device::VolumeDisk;
use crate::instance::{Instance, Kind, Spec};
use crate::{ClusterState, Epoch, InstanceId, NodeId, PoolName, ProjectName, VolumeId, VolumeName};

impl ClusterState {
    /// Returns the volumes that would move along with an instance to another member, given its project and spec after
    /// the move: those that are attached now and stay attached.
    pub fn volumes_to_move(&self, instance: &Instance, project: &ProjectName, spec: &Spec) -> Vec<&CustomVolume> {
        let Some((owner, _)) = instance.placement.owner() else { return Vec::new() };
        // Most clusters have no custom volumes, and the scheduler calls this for every instance.
        if self.volumes.is_empty() {
            return Vec::new();
        }
        let attached_volumes = |project: &ProjectName, spec: &Spec| -> Vec<&CustomVolume> {
            let disks = self.volume_disks(project, spec);
            disks.iter().filter_map(|(_, disk)| self.volume_on(owner, project, disk)).collect()
        };
        let mut volumes = attached_volumes(project, spec);
        let current_volumes = attached_volumes(&instance.project, &instance.spec);
        volumes.retain(|volume| current_volumes.iter().any(|v| v.id == volume.id));
        // Several devices may refer to one volume.
        volumes.sort_by_key(|volume| volume.id);
        volumes.dedup_by_key(|volume| volume.id);
        volumes
    }

    /// Returns why an instance cannot take these volumes to the member `target`, or to any member if that is `None`.
    pub fn volume_move_blocker(
        &self,
        instance: &Instance,
        volumes: &[&CustomVolume],
        target: Option<NodeId>,
    ) -> Option<String> {
        volumes.iter().find_map(|volume| {
            let name = &volume.name;
            if let Some(other_instance) = self.instances_using(volume).find(|user| user.id != instance.id) {
                let other_instance = &other_instance.name;
                return Some(format!(
                    "storage volume {name} is also used by instance {other_instance}: detach it from one of them"
                ));
            }
            self.volume_name_conflict(target?, volume)
        })
    }

    /// Returns a refusal if the member already has another volume of the same name.
    pub fn volume_name_conflict(&self, node: NodeId, volume: &CustomVolume) -> Option<String> {
        let member = &self.members.get(&node)?.name;
        if !self.has_volume_of_same_name(node, volume) {
            return None;
        }
        Some(format!("{member} has another storage volume {} in pool {}: rename one of them", volume.name, volume.pool))
    }

    /// Whether another volume with the same name is on a member, or in transit to it.
    pub fn has_volume_of_same_name(&self, node: NodeId, volume: &CustomVolume) -> bool {
        let CustomVolume { pool, project, name, .. } = volume;
        let existing_id = self.volume_names.get(&(pool.clone(), project.clone(), name.clone(), node)).copied();
        let arriving_id = self.find_arriving_volume(node, pool, project, name).map(|other| other.id);
        existing_id.into_iter().chain(arriving_id).any(|id| id != volume.id)
    }

    /// Returns the instance that is taking a volume to another member.
    pub fn instance_moving_volume(&self, id: VolumeId) -> Option<&Instance> {
        // `volume_moves` keeps its entry after an aborted move, so the entry counts only if it has the current move's
        // epoch. A move within one member takes no volumes along.
        let (instance, epoch) = self.volume_moves.get(&id)?;
        let instance = self.instances.get(instance)?;
        let current_move = instance.placement.current_move()?;
        (current_move.target_epoch == *epoch && current_move.to != Some(current_move.from)).then_some(instance)
    }

    /// Returns the volumes that an instance is taking to another member.
    pub fn volumes_moving_with(&self, id: InstanceId) -> Vec<&CustomVolume> {
        let moves_with_instance =
            |volume: &&VolumeId| self.instance_moving_volume(**volume).is_some_and(|instance| instance.id == id);
        self.volume_moves.keys().filter(moves_with_instance).filter_map(|volume| self.volumes.get(volume)).collect()
    }

    /// Whether a volume is placed on a member, or in transit to it.
    pub fn is_volume_on_or_moving_to(&self, node: NodeId, id: VolumeId) -> bool {
        self.volumes.get(&id).is_some_and(|volume| volume.owner == node) || self.is_arriving(node, id)
    }

    /// Returns the volume that a disk device refers to on a member, like [`ClusterState::volume_on`], but also finds a
    /// volume in transit to the member.
    pub fn volume_on_or_arriving(
        &self,
        node: NodeId,
        project: &ProjectName,
        disk: &VolumeDisk,
    ) -> Option<&CustomVolume> {
        let find_arriving = || self.find_arriving_volume(node, &disk.pool, &self.volume_project(project), &disk.volume);
        self.volume_on(node, project, disk).or_else(find_arriving)
    }

    /// Returns why requests to change the volume must be refused now: its content is about to be replaced or moved, or
    /// it is moving with its instance.
    pub fn volume_change_blocker(&self, volume: &CustomVolume) -> Option<&'static str> {
        self.volume_busy_reason(volume)
            .or_else(|| self.instance_moving_volume(volume.id).map(|_| "is being moved with its instance"))
    }

    /// Returns why the volumes of a VM prevent its live migration. `project` and `spec` are those of the VM after the
    /// move.
    pub fn volume_live_migration_blocker(
        &self,
        instance: &Instance,
        project: &ProjectName,
        spec: &Spec,
    ) -> Option<String> {
        if instance.spec.kind != Kind::VirtualMachine {
            return None;
        }
        let (owner, _) = instance.placement.owner()?;
        let moving_volumes = self.volumes_to_move(instance, project, spec);
        let planned_disks = self.volume_disks(project, spec);
        self.volume_disks(&instance.project, &instance.spec).iter().find_map(|named_disk| {
            let volume = self.volume_on(owner, &instance.project, &named_disk.1)?;
            let name = &volume.name;
            if volume.content == Content::Files {
                return Some(format!("storage volume {name} holds files, which a running machine cannot take along"));
            }
            let is_unchanged = moving_volumes.contains(&volume) && planned_disks.contains(named_disk);
            (!is_unchanged).then(|| format!("it would not keep storage volume {name} as it has it now"))
        })
    }

    /// Returns the highest epoch that a volume has had, or that was reserved for a move.
    pub(crate) fn latest_epoch_of(&self, volume: &CustomVolume) -> Epoch {
        self.volume_moves.get(&volume.id).map_or(volume.epoch, |(_, epoch)| volume.epoch.max(*epoch))
    }

    fn is_arriving(&self, node: NodeId, id: VolumeId) -> bool {
        self.instance_moving_volume(id).is_some_and(|instance| instance.placement.moving_to(node).is_some())
    }

    fn find_arriving_volume(
        &self,
        node: NodeId,
        pool: &PoolName,
        project: &ProjectName,
        name: &VolumeName,
    ) -> Option<&CustomVolume> {
        let arriving_ids = self.volume_moves.keys().filter(|id| self.is_arriving(node, **id));
        let mut volumes = arriving_ids.filter_map(|id| self.volumes.get(id));
        volumes.find(|volume| volume.pool == *pool && volume.project == *project && volume.name == *name)
    }
}
