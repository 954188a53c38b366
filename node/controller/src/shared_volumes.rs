//! Transfers the ownership of unused volumes in shared pools from offline and evacuated members to other members, so
//! that requests for these volumes are served. A volume that an instance uses moves with that instance.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use basalt_model::command::VolumeCommand;
use basalt_model::member::Duty;
use basalt_model::volume::{CustomVolume, Stage};
use basalt_model::{Cluster, ClusterState, Command, NodeId, StateView};

use crate::{Controller, Wake};

/// Interval between two passes.
const PERIOD: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub struct SharedVolumes {
    pub cluster: Arc<dyn Cluster>,
}

#[async_trait]
impl Controller for SharedVolumes {
    async fn run_pass(&mut self, view: &StateView) -> Wake {
        for command in view.volumes.values().filter_map(|volume| hand_over_command(view, volume)).collect::<Vec<_>>() {
            if let Err(error) = self.cluster.propose(Command::Volume(command)).await {
                tracing::debug!(%error, "cannot hand over a shared volume yet");
            }
        }
        Wake::after(PERIOD)
    }
}

/// Returns the command that gives a volume to another member, or `None` if the volume must stay with its owner or no
/// member can take it.
fn hand_over_command(view: &ClusterState, volume: &CustomVolume) -> Option<VolumeCommand> {
    let pool = view.pools.get(&volume.pool).filter(|pool| pool.kind.is_shared())?;
    let is_active =
        |node: NodeId| view.is_online(node) && view.members.get(&node).is_some_and(|m| m.duty == Duty::Active);
    // A volume that is still receiving its content stays with its owner, to which the content is being sent.
    let is_being_filled = volume.stage == Stage::Pending && view.is_online(volume.owner);
    if is_active(volume.owner) || is_being_filled || view.instance_pinning_shared_volume(volume).is_some() {
        return None;
    }
    let candidates = view.members.keys().copied().filter(|node| is_active(*node) && pool.is_ready_on(*node));
    // Rendezvous hashing spreads the volumes over the members: the member with the highest hash of the volume's id and
    // its own id is chosen.
    let new_owner = candidates.max_by_key(|node| volume.id.0.as_u64_pair().1.wrapping_mul(2 * node.0 + 1))?;
    Some(VolumeCommand::HandOver { id: volume.id, epoch: volume.epoch, to: new_owner })
}
