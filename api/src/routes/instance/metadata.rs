//! Routes for the image metadata and the file templates of an instance. `ports.image_parts` is the trait through which
//! the template files are read and written on this member.

use basalt_port::parts::{MAX_TEMPLATE_SIZE, is_template_name};
use basalt_service::instance::metadata::{get, patch, put};
use basalt_types::image_metadata::ImageMetadata;

use crate::body::read_bytes;
use crate::call::HttpCall;
use crate::error::Error;
use crate::reply::{self, Reply};
use crate::route::{Access, Need, OCTET_STREAM, Parameter, Route};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/{name}/metadata", Access::Trusted, Need::View, get, "Image metadata of an instance.")
            .returns_with_etag::<ImageMetadata>(),
        Route::put("/{name}/metadata", Access::Trusted, Need::Edit, put, "Replaces the image metadata of an instance.")
            .takes_json::<ImageMetadata>()
            .edits_with_if_match(),
        Route::patch(
            "/{name}/metadata",
            Access::Trusted,
            Need::Edit,
            patch,
            "Changes the image metadata of an instance.",
        )
        .takes_json::<ImageMetadata>()
        .edits_with_if_match(),
        Route::get(
            "/{name}/metadata/templates",
            Access::Trusted,
            Need::GuestData,
            get_templates,
            "Names of templates, or the content of the one that `path` names.",
        )
        .with_parameters(&[Parameter::OptionalPath])
        .returns::<Vec<String>>()
        .returns_raw(OCTET_STREAM),
        Route::post(
            "/{name}/metadata/templates",
            Access::Trusted,
            Need::GuestData,
            set_template,
            "Creates or replaces a template.",
        )
        .with_parameters(&[Parameter::Path])
        .takes_raw(OCTET_STREAM)
        .returns_nothing(),
        Route::delete(
            "/{name}/metadata/templates",
            Access::Trusted,
            Need::GuestData,
            remove_template,
            "Removes a template.",
        )
        .with_parameters(&[Parameter::Path])
        .returns_nothing(),
    ]
}

/// Returns the template name in the request.
fn template_name(call: &HttpCall) -> Result<String, Error> {
    let name = call.query("path").ok_or_else(|| Error::invalid("path", "is missing"))?;
    if is_template_name(name) {
        Ok(name.to_owned())
    } else {
        Err(Error::invalid("path", format!("{name:?} is not the name of a template")))
    }
}

/// Returns all template names, or the content of the template that `path` names.
async fn get_templates(mut call: HttpCall, name: String) -> Reply {
    let instance = call.find_instance_or_forward(&name).await?;
    if call.query("path").is_none() {
        return reply::sync(call.ports.image_parts.templates(instance.id).await?);
    }
    let content = call.ports.image_parts.template(instance.id, &template_name(&call)?).await?;
    call.publish_instance_event("instance-metadata-template-retrieved", &instance);
    Ok(reply::raw("application/octet-stream", content))
}

async fn set_template(mut call: HttpCall, name: String) -> Reply {
    let instance = call.find_instance_or_forward(&name).await?;
    let template = template_name(&call)?;
    // Until the permit is dropped, the body counts against the memory limit for buffered request bodies.
    let _memory_permit = call.buffer_body().await?;
    let content = read_bytes(call.request.take()?.into_body(), MAX_TEMPLATE_SIZE).await?;
    call.ports.image_parts.set_template(instance.id, &template, content).await?;
    call.publish_instance_event("instance-metadata-template-created", &instance);
    reply::empty()
}

async fn remove_template(mut call: HttpCall, name: String) -> Reply {
    let instance = call.find_instance_or_forward(&name).await?;
    call.ports.image_parts.remove_template(instance.id, &template_name(&call)?).await?;
    call.publish_instance_event("instance-metadata-template-deleted", &instance);
    reply::empty()
}
