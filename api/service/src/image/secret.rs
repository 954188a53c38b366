//! Image transfers between servers: secrets for images that are not public, announced uploads, pushes.

use basalt_model::access::Need;
use basalt_model::image::Image;
use basalt_model::{Fingerprint, ProfileName};
use basalt_port::remote::PushTarget;
use basalt_types::image::{ExportPost, Post, PostSource};
use basalt_types::operation::Class;
use serde_json::Map;

use super::register;
use crate::call::Call;
use crate::error::Error;
use crate::operation::New;
use crate::outcome::Outcome;
use crate::pull;
use crate::secret::{self, Purpose};

impl Call {
    /// Returns the image whose fingerprint starts with `text`, if the caller is trusted, the image is public, or a secret
    /// allows it. Only the member that issued a secret can check it.
    pub fn readable(&self, text: &str) -> Result<Image, Error> {
        if self.who.trusted() {
            return self.image(text);
        }
        let Some(secret) = self.parameters.secret.as_deref() else {
            return self.image(text);
        };
        self.on_issuer(secret)?;
        match self.secrets.look(secret) {
            Some(Purpose::Download(id)) if id.name.as_str().starts_with(text) => {
                self.view.images.get(&id).cloned().ok_or_else(|| Error::NotFound("Image".into()))
            }
            Some(_) | None => self.image(text),
        }
    }

    /// Checks that the caller may download the files of an image that it can read. An untrusted caller has already
    /// presented a secret.
    ///
    /// # Errors
    /// The image is private, and the caller's project only shares it.
    pub fn check_download(&self, image: &Image) -> Result<(), Error> {
        if image.public || image.cached || !self.who.trusted() || self.who.may(Need::Guest, &image.project) {
            return Ok(());
        }
        Err(Error::Forbidden(format!(
            "this is a private image of project {}, which other projects can only create instances from: ask an \
             administrator to copy it, or to make it public",
            image.project
        )))
    }

    fn on_issuer(&self, secret: &str) -> Result<(), Error> {
        let issuer = secret::owner(secret).filter(|node| self.view.members.contains_key(node) && !self.who.from_member);
        issuer.map_or(Ok(()), |node| self.on(node))
    }
}

/// Creates a secret that lets an untrusted client download the image once.
pub async fn create(call: Call, text: String) -> Outcome {
    let image = call.image(&text)?;
    call.check_download(&image)?;
    call.publish_project_event("image-secret-created", pull::url(&image.fingerprint), &image.project);
    let purpose = Purpose::Download(image.id());
    start_token_operation(&call, &image.fingerprint, purpose)
}

/// Announces an image that another server is going to send. The response contains the secret for the upload.
pub(crate) fn announce(call: &Call, post: &Post, source: &PostSource) -> Outcome {
    let fingerprint =
        Fingerprint::new(source.fingerprint.as_str()).map_err(|e| Error::invalid("source.fingerprint", e))?;
    let options = register::parse_options(call, post, None)?;
    if call.view.images.contains_key(&options.image(&fingerprint)) {
        return Err(Error::Conflict("Image with same fingerprint already exists".into()));
    }
    start_token_operation(call, &fingerprint, Purpose::Upload(fingerprint.clone(), Box::new(options)))
}

fn start_token_operation(call: &Call, fingerprint: &Fingerprint, purpose: Purpose) -> Outcome {
    let pending = call.secrets.make(call.me(), purpose)?;
    let new = New {
        class: Class::Token,
        description: "Image download token",
        resources: vec![("images", pull::url(fingerprint))],
        project: Some(call.project()?),
        may_cancel: true,
        ..New::default()
    };
    call.start(new, |_, handle| {
        handle.private("secret", pending.text.clone().into());
        async move {
            pending.used().await?;
            Ok(Map::new())
        }
    })
}

/// Sends the image to another server, which has issued a secret for it.
pub async fn push(call: Call, text: String, body: ExportPost) -> Outcome {
    let profiles = body.profiles.into_iter().map(ProfileName::new).collect::<Result<Vec<_>, _>>();
    let profiles = profiles.map_err(|e| Error::invalid("profiles", e))?;
    let image = Image { profiles: Some(profiles).filter(|names| !names.is_empty()), ..call.image(&text)? };
    if body.target.is_empty() {
        return Err(Error::invalid("target", "is missing"));
    }
    call.tasks.remotes.check(&body.target).map_err(|e| Error::invalid("target", e))?;
    if body.secret.is_empty() {
        return Err(Error::invalid("secret", "is missing: request one from the other server"));
    }
    let target = PushTarget {
        server: body.target.trim_end_matches('/').to_owned(),
        certificate: body.certificate,
        secret: body.secret,
        project: body.project,
        policy: call.server_policy()?,
    };
    let new = New {
        description: "Sending image",
        resources: vec![("images", pull::url(&image.fingerprint))],
        project: Some(call.project()?),
        may_cancel: true,
        ..New::default()
    };
    call.start(new, |call, handle| async move {
        let notify = |text: String| handle.progress("upload_progress", text);
        call.tasks.remotes.push(&image, &target, &notify).await?;
        call.publish_project_event("image-retrieved", pull::url(&image.fingerprint), &image.project);
        Ok(Map::new())
    })
}

/// Returns what authorises an upload: the caller's trust, or a secret with the options announced for the image, whose
/// fingerprint is `named`.
///
/// # Errors
/// The caller is not trusted and has no valid secret.
pub fn bearer(call: &Call, secret: Option<&str>, named: &str) -> Result<Bearer, Error> {
    if call.who.trusted() {
        return Ok(Bearer::Trusted);
    }
    let secret = secret.ok_or(Error::NotTrusted)?;
    call.on_issuer(secret)?;
    match call.secrets.look(secret) {
        Some(Purpose::Upload(fingerprint, options)) if fingerprint.as_str() == named => {
            // Redeemed now: two uploads for one announcement would only get in each other's way.
            call.secrets.redeem(secret);
            Ok(Bearer::Secret(secret.to_owned(), options))
        }
        Some(_) | None => Err(Error::NotTrusted),
    }
}

/// Authorisation of an upload.
#[derive(Debug)]
pub enum Bearer {
    Trusted,
    /// A secret, and the announced options.
    Secret(String, Box<pull::ImageOptions>),
}
