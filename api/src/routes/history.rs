//! Routes for the past resource usage of instances, members and pools.

use basalt_types::history::History;
use basalt_watch::history::{self, Range};

use crate::call::HttpCall;
use crate::error::Error;
use crate::reply::{self, Reply};
use crate::route::{Access, Need, Parameter, Route};

pub(crate) fn routes() -> Vec<Route> {
    let routes = [
        Route::get(
            "/1.0/instances/{name}/history",
            Access::Trusted,
            Need::View,
            instance_history,
            "Past usage of an instance.",
        )
        .in_project(),
        Route::get(
            "/1.0/cluster/members/{name}/history",
            Access::Unrestricted,
            Need::ViewCluster,
            member_history,
            "Past usage of a member.",
        ),
        Route::get(
            "/1.0/storage-pools/{name}/history",
            Access::Unrestricted,
            Need::ViewCluster,
            pool_history,
            "Past usage of a pool on a member.",
        )
        .with_target_member_parameter(),
    ];
    routes.into_iter().map(|route| route.with_parameters(&[Parameter::Range]).returns::<History>()).collect()
}

fn range_parameter(call: &HttpCall) -> Result<Range, Error> {
    call.query("range").map_or(Ok(Range::default()), str::parse)
}

async fn instance_history(mut call: HttpCall, name: String) -> Reply {
    let store = call.api.history();
    let range = range_parameter(&call)?;
    reply::sync(history::of_instance(&mut call, &store, &name, range).await?)
}

async fn member_history(call: HttpCall, name: String) -> Reply {
    reply::sync(history::of_member(&call, &call.api.history(), &name, range_parameter(&call)?).await?)
}

async fn pool_history(call: HttpCall, name: String) -> Reply {
    reply::sync(history::of_pool(&call, &call.api.history(), &name, range_parameter(&call)?).await?)
}
