//! Image transfers between servers: secrets for images that are not public, announced uploads, pushes.

use axum::extract::Request;
use basalt_model::image::Image;
use basalt_model::{Fingerprint, NodeId, ProfileName};
use basalt_port::remote::PushTarget;
use basalt_service::operation::New;
use basalt_service::pull;
use basalt_types::image::{ExportPost, Post, PostSource};
use basalt_types::operation::Class;
use serde_json::Map;

use super::register;
use crate::body::Json;
use crate::call::{Call, Segment};
use crate::error::Error;
use crate::reply::{self, Reply};
use crate::route::{Access, Feature, Route};
use crate::secret::{self, Purpose};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        // Restricted clients may share, but not change, images of the default project that their project uses.
        Route::post(
            "/1.0/images/{fingerprint}/secret",
            Access::Projects,
            create,
            "Creates a secret for one download of an image.",
        )
        .starts_operation(),
        Route::post(
            "/1.0/images/{fingerprint}/export",
            Access::Owner(Feature::Images),
            push,
            "Sends an image to another server.",
        )
        .takes::<ExportPost>()
        .starts_operation(),
    ]
}

/// An image that the caller may read because the caller is trusted, the image is public, or a secret allows it.
pub(super) enum Readable {
    Here(Box<Image>),
    /// Another member issued the secret.
    At(NodeId),
}

impl Call {
    /// Returns the image whose fingerprint starts with `text`.
    ///
    /// # Errors
    /// The caller may see no such image.
    pub(super) fn readable(&self, text: &str) -> Result<Readable, Error> {
        let Some(secret) = self.query("secret").filter(|_| !self.who.trusted()) else {
            return self.image(text).map(|image| Readable::Here(Box::new(image)));
        };
        let other = secret::owner(secret).filter(|node| *node != self.me() && self.view.members.contains_key(node));
        match (other, self.api.secrets.look(secret)) {
            (Some(node), _) if !self.who.from_member => Ok(Readable::At(node)),
            (_, Some(Purpose::Download(id))) if id.name.as_str().starts_with(text) => {
                let image = self.view.images.get(&id).cloned();
                image.map(|image| Readable::Here(Box::new(image))).ok_or_else(|| Error::NotFound("Image".into()))
            }
            (_, _) => self.image(text).map(|image| Readable::Here(Box::new(image))),
        }
    }
}

/// Creates a secret that lets an untrusted client download the image once.
async fn create(call: Call, Segment(text): Segment<String>) -> Reply {
    let image = call.image(&text)?;
    call.happened_in("image-secret-created", pull::url(&image.fingerprint), &image.project);
    let purpose = Purpose::Download(image.id());
    waiting(&call, &image.fingerprint, purpose)
}

/// Announces an image that another server is going to send. The response contains the secret for the upload.
pub(super) fn announce(call: &Call, post: &Post, source: &PostSource) -> Reply {
    let fingerprint =
        Fingerprint::new(source.fingerprint.as_str()).map_err(|e| Error::invalid("source.fingerprint", e))?;
    let requests = register::requests(call, post, None)?;
    if call.view.images.contains_key(&requests.image(&fingerprint)) {
        return Err(Error::Conflict("Image with same fingerprint already exists".into()));
    }
    waiting(call, &fingerprint, Purpose::Upload(fingerprint.clone(), Box::new(requests)))
}

fn waiting(call: &Call, fingerprint: &Fingerprint, purpose: Purpose) -> Reply {
    let pending = call.api.secrets.make(call.me(), purpose)?;
    let new = New {
        class: Class::Token,
        description: "Image download token",
        resources: vec![("images", pull::url(fingerprint))],
        project: Some(call.project()?),
        may_cancel: true,
        ..New::default()
    };
    reply::operation(&call.api.start_operation(new, |handle| {
        handle.private("secret", pending.text.clone().into());
        async move {
            pending.used().await?;
            Ok(Map::new())
        }
    }))
}

/// Sends the image to another server, which has issued a secret for it.
async fn push(call: Call, Segment(text): Segment<String>, Json(body): Json<ExportPost>) -> Reply {
    let profiles = body.profiles.into_iter().map(ProfileName::new).collect::<Result<Vec<_>, _>>();
    let profiles = profiles.map_err(|e| Error::invalid("profiles", e))?;
    let image = Image { profiles: Some(profiles).filter(|names| !names.is_empty()), ..call.image(&text)? };
    if body.target.is_empty() {
        return Err(Error::invalid("target", "is missing"));
    }
    call.api.tasks.remotes.check(&body.target).map_err(|e| Error::invalid("target", e))?;
    if body.secret.is_empty() {
        return Err(Error::invalid("secret", "is missing: request one from the other server"));
    }
    let target = PushTarget {
        server: body.target.trim_end_matches('/').to_owned(),
        certificate: body.certificate,
        secret: body.secret,
        project: body.project,
    };
    let new = New {
        class: Class::Task,
        description: "Sending image",
        resources: vec![("images", pull::url(&image.fingerprint))],
        project: Some(call.project()?),
        may_cancel: true,
        ..New::default()
    };
    let api = call.api.clone();
    reply::operation(&api.start_operation(new, |handle| async move {
        let tell = |text: String| handle.progress("upload_progress", text);
        call.api.tasks.remotes.push(&image, &target, &tell).await?;
        call.happened_in("image-retrieved", pull::url(&image.fingerprint), &image.project);
        Ok(Map::new())
    }))
}

/// Returns what authorises an upload: the caller's trust, or a secret with the options announced for the image.
///
/// # Errors
/// The caller is not trusted and has no valid secret.
pub(super) fn bearer(call: &Call, request: &Request) -> Result<Bearer, Error> {
    if call.who.trusted() {
        return Ok(Bearer::Trusted);
    }
    let secret = crate::dialect::header(request.headers(), "secret").ok_or(Error::NotTrusted)?;
    let other = secret::owner(secret).filter(|node| *node != call.me() && call.view.members.contains_key(node));
    if let Some(node) = other.filter(|_| !call.who.from_member) {
        return Ok(Bearer::Of(node));
    }
    let named = crate::dialect::header(request.headers(), "fingerprint").unwrap_or_default();
    match call.api.secrets.look(secret) {
        Some(Purpose::Upload(fingerprint, requests)) if fingerprint.as_str() == named => {
            // Redeemed now: two uploads for one announcement would only get in each other's way.
            call.api.secrets.redeem(secret);
            Ok(Bearer::Secret(secret.to_owned(), requests))
        }
        Some(_) | None => Err(Error::NotTrusted),
    }
}

/// Authorisation of an upload.
pub(super) enum Bearer {
    Trusted,
    /// A secret, and the announced options.
    Secret(String, Box<pull::ImageOptions>),
    /// A secret issued by another member.
    Of(NodeId),
}
