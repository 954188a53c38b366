//! What the evacuation of a member, or its restore afterwards, has done to each instance.

use basalt_model::StateView;
use basalt_model::instance::Phase;
use basalt_scheduler::Forecast;
use basalt_types::migration::{Guest, Plan};

use crate::render;

/// Compares the instances of a `forecast` before and after the evacuation or restore, and returns the results in the
/// same form as a plan. Instances that were deleted meanwhile are left out.
pub(super) fn compare_instances(forecast: Vec<Forecast>, old_view: &StateView, new_view: &StateView) -> Vec<Plan> {
    let compare_instance = |forecast: Forecast| {
        let old_instance = old_view.instances.get(&forecast.id)?;
        let new_instance = new_view.instances.get(&forecast.id)?;
        let (source, _) = old_instance.placement.owner()?;
        let (target, _) = new_instance.placement.owner()?;
        let guest_effect = match (old_instance.is_running_or_frozen(), new_instance.is_running_or_frozen()) {
            // `desired_run.start_number` counts the requests that need a fresh guest.
            (true, true) if old_instance.desired_run.start_number == new_instance.desired_run.start_number => {
                Guest::Runs
            }
            (_, true) => Guest::Restarts,
            (true, false) => Guest::Stops,
            (false, false) => Guest::Down,
        };
        let failure = new_instance.pending.evacuation.as_ref().and_then(|evacuation| evacuation.failure.clone());
        // The state records no reason for an instance that stays as planned, so the reason is taken from the forecast.
        let forecast_reason = if forecast.to.is_none() && source == target && !new_instance.is_running_or_frozen() {
            forecast.why
        } else {
            None
        };
        Some(Plan {
            instance: new_instance.name.to_string(),
            project: new_instance.project.to_string(),
            from: render::member_name(old_view, Some(source)),
            to: if source == target { String::new() } else { render::member_name(new_view, Some(target)) },
            guest: guest_effect,
            paused: new_instance.phase() == Some(Phase::Frozen),
            obstacles: failure.or(forecast_reason).into_iter().collect(),
            ..Plan::default()
        })
    };
    forecast.into_iter().filter_map(compare_instance).collect()
}
