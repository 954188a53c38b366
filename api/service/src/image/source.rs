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
use crate::operation::New;
use crate::outcome::Outcome;
use crate::pull::ImageOptions;
use crate::{pull, spec};

/// Maximum size of a certificate, in bytes.
const MAX_CERTIFICATE: usize = 64 << 10;

/// Adds an image from the source that the body names.
pub async fn post(call: Call, post: Post) -> Outcome {
    let Some(source) = &post.source else {
        return Err(Error::invalid("source", "is missing: upload the image's files as the body, or specify a source"));
    };
    match source.kind.as_str() {
        // Old clients push without a type.
        "image" | "" => match source.mode.as_str() {
            // Automatic updates will need the server's address, so with `auto_update` the image is always downloaded,
            // which checks the address.
            "pull" | "" => match here::find(&call, source) {
                Some(image) if !post.auto_update => here::copy(call, &post, &source.secret, image),
                Some(_) | None => {
                    let wanted = parse_server_source(&call, source)?;
                    start(call, post, wanted)
                }
            },
            "push" => secret::announce(&call, &post, source),
            other => Err(Error::invalid("source.mode", format!("{other:?} is not one of pull, push"))),
        },
        "url" => {
            let wanted = parse_url_source(&call, source)?;
            start(call, post, wanted)
        }
        "instance" | "container" | "virtual-machine" | "snapshot" => publish::post(call, post).await,
        other => Err(Error::invalid("source.type", format!("{other:?} is unknown"))),
    }
}

/// Returns the image of another server to create an instance from; `None` if the source is not on another server.
pub(crate) fn of_instance(call: &Call, source: &Source, kind: &str) -> Result<Option<RemoteImage>, Error> {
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

/// Returns the options of an image that is downloaded for an instance, or for a caller that may only cache.
pub(crate) fn cache_options(call: &Call, wanted: &RemoteImage) -> Result<ImageOptions, Error> {
    let keep = keys::cluster::IMAGES_AUTO_UPDATE_CACHED.of(&call.view.config);
    Ok(ImageOptions {
        cached: true,
        // An image named by its fingerprint never changes.
        auto_update: keep && wanted.name == wanted.source.alias && Fingerprint::new(wanted.name.as_str()).is_err(),
        source: Some(wanted.source.clone()),
        ..call.image_options()?
    })
}

fn parse_server_source(call: &Call, source: &PostSource) -> Result<RemoteImage, Error> {
    let server = url(call, "source.server", &source.server)?;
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
    // The rule for our own aliases applies to those of other servers too, because they become part of URLs.
    let field = if source.fingerprint.is_empty() { "source.alias" } else { "source.fingerprint" };
    AliasName::new(name.as_str()).map_err(|e| Error::invalid(field, e))?;
    if !source.project.is_empty() {
        AliasName::new(source.project.as_str()).map_err(|e| Error::invalid("source.project", e))?;
    }
    if source.certificate.len() > MAX_CERTIFICATE {
        return Err(Error::invalid("source.certificate", "is too large for a certificate"));
    }
    let alias = if source.alias.is_empty() { name } else { &source.alias };
    let update = UpdateSource {
        server,
        protocol,
        certificate: basalt_model::pem::without_private_keys(&source.certificate),
        alias: alias.clone(),
        kind: kind(&source.image_type)?,
        project: source.project.clone(),
    };
    Ok(RemoteImage { source: update, name: name.clone(), secret: source.secret.clone(), policy: call.server_policy()? })
}

fn parse_url_source(call: &Call, source: &PostSource) -> Result<RemoteImage, Error> {
    if !source.fingerprint.is_empty() {
        Fingerprint::new(source.fingerprint.as_str()).map_err(|e| Error::invalid("source.fingerprint", e))?;
    }
    let update = UpdateSource {
        server: url(call, "source.url", &source.url)?,
        protocol: Protocol::Direct,
        certificate: String::new(),
        alias: String::new(),
        kind: kind(&source.image_type)?,
        project: String::new(),
    };
    Ok(RemoteImage {
        source: update,
        name: source.fingerprint.clone(),
        secret: String::new(),
        policy: call.server_policy()?,
    })
}

fn url(call: &Call, field: &str, text: &str) -> Result<String, Error> {
    if text.is_empty() {
        return Err(Error::invalid(field, "is missing"));
    }
    call.tasks.remotes.check(text).map_err(|e| Error::invalid(field, e))?;
    Ok(text.trim_end_matches('/').to_owned())
}

fn kind(text: &str) -> Result<Option<Kind>, Error> {
    match text {
        "" => Ok(None),
        text => spec::kind(text).map(Some).map_err(|e| Error::invalid("source.image_type", e)),
    }
}

fn start(call: Call, post: Post, wanted: RemoteImage) -> Outcome {
    let options = if call.only_caches_images()? && post.aliases.is_empty() && !post.public {
        let cached = cache_options(&call, &wanted)?;
        ImageOptions { auto_update: cached.auto_update && post.auto_update, ..cached }
    } else {
        parse_options(&call, &post, Some(&wanted.source))?
    };
    let new =
        New { description: "Downloading image", project: Some(call.project()?), may_cancel: true, ..New::default() };
    call.start(new, |call, handle| async move {
        let fingerprint = pull::pull(&call.tasks, &wanted, &options, &handle).await?;
        apply_options(&call, &fingerprint, &options).await
    })
}
