//! Progress texts, derived from the replicated state.

use basalt_model::evacuation::Stage;
use basalt_model::instance::{Instance, Intent, LiveStage, Move};
use basalt_model::{StateView, Timestamp};

/// Returns the progress of a move.
pub(super) fn migration_text(view: &StateView, moving: &Move) -> String {
    let Some(member) = moving.to.and_then(|node| view.members.get(&node)) else { return "Looking for a member".into() };
    match moving.stage() {
        None => format!("Copying to {}", member.name),
        Some(LiveStage::Copying) => format!("Copying to {} while it runs", member.name),
        Some(LiveStage::Stopping) => "Stopping the instance".into(),
        Some(LiveStage::Stopped | LiveStage::Paused) => format!("Copying the last changes to {}", member.name),
        Some(LiveStage::Sent) => "Resuming the instance".into(),
        Some(LiveStage::Lost) => "Starting its standby copy".into(),
    }
}

/// Returns the progress of the evacuation or restore ordered at `ordered_at`.
pub(super) fn evacuation_text(view: &StateView, ordered_at: Timestamp) -> Option<String> {
    let under_way =
        |i: &Instance| i.pending.evacuation.as_ref().filter(|t| t.order == ordered_at && t.is_in_progress()).cloned();
    let (instance, trip) = view.instances.values().find_map(|i| Some((i, under_way(i)?)))?;
    let name = format!("{:?} in project {:?}", instance.name.as_str(), instance.project.as_str());
    Some(match (instance.placement.moving(), trip.stage) {
        (Some(moving), _) => match moving.to.and_then(|node| view.members.get(&node)) {
            Some(member) => format!("Migrating {name} to {}", member.name),
            None => format!("Migrating {name}"),
        },
        (None, Stage::Arrived) => format!("Starting {name}"),
        // Nobody has asked the guest to stop.
        (None, Stage::Leaving { moves: true, .. } | Stage::Returning) if instance.run.intent != Intent::Stopped => {
            format!("Migrating {name}")
        }
        (None, Stage::Leaving { .. } | Stage::Returning | Stage::Idle) => format!("Stopping {name}"),
    })
}

/// Lists the instances that could not be moved as ordered at `ordered_at`, with the reasons.
pub(super) fn evacuation_failures(view: &StateView, ordered_at: Timestamp) -> Option<String> {
    let failed = |i: &Instance| {
        let trip = i.pending.evacuation.as_ref().filter(|trip| trip.order == ordered_at)?;
        Some(format!("{}: {}", i.name, trip.failed.as_ref()?))
    };
    let mut all: Vec<String> = view.instances.values().filter_map(failed).collect();
    all.sort();
    (!all.is_empty()).then(|| all.join("; "))
}
