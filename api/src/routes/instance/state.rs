//! Routes that read the live state of guests, and that start, stop and freeze them.

use basalt_service::instance::state::{put, put_bulk};
use basalt_service::protection::standby_age;
use basalt_service::render;
use basalt_types::instance::{BulkState, StatePut};
use basalt_types::state::State;

use crate::call::HttpCall;
use crate::reply::{self, Reply};
use crate::route::{Access, Need, Route};

/// Returns the routes, with paths relative to a prefix such as `/1.0/instances`.
pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::put(
            "",
            Access::Trusted,
            Need::StartAndStop,
            put_bulk,
            "Starts, stops, restarts, freezes or unfreezes all instances of a project.",
        )
        .takes_json::<BulkState>()
        .starts_operation(),
        Route::get("/{name}/state", Access::Trusted, Need::View, get, "The live state of an instance.")
            .returns::<State>(),
        Route::put(
            "/{name}/state",
            Access::Trusted,
            Need::StartAndStop,
            put,
            "Starts, stops, restarts, freezes or unfreezes.",
        )
        .takes_json::<StatePut>()
        .starts_operation(),
    ]
}

async fn get(call: HttpCall, name: String) -> Reply {
    let instance = call.find_instance(&name)?;
    let owner = instance.placement.owner().map(|(node, _)| node);
    let telemetry = &call.ports.telemetry;
    let live_state = if owner == Some(call.local_member_id()) {
        telemetry.measure(instance.id).await
    } else {
        // Only the owner can measure the guest, so forward the request, unless another member has already forwarded it.
        // If the owner is unreachable, use the live state that it last reported.
        if let Some(node) = owner.filter(|node| call.view.is_online(*node) && !call.caller.is_from_member)
            && let Ok(response) = call.forward(node).await
        {
            return Ok(response);
        }
        telemetry.live_states().await.remove(&instance.id)
    };
    let state = render::state(render::status(&call.view, &instance), live_state.as_ref());
    // The age of the instance's newest standby copy, in seconds.
    let standby_age = standby_age(&telemetry.standby_copies().await, instance.id);
    // A `sync` response contains the result itself, and not an operation.
    reply::sync(State { standby_age, standby_warnings: call.view.standby_warnings(&instance), ..state })
}
