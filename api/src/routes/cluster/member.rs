//! Members of the cluster.

use basalt_service::cluster::member::{delete, get, invite, list, patch, plan, put, rename, set_state, state};
use basalt_types::cluster as wire;

use crate::merge::MEMBERS;
use crate::route::{Access, Parameter, Route};

pub(crate) fn routes() -> Vec<Route> {
    const ONE: &str = "/1.0/cluster/members/{name}";
    vec![
        Route::get("/1.0/cluster/members", Access::Admin, list, "Members.")
            .with(&[Parameter::Filter])
            .lists::<wire::Member>(),
        Route::post("/1.0/cluster/members", Access::Admin, invite, "Creates a join token for a host.")
            .takes::<wire::MemberName>()
            .starts_operation(),
        Route::get(ONE, Access::Admin, get, "A member.").returns_editable::<wire::Member>(),
        Route::put(ONE, Access::Admin, put, "Replaces the editable fields of a member.")
            .serialized(MEMBERS)
            .takes::<wire::MemberPut>()
            .edits(),
        Route::patch(ONE, Access::Admin, patch, "Changes a member.")
            .serialized(MEMBERS)
            .takes::<wire::MemberPut>()
            .edits(),
        Route::post(ONE, Access::Admin, rename, "Renames a member.").takes::<wire::MemberName>().creates(),
        Route::delete(ONE, Access::Admin, delete, "Removes a member from the cluster.")
            .with(&[Parameter::Force])
            .returns_nothing(),
        Route::get("/1.0/cluster/members/{name}/state", Access::Admin, state, "Load and free space of a member.")
            .returns::<wire::MemberState>(),
        Route::post(
            "/1.0/cluster/members/{name}/state",
            Access::Admin,
            set_state,
            "Evacuates, restores or fences a member.",
        )
        .takes::<wire::MemberStatePost>()
        .starts_operation(),
        Route::post(
            "/1.0/cluster/members/{name}/plan",
            Access::Admin,
            plan,
            "Previews evacuating, restoring or fencing a member.",
        )
        .local()
        .takes::<wire::MemberStatePost>()
        .returns::<Vec<basalt_types::migration::Plan>>(),
    ]
}
