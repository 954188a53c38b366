//! The routes of network access control lists (ACLs).

use basalt_service::network::acl::{create, delete, find, get, list, patch, path, put, rename};
use basalt_types::acl as wire;
use basalt_types::network::Rename;

use crate::call::HttpCall;
use crate::error::Error;
use crate::reply::{self, Reply};
use crate::route::{Access, Need, OCTET_STREAM, Parameter, ProjectFeature, Route};

/// Returns the routes. A restricted client is one that has rights only in some projects. `Access::ProjectWithOwn`
/// admits a restricted client only if its project has its own networks, instead of sharing those of the default
/// project.
pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/1.0/network-acls", Access::Trusted, Need::View, list, "Access control lists.")
            .with_parameters(&[Parameter::AllProjects, Parameter::Filter])
            .lists::<wire::Acl>(),
        Route::post(
            "/1.0/network-acls",
            Access::ProjectWithOwn(ProjectFeature::Networks),
            Need::Edit,
            create,
            "Creates an access control list.",
        )
        .takes_json::<wire::Acl>()
        .returns_created(),
        Route::get("/1.0/network-acls/{name}", Access::Trusted, Need::View, get, "An access control list.")
            .returns_with_etag::<wire::Acl>(),
        Route::put(
            "/1.0/network-acls/{name}",
            Access::ProjectWithOwn(ProjectFeature::Networks),
            Need::Edit,
            put,
            "Replaces a list.",
        )
        .takes_json::<wire::Put>()
        .edits_with_if_match(),
        Route::patch(
            "/1.0/network-acls/{name}",
            Access::ProjectWithOwn(ProjectFeature::Networks),
            Need::Edit,
            patch,
            "Changes a list.",
        )
        .takes_json::<wire::Put>()
        .edits_with_if_match(),
        Route::post(
            "/1.0/network-acls/{name}",
            Access::ProjectWithOwn(ProjectFeature::Networks),
            Need::Edit,
            rename,
            "Renames an unused list.",
        )
        .takes_json::<Rename>()
        .returns_created(),
        Route::delete(
            "/1.0/network-acls/{name}",
            Access::ProjectWithOwn(ProjectFeature::Networks),
            Need::Edit,
            delete,
            "Removes an unused list.",
        )
        .returns_nothing(),
        Route::get(
            "/1.0/network-acls/{name}/log",
            Access::Unrestricted,
            Need::ViewCluster,
            get_log,
            "Packets logged by rules, one JSON object per line.",
        )
        .returns_raw(OCTET_STREAM),
    ]
}

/// Returns the packets logged by the rules of an ACL on all members; omits members that do not respond.
async fn get_log(call: HttpCall, name: String) -> Reply {
    let acl = find(&call, &name)?;
    let mut entries = call.ports.telemetry.acl_log(acl.ovn_number).await?;
    let url = format!("{}/log{}", path(&acl.id()), acl.project.query_suffix());
    entries.extend(call.query_other_members(|_| Some(url.clone()), parse_log).await.into_iter().flatten());
    entries.sort_by(|a, b| a.time.cmp(&b.time));
    let to_json_line = |entry: &wire::LogEntry| serde_json::to_string(entry).map(|text| text + "\n");
    let text: Result<String, _> = entries.iter().map(to_json_line).collect();
    Ok(reply::raw("application/octet-stream", text.map_err(|e| Error::Internal(e.to_string()))?))
}

fn parse_log(log: &[u8]) -> Result<Vec<wire::LogEntry>, Error> {
    Ok(log.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice(line).ok()).collect())
}
