//! Records a new image with the aliases and profiles that the request names.
//!
//! An image is `cached` if it was only downloaded to create an instance. Such an image is removed when it is unused.

use basalt_model::command::ImageCommand;
use basalt_model::image::{Edit, Image, UpdateSource};
use basalt_model::{AliasName, Command, Fingerprint};
use basalt_port::clock;
use basalt_port::image::ImageFacts;
use basalt_port::remote::Offer;
use basalt_types::image::Post;
use serde_json::{Map, json};

use crate::call::Call;
use crate::error::Error;
use crate::outcome::OperationResult;
use crate::pull::{self, ImageOptions};
use crate::{image, spec};

/// Reads the image options from the body.
pub(crate) fn parse_options(call: &Call, post: &Post, source: Option<&UpdateSource>) -> Result<ImageOptions, Error> {
    call.check_may_add_images()?;
    spec::check_plain_text("properties", &post.properties)?;
    let parse_alias =
        |a: &basalt_types::image::ImageAlias| AliasName::new(a.name.as_str()).map_err(|e| Error::invalid("aliases", e));
    let expires_at =
        post.expires_at.as_deref().map(clock::parse).transpose().map_err(|e| Error::invalid("expires_at", e))?;
    Ok(ImageOptions {
        filename: post.filename.clone(),
        public: post.public,
        auto_update: post.auto_update,
        cached: false,
        properties: post.properties.clone(),
        aliases: post.aliases.iter().map(parse_alias).collect::<Result<_, _>>()?,
        profiles: image::parse_profiles(call, post.profiles.as_deref())?,
        expires_at: expires_at.filter(|time| *time != basalt_model::Timestamp::NEVER),
        source: source.cloned(),
        ..call.default_image_options()?
    })
}

/// Applies the options of the request to an image that is now in the project. Returns the metadata of the operation.
pub(crate) async fn apply_options(call: &Call, fingerprint: &Fingerprint, options: &ImageOptions) -> OperationResult {
    let view = call.latest_view();
    let existing_image =
        view.images.get(&options.image_key(fingerprint)).ok_or_else(|| Error::NotFound("Image".into()))?;
    // The project may have had the image before this request, perhaps only as a cached image. Merge the request's
    // options into the existing record.
    if !options.cached
        && let Some(edit) = merged_edit(call, existing_image, options)
    {
        let edit = ImageCommand::Edit { image: existing_image.id(), edit: Box::new(edit) };
        call.propose(Command::Image(edit)).await?;
    }
    add_aliases_and_publish(call, fingerprint, existing_image.size, options).await
}

/// Adds an image whose files this member has stored. Returns the metadata of the operation.
pub(crate) async fn register_stored_image(call: &Call, facts: ImageFacts, options: &ImageOptions) -> OperationResult {
    let fingerprint = facts.fingerprint.clone();
    let size = facts.size;
    // An `Offer` is an image server's description of an image. This image does not come from such a server.
    pull::add_image_record(&call.tasks, facts, &Offer::default(), options).await?;
    add_aliases_and_publish(call, &fingerprint, size, options).await
}

/// Adds the aliases, publishes the lifecycle event `image-created`, and returns the metadata of the operation.
async fn add_aliases_and_publish(
    call: &Call,
    fingerprint: &Fingerprint,
    size: u64,
    options: &ImageOptions,
) -> OperationResult {
    pull::add_aliases(&call.tasks, fingerprint, options).await?;
    call.publish_project_event("image-created", pull::image_url(fingerprint), &options.project);
    Ok(Map::from_iter([("fingerprint".into(), json!(fingerprint)), ("size".into(), json!(size.to_string()))]))
}

/// Returns the changes that an import makes to an image that the project already has; `None` if there are none. If
/// the caller may not change the image, the import only clears the `cached` flag, so that the image does not expire.
/// The other options are then ignored: the caller could name a server that claims the fingerprint of any existing
/// image, and would otherwise be able to change that image.
fn merged_edit(call: &Call, image: &Image, options: &ImageOptions) -> Option<Edit> {
    let mut edit = Edit { cached: false, ..image::editable_fields(image) };
    if call.may_change_images_of(&image.project) {
        edit.properties.extend(options.properties.clone());
        edit.public |= options.public;
        edit.auto_update = options.auto_update || (image.auto_update && !image.cached);
        edit.expires_at = options.expires_at.unwrap_or(image.expires_at);
        edit.profiles = options.profiles.clone().or(edit.profiles);
    }
    (edit != image::editable_fields(image)).then_some(edit)
}
