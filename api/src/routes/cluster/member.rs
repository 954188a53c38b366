//! Routes of the members of the cluster.

use basalt_service::cluster::member::{
    create_join_token, delete, get, get_state, list, patch, plan_state_change, put, rename, set_state,
};
use basalt_types::cluster as wire;

use crate::merge::MEMBERS_LOCK;
use crate::route::{Access, Need, Parameter, Route};

pub(crate) fn routes() -> Vec<Route> {
    const OBJECT_PATH: &str = "/1.0/cluster/members/{name}";
    // `Access::Unrestricted` means that the caller must have the route's right on the whole cluster, and not only in
    // some projects. It does not require an administrator: a read-only caller may use the routes with
    // `Need::ViewCluster`. `serialized_on_leader` runs the requests on the leader, one at a time.
    vec![
        Route::get("/1.0/cluster/members", Access::Unrestricted, Need::ViewCluster, list, "Members.")
            .with_parameters(&[Parameter::Filter])
            .lists::<wire::Member>(),
        Route::post(
            "/1.0/cluster/members",
            Access::Unrestricted,
            Need::EditCluster,
            create_join_token,
            "Creates a join token for a host.",
        )
        .takes_json::<wire::MemberName>()
        .starts_operation(),
        Route::get(OBJECT_PATH, Access::Unrestricted, Need::ViewCluster, get, "A member.")
            .returns_with_etag::<wire::Member>(),
        Route::put(
            OBJECT_PATH,
            Access::Unrestricted,
            Need::EditCluster,
            put,
            "Replaces the editable fields of a member.",
        )
        .serialized_on_leader(MEMBERS_LOCK)
        .takes_json::<wire::MemberPut>()
        .edits_with_if_match(),
        Route::patch(OBJECT_PATH, Access::Unrestricted, Need::EditCluster, patch, "Changes a member.")
            .serialized_on_leader(MEMBERS_LOCK)
            .takes_json::<wire::MemberPut>()
            .edits_with_if_match(),
        Route::post(OBJECT_PATH, Access::Unrestricted, Need::EditCluster, rename, "Renames a member.")
            .takes_json::<wire::MemberName>()
            // A rename responds like a creation: 201, with the new URL in `Location`.
            .returns_created(),
        Route::delete(
            OBJECT_PATH,
            Access::Unrestricted,
            Need::EditCluster,
            delete,
            "Removes a member from the cluster.",
        )
        .with_parameters(&[Parameter::Force])
        .returns_nothing(),
        Route::get(
            "/1.0/cluster/members/{name}/state",
            Access::Unrestricted,
            Need::ViewCluster,
            get_state,
            "Load and free space of a member.",
        )
        .returns::<wire::MemberState>(),
        Route::post(
            "/1.0/cluster/members/{name}/state",
            Access::Unrestricted,
            Need::EditCluster,
            set_state,
            "Evacuates, restores or fences a member.",
        )
        .takes_json::<wire::MemberStatePost>()
        .starts_operation(),
        Route::post(
            "/1.0/cluster/members/{name}/plan",
            Access::Unrestricted,
            Need::ViewCluster,
            plan_state_change,
            "Previews evacuating, restoring or fencing a member.",
        )
        .works_without_quorum()
        .takes_json::<wire::MemberStatePost>()
        .returns::<Vec<basalt_types::migration::Plan>>(),
    ]
}
