//! Instances.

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

use basalt_model::instance::{Instance, Kind};
use basalt_model::{InstanceName, ProjectName};
use basalt_service::access;
use basalt_service::filter::Filter;
use basalt_service::instance::migrate::plan;
use basalt_service::instance::{self as service, delete, patch, post, rebuild, volatile};
use basalt_service::outcome::Outcome;
use basalt_service::protection::{Assessor, standby_age};
use basalt_service::render;
use basalt_types::instance::{Put, Rename};
use serde_json::Value;

use crate::body::{parse_json, parse_value};
use crate::call::HttpCall;
use crate::reply::{self, Reply};
use crate::route::{Access, Need, Parameter, Route};

/// `containers` and `virtual-machines` are older roots with the same handlers, which take the instance kind from the
/// path.
const ROOTS: [(&str, bool); 3] =
    [("/1.0/instances", false), ("/1.0/containers", true), ("/1.0/virtual-machines", true)];

pub(crate) fn routes() -> Vec<Route> {
    let under = |(root, older)| {
        let own = below_root().into_iter();
        own.map(move |route| route.under(root).in_project().deprecated(older))
    };
    ROOTS.into_iter().flat_map(under).collect()
}

fn below_root() -> Vec<Route> {
    vec![
        Route::get(
            "",
            Access::Projects,
            Need::View,
            list,
            "Instances. `recursion` may end in `;fields=state.disk,state.network` to request expensive fields.",
        )
        .with(&[Parameter::AllProjects, Parameter::Filter])
        .lists_both::<basalt_types::instance::Instance, basalt_types::instance::Full>(),
        Route::get("/{name}", Access::Projects, Need::View, get, "An instance.")
            .with(&[Parameter::Recursion])
            .returns_editable::<basalt_types::instance::Instance>(),
        Route::put("/{name}", Access::Projects, Need::Protect, put, "Replaces the editable fields of an instance.")
            .takes::<Put>()
            .edits_in_operation(),
        Route::patch("/{name}", Access::Projects, Need::Edit, patch, "Changes an instance.")
            .optimistic()
            .takes::<Put>()
            .edits(),
        Route::post(
            "/{name}",
            Access::Projects,
            Need::Edit,
            post,
            "Renames or moves an instance, or sends it to another server.",
        )
        .at_member()
        .takes::<Rename>()
        .starts_operation(),
        Route::delete(
            "/{name}",
            Access::Projects,
            Need::Edit,
            delete::delete,
            "Deletes an instance. With `force`, its member may be offline and deletes it later.",
        )
        .with(&[Parameter::Force])
        .starts_operation(),
        Route::get(
            "/{name}/access",
            Access::Projects,
            Need::View,
            access::instance,
            "Identities that may use an instance.",
        )
        .returns::<Vec<basalt_types::access::Entry>>(),
        Route::post(
            "/{name}/rebuild",
            Access::Projects,
            Need::Recover,
            rebuild::rebuild,
            "Rebuilds the root disk of a stopped instance, from an image or empty.",
        )
        .takes::<basalt_types::instance::Rebuild>()
        .starts_operation(),
        Route::post("/{name}/plan", Access::Projects, Need::View, plan::post, "Previews the move of an instance.")
            .local()
            .at_member()
            .takes::<Rename>()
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
    let projects = call.projects()?;
    let filter = Filter::parse(call.query("filter").unwrap_or_default())?;
    let kind = call.parameters.kind;
    let chosen = |project: &ProjectName| {
        let first = (project.clone(), None::<InstanceName>);
        // The index is ordered by project and name.
        call.view
            .instance_names
            .iter()
            .filter(move |((p, _), _)| *p == first.0)
            .filter_map(|(_, id)| call.view.instances.get(id))
            .filter(|i| kind.is_none_or(|k| k == i.spec.kind))
            .collect::<Vec<_>>()
    };
    let instances: Vec<&Instance> = projects.iter().flat_map(chosen).collect();
    match call.recursion() {
        0 => reply::sync(names(&call, &instances, &filter)),
        1 => {
            let all = instances.iter().map(|i| call.redacted(&i.project, render::instance(&call.view, i)));
            reply::list(all.filter(|i| filter.matches(i)))
        }
        _ => {
            let fields = call.fields()?;
            let copies = call.ports.telemetry.standby_copies().await;
            let live = call.ports.telemetry.live().await;
            let standing = call.tasks.cluster.standing();
            let mut assessor = Assessor::new(&call.view, &standing, Some(&copies), basalt_port::clock::now());
            let mut full = |i: &&Instance| {
                let mut full = render::full(&call.view, i, live.get(&i.id), standby_age(&copies, i.id));
                full.protection = Some(assessor.assess(i));
                full
            };
            let all = instances.iter().map(|i| call.redacted(&i.project, full(i)));
            let chosen = all.filter(|i| filter.matches(i)).map(|i| render::only(i, fields.as_deref()));
            reply::list(chosen)
        }
    }
}

fn names(call: &HttpCall, instances: &[&Instance], filter: &Filter) -> Vec<String> {
    let root = call.path.split('/').nth(2).unwrap_or("instances");
    let url = |i: &Instance| format!("/1.0/{root}/{}{}", i.name, i.project.suffix());
    let object = |i: &Instance| call.redacted(&i.project, render::instance(&call.view, i));
    let takes = |i: &Instance| filter.matches_all() || filter.matches(&object(i));
    instances.iter().filter(|i| takes(i)).map(|i| url(i)).collect()
}

/// Time limit for asking the owner for a sample. The owner may have failed without being marked offline yet.
const SAMPLE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(3);

async fn get(call: HttpCall, name: String) -> Reply {
    let instance = call.instance(&name)?;
    // The ETag includes a hash of secret values, which would let a viewer test guesses.
    let reads_secrets = call.who.may(Need::Guest, &instance.project);
    let etag = if reads_secrets { volatile::tag(&instance) } else { instance.generation.to_string() };
    if call.recursion() == 0 {
        return reply::sync_etag(call.redacted(&instance.project, render::instance(&call.view, &instance)), &etag);
    }
    let telemetry = &call.ports.telemetry;
    let elsewhere = instance.placement.owner().map(|(owner, _)| owner).filter(|owner| *owner != call.me());
    let mut all = if elsewhere.is_some() { telemetry.live().await } else { telemetry.here() };
    let mut live = all.remove(&instance.id);
    // A container that has just started has not been sampled yet.
    let is_unmeasured = live.as_ref().map_or(instance.runs(), |live| live.processes == 0);
    if is_unmeasured && instance.spec.kind == Kind::Container {
        if elsewhere.is_none() {
            live = telemetry.measure(instance.id).await.or(live);
        } else if let Some(owner) = elsewhere.filter(|owner| call.view.online(*owner) && !call.who.from_member)
            && let Ok(Ok(response)) = tokio::time::timeout(SAMPLE_TIMEOUT, call.forward(owner)).await
            && response.status().is_success()
        {
            return Ok(response);
        }
    }
    let copies = telemetry.standby_copies().await;
    let mut full = render::full(&call.view, &instance, live.as_ref(), standby_age(&copies, instance.id));
    let standing = call.tasks.cluster.standing();
    let mut assessor = Assessor::new(&call.view, &standing, Some(&copies), basalt_port::clock::now());
    full.protection = Some(assessor.assess(&instance));
    full.placement = service::placement::explained(&call, &instance);
    reply::sync_etag(call.redacted(&instance.project, full), &etag)
}

/// Whether a body removes all profiles: the stock clients send `null` for that. Without the field, an instance gets the
/// default profile.
fn removes_profiles(body: &[u8]) -> bool {
    let Ok(Value::Object(fields)) = parse_value(body) else { return false };
    fields.iter().any(|(name, value)| name.eq_ignore_ascii_case("profiles") && value.is_null())
}

async fn put(call: HttpCall, name: String) -> Outcome {
    let bytes = call.request.body().await?;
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
