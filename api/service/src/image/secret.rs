//! Image transfers between servers. A one-time secret lets an untrusted client download an image that is not public, or
//! upload an image that a trusted client has announced. A push sends an image to another server, with a secret that the
//! other server has issued.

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
use crate::operation::OperationSpec;
use crate::outcome::Outcome;
use crate::pull;
use crate::secret::{self, SecretPurpose};

impl Call {
    /// Returns the image whose fingerprint starts with `prefix`, if the caller is trusted, the image is public, or a
    /// secret allows it. Only the member that issued a secret can check it.
    pub fn find_readable_image(&self, prefix: &str) -> Result<Image, Error> {
        if self.caller.is_trusted() {
            return self.find_image(prefix);
        }
        let Some(secret) = self.parameters.secret.as_deref() else {
            return self.find_image(prefix);
        };
        self.forward_to_secret_issuer(secret)?;
        match self.image_secrets.peek(secret) {
            Some(SecretPurpose::Download(id)) if id.name.as_str().starts_with(prefix) => {
                self.view.images.get(&id).cloned().ok_or_else(|| Error::NotFound("Image".into()))
            }
            Some(_) | None => self.find_image(prefix),
        }
    }

    /// Checks that the caller may download the files of an image that it can read. An untrusted caller has already
    /// presented a secret.
    ///
    /// # Errors
    /// The image is private, and the caller lacks the right to export data from the project that the image belongs to.
    pub fn check_download(&self, image: &Image) -> Result<(), Error> {
        if image.public
            // A cached image was fetched from an image server for an instance, rather than imported by a user.
            || image.cached
            || !self.caller.is_trusted()
            // `Need::GuestData` also covers exports.
            || self.caller.has_right(Need::GuestData, &image.project)
        {
            return Ok(());
        }
        Err(Error::Forbidden(format!(
            "this is a private image of project {}, which other projects can only create instances from: ask an \
             administrator to copy it, or to make it public",
            image.project
        )))
    }

    fn forward_to_secret_issuer(&self, secret: &str) -> Result<(), Error> {
        let issuer = secret::issuing_member(secret)
            .filter(|node| self.view.members.contains_key(node) && !self.caller.is_from_member);
        issuer.map_or(Ok(()), |node| self.forward_unless_local(node))
    }
}

/// Creates a secret that lets an untrusted client download the image once.
pub async fn create(call: Call, fingerprint: String) -> Outcome {
    let image = call.find_image(&fingerprint)?;
    call.check_download(&image)?;
    call.publish_project_event("image-secret-created", pull::image_url(&image.fingerprint), &image.project);
    let purpose = SecretPurpose::Download(image.id());
    start_token_operation(&call, &image.fingerprint, purpose)
}

/// Announces an image that another server is going to send. The response contains the secret for the upload.
pub(crate) fn announce_upload(call: &Call, post: &Post, source: &PostSource) -> Outcome {
    let fingerprint =
        Fingerprint::new(source.fingerprint.as_str()).map_err(|e| Error::invalid("source.fingerprint", e))?;
    let update_source = None;
    let options = register::parse_options(call, post, update_source)?;
    if call.view.images.contains_key(&options.image_key(&fingerprint)) {
        return Err(Error::AlreadyExists("Image with same fingerprint already exists".into()));
    }
    start_token_operation(call, &fingerprint, SecretPurpose::Upload(fingerprint.clone(), Box::new(options)))
}

/// Issues a secret, and starts an operation of the class `token` that carries the secret and lasts until it is used.
fn start_token_operation(call: &Call, fingerprint: &Fingerprint, purpose: SecretPurpose) -> Outcome {
    let pending_secret = call.image_secrets.issue(call.local_member_id(), purpose)?;
    let spec = OperationSpec {
        class: Class::Token,
        description: "Image download token",
        resources: vec![("images", pull::image_url(fingerprint))],
        project: Some(call.project()?),
        may_cancel: true,
        ..OperationSpec::default()
    };
    call.continue_in_operation(spec, |_, handle| {
        handle.set_private_metadata("secret", pending_secret.text.clone().into());
        async move {
            pending_secret.wait_until_used().await?;
            Ok(Map::new())
        }
    })
}

/// Sends the image to another server, which has issued a secret for it.
pub async fn push(call: Call, fingerprint: String, body: ExportPost) -> Outcome {
    let profiles = body.profiles.into_iter().map(ProfileName::new).collect::<Result<Vec<_>, _>>();
    let profiles = profiles.map_err(|e| Error::invalid("profiles", e))?;
    let image = Image { profiles: Some(profiles).filter(|names| !names.is_empty()), ..call.find_image(&fingerprint)? };
    if body.target.is_empty() {
        return Err(Error::invalid("target", "is missing"));
    }
    call.tasks.remotes.check_url(&body.target).map_err(|e| Error::invalid("target", e))?;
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
    let spec = OperationSpec {
        description: "Sending image",
        resources: vec![("images", pull::image_url(&image.fingerprint))],
        project: Some(call.project()?),
        may_cancel: true,
        ..OperationSpec::default()
    };
    call.continue_in_operation(spec, |call, handle| async move {
        let notify = |progress_text: String| handle.set_progress("upload_progress", progress_text);
        call.tasks.remotes.push(&image, &target, &notify).await?;
        call.publish_project_event("image-retrieved", pull::image_url(&image.fingerprint), &image.project);
        Ok(Map::new())
    })
}

/// Checks that the caller may upload an image. The caller must be trusted, or present the secret that was issued when
/// the image with `claimed_fingerprint` was announced.
///
/// # Errors
/// The caller is not trusted and has no valid secret.
pub fn authorize_upload(
    call: &Call,
    secret: Option<&str>,
    claimed_fingerprint: &str,
) -> Result<UploadAuthorization, Error> {
    if call.caller.is_trusted() {
        return Ok(UploadAuthorization::Trusted);
    }
    let secret = secret.ok_or(Error::NotTrusted)?;
    call.forward_to_secret_issuer(secret)?;
    match call.image_secrets.peek(secret) {
        Some(SecretPurpose::Upload(fingerprint, options)) if fingerprint.as_str() == claimed_fingerprint => {
            // Redeem the secret at once, so that it allows only one upload.
            call.image_secrets.redeem(secret);
            Ok(UploadAuthorization::Secret(secret.to_owned(), options))
        }
        Some(_) | None => Err(Error::NotTrusted),
    }
}

/// Authorisation of an upload.
#[derive(Debug)]
pub enum UploadAuthorization {
    Trusted,
    /// A secret, and the announced options.
    Secret(String, Box<pull::ImageOptions>),
}
