//! Instances: list, get, update, rename, delete.

mod adapt;
mod address;
mod backup;
mod console;
pub(crate) mod copy;
pub(crate) mod create;
mod delete;
mod exec;
mod files;
mod find_snapshot;
mod home;
mod image_source;
pub(super) mod import;
mod logs;
mod memory;
mod metadata;
pub(crate) mod migrate;
pub(super) mod new_instance;
mod petname;
mod rebuild;
mod refresh;
mod restore;
mod shared_volumes;
mod size;
mod snapshot;
mod state;
mod stopped;
mod volatile;

pub(super) use delete::may_be_deleted;

use super::instance_resource::instance_resources;
use axum::body::Body;
use axum::extract::Request;
use basalt_model::command::InstanceCommand;
use basalt_model::instance::{Devices, Instance, Kind, Spec};
use basalt_model::{Command, Generation, InstanceName, ProfileName, ProjectName, keys};
use basalt_service::operation::New;
use basalt_service::spec;
use basalt_types::instance::{Put, Rename};
use basalt_types::operation::Class;
use serde_json::{Map, Value, json};

use crate::body::{Json, MAX_JSON, parse_json, read_bytes};
use crate::call::{Call, Segment};
use crate::error::Error;
use crate::etag;
use crate::filter::Filter;
use crate::render::{self, Live};
use crate::reply::{self, Reply};
use crate::route::{Access, Parameter, Route};
use crate::routes::access;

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
            list,
            "Instances. `recursion` may end in `;fields=state.disk,state.network` to request expensive fields.",
        )
        .with(&[Parameter::AllProjects, Parameter::Filter])
        .lists_both::<basalt_types::instance::Instance, basalt_types::instance::Full>(),
        Route::get("/{name}", Access::Projects, get, "An instance.")
            .with(&[Parameter::Recursion])
            .returns_editable::<basalt_types::instance::Instance>(),
        Route::put("/{name}", Access::Projects, put, "Replaces the editable fields of an instance.")
            .takes::<Put>()
            .edits_in_operation(),
        Route::patch("/{name}", Access::Projects, patch, "Changes an instance.").optimistic().takes::<Put>().edits(),
        Route::post("/{name}", Access::Projects, post, "Renames or moves an instance, or sends it to another server.")
            .at_member()
            .takes::<Rename>()
            .starts_operation(),
        Route::delete(
            "/{name}",
            Access::Projects,
            delete::delete,
            "Deletes an instance. With `force`, its member may be offline and deletes it later.",
        )
        .with(&[Parameter::Force])
        .starts_operation(),
        Route::get("/{name}/access", Access::Projects, access::instance, "Certificates that may use an instance.")
            .returns::<Vec<basalt_types::access::Entry>>(),
    ]
    .into_iter()
    .chain(backup::routes())
    .chain(console::routes())
    .chain(create::routes())
    .chain(exec::routes())
    .chain(files::routes())
    .chain(logs::routes())
    .chain(metadata::routes())
    .chain(migrate::plan::routes())
    .chain(rebuild::routes())
    .chain(snapshot::routes())
    .chain(state::routes())
    .collect()
}

impl Call {
    /// Returns the kind of instances that the path selects; `None` for `/1.0/instances`, which covers all kinds.
    pub(crate) fn kind(&self) -> Option<Kind> {
        match self.path.split('/').nth(2) {
            Some("containers") => Some(Kind::Container),
            Some("virtual-machines") => Some(Kind::VirtualMachine),
            Some(_) | None => None,
        }
    }

    /// Returns the instance of that name.
    ///
    /// # Errors
    /// The project has no instance of that name, or the caller may not see it.
    pub(crate) fn instance(&self, name: &str) -> Result<Instance, Error> {
        let project = self.project()?;
        let missing = || Error::NotFound("Instance".into());
        let valid = InstanceName::new(name).map_err(|_| missing())?;
        let found = self.view.instance(&project, &valid).filter(|i| self.kind().is_none_or(|k| k == i.spec.kind));
        found.cloned().ok_or_else(missing)
    }

    /// Returns the parameters of an operation on an instance.
    pub(crate) fn instance_operation(&self, description: &'static str, instance: &Instance) -> New {
        New {
            class: Class::Task,
            description,
            project: Some(instance.project.clone()),
            resources: instance_resources(&instance.name),
            ..New::default()
        }
    }
}

async fn list(call: Call) -> Reply {
    let projects = call.projects()?;
    let filter = Filter::parse(call.query("filter").unwrap_or_default())?;
    let kind = call.kind();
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
    let live = call.api.ports.telemetry.live().await;
    match call.recursion() {
        0 => reply::sync(names(&call, &instances, &filter, &live)),
        1 => {
            let all = instances.iter().map(|i| render::instance(&call.view, i, live.contains_key(&i.id)));
            reply::list(all.filter(|i| filter.takes(i)))
        }
        _ => {
            let (fields, ages) = (call.fields()?, call.api.ports.telemetry.standby_ages().await);
            let full = |i: &&Instance| render::full(&call.view, i, live.get(&i.id), ages.get(&i.id).copied());
            let all = instances.iter().map(full);
            let chosen = all.filter(|i| filter.takes(i)).map(|i| render::only(i, fields.as_deref()));
            reply::list(chosen)
        }
    }
}

fn names(call: &Call, instances: &[&Instance], filter: &Filter, live: &Live) -> Vec<String> {
    let root = call.path.split('/').nth(2).unwrap_or("instances");
    let url = |i: &Instance| format!("/1.0/{root}/{}{}", i.name, i.project.suffix());
    let object = |i: &Instance| render::instance(&call.view, i, live.contains_key(&i.id));
    let takes = |i: &Instance| filter.takes_all() || filter.takes(&object(i));
    instances.iter().filter(|i| takes(i)).map(|i| url(i)).collect()
}

async fn get(call: Call, Segment(name): Segment<String>) -> Reply {
    let instance = call.instance(&name)?;
    let etag = volatile::tag(&call.view, &instance);
    let telemetry = &call.api.ports.telemetry;
    let live = match instance.placement.home() {
        Some((home, _)) if home != call.me() => telemetry.live().await,
        Some(_) | None => telemetry.here(),
    };
    let live = live.get(&instance.id);
    match call.recursion() {
        0 => reply::sync_etag(render::instance(&call.view, &instance, live.is_some()), &etag),
        _ => {
            let standby_age = telemetry.standby_ages().await.remove(&instance.id);
            reply::sync_etag(render::full(&call.view, &instance, live, standby_age), &etag)
        }
    }
}

/// Whether a body removes all profiles: the stock clients send `null` for that. Without the field, an instance gets the
/// default profile.
fn removes_profiles(body: &[u8]) -> bool {
    let fields: Map<String, Value> = serde_json::from_slice(body).unwrap_or_default();
    fields.iter().any(|(name, value)| name.eq_ignore_ascii_case("profiles") && value.is_null())
}

async fn put(call: Call, Segment(name): Segment<String>, body: Body) -> Reply {
    let bytes = read_bytes(body, MAX_JSON).await?;
    let body: Put = parse_json(&bytes)?;
    let instance = call.instance(&name)?;
    if let Some(snapshot) = body.restore.as_deref().filter(|name| !name.is_empty()) {
        return restore::restore(&call, &instance, snapshot, body.stateful.unwrap_or_default()).await;
    }
    let (mut given, mut devices) = (body.config.unwrap_or_default(), body.devices.unwrap_or_default());
    let warning = volatile::leave_out(&call, &instance, &mut given, &mut devices)?;
    let changed = Spec {
        architecture: match body.architecture.as_deref() {
            Some("") | None => instance.spec.architecture.clone(),
            Some(text) => spec::architecture(text)?,
        },
        description: body.description.unwrap_or_default(),
        ephemeral: body.ephemeral.unwrap_or_default(),
        config: spec::config(&call.view, spec::replaced_config(&instance.spec.config, given))?,
        devices: spec::devices(&call.view, devices, &instance.spec.devices)?,
        profiles: match &body.profiles {
            Some(names) => spec::profiles(&call.view, &instance.project, names)?,
            None if removes_profiles(&bytes) => Vec::new(),
            None => spec::profiles(&call.view, &instance.project, &["default".to_owned()])?,
        },
        ..instance.spec.clone()
    };
    let (concerns_guest, warnings) = update(&call, &instance, changed).await?;
    let mut new = call.instance_operation("Updating instance", &instance);
    new.metadata.extend(warning.clone().map(|warning| ("warning".to_owned(), Value::from(warning))));
    let operation = call.api.clone().start_operation(new, |_| async move {
        let Some(generation) = concerns_guest else { return Ok(Map::new()) };
        let late = call.instance_changed(instance, generation).await?;
        let all = late.map(|late| warning.into_iter().chain([late]).collect::<Vec<_>>().join("; "));
        Ok(all.map(|warnings| ("warning".to_owned(), json!(warnings))).into_iter().collect())
    });
    reply::warned(reply::operation(&operation), warnings)
}

async fn patch(call: Call, Segment(name): Segment<String>, Json(body): Json<Put>) -> Reply {
    let instance = call.instance(&name)?;
    let (concerns_guest, warnings) = update(&call, &instance, patched(&call, &instance, body)?).await?;
    let late = match concerns_guest {
        Some(generation) => call.instance_changed(instance, generation).await?,
        None => None,
    };
    reply::warned(reply::empty(), late.into_iter().chain(warnings))
}

fn patched(call: &Call, instance: &Instance, body: Put) -> Result<Spec, Error> {
    let present = &instance.spec;
    let mut devices = present.devices.clone();
    devices.extend(body.devices.unwrap_or_default());
    let mut given = body.config.unwrap_or_default();
    spec::plain_text("config", &given)?;
    volatile::check_patch(&present.config, &given)?;
    given.retain(|key, _| keys::instance::is_editable(key));
    let merged = spec::merged(&present.config, given);
    Ok(Spec {
        architecture: match body.architecture.as_deref() {
            Some("") | None => present.architecture.clone(),
            Some(text) => spec::architecture(text)?,
        },
        description: body.description.unwrap_or_else(|| present.description.clone()),
        ephemeral: body.ephemeral.unwrap_or(present.ephemeral),
        config: spec::config(&call.view, spec::Given::over(&present.config, merged))?,
        devices: spec::devices(&call.view, devices, &present.devices)?,
        profiles: match &body.profiles {
            Some(names) => spec::profiles(&call.view, &instance.project, names)?,
            None => present.profiles.clone(),
        },
        ..present.clone()
    })
}

/// Stores the new configuration. Returns its generation if it concerns the guest, and what to warn the user of.
async fn update(call: &Call, instance: &Instance, changed: Spec) -> Result<(Option<Generation>, Vec<String>), Error> {
    etag::check(&call.headers, || volatile::tag(&call.view, instance))?;
    let changed = spec::complete(&call.view, &instance.project, changed, Some(&instance.spec))?;
    let expect = call.bound_to(instance.generation);
    let concerns_guest = for_guest(&changed) != for_guest(&instance.spec);
    let warnings = spec::warnings(&call.view, &instance.project, &changed, Some(instance));
    let taken_back = volatile::taken_back(instance, &changed);
    let spec = Box::new(volatile::without_present(&instance.spec, changed));
    let update = InstanceCommand::UpdateSpec { id: instance.id, expect, spec };
    for command in std::iter::once(Command::Instance(update)).chain(taken_back) {
        call.propose(command).await?;
    }
    call.happened("instance-updated", format!("/1.0/instances/{}", instance.name), Some(&instance.project));
    let updated = call.api.view().instances.get(&instance.id).map(|updated| updated.generation);
    Ok((updated.filter(|_| concerns_guest), warnings))
}

/// Returns the part of a spec that the guest depends on: not the description, nor the keys that are free for users.
fn for_guest(spec: &Spec) -> (Vec<(&String, &String)>, &Devices, &[ProfileName]) {
    let config = spec.config.iter().filter(|(key, _)| keys::instance::USER.rest(key).is_none());
    (config.collect(), &spec.devices, &spec.profiles)
}

/// Renames or moves an instance, or sends it to another server.
async fn post(call: Call, Segment(name): Segment<String>, request: Request) -> Reply {
    let (parts, body) = request.into_parts();
    let bytes = read_bytes(body, MAX_JSON).await?;
    let body: Rename = parse_json(&bytes)?;
    if migrate::send::is_wanted(&call, &body) {
        return migrate::send::instance(call, &name, Request::from_parts(parts, Body::from(bytes)), body).await;
    }
    let instance = call.instance(&name)?;
    if migrate::is_move(&call, &body) {
        return migrate::relocate(call, instance, body).await;
    }
    let to = InstanceName::new(body.name).map_err(|e| Error::invalid("name", e))?;
    let rename = Command::Instance(InstanceCommand::Rename { id: instance.id, name: to.clone() });
    stopped::check(&call, &instance, &rename, "Renaming of running instance not allowed")?;
    call.propose(rename).await?;
    call.happened("instance-renamed", format!("/1.0/instances/{to}"), Some(&instance.project));
    let new = New { resources: instance_resources(&to), ..call.instance_operation("Renaming instance", &instance) };
    let operation = call.api.start_operation(new, |_| async { Ok(Map::new()) });
    reply::operation(&operation)
}
