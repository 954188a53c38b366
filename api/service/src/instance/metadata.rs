//! Requests for the image metadata of an instance, which is stored on the instance's owner. The port `image_parts`
//! accesses the metadata and the file templates that an instance has received from its image.

use basalt_model::instance::Instance;
use basalt_port::parts::is_template_name;
use basalt_types::image_metadata::{ImageMetadata, Patch};
use tokio::sync::OwnedMutexGuard;

use crate::call::Call;
use crate::error::Error;
use crate::etag;
use crate::outcome::{self, ObjectResult, Outcome};

pub async fn get(mut call: Call, name: String) -> ObjectResult<ImageMetadata> {
    let instance = call.find_instance_or_forward(&name).await?;
    let metadata = call.ports.image_parts.metadata(instance.id).await?;
    call.publish_instance_event("instance-metadata-retrieved", &instance);
    let etag = etag::of(&metadata);
    outcome::with_etag(metadata, &etag)
}

pub async fn put(mut call: Call, name: String, new_metadata: ImageMetadata) -> Outcome {
    let instance = call.find_instance_or_forward(&name).await?;
    let _lock = lock_metadata(&call, &instance).await?;
    update(&call, &instance, new_metadata).await
}

pub async fn patch(mut call: Call, name: String, patch: Patch) -> Outcome {
    let instance = call.find_instance_or_forward(&name).await?;
    let _lock = lock_metadata(&call, &instance).await?;
    let mut metadata = call.ports.image_parts.metadata(instance.id).await?;
    metadata.architecture = patch.architecture.unwrap_or(metadata.architecture);
    metadata.creation_date = patch.creation_date.unwrap_or(metadata.creation_date);
    metadata.expiry_date = patch.expiry_date.unwrap_or(metadata.expiry_date);
    metadata.properties = crate::spec::config_after_patch(&metadata.properties, patch.properties);
    metadata.templates.extend(patch.templates);
    update(&call, &instance, metadata).await
}

/// Acquires the lock that serializes the changes to an instance's metadata, whichever member and URL path they came
/// through.
async fn lock_metadata(call: &Call, instance: &Instance) -> Result<OwnedMutexGuard<()>, Error> {
    call.locks.acquire(format!("metadata of {}", instance.id)).await
}

async fn update(call: &Call, instance: &Instance, new_metadata: ImageMetadata) -> Outcome {
    if call.parameters.if_match.is_some() {
        let current_metadata = call.ports.image_parts.metadata(instance.id).await?;
        call.check_etag(|| etag::of(&current_metadata))?;
    }
    validate_metadata(&new_metadata)?;
    call.ports.image_parts.set_metadata(instance.id, new_metadata).await?;
    call.publish_instance_event("instance-metadata-updated", instance);
    outcome::done()
}

fn validate_metadata(metadata: &ImageMetadata) -> Result<(), Error> {
    let texts = metadata.properties.values().chain(metadata.templates.values().flat_map(|t| t.properties.values()));
    if texts.chain([&metadata.architecture]).any(|text| text.contains('\0')) {
        return Err(Error::invalid("metadata", "strings must not contain a NUL byte"));
    }
    for (path, template) in &metadata.templates {
        let field_name = || format!("templates.{path}");
        if !path.starts_with('/') || path.contains('\0') || path.split('/').any(|part| part == "..") {
            return Err(Error::invalid(field_name(), "is not the absolute path of a file"));
        }
        if !is_template_name(&template.template) {
            return Err(Error::invalid(field_name(), format!("{:?} is not the name of a template", template.template)));
        }
        // Some images have an empty string among the triggers in `when`, which is ignored.
        let valid_triggers = ["", "create", "copy", "rename", "start"];
        if let Some(invalid_trigger) = template.when.iter().find(|trigger| !valid_triggers.contains(&trigger.as_str()))
        {
            return Err(Error::invalid(
                field_name(),
                format!("when: {invalid_trigger:?} is not create, copy, rename or start"),
            ));
        }
    }
    Ok(())
}
