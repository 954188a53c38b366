//! Chooses the target of each requested move, and aborts moves that wait for a member that is offline.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use basalt_model::command::InstanceCommand;
use basalt_model::instance::{Instance, LiveStage};
use basalt_model::port::Liveness;
use basalt_model::{Cluster, Command, Epoch, InstanceId, ProposeError, StateView};
use basalt_scheduler::{Choice, explained_choice, move_request};

use crate::health::Heartbeats;
use crate::{Controller, Wake};

/// How long a move waits for a target that is unavailable for a temporary reason, such as a restart of its agent.
const TARGET_TIMEOUT: Duration = Duration::from_secs(8);

/// When each move began to wait for its target, by instance and the epoch that the instance gets on the target.
type WaitStartTimes = BTreeMap<(InstanceId, Epoch), Instant>;

/// Assigns and aborts moves.
#[derive(Debug)]
pub struct InstanceMoves {
    pub cluster: Arc<dyn Cluster>,
    pub heartbeats: Arc<Heartbeats>,
    pub wait_start_times: WaitStartTimes,
}

#[async_trait]
impl Controller for InstanceMoves {
    async fn run_pass(&mut self, view: &StateView) -> Wake {
        for command in move_commands(view, &*self.heartbeats, &mut self.wait_start_times, Instant::now()) {
            match self.cluster.propose(Command::Instance(command)).await {
                Ok(_) => {}
                // The state has changed since `view` was taken. The next pass decides again from the current state.
                Err(ProposeError::Rejected(why)) => tracing::debug!(%why, "move decision rejected"),
                Err(error) => tracing::warn!(%error, "cannot propose a move decision; trying again"),
            }
        }
        // Run again at the next state change, or after this timeout. A waiting move needs a short timeout, because it
        // waits for a heartbeat of its target, and heartbeats do not change the replicated state.
        Wake::on_change(Duration::from_millis(if self.wait_start_times.is_empty() { 2000 } else { 200 }))
    }

    fn reset_as_follower(&mut self) {
        self.wait_start_times.clear();
    }
}

fn move_commands(
    view: &StateView,
    liveness: &dyn Liveness,
    wait_start_times: &mut WaitStartTimes,
    now: Instant,
) -> Vec<InstanceCommand> {
    let previous_start_times = std::mem::take(wait_start_times);
    let mut may_wait = |id, epoch| {
        let wait_started_at = previous_start_times.get(&(id, epoch)).copied().unwrap_or(now);
        wait_start_times.insert((id, epoch), wait_started_at);
        now.duration_since(wait_started_at) < TARGET_TIMEOUT
    };
    // `needing_controller` yields only the instances that have no owner, are moving or are being evacuated.
    view.instances
        .needing_controller()
        .filter_map(|instance| next_move_command(view, liveness, instance, &mut may_wait))
        .collect()
}

/// Returns the command that an instance's move needs now, if any: the choice of its target, or its abort. `may_wait`
/// says whether the move may still wait for a target to become available.
fn next_move_command(
    view: &StateView,
    liveness: &dyn Liveness,
    instance: &Instance,
    may_wait: &mut dyn FnMut(InstanceId, Epoch) -> bool,
) -> Option<InstanceCommand> {
    let current_move = instance.placement.current_move()?;
    let id = instance.id;
    let target_epoch = current_move.target_epoch;
    match current_move.to {
        None => match explained_choice(view, liveness, &move_request(view, instance)?) {
            Ok(Choice { node, why }) => Some(InstanceCommand::ChooseMember { id, epoch: target_epoch, node, why }),
            Err(why) if why.is_transient() && may_wait(id, target_epoch) => None,
            Err(why) => {
                let reason = why.to_reason().for_level(view.feature_level);
                Some(InstanceCommand::AbortMove { id, target_epoch, reason })
            }
        },
        // The offline target may have received all data already. In that case its report arrives after the abort, and
        // the target deletes its copy.
        Some(node) if !view.is_online(node) => {
            let name = view.members.get(&node).map(|m| m.name.to_string()).unwrap_or_default();
            let reason = format!("target member {name} is offline").into();
            Some(InstanceCommand::AbortMove { id, target_epoch, reason })
        }
        Some(_)
            if matches!(current_move.stage(), Some(LiveStage::Copying | LiveStage::Stopping | LiveStage::Paused))
                && !view.is_online(current_move.from) =>
        {
            let reason = "its member went offline before sending the final changes".into();
            Some(InstanceCommand::AbortMove { id, target_epoch, reason })
        }
        // The source is offline, and it is fenced or its lease guard terminates the guest. Abort the move so that
        // another member can take over the instance by failover. A move continues if the VM's state is already on the
        // target (`Sent`), or if the move is itself a failover (`Lost`).
        Some(_)
            if (instance.is_lease_guarded() || view.is_fenced(current_move.from))
                && !matches!(current_move.stage(), Some(LiveStage::Sent | LiveStage::Lost))
                && !view.is_online(current_move.from) =>
        {
            Some(InstanceCommand::AbortMove { id, target_epoch, reason: "its member is lost".into() })
        }
        Some(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use basalt_model::instance::{Live, Move, MovePlan, Placement};
    use basalt_model::member::{Health, Member};
    use basalt_model::port::Load;
    use basalt_model::{ClusterState, NodeId, Timestamp, Version, testing};

    use super::*;

    /// Two members, and an instance that moves away from the first.
    fn moving(health: Health, to: Option<NodeId>, stage: Option<LiveStage>) -> StateView {
        let [from, other] = [1, 2].map(|id| testing::member(NodeId(id), &format!("node{id}")));
        let from = Member { health, ..from };
        let mut web = testing::instance("web");
        let Instance { placement_target: target, project, name, spec, .. } = web.clone();
        web.placement = Placement::Moving(Box::new(Move {
            from: from.id,
            epoch: Epoch(1),
            to,
            target_epoch: Epoch(2),
            plan: MovePlan { placement_target: target, project, name, spec },
            live: stage.map(|stage| Live { stage, cutover_budget_ms: None, may_restart: false }),
        }));
        let members = [from, other].map(|member| (member.id, member)).into_iter().collect();
        let mut state = ClusterState { members, ..ClusterState::default() };
        state.instances.insert(web.id, web);
        StateView::new(Version(1), Arc::new(state))
    }

    #[test]
    fn a_running_instance_is_not_awaited_from_a_member_that_is_offline() {
        let is_aborted = |stage: Option<LiveStage>| {
            let view = moving(Health::Offline { since: Timestamp(1) }, Some(NodeId(2)), stage);
            let commands = move_commands(&view, &Heartbeats::default(), &mut WaitStartTimes::new(), Instant::now());
            matches!(commands[..], [InstanceCommand::AbortMove { .. }])
        };
        let unsent = [LiveStage::Copying, LiveStage::Stopping, LiveStage::Paused];
        assert_eq!(unsent.map(|stage| is_aborted(Some(stage))), [true; 3]);
        assert_eq!([None, Some(LiveStage::Stopped), Some(LiveStage::Sent)].map(is_aborted), [false; 3]);
    }

    #[test]
    fn a_move_waits_for_a_silent_target_until_the_timeout() {
        struct Silent;
        impl Liveness for Silent {
            fn load(&self, _: NodeId) -> Option<Load> {
                Some(Load { heartbeat_age: Duration::from_secs(5), ..Load::default() })
            }
        }
        let view = moving(Health::Online, None, None);
        let mut waiting = WaitStartTimes::new();
        let start = Instant::now();
        assert!(move_commands(&view, &Silent, &mut waiting, start).is_empty());
        assert!(move_commands(&view, &Silent, &mut waiting, start + TARGET_TIMEOUT / 2).is_empty());
        let late = move_commands(&view, &Silent, &mut waiting, start + TARGET_TIMEOUT);
        let [InstanceCommand::AbortMove { reason, .. }] = &late[..] else { panic!("{late:?}") };
        assert!(reason.to_string().contains("node2: silent for 5 s"), "{reason}");
        move_commands(&moving(Health::Online, Some(NodeId(2)), None), &Silent, &mut waiting, start);
        assert!(waiting.is_empty());
    }
}
