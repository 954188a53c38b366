//! What an evacuation or a restore has done to each instance.

use basalt_model::StateView;
use basalt_model::instance::Phase;
use basalt_scheduler::Forecast;
use basalt_types::migration::{Guest, Plan};

use crate::render;

/// Compares the instances of a `forecast` before and after the order. Those that were deleted meanwhile are left out.
pub(super) fn compare_instances(forecast: Vec<Forecast>, before: &StateView, after: &StateView) -> Vec<Plan> {
    let result = |forecast: Forecast| {
        let old = before.instances.get(&forecast.id)?;
        let new = after.instances.get(&forecast.id)?;
        let (from, _) = old.placement.owner()?;
        let (to, _) = new.placement.owner()?;
        let guest = match (old.runs(), new.runs()) {
            (true, true) if old.run.start == new.run.start => Guest::Runs,
            (_, true) => Guest::Restarts,
            (true, false) => Guest::Stops,
            (false, false) => Guest::Down,
        };
        let failed = new.pending.evacuation.as_ref().and_then(|evacuation| evacuation.failed.clone());
        // The state records no reason for an instance that stays as planned, so the reason is taken from the forecast.
        let forecast_reason = if forecast.to.is_none() && from == to && !new.runs() { forecast.why } else { None };
        Some(Plan {
            instance: new.name.to_string(),
            project: new.project.to_string(),
            from: render::member_name(before, Some(from)),
            to: if from == to { String::new() } else { render::member_name(after, Some(to)) },
            guest,
            paused: new.phase() == Some(Phase::Frozen),
            obstacles: failed.or(forecast_reason).into_iter().collect(),
            ..Plan::default()
        })
    };
    forecast.into_iter().filter_map(result).collect()
}
