//! Resolves the image from which an instance is created or rebuilt. A source is the `source` field of such a request.

use basalt_model::image::{Alias, Image};
use basalt_model::{AliasKey, AliasName, Fingerprint, ImageKey};
use basalt_port::remote::RemoteImage;
use basalt_types::instance::Source;

use crate::call::Call;
use crate::error::Error;
use crate::image::source;
use crate::pull;

/// Returns the image that must be downloaded, if `source` names an image on another server. If this cluster already has
/// that image, or an automatically updated copy of it, returns `None` and changes `source` to name the local image.
/// `kind` is the type of the instance.
pub(crate) fn resolve_remote_image(call: &Call, source: &mut Source, kind: &str) -> Result<Option<RemoteImage>, Error> {
    let Some(remote_image) = source::parse_instance_source(call, source, kind)? else { return Ok(None) };
    let project = call.image_project()?;
    let local_fingerprint = pull::find_auto_updated(&call.view, &project, &remote_image).or_else(|| {
        let requested_fingerprint = Fingerprint::new(source.fingerprint.as_str()).ok();
        requested_fingerprint
            .filter(|fingerprint| call.view.images.contains_key(&call.view.image_key(&project, fingerprint)))
    });
    match local_fingerprint {
        None => Ok(Some(remote_image)),
        Some(fingerprint) => {
            *source = local_image_source(&fingerprint);
            Ok(None)
        }
    }
}

/// Returns a source that names a local image by its fingerprint.
pub(crate) fn local_image_source(fingerprint: &Fingerprint) -> Source {
    Source { kind: "image".into(), fingerprint: fingerprint.to_string(), ..Source::default() }
}

/// Returns the image that the source names; `None` for an empty root file system.
pub(crate) fn resolve_source_image(call: &Call, source: &Source) -> Result<Option<Image>, Error> {
    match source.kind.as_str() {
        "none" => Ok(None),
        "image" => find_local_image(call, source).map(Some),
        "" => Err(Error::invalid("source.type", "is missing: image, copy or none")),
        other => Err(Error::invalid("source.type", format!("{other:?} is not one of image, copy, none"))),
    }
}

fn find_local_image(call: &Call, source: &Source) -> Result<Image, Error> {
    let view = &call.view;
    let project = call.image_project()?;
    let image_key: Option<ImageKey> = if !source.fingerprint.is_empty() {
        view.find_image(&project, &source.fingerprint)
    } else if !source.alias.is_empty() {
        let name = AliasName::new(source.alias.as_str()).map_err(|e| Error::invalid("source.alias", e))?;
        view.image_aliases.get(&AliasKey { project, name }).map(Alias::image)
    } else if !source.properties.is_empty() {
        let has_properties = |image: &&Image| source.properties.iter().all(|(k, v)| image.properties.get(k) == Some(v));
        view.images_of(&project).filter(has_properties).max_by_key(|i| i.created_at).map(Image::id)
    } else {
        return Err(Error::invalid("source", "specify an image by alias, fingerprint or properties"));
    };
    match image_key.and_then(|id| view.images.get(&id)) {
        Some(image) => Ok(image.clone()),
        None => {
            let text = if source.fingerprint.is_empty() { &source.alias } else { &source.fingerprint };
            Err(Error::NotFound(format!("Image {text:?}")))
        }
    }
}
