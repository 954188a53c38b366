//! Explains why an instance is on its member, and where a new one would be placed. Tenants learn nothing about the load
//! of members.

use basalt_model::command::InstanceCommand;
use basalt_model::instance::{Instance, Origin, Placed, PlacementEvent};
use basalt_model::{ClusterState, Command, Epoch};
use basalt_scheduler::{Choice, initial_choice};
use basalt_types::instance::{Post, Source};
use basalt_types::placement::{Placement, Plan};

use super::create;
use super::image_source::resolve_remote_image;
use crate::call::Call;
use crate::error::Error;
use crate::load;
use crate::outcome::{self, ObjectResult};

/// Explains why an instance is on its member. Returns `None` for an instance without an owner, and for one that was
/// placed below feature level 10.
pub fn explain(call: &Call, instance: &Instance) -> Option<Placement> {
    let Some(Placed { cause, previous_owner: source_member, why }) = instance.pending.placement_reason.as_deref()
    else {
        // `highest_epoch` is the last epoch assigned to a move or rebuild, so 0 means that there has been neither. An
        // `External` origin means that another program or server sent the instance's content.
        let is_imported = instance.spec.origin == Origin::External && instance.pending.highest_epoch == Epoch(0);
        let cause = "import".into();
        let message = "Imported on this member".into();
        return is_imported.then(|| Placement { cause, message, reason: String::new() });
    };
    let source_member = source_member.and_then(|node| call.view.members.get(&node));
    let source_member = source_member.map_or("a former member", |member| member.name.as_str());
    // Evacuations, rebalancing and failover record no reason per instance, so each has a fixed default reason.
    // `Some("")` shows only the scheduler's recorded explanation (`why`), and `None` shows no reason at all.
    let (cause, message, default_reason) = match cause {
        PlacementEvent::Creation => ("creation", "Placed here when it was created".into(), Some("")),
        PlacementEvent::Target => ("target", "Chosen with --target".into(), None),
        PlacementEvent::Move => ("move", format!("Moved from {source_member}"), Some("")),
        PlacementEvent::Evacuation => {
            ("evacuation", format!("Evacuated from {source_member}"), Some("it had capacity for the instance"))
        }
        PlacementEvent::Return => ("return", format!("Returned from {source_member} after an evacuation"), None),
        PlacementEvent::Rebalancing => {
            ("rebalancing", format!("Rebalanced from {source_member}"), Some("it was less loaded"))
        }
        PlacementEvent::Failover => {
            let default_reason = "it had the newest standby copy among the members with capacity";
            ("failover", format!("Taken over when {source_member} was lost"), Some(default_reason))
        }
    };
    let default_reason = if load::may_see_load(&call.caller) { default_reason } else { None };
    let reason = default_reason.map(|default_reason| if why.is_empty() { default_reason } else { why.as_str() });
    Some(Placement { cause: cause.into(), message, reason: reason.unwrap_or_default().into() })
}

/// Returns the member on which a new instance would be placed, or why no member suits it. The instance is created only
/// in a copy of the cluster state.
pub fn plan(call: &Call, mut body: Post) -> ObjectResult<Plan> {
    call.forward_to_leader()?;
    if body.source.kind == "migration" || body.source.refresh {
        return Err(Error::invalid("source", "only a new instance from an image, a copy or none can be planned"));
    }
    // An image from another server is not downloaded for a plan, so plan an instance with an empty root disk instead.
    if resolve_remote_image(call, &mut body.source, &body.kind)?.is_some() {
        body.source = Source { kind: "none".into(), ..Source::default() };
    }
    let instance = create::new_instance_record(call, body)?;
    create::check_project_requirements(call, &instance)?;
    let mut state = ClusterState::clone(&call.view);
    state.apply(&Command::Instance(InstanceCommand::Create(Box::new(instance.clone()))))?;
    outcome::without_etag(
        match load::redact_choice(&call.caller, initial_choice(&state, &call.member_loads(), &instance)) {
            Ok(Choice { node, why }) => {
                let member = state.members.get(&node).map(|member| member.name.to_string()).unwrap_or_default();
                Plan { member, reason: why, obstacles: Vec::new() }
            }
            Err(refusal) => Plan { obstacles: vec![refusal], ..Plan::default() },
        },
    )
}
