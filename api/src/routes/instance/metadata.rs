//! Image metadata and templates of an instance. They are on the instance's owner.

use axum::extract::{FromRequest, Request};
use basalt_model::instance::Instance;
use basalt_port::parts::{MAX_TEMPLATE, is_template_name};
use basalt_types::Map;
use basalt_types::image_metadata::{ImageMetadata, ImageTemplate};
use tokio::sync::OwnedMutexGuard;

use crate::body::{Json, read_bytes};
use crate::call::{Call, Segment};
use crate::error::Error;
use crate::etag;
use crate::reply::{self, Reply};
use crate::route::{Access, BYTES, Parameter, Route};
use crate::routes::instance::home::at_home;

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/{name}/metadata", Access::Projects, get, "Image metadata of an instance.")
            .returns_editable::<ImageMetadata>(),
        Route::put("/{name}/metadata", Access::Projects, put, "Replaces the image metadata of an instance.")
            .takes::<ImageMetadata>()
            .edits(),
        Route::patch("/{name}/metadata", Access::Projects, patch, "Changes the image metadata of an instance.")
            .takes::<ImageMetadata>()
            .edits(),
        Route::get(
            "/{name}/metadata/templates",
            Access::Projects,
            templates,
            "Names of templates, or the content of the one that `path` names.",
        )
        .with(&[Parameter::Template])
        .returns::<Vec<String>>()
        .returns_raw(BYTES),
        Route::post("/{name}/metadata/templates", Access::Projects, set_template, "Creates or replaces a template.")
            .with(&[Parameter::Path])
            .takes_raw(BYTES)
            .returns_nothing(),
        Route::delete("/{name}/metadata/templates", Access::Projects, remove_template, "Removes a template.")
            .with(&[Parameter::Path])
            .returns_nothing(),
    ]
}

fn happened(call: &Call, what: &str, instance: &Instance) {
    call.happened(what, format!("/1.0/instances/{}", instance.name), Some(&instance.project));
}

async fn get(mut call: Call, Segment(name): Segment<String>, request: Request) -> Reply {
    let (instance, _) = match at_home(&mut call, &name, request).await? {
        Ok(here) => here,
        Err(answer) => return Ok(answer),
    };
    let metadata = call.api.ports.parts.metadata(instance.id).await?;
    happened(&call, "instance-metadata-retrieved", &instance);
    let etag = etag::of(&metadata);
    reply::sync_etag(metadata, &etag)
}

async fn put(mut call: Call, Segment(name): Segment<String>, request: Request) -> Reply {
    let (instance, request) = match at_home(&mut call, &name, request).await? {
        Ok(here) => here,
        Err(answer) => return Ok(answer),
    };
    let Json(given) = Json::<ImageMetadata>::from_request(request, &call.api).await?;
    let _turn = turn(&call, &instance).await?;
    update(&call, &instance, given).await
}

/// Body of a `PATCH` request.
#[derive(Debug, Default, serde::Deserialize)]
#[serde(default)]
struct Patch {
    architecture: Option<String>,
    creation_date: Option<i64>,
    expiry_date: Option<i64>,
    properties: Map,
    templates: std::collections::BTreeMap<String, ImageTemplate>,
}

async fn patch(mut call: Call, Segment(name): Segment<String>, request: Request) -> Reply {
    let (instance, request) = match at_home(&mut call, &name, request).await? {
        Ok(here) => here,
        Err(answer) => return Ok(answer),
    };
    let Json(given) = Json::<Patch>::from_request(request, &call.api).await?;
    let _turn = turn(&call, &instance).await?;
    let mut metadata = call.api.ports.parts.metadata(instance.id).await?;
    metadata.architecture = given.architecture.unwrap_or(metadata.architecture);
    metadata.creation_date = given.creation_date.unwrap_or(metadata.creation_date);
    metadata.expiry_date = given.expiry_date.unwrap_or(metadata.expiry_date);
    metadata.properties = basalt_service::spec::merged(&metadata.properties, given.properties);
    metadata.templates.extend(given.templates);
    update(&call, &instance, metadata).await
}

/// Acquires the lock: changes to an instance's metadata are serialized, whichever member and URL path they came
/// through.
async fn turn(call: &Call, instance: &Instance) -> Result<OwnedMutexGuard<()>, Error> {
    call.api.turns.take(format!("metadata of {}", instance.id)).await
}

async fn update(call: &Call, instance: &Instance, wanted: ImageMetadata) -> Reply {
    if call.headers.contains_key(http::header::IF_MATCH) {
        let present = call.api.ports.parts.metadata(instance.id).await?;
        etag::check(&call.headers, || etag::of(&present))?;
    }
    check(&wanted)?;
    call.api.ports.parts.set_metadata(instance.id, wanted).await?;
    happened(call, "instance-metadata-updated", instance);
    reply::empty()
}

fn check(metadata: &ImageMetadata) -> Result<(), Error> {
    let texts = metadata.properties.values().chain(metadata.templates.values().flat_map(|t| t.properties.values()));
    if texts.chain([&metadata.architecture]).any(|text| text.contains('\0')) {
        return Err(Error::invalid("metadata", "strings must not contain a NUL byte"));
    }
    for (path, template) in &metadata.templates {
        let field = || format!("templates.{path}");
        if !path.starts_with('/') || path.contains('\0') || path.split('/').any(|part| part == "..") {
            return Err(Error::invalid(field(), "is not the absolute path of a file"));
        }
        if !is_template_name(&template.template) {
            return Err(Error::invalid(field(), format!("{:?} is not the name of a template", template.template)));
        }
        // Images exist whose list holds an empty text; it means nothing.
        let known = ["", "create", "copy", "rename", "start"];
        if let Some(other) = template.when.iter().find(|when| !known.contains(&when.as_str())) {
            return Err(Error::invalid(field(), format!("when: {other:?} is not create, copy, rename or start")));
        }
    }
    Ok(())
}

/// Returns the template name in the request.
fn template(call: &Call) -> Result<String, Error> {
    let name = call.query("path").ok_or_else(|| Error::invalid("path", "is missing"))?;
    if is_template_name(name) {
        Ok(name.to_owned())
    } else {
        Err(Error::invalid("path", format!("{name:?} is not the name of a template")))
    }
}

/// Returns all template names, or the content of the template that `path` names.
async fn templates(mut call: Call, Segment(name): Segment<String>, request: Request) -> Reply {
    let (instance, _) = match at_home(&mut call, &name, request).await? {
        Ok(here) => here,
        Err(answer) => return Ok(answer),
    };
    if call.query("path").is_none() {
        return reply::sync(call.api.ports.parts.templates(instance.id).await?);
    }
    let content = call.api.ports.parts.template(instance.id, &template(&call)?).await?;
    happened(&call, "instance-metadata-template-retrieved", &instance);
    Ok(reply::raw("application/octet-stream", content))
}

async fn set_template(mut call: Call, Segment(name): Segment<String>, request: Request) -> Reply {
    let (instance, request) = match at_home(&mut call, &name, request).await? {
        Ok(here) => here,
        Err(answer) => return Ok(answer),
    };
    let template = template(&call)?;
    let (request, _room) = call.api.bodies.read(&call.who, request).await?;
    let content = read_bytes(request.into_body(), MAX_TEMPLATE).await?;
    call.api.ports.parts.set_template(instance.id, &template, content).await?;
    happened(&call, "instance-metadata-template-created", &instance);
    reply::empty()
}

async fn remove_template(mut call: Call, Segment(name): Segment<String>, request: Request) -> Reply {
    let (instance, _) = match at_home(&mut call, &name, request).await? {
        Ok(here) => here,
        Err(answer) => return Ok(answer),
    };
    call.api.ports.parts.remove_template(instance.id, &template(&call)?).await?;
    happened(&call, "instance-metadata-template-deleted", &instance);
    reply::empty()
}
