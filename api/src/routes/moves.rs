//! Instance moves in progress, whether a user or the cluster started them.

use basalt_model::instance::{Instance, Move};
use basalt_service::moves::{ROOT, delete, get, show};
use basalt_types::migration::Migration;
use futures_util::future::join_all;

use crate::call::HttpCall;
use crate::reply::{self, Reply};
use crate::route::{Access, Need, Parameter, Route};

pub(crate) fn routes() -> Vec<Route> {
    let own = vec![
        Route::get("", Access::Projects, Need::View, list, "Instance moves in progress.")
            .with(&[Parameter::AllProjects])
            .lists::<Migration>(),
        Route::get("/{name}", Access::Projects, Need::View, get, "The move of an instance.").returns::<Migration>(),
        Route::delete(
            "/{name}",
            Access::Projects,
            Need::Edit,
            delete,
            "Cancels the move of an instance, which stays on its member.",
        )
        .returns_nothing(),
    ];
    own.into_iter().map(|route| route.under(ROOT).in_project()).collect()
}

async fn list(call: HttpCall) -> Reply {
    let projects = call.projects()?;
    let mine = call.view.instances.unsettled().filter(|instance| projects.contains(&instance.project));
    let moves: Vec<(&Instance, &Move)> = mine.filter_map(|i| Some((i, i.placement.moving()?))).collect();
    if call.recursion() == 0 {
        let url = |(instance, _): &(&Instance, &Move)| format!("{ROOT}/{}{}", instance.name, instance.project.suffix());
        return reply::sync(moves.iter().map(url).collect::<Vec<_>>());
    }
    reply::sync(join_all(moves.into_iter().map(|(instance, moving)| show(&call, instance, moving))).await)
}
