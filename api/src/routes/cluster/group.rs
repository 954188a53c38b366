//! Routes of cluster groups, which are named sets of members.
//!
//! The commands that edit a group carry no generation that would reveal a concurrent change, so `serialized_on_leader`
//! runs these requests on the leader, one at a time, under the named lock.

use basalt_service::cluster::group::{create, delete, get, list, patch, put, rename};
use basalt_types::cluster as wire;
use basalt_types::network::Rename;

use crate::route::{Access, Need, Route};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/1.0/cluster/groups", Access::Unrestricted, Need::ViewCluster, list, "Groups of members.")
            .lists::<wire::Group>(),
        Route::post("/1.0/cluster/groups", Access::Unrestricted, Need::EditCluster, create, "Creates a group.")
            .takes_json::<wire::Group>()
            .returns_created(),
        Route::get("/1.0/cluster/groups/{name}", Access::Unrestricted, Need::ViewCluster, get, "A group.")
            .returns_with_etag::<wire::Group>(),
        Route::put("/1.0/cluster/groups/{name}", Access::Unrestricted, Need::EditCluster, put, "Replaces a group.")
            .serialized_on_leader("groups")
            .takes_json::<wire::GroupPut>()
            .edits_with_if_match(),
        Route::patch("/1.0/cluster/groups/{name}", Access::Unrestricted, Need::EditCluster, patch, "Changes a group.")
            .serialized_on_leader("groups")
            .takes_json::<wire::GroupPut>()
            .edits_with_if_match(),
        Route::post("/1.0/cluster/groups/{name}", Access::Unrestricted, Need::EditCluster, rename, "Renames a group.")
            .takes_json::<Rename>()
            // A rename responds like a creation: with status 201 and the new URL.
            .returns_created(),
        Route::delete(
            "/1.0/cluster/groups/{name}",
            Access::Unrestricted,
            Need::EditCluster,
            delete,
            "Removes a group.",
        )
        .returns_nothing(),
    ]
}
