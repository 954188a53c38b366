//! Routes for instances, and the handlers that list, show and replace them.

mod backup;
mod console;
pub(crate) mod create;
mod exec;
mod files;
pub(super) mod import;
mod logs;
mod metadata;
mod snapshot;
mod state;

use std::collections::BTreeSet;

use basalt_model::ProjectName;
use basalt_model::instance::{Instance, Kind};
use basalt_service::access;
use basalt_service::filter::Filter;
use basalt_service::instance::migrate::plan;
use basalt_service::instance::{self as service, delete, patch, post, rebuild, volatile};
use basalt_service::outcome::Outcome;
use basalt_service::protection::{ProtectionAssessor, standby_age};
use basalt_service::render;
use basalt_types::instance::{Put, Rename};
use serde_json::Value;

use crate::body::{parse_json, parse_value};
use crate::call::HttpCall;
use crate::reply::{self, Reply};
use crate::route::{Access, Need, Parameter, Route};

/// The path prefixes of instance routes, each with whether it is deprecated. `containers` and `virtual-machines` are
/// older prefixes with the same handlers, which take the instance kind from the path.
const ROOTS: [(&str, bool); 3] =
    [("/1.0/instances", false), ("/1.0/containers", true), ("/1.0/virtual-machines", true)];

pub(crate) fn routes() -> Vec<Route> {
    let routes_under = |(root, is_deprecated)| {
        let routes = relative_routes().into_iter();
        routes.map(move |route| route.with_prefix(root).in_project().deprecated(is_deprecated))
    };
    ROOTS.into_iter().flat_map(routes_under).collect()
}

fn relative_routes() -> Vec<Route> {
    vec![
        Route::get(
            "",
            Access::Trusted,
            Need::View,
            list,
            "Instances. `recursion` may end in `;fields=state.disk,state.network` to request expensive fields.",
        )
        .with_parameters(&[Parameter::AllProjects, Parameter::Filter, Parameter::Protection])
        .lists_by_recursion::<basalt_types::instance::Instance, basalt_types::instance::Full>(),
        Route::get("/{name}", Access::Trusted, Need::View, get, "An instance.")
            .with_parameters(&[Parameter::Recursion])
            .returns_with_etag::<basalt_types::instance::Instance>(),
        // A PUT can also restore a snapshot, which needs only the right that is named here. For an edit, the handler
        // also requires `Need::Edit`.
        Route::put(
            "/{name}",
            Access::Trusted,
            Need::SnapshotsAndBackups,
            put,
            "Replaces the editable fields of an instance.",
        )
        .takes_json::<Put>()
        .edits_in_operation(),
        Route::patch("/{name}", Access::Trusted, Need::Edit, patch, "Changes an instance.")
            .merges_optimistically()
            .takes_json::<Put>()
            .edits_with_if_match(),
        Route::post(
            "/{name}",
            Access::Trusted,
            Need::Edit,
            post,
            "Renames or moves an instance, or sends it to another server.",
        )
        .with_target_member_parameter()
        .takes_json::<Rename>()
        .starts_operation(),
        Route::delete(
            "/{name}",
            Access::Trusted,
            Need::Edit,
            delete::delete,
            "Deletes an instance. With `force`, its member may be offline and deletes it later.",
        )
        .with_parameters(&[Parameter::Force])
        .starts_operation(),
        Route::get(
            "/{name}/access",
            Access::Trusted,
            Need::View,
            access::list_for_instance,
            "Identities that may use an instance.",
        )
        .returns::<Vec<basalt_types::access::Entry>>(),
        Route::post(
            "/{name}/rebuild",
            Access::Trusted,
            Need::Rebuild,
            rebuild::rebuild,
            "Rebuilds the root disk of a stopped instance, from an image or empty.",
        )
        .takes_json::<basalt_types::instance::Rebuild>()
        .starts_operation(),
        Route::post("/{name}/plan", Access::Trusted, Need::View, plan::post, "Previews the move of an instance.")
            .works_without_quorum()
            .with_target_member_parameter()
            .takes_json::<Rename>()
            .returns::<basalt_types::migration::Plan>(),
    ]
    .into_iter()
    .chain(backup::routes())
    .chain(console::routes())
    .chain(create::routes())
    .chain(exec::routes())
    .chain(files::routes())
    .chain(logs::routes())
    .chain(metadata::routes())
    .chain(snapshot::routes())
    .chain(state::routes())
    .collect()
}

async fn list(call: HttpCall) -> Reply {
    let projects: BTreeSet<ProjectName> = call.listed_projects()?.into_iter().collect();
    let filter = Filter::parse(call.query("filter").unwrap_or_default())?;
    let kind = call.parameters.instance_kind;
    // `instance_names` is ordered by project and name, so the result is sorted.
    let instances: Vec<&Instance> = call
        .view
        .instance_names
        .iter()
        .filter(|((project, _), _)| projects.contains(project))
        .filter_map(|(_, id)| call.view.instances.get(id))
        .filter(|instance| kind.is_none_or(|kind| kind == instance.spec.kind))
        .collect();
    // Recursion 0 lists URLs, 1 lists the instances, and 2 adds details such as their state.
    match call.recursion() {
        0 => reply::sync(instance_urls(&call, &instances, &filter)),
        1 => {
            let wire_instances =
                instances.iter().map(|i| call.redact_guest_secrets(&i.project, render::instance(&call.view, i)));
            reply::list(wire_instances.filter(|i| filter.matches(i)))
        }
        _ => {
            let fields = call.requested_state_fields()?;
            let copies = call.ports.telemetry.standby_copies().await;
            let live_states = call.ports.telemetry.live_states().await;
            let raft_status = call.tasks.cluster.raft_status();
            // The verdicts make a list a fifth longer, and the clients of LXD and Incus have no use for them.
            let needs_verdicts = call.flag("protection") || filter.uses_field("protection");
            let mut assessor = needs_verdicts
                .then(|| ProtectionAssessor::new(&call.view, &raft_status, Some(&copies), basalt_port::clock::now()));
            let mut render_full = |instance: &&Instance| {
                let mut full_instance = render::full_instance(
                    &call.view,
                    instance,
                    live_states.get(&instance.id),
                    standby_age(&copies, instance.id),
                );
                full_instance.protection = assessor.as_mut().map(|assessor| assessor.assess(instance));
                full_instance
            };
            let full_instances = instances.iter().map(|i| call.redact_guest_secrets(&i.project, render_full(i)));
            let matching_instances = full_instances
                .filter(|i| filter.matches(i))
                .map(|i| render::retain_requested_fields(i, fields.as_deref()));
            reply::list(matching_instances)
        }
    }
}

fn instance_urls(call: &HttpCall, instances: &[&Instance], filter: &Filter) -> Vec<String> {
    let root = call.path.split('/').nth(2).unwrap_or("instances");
    let url_of = |i: &Instance| format!("/1.0/{root}/{}{}", i.name, i.project.query_suffix());
    let to_wire = |i: &Instance| call.redact_guest_secrets(&i.project, render::instance(&call.view, i));
    let is_selected = |i: &Instance| filter.is_empty() || filter.matches(&to_wire(i));
    instances.iter().filter(|i| is_selected(i)).map(|i| url_of(i)).collect()
}

/// Time limit for asking the owner for a guest's live state. The owner may have failed but not be marked offline yet.
const SAMPLE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(3);

async fn get(call: HttpCall, name: String) -> Reply {
    let instance = call.find_instance(&name)?;
    // The full ETag includes a hash of secret values, with which a caller could test guesses of those values. So a
    // caller who may not read the secrets gets only the generation.
    let may_read_secrets = call.caller.has_right(Need::GuestData, &instance.project);
    let etag = if may_read_secrets { volatile::compute_etag(&instance) } else { instance.generation.to_string() };
    if call.recursion() == 0 {
        return reply::sync_with_etag(
            call.redact_guest_secrets(&instance.project, render::instance(&call.view, &instance)),
            &etag,
        );
    }
    let telemetry = &call.ports.telemetry;
    let remote_owner =
        instance.placement.owner().map(|(owner, _)| owner).filter(|owner| *owner != call.local_member_id());
    let mut samples =
        if remote_owner.is_some() { telemetry.live_states().await } else { telemetry.local_live_states() };
    let mut live_state = samples.remove(&instance.id);
    // A container that has just started has no live state yet. Measure it now, or forward the request to its owner.
    let is_unmeasured =
        live_state.as_ref().map_or(instance.is_running_or_frozen(), |live_state| live_state.process_count == 0);
    if is_unmeasured && instance.spec.kind == Kind::Container {
        if remote_owner.is_none() {
            live_state = telemetry.measure(instance.id).await.or(live_state);
        } else if let Some(owner) =
            remote_owner.filter(|owner| call.view.is_online(*owner) && !call.caller.is_from_member)
            && let Ok(Ok(response)) = tokio::time::timeout(SAMPLE_TIMEOUT, call.forward(owner)).await
            && response.status().is_success()
        {
            return Ok(response);
        }
    }
    let copies = telemetry.standby_copies().await;
    let mut full_instance =
        render::full_instance(&call.view, &instance, live_state.as_ref(), standby_age(&copies, instance.id));
    let raft_status = call.tasks.cluster.raft_status();
    let mut assessor = ProtectionAssessor::new(&call.view, &raft_status, Some(&copies), basalt_port::clock::now());
    full_instance.protection = Some(assessor.assess(&instance));
    full_instance.placement = service::placement::explain(&call, &instance);
    reply::sync_with_etag(call.redact_guest_secrets(&instance.project, full_instance), &etag)
}

/// Whether a body removes all profiles: the LXD and Incus clients send `"profiles": null` for that. Without the
/// field, an instance gets the default profile.
fn removes_profiles(body: &[u8]) -> bool {
    let Ok(Value::Object(fields)) = parse_value(body) else { return false };
    fields.iter().any(|(name, value)| name.eq_ignore_ascii_case("profiles") && value.is_null())
}

async fn put(call: HttpCall, name: String) -> Outcome {
    let bytes = call.request.copy_body().await?;
    let mut body: Put = parse_json(&bytes)?;
    body.profiles = body.profiles.or_else(|| removes_profiles(&bytes).then(Vec::new));
    service::put(call.into(), name, body).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn null_removes_the_profiles_also_after_a_byte_order_mark() {
        assert!(removes_profiles(b"\xef\xbb\xbf{\"profiles\": null}"));
        assert!(!removes_profiles(b"{}"));
    }
}
