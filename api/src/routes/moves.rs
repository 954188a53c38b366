//! Instance moves in progress, whether a user or the cluster started them.

use basalt_model::instance::{Instance, Move};
use basalt_service::moves::{COLLECTION_URL, delete, get, to_wire};
use basalt_types::migration::Migration;
use futures_util::future::join_all;

use crate::call::HttpCall;
use crate::reply::{self, Reply};
use crate::route::{Access, Need, Parameter, Route};

pub(crate) fn routes() -> Vec<Route> {
    let relative_routes = vec![
        Route::get("", Access::Trusted, Need::View, list, "Instance moves in progress.")
            .with_parameters(&[Parameter::AllProjects])
            .lists::<Migration>(),
        Route::get("/{name}", Access::Trusted, Need::View, get, "The move of an instance.").returns::<Migration>(),
        Route::delete(
            "/{name}",
            Access::Trusted,
            Need::Edit,
            delete,
            "Cancels the move of an instance, which stays on its member.",
        )
        .returns_nothing(),
    ];
    relative_routes.into_iter().map(|route| route.with_prefix(COLLECTION_URL).in_project()).collect()
}

async fn list(call: HttpCall) -> Reply {
    let projects = call.listed_projects()?;
    // `needing_controller` is an index of the instances that are moving, are being evacuated, or have no owner.
    let visible_instances =
        call.view.instances.needing_controller().filter(|instance| projects.contains(&instance.project));
    let moves: Vec<(&Instance, &Move)> =
        visible_instances.filter_map(|i| Some((i, i.placement.current_move()?))).collect();
    if call.recursion() == 0 {
        let url_of = |(instance, _): &(&Instance, &Move)| {
            format!("{COLLECTION_URL}/{}{}", instance.name, instance.project.query_suffix())
        };
        return reply::sync(moves.iter().map(url_of).collect::<Vec<_>>());
    }
    reply::sync(
        join_all(moves.into_iter().map(|(instance, current_move)| to_wire(&call, instance, current_move))).await,
    )
}
