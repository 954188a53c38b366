//! Reports what the evacuation of a member has done to each instance. Also reports on the restore of an evacuated
//! member, which brings its instances back.

use basalt_model::StateView;
use basalt_model::instance::Phase;
use basalt_scheduler::Forecast;
use basalt_types::migration::{Guest, Plan};

use crate::render;

/// Compares each instance before (`old_view`) and after (`new_view`) the evacuation or restore. `forecast` is the
/// scheduler's prediction for each affected instance. The results use `Plan`, the API type that also describes the
/// predicted effect on an instance. Instances that were deleted meanwhile are left out.
pub(super) fn compare_instances(forecast: Vec<Forecast>, old_view: &StateView, new_view: &StateView) -> Vec<Plan> {
    let compare_instance = |forecast: Forecast| {
        let old_instance = old_view.instances.get(&forecast.id)?;
        let new_instance = new_view.instances.get(&forecast.id)?;
        let (source, _epoch) = old_instance.placement.owner()?;
        let (target, _epoch) = new_instance.placement.owner()?;
        let guest_effect = match (old_instance.is_running_or_frozen(), new_instance.is_running_or_frozen()) {
            // `desired_run.start_number` counts the requests to start the guest. If it is unchanged, the guest was not
            // restarted.
            (true, true) if old_instance.desired_run.start_number == new_instance.desired_run.start_number => {
                Guest::Runs
            }
            (_, true) => Guest::Restarts,
            (true, false) => Guest::Stops,
            (false, false) => Guest::Down,
        };
        let failure = new_instance.pending.evacuation.as_ref().and_then(|evacuation| evacuation.failure.clone());
        // If an instance was predicted to stay on its member and has stayed there, stopped, the replicated state has no
        // failure that explains why. Use the reason from the forecast.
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
