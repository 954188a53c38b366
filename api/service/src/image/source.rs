//! Adds images from another server, a URL or an instance. Parses the same fields when an instance is created from an image
//! of another server.

use basalt_model::image::{Protocol, UpdateSource};
use basalt_model::instance::Kind;
use basalt_model::{AliasName, Fingerprint, keys};
use basalt_port::remote::RemoteImage;
use basalt_types::image::{Post, PostSource};
use basalt_types::instance::Source;

use super::register::{apply_options, parse_options};
use super::{here, publish, secret};
use crate::call::Call;
use crate::error::Error;
use crate::operation::OperationSpec;
use crate::outcome::Outcome;
use crate::pull::ImageOptions;
use crate::{pull, spec};

/// Maximum size of a certificate, in bytes.
const MAX_CERTIFICATE_BYTES: usize = 64 << 10;

/// Adds an image from the source that the body names.
pub async fn post(call: Call, post: Post) -> Outcome {
    let Some(source) = &post.source else {
        return Err(Error::invalid("source", "is missing: upload the image's files as the body, or specify a source"));
    };
    match source.kind.as_str() {
        // Old clients omit `source.type` when they push an image.
        "image" | "" => match source.mode.as_str() {
            // If the source server is this cluster itself, the module `here` copies the image without a download. With
            // `auto_update`, the image is downloaded even then: later updates will use the server's address, and the
            // download verifies that the address works.
            "pull" | "" => match here::find_local_source(&call, source) {
                Some(image) if !post.auto_update => here::copy_to_project(call, &post, &source.secret, image),
                Some(_) | None => {
                    let remote_image = parse_server_source(&call, source)?;
                    start_download(call, post, remote_image)
                }
            },
            "push" => secret::announce_upload(&call, &post, source),
            other => Err(Error::invalid("source.mode", format!("{other:?} is not one of pull, push"))),
        },
        "url" => {
            let remote_image = parse_url_source(&call, source)?;
            start_download(call, post, remote_image)
        }
        "instance" | "container" | "virtual-machine" | "snapshot" => publish::post(call, post).await,
        other => Err(Error::invalid("source.type", format!("{other:?} is unknown"))),
    }
}

/// Returns the image of another server to create an instance from; `None` if the source is not on another server.
pub(crate) fn parse_instance_source(call: &Call, source: &Source, kind: &str) -> Result<Option<RemoteImage>, Error> {
    if source.kind != "image" || source.server.is_empty() {
        return Ok(None);
    }
    let source = PostSource {
        server: source.server.clone(),
        protocol: source.protocol.clone(),
        alias: source.alias.clone(),
        fingerprint: source.fingerprint.clone(),
        certificate: source.certificate.clone(),
        secret: source.secret.clone(),
        project: source.project.clone(),
        image_type: kind.to_owned(),
        ..PostSource::default()
    };
    parse_server_source(call, &source).map(Some)
}

/// Returns the options of a cached image: an unmodified download from an image server. An image is cached when it is
/// downloaded for a new instance, or for a caller that may not add images of its own. That is the case if the caller's
/// project shares the images of the default project, and the caller lacks the necessary right there.
pub(crate) fn cached_image_options(call: &Call, remote_image: &RemoteImage) -> Result<ImageOptions, Error> {
    let updates_cached = keys::cluster::IMAGES_AUTO_UPDATE_CACHED.of(&call.view.config);
    Ok(ImageOptions {
        cached: true,
        // An image named by its fingerprint never changes.
        auto_update: updates_cached
            && remote_image.name == remote_image.source.alias
            && Fingerprint::new(remote_image.name.as_str()).is_err(),
        source: Some(remote_image.source.clone()),
        ..call.default_image_options()?
    })
}

fn parse_server_source(call: &Call, source: &PostSource) -> Result<RemoteImage, Error> {
    let server = parse_url(call, "source.server", &source.server)?;
    let protocol = match source.protocol.as_str() {
        "simplestreams" => Protocol::Simplestreams,
        "lxd" | "" => Protocol::Lxd,
        "incus" => Protocol::Incus,
        other => {
            return Err(Error::invalid(
                "source.protocol",
                format!("{other:?} is not one of simplestreams, lxd, incus"),
            ));
        }
    };
    let name = if source.fingerprint.is_empty() { &source.alias } else { &source.fingerprint };
    if name.is_empty() {
        return Err(Error::invalid("source", "specifies neither an alias nor a fingerprint"));
    }
    // The naming rules for local aliases apply to the aliases of other servers too, because they become part of URLs.
    let field = if source.fingerprint.is_empty() { "source.alias" } else { "source.fingerprint" };
    AliasName::new(name.as_str()).map_err(|e| Error::invalid(field, e))?;
    if !source.project.is_empty() {
        AliasName::new(source.project.as_str()).map_err(|e| Error::invalid("source.project", e))?;
    }
    if source.certificate.len() > MAX_CERTIFICATE_BYTES {
        return Err(Error::invalid("source.certificate", "is too large for a certificate"));
    }
    let alias = if source.alias.is_empty() { name } else { &source.alias };
    let update_source = UpdateSource {
        server,
        protocol,
        certificate: basalt_model::pem::without_private_keys(&source.certificate),
        alias: alias.clone(),
        kind: parse_image_type(&source.image_type)?,
        project: source.project.clone(),
    };
    Ok(RemoteImage {
        source: update_source,
        name: name.clone(),
        secret: source.secret.clone(),
        policy: call.server_policy()?,
    })
}

fn parse_url_source(call: &Call, source: &PostSource) -> Result<RemoteImage, Error> {
    if !source.fingerprint.is_empty() {
        Fingerprint::new(source.fingerprint.as_str()).map_err(|e| Error::invalid("source.fingerprint", e))?;
    }
    let update_source = UpdateSource {
        server: parse_url(call, "source.url", &source.url)?,
        protocol: Protocol::Direct,
        certificate: String::new(),
        alias: String::new(),
        kind: parse_image_type(&source.image_type)?,
        project: String::new(),
    };
    Ok(RemoteImage {
        source: update_source,
        name: source.fingerprint.clone(),
        secret: String::new(),
        policy: call.server_policy()?,
    })
}

fn parse_url(call: &Call, field: &str, text: &str) -> Result<String, Error> {
    if text.is_empty() {
        return Err(Error::invalid(field, "is missing"));
    }
    call.tasks.remotes.check_url(text).map_err(|e| Error::invalid(field, e))?;
    Ok(text.trim_end_matches('/').to_owned())
}

fn parse_image_type(text: &str) -> Result<Option<Kind>, Error> {
    match text {
        "" => Ok(None),
        text => spec::parse_kind(text).map(Some).map_err(|e| Error::invalid("source.image_type", e)),
    }
}

fn start_download(call: Call, post: Post, remote_image: RemoteImage) -> Outcome {
    let options = if call.may_only_cache_images()? && post.aliases.is_empty() && !post.public {
        let default_options = cached_image_options(&call, &remote_image)?;
        ImageOptions { auto_update: default_options.auto_update && post.auto_update, ..default_options }
    } else {
        parse_options(&call, &post, Some(&remote_image.source))?
    };
    let spec = OperationSpec {
        description: "Downloading image",
        project: Some(call.project()?),
        may_cancel: true,
        ..OperationSpec::default()
    };
    call.continue_in_operation(spec, |call, handle| async move {
        let fingerprint = pull::pull(&call.tasks, &remote_image, &options, &handle).await?;
        apply_options(&call, &fingerprint, &options).await
    })
}
