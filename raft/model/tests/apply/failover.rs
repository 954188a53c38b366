//! Commands about lost members, and about the instances that others take over from them.

use std::collections::BTreeSet;

use basalt_model::command::{FailoverCommand, InstanceCommand, MemberCommand};
use basalt_model::failover::DecisionRound;
use basalt_model::instance::LiveStage;
use basalt_model::member::Health;
use basalt_model::{ClusterState, Command, Epoch, NodeId, Timestamp};

use crate::apply::commands::{Op, command};
use crate::apply::values::{instance_id, node};

/// Number of kinds of commands here.
const KINDS: u8 = 12;

/// Commands about failover half of the time, and all others.
pub(crate) fn any_command(state: &ClusterState, [kind, a, b, c, d, e]: Op, now: u64) -> Command {
    let at = Timestamp(now);
    match kind {
        120.. => command(state, [kind - 120, a, b, c, d, e], now),
        kind if kind % KINDS == 10 => {
            let health = if c % 2 == 0 { Health::Online } else { Health::Offline { since: at } };
            Command::Member(MemberCommand::SetHealth { id: node(b), health })
        }
        kind if kind % KINDS == 11 => {
            let made = state.instances.values().filter(|i| i.has_root_volume()).nth(usize::from(a % 2));
            let owner = made.and_then(|i| i.placement.owner()).map(|(owner, _)| owner);
            let others = state.members.keys().copied().filter(|member| Some(*member) != owner);
            let nodes: BTreeSet<NodeId> = others.skip(usize::from(b % 2)).take(usize::from(c % 3)).collect();
            Command::Instance(InstanceCommand::SetStandbys { id: made.map_or(instance_id(state, a), |i| i.id), nodes })
        }
        kind => Command::Failover(failover_command(state, [kind, a, b, c, d, e], at)),
    }
}

/// Mostly about an instance with standby copies, and as the leader or the new owner would currently propose it.
fn failover_command(state: &ClusterState, [kind, a, b, c, d, e]: Op, at: Timestamp) -> FailoverCommand {
    let kept = state.instances.values().filter(|i| state.standby_members.contains_key(&i.id)).nth(usize::from(a % 2));
    let id = kept.map_or(instance_id(state, a), |i| i.id);
    let owner = kept.and_then(|i| i.placement.owner());
    let epoch = if e % 8 == 0 { Epoch(u64::from(d % 4)) } else { owner.map_or(Epoch(0), |(_, epoch)| epoch) };
    let any_round = DecisionRound { term: u64::from(c % 3), number: u64::from(d % 3) };
    let round = if e % 16 == 1 { any_round } else { state.failover.round };
    match kind % KINDS {
        0 => FailoverCommand::BeginRound {
            round: DecisionRound { number: round.number + u64::from(b % 2), ..round },
            max_lease_ms: u64::from(c) * 100,
        },
        1 | 2 => FailoverCommand::SetLeaseGuard { id, epoch, is_guarded: b % 4 != 0 },
        3 => FailoverCommand::Fence {
            node: owner.map_or(node(b), |(owner, _)| owner),
            at,
            planned_members: Default::default(),
        },
        4..=6 => {
            let keeper = state.standby_members_of(id).nth(usize::from(b % 2));
            FailoverCommand::TakeOver { id, epoch, to: keeper.unwrap_or(node(c)), round }
        }
        _ => {
            let lost = state.instances.values().find_map(|i| {
                let moving = i.placement.current_move().filter(|moving| moving.stage() == Some(LiveStage::Lost))?;
                Some((i.id, moving.target_epoch))
            });
            let prefers_lost = e % 8 != 0;
            let (id, target_epoch) = if prefers_lost && let Some(lost) = lost { lost } else { (id, epoch) };
            let snapshots =
                state.snapshots_of_instance(id).map(|snapshot| snapshot.id).skip(usize::from(b % 2)).collect();
            FailoverCommand::Complete { id, target_epoch, kept_snapshots: snapshots, at }
        }
    }
}
