//! Records a new image with the aliases and profiles that the request names.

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
use crate::outcome::Metadata;
use crate::pull::{self, ImageOptions};
use crate::{image, spec};

/// Reads the image options from the body.
pub(crate) fn requests(call: &Call, post: &Post, source: Option<&UpdateSource>) -> Result<ImageOptions, Error> {
    call.check_adds_images()?;
    spec::plain_text("properties", &post.properties)?;
    let alias =
        |a: &basalt_types::image::ImageAlias| AliasName::new(a.name.as_str()).map_err(|e| Error::invalid("aliases", e));
    let expires_at =
        post.expires_at.as_deref().map(clock::parse).transpose().map_err(|e| Error::invalid("expires_at", e))?;
    Ok(ImageOptions {
        filename: post.filename.clone(),
        public: post.public,
        auto_update: post.auto_update,
        cached: false,
        properties: post.properties.clone(),
        aliases: post.aliases.iter().map(alias).collect::<Result<_, _>>()?,
        profiles: image::profiles(call, post.profiles.as_deref())?,
        expires_at: expires_at.filter(|at| *at != basalt_model::Timestamp::NEVER),
        source: source.cloned(),
        ..call.image_options()?
    })
}

/// Gives an image that the project now has what the request says about it. Returns the metadata of the operation.
pub(crate) async fn added(call: &Call, fingerprint: &Fingerprint, requests: &ImageOptions) -> Metadata {
    let view = call.latest();
    let present = view.images.get(&requests.image(fingerprint)).ok_or_else(|| Error::NotFound("Image".into()))?;
    // The project already had the image, perhaps only cached for an instance; now a user asks for the image itself.
    if let Some(edit) = adopted(call, present, requests).filter(|_| !requests.cached) {
        let edit = ImageCommand::Edit { image: present.id(), edit: Box::new(edit) };
        call.propose(Command::Image(edit)).await?;
    }
    announce(call, fingerprint, present.size, requests).await
}

/// Adds an image whose files this member has stored. Returns the metadata of the operation.
pub(crate) async fn stored(call: &Call, facts: ImageFacts, requests: &ImageOptions) -> Metadata {
    let fingerprint = facts.fingerprint.clone();
    let size = facts.size;
    pull::add(&call.tasks, facts, &Offer::default(), requests).await?;
    announce(call, &fingerprint, size, requests).await
}

async fn announce(call: &Call, fingerprint: &Fingerprint, size: u64, requests: &ImageOptions) -> Metadata {
    pull::name(&call.tasks, fingerprint, requests).await?;
    call.happened_in("image-created", pull::url(fingerprint), &requests.project);
    Ok(Map::from_iter([("fingerprint".into(), json!(fingerprint)), ("size".into(), json!(size.to_string()))]))
}

/// Returns the changes that an import makes to an image that the project already has; `None` if there are none. A
/// caller that may not change the image only clears its `cached` mark, so that it stays: another server could name any
/// fingerprint.
fn adopted(call: &Call, image: &Image, requests: &ImageOptions) -> Option<Edit> {
    let mut edit = Edit { cached: false, ..image::editable(image) };
    if call.changes_images_of(&image.project) {
        edit.properties.extend(requests.properties.clone());
        edit.public |= requests.public;
        edit.auto_update = requests.auto_update || (image.auto_update && !image.cached);
        edit.expires_at = requests.expires_at.unwrap_or(image.expires_at);
        edit.profiles = requests.profiles.clone().or(edit.profiles);
    }
    (edit != image::editable(image)).then_some(edit)
}
