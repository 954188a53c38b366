//! `POST /1.0/instances`.

use std::str::FromStr;

use axum::body::Body;
use axum::extract::Request;
use basalt_model::command::InstanceCommand;
use basalt_model::image::{Alias, Image};
use basalt_model::instance::{Instance, Intent, Kind, Origin, Placement, Run, Spec};
use basalt_model::level::LEVEL_9;
use basalt_model::target::Target;
use basalt_model::{
    AliasKey, AliasName, Command, Fingerprint, Generation, GroupName, ImageKey, InstanceId, InstanceName, MemberName,
    ProjectName, Timestamp, keys, restriction,
};
use basalt_port::clock;
use basalt_port::remote::RemoteImage;
use basalt_service::operation::New;
use basalt_service::pull::{self, ImageOptions};
use basalt_service::{spec, wait};
use basalt_types::instance::{Post, Source};
use basalt_types::operation::Class;
use serde_json::Map;

use crate::body::{MAX_JSON, parse_json, read_bytes};
use crate::call::Call;
use crate::error::Error;
use crate::reply::{self, Reply};
use crate::route::{Access, BYTES, Route, is_file};
use crate::routes::image::source;
use crate::routes::instance::{copy, import, migrate, petname, refresh, shared_volumes, size, volatile};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::post(
            "",
            Access::Projects,
            post,
            "Creates an instance, or imports one from a backup file or another server.",
        )
        .at_member()
        .takes::<Post>()
        .takes_raw(BYTES)
        .starts_operation(),
    ]
}

async fn post(call: Call, request: Request) -> Reply {
    if is_file(request.headers()) {
        return import::post(call, request).await;
    }
    let (request, _room) = call.api.bodies.read(&call.who, request).await?;
    let (parts, body) = request.into_parts();
    let bytes = read_bytes(body, MAX_JSON).await?;
    let mut body: Post = parse_json(&bytes)?;
    if body.source.kind == "migration" {
        // Another member may have to answer.
        return migrate::receive::post(call, Request::from_parts(parts, Body::from(bytes)), body).await;
    }
    if body.source.kind == "copy"
        && body.source.refresh
        && let Some(target) = refresh::target(&call, &body)?
    {
        return refresh::refresh(call, target, body).await;
    }
    if let Some(wanted) = remote_copy(&call, &mut body.source, &body.kind)? {
        return from_remote(call, body, wanted);
    }
    let left_out = copy::left_out(&call, &body)?;
    let instance = instance(&call, body)?;
    let mut warnings = spec::warnings(&call.view, &instance.project, &instance.spec, None);
    warnings.extend(left_out.into_iter().chain(copy::lost_interface(&call.view, &instance)));
    if matches!(instance.spec.origin, Origin::Copy(_)) {
        warnings.extend(shared_volumes::warnings(&call.view, &instance));
    }
    let (id, name, project) = (instance.id, instance.name.clone(), instance.project.clone());
    // The record is created before the response, so that a refusal becomes the response.
    call.propose(command(&call, instance)).await?;
    let url = format!("/1.0/instances/{name}");
    let new = operation(&name, &project);
    let api = call.api.clone();
    let operation = api.start_operation(new, |handle| async move {
        wait::created(&call.api.tasks, id, &handle).await?;
        call.happened("instance-created", url, Some(&project));
        Ok(Map::new())
    });
    reply::warned(reply::operation(&operation), warnings)
}

/// Returns the command that creates an instance. If there is nothing to choose, it places it too, which saves a commit.
fn command(call: &Call, instance: Instance) -> Command {
    let (view, instance) = (&call.view, Box::new(instance));
    let may_place = view.feature_level >= LEVEL_9;
    Command::Instance(match may_place.then(|| basalt_scheduler::only_home(view, &call.loads(), &instance)).flatten() {
        Some(node) => InstanceCommand::CreateOn { instance, node },
        None => InstanceCommand::Create(instance),
    })
}

/// Returns the parameters of an operation that makes an instance.
pub(in crate::routes) fn operation(name: &InstanceName, project: &ProjectName) -> New {
    New {
        class: Class::Task,
        description: "Creating instance",
        project: Some(project.clone()),
        // Without `?project=`: lxc takes everything after the last slash as the name.
        resources: vec![
            ("instances", format!("/1.0/instances/{name}")),
            ("containers", format!("/1.0/containers/{name}")),
        ],
        ..New::default()
    }
}

/// Returns the image of another server that a source names. If the image is already here, returns `None` and changes
/// the source to name the local image.
pub(super) fn remote_copy(call: &Call, source: &mut Source, kind: &str) -> Result<Option<RemoteImage>, Error> {
    let Some(wanted) = source::of_instance(call, source, kind)? else { return Ok(None) };
    let project = call.image_project()?;
    let here = pull::kept(&call.view, &project, &wanted).or_else(|| {
        let named = Fingerprint::new(source.fingerprint.as_str()).ok();
        named.filter(|fingerprint| call.view.images.contains_key(&call.view.image_key(&project, fingerprint)))
    });
    match here {
        None => Ok(Some(wanted)),
        Some(fingerprint) => {
            *source = local(&fingerprint);
            Ok(None)
        }
    }
}

/// Returns the options of an image that is downloaded for an instance.
pub(super) fn requests(call: &Call, wanted: &RemoteImage) -> Result<ImageOptions, Error> {
    let keep = keys::cluster::IMAGES_AUTO_UPDATE_CACHED.of(&call.view.config);
    Ok(ImageOptions {
        cached: true,
        // An image named by its fingerprint never changes.
        auto_update: keep && wanted.name == wanted.source.alias && Fingerprint::new(wanted.name.as_str()).is_err(),
        source: Some(wanted.source.clone()),
        ..ImageOptions::of(call.image_project()?)
    })
}

/// Returns a source that names a local image by its fingerprint.
pub(super) fn local(fingerprint: &Fingerprint) -> Source {
    Source { kind: "image".into(), fingerprint: fingerprint.to_string(), ..Source::default() }
}

/// Creates an instance from an image that must be downloaded first. Everything except the image is checked before the
/// response.
fn from_remote(call: Call, mut body: Post, wanted: RemoteImage) -> Reply {
    let without = Source { kind: "none".into(), ..Source::default() };
    let probe = instance(&call, Post { source: without, ..body.clone() })?;
    let warnings = spec::warnings(&call.view, &probe.project, &probe.spec, None);
    let (name, project) = (probe.name, probe.project);
    if call.view.instance(&project, &name).is_some() {
        return Err(Error::Conflict(format!("Instance {:?} already exists", name.as_str())));
    }
    body.name = name.to_string();
    let new = New { may_cancel: true, ..operation(&name, &project) };
    let requests = requests(&call, &wanted)?;
    let api = call.api.clone();
    let started = api.start_operation(new, |handle| async move {
        let mut call = call;
        let fingerprint = pull::pull(&call.api.tasks, &wanted, &requests, &handle).await?;
        handle.commit();
        call.view = call.api.view();
        body.source = local(&fingerprint);
        let instance = instance(&call, body)?;
        let id = instance.id;
        call.propose(command(&call, instance)).await?;
        wait::created(&call.api.tasks, id, &handle).await?;
        call.happened("instance-created", format!("/1.0/instances/{name}"), Some(&project));
        Ok(Map::new())
    });
    reply::warned(reply::operation(&started), warnings)
}

fn instance(call: &Call, mut body: Post) -> Result<Instance, Error> {
    let project = call.project()?;
    size::add(&mut body.config, &body.instance_type)?;
    // Clients say so of a copy whose source has saved memory.
    if body.stateful && body.source.kind != "copy" {
        return Err(Error::invalid("stateful", "applies only to copies: no other source has saved memory"));
    }
    let spec = match body.source.kind.as_str() {
        "copy" => copy::spec(call, &project, &body)?,
        _ => {
            let image = source(call, &body.source)?;
            wanted_spec(call, &project, &body, image.as_ref())?
        }
    };
    let now = clock::now();
    Ok(Instance {
        // A version 7 UUID starts with the time, so instances are listed in the order of their creation.
        id: InstanceId(uuid::Uuid::now_v7()),
        name: name(call, &project, &body.name)?,
        created_at: now,
        last_used_at: if body.start { now } else { Timestamp::NEVER },
        generation: Generation(1),
        target: target(call, &project)?,
        run: Run { intent: if body.start { Intent::Running } else { Intent::Stopped }, ..Run::stopped() },
        placement: Placement::Unplaced { refused: None },
        report: None,
        pending: Default::default(),
        project,
        spec,
    })
}

/// Returns the name in the request, or a free one.
pub(super) fn name(call: &Call, project: &ProjectName, given: &str) -> Result<InstanceName, Error> {
    let taken = |text: &str| InstanceName::new(text).is_ok_and(|name| call.view.instance(project, &name).is_some());
    match given.is_empty() {
        true => InstanceName::new(petname::generate(taken)),
        false => InstanceName::new(given),
    }
    .map_err(|e| Error::invalid("name", e))
}

/// Returns the target in `?target=member` or `?target=@group`, if the project allows it.
pub(in crate::routes) fn target(call: &Call, project: &ProjectName) -> Result<Target, Error> {
    let wanted = named_target(call)?;
    // Callers with full access may place instances anywhere.
    let Some(project) = call.view.projects.get(project).filter(|_| !call.who.full()) else { return Ok(wanted) };
    let open = match &wanted {
        Target::Any => true,
        Target::Member(_) => !restriction::blocks(project, &keys::project::RESTRICTED_CLUSTER_TARGET),
        Target::Group(group) => restriction::groups(project).is_none_or(|groups| groups.contains(group)),
    };
    if open {
        Ok(wanted)
    } else {
        Err(Error::Forbidden(format!("Project {:?} does not allow this target", project.name.as_str())))
    }
}

fn named_target(call: &Call) -> Result<Target, Error> {
    match call.query("target").map(|t| (t, t.strip_prefix('@'))) {
        None => Ok(Target::Any),
        Some((_, Some(group))) if call.view.means_everybody(group) => Ok(Target::Any),
        Some((_, Some(group))) => {
            let name = GroupName::from_str(group).map_err(|e| Error::invalid("target", e))?;
            if call.view.groups.contains_key(&name) {
                Ok(Target::Group(name))
            } else {
                Err(Error::NotFound(format!("Cluster group {group:?}")))
            }
        }
        Some((member, None)) => {
            let name = MemberName::from_str(member).map_err(|e| Error::invalid("target", e))?;
            match call.view.member_named(&name) {
                Some(_) => Ok(Target::Member(name)),
                None => Err(Error::NotFound(format!("Cluster member {member:?}"))),
            }
        }
    }
}

/// Returns the image that the source names; `None` for an empty root file system.
pub(super) fn source(call: &Call, source: &Source) -> Result<Option<Image>, Error> {
    match source.kind.as_str() {
        "none" => Ok(None),
        "image" => image(call, source).map(Some),
        "" => Err(Error::invalid("source.type", "is missing: image, copy or none")),
        other => Err(Error::invalid("source.type", format!("{other:?} is not one of image, copy, none"))),
    }
}

fn image(call: &Call, source: &Source) -> Result<Image, Error> {
    let (view, project) = (&call.view, call.image_project()?);
    let found: Option<ImageKey> = if !source.fingerprint.is_empty() {
        view.find_image(&project, &source.fingerprint)
    } else if !source.alias.is_empty() {
        let name = AliasName::new(source.alias.as_str()).map_err(|e| Error::invalid("source.alias", e))?;
        view.aliases.get(&AliasKey { project, name }).map(Alias::image)
    } else if !source.properties.is_empty() {
        let fits = |image: &&Image| source.properties.iter().all(|(k, v)| image.properties.get(k) == Some(v));
        view.images_of(&project).filter(fits).max_by_key(|i| i.created_at).map(Image::id)
    } else {
        return Err(Error::invalid("source", "specify an image by alias, fingerprint or properties"));
    };
    match found.and_then(|id| view.images.get(&id)) {
        Some(image) => Ok(image.clone()),
        None => {
            let text = if source.fingerprint.is_empty() { &source.alias } else { &source.fingerprint };
            Err(Error::NotFound(format!("Image {text:?}")))
        }
    }
}

fn wanted_spec(call: &Call, project: &ProjectName, body: &Post, image: Option<&Image>) -> Result<Spec, Error> {
    let kind = match (body.kind.as_str(), image) {
        ("", Some(image)) => image.kind,
        ("", None) => Kind::Container,
        (text, _) => spec::kind(text)?,
    };
    if let Some(image) = image.filter(|i| i.kind != kind) {
        return Err(Error::invalid("type", format!("the image is for a {}", image.kind.as_str())));
    }
    let architecture = match (body.architecture.as_str(), image) {
        ("", Some(image)) => image.architecture.clone(),
        ("", None) => call.api.ports.membership.host().kernel_architecture,
        (text, _) => spec::architecture(text)?,
    };
    let default = match image.and_then(|image| image.profiles.as_ref()) {
        None => vec!["default".to_owned()],
        Some(profiles) => profiles.iter().map(ToString::to_string).collect(),
    };
    let mut config = spec::config(&call.view, body.config.clone())?;
    config.retain(|key, _| keys::instance::is_editable(key));
    if let Some(image) = image {
        for (key, value) in &image.properties {
            config.entry(keys::instance::IMAGE.with(key)).or_insert_with(|| value.clone());
        }
        config.insert(keys::instance::VOLATILE_BASE_IMAGE.to_string(), image.fingerprint.to_string());
    }
    volatile::identify(&mut config);
    let spec = Spec {
        kind,
        architecture,
        origin: image.map_or(Origin::Empty, |i| Origin::Image(i.fingerprint.clone())),
        description: body.description.clone(),
        ephemeral: body.ephemeral,
        config,
        devices: spec::devices(&call.view, body.devices.clone(), &Default::default())?,
        profiles: spec::profiles(&call.view, project, body.profiles.as_ref().unwrap_or(&default))?,
    };
    Ok(spec::complete(&call.view, project, spec, None)?)
}
