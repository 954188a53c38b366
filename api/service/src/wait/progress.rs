//! Progress texts, derived from the replicated state.

use basalt_model::evacuation::Stage;
use basalt_model::instance::{Instance, Intent, LiveStage, Move};
use basalt_model::{StateView, Timestamp};

/// Returns the progress of an instance's move to another member. Only a live migration or a failover has a `LiveStage`.
pub(super) fn migration_text(view: &StateView, current_move: &Move) -> String {
    let Some(member) = current_move.to.and_then(|node| view.members.get(&node)) else {
        return "Looking for a member".into();
    };
    match current_move.stage() {
        None => format!("Copying to {}", member.name),
        Some(LiveStage::Copying) => format!("Copying to {} while it runs", member.name),
        Some(LiveStage::Stopping) => "Stopping the instance".into(),
        Some(LiveStage::Stopped | LiveStage::Paused) => format!("Copying the last changes to {}", member.name),
        Some(LiveStage::Sent) => "Resuming the instance".into(),
        // This is a failover: the guest was lost with its former owner.
        Some(LiveStage::Lost) => "Starting its standby copy".into(),
    }
}

/// Returns the progress of an order, that is, a request to evacuate a member or to restore its instances to it. The
/// time `ordered_at` identifies the order, and is stored in the field `ordered_at` of each affected instance's
/// evacuation.
pub(super) fn evacuation_text(view: &StateView, ordered_at: Timestamp) -> Option<String> {
    let active_evacuation_of = |instance: &Instance| {
        let evacuation = instance.pending.evacuation.as_ref();
        evacuation.filter(|evacuation| evacuation.ordered_at == ordered_at && evacuation.is_in_progress()).cloned()
    };
    let (instance, evacuation) = view.instances.values().find_map(|i| Some((i, active_evacuation_of(i)?)))?;
    let name = format!("{:?} in project {:?}", instance.name.as_str(), instance.project.as_str());
    Some(match (instance.placement.current_move(), evacuation.stage) {
        (Some(current_move), _) => match current_move.to.and_then(|node| view.members.get(&node)) {
            Some(member) => format!("Migrating {name} to {}", member.name),
            None => format!("Migrating {name}"),
        },
        (None, Stage::Arrived) => format!("Starting {name}"),
        // The guest was not asked to stop, so it is migrated while it runs.
        (None, Stage::Leaving { moves_away: true, .. } | Stage::Returning)
            if instance.desired_run.intent != Intent::Stopped =>
        {
            format!("Migrating {name}")
        }
        (None, Stage::Leaving { .. } | Stage::Returning | Stage::Idle) => format!("Stopping {name}"),
    })
}

/// Lists the instances that could not be moved as ordered at `ordered_at`, with the reasons.
pub(super) fn evacuation_failures(view: &StateView, ordered_at: Timestamp) -> Option<String> {
    let describe_failure = |i: &Instance| {
        let evacuation = i.pending.evacuation.as_ref().filter(|evacuation| evacuation.ordered_at == ordered_at)?;
        Some(format!("{}: {}", i.name, evacuation.failure.as_ref()?))
    };
    let mut failures: Vec<String> = view.instances.values().filter_map(describe_failure).collect();
    failures.sort();
    (!failures.is_empty()).then(|| failures.join("; "))
}
