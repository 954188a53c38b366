//! Copies an image between two projects of this cluster. The request looks like a download from another server, but is
//! served without a connection, because this member would refuse to connect to a loopback address.

use basalt_model::image::Image;
use basalt_model::{Fingerprint, ProjectName};
use basalt_types::image::{Post, PostSource};

use super::register;
use crate::call::Call;
use crate::error::Error;
use crate::operation::OperationSpec;
use crate::outcome::Outcome;
use crate::secret::SecretPurpose;
use crate::{pull, token};

/// Returns the image that `source` names if its server is this cluster, which is recognized by its API certificate. As
/// for a download, the image must be public, or the secret must be for it.
pub(crate) fn find_local_source(call: &Call, source: &PostSource) -> Option<Image> {
    let cluster_fingerprint = token::pem_fingerprint(&call.view.secrets.api_certificate)?;
    if token::pem_fingerprint(&source.certificate)? != cluster_fingerprint {
        return None;
    }
    let fingerprint = Fingerprint::new(source.fingerprint.as_str()).ok()?;
    let image = match call.image_secrets.peek(&source.secret) {
        Some(SecretPurpose::Download(key)) => call.view.images.get(&key),
        // Another member may have issued the secret. A private image is then downloaded from that member.
        Some(SecretPurpose::Upload(..)) | None => {
            let project = ProjectName::new(source.project.as_str()).unwrap_or_else(|_| ProjectName::default_project());
            let key = call.view.image_key(&project, &fingerprint);
            call.view.images.get(&key).filter(|image| image.public)
        }
    };
    image.filter(|image| image.fingerprint == fingerprint).cloned()
}

/// Adds the image that [`find_local_source`] has returned to the project of the request.
pub(crate) fn copy_to_project(call: Call, post: &Post, secret: &str, image: Image) -> Outcome {
    let options = register::parse_options(&call, post, None)?;
    let spec =
        OperationSpec { description: "Copying image", project: Some(call.project()?), ..OperationSpec::default() };
    // The secret is valid once, and somebody else may have used it meanwhile.
    if !image.public && call.image_secrets.redeem(secret).is_none() {
        return Err(Error::NotFound("Image".into()));
    }
    call.continue_in_operation(spec, |call, _| async move {
        pull::add_from_other_project(&call.tasks, &image, &options).await?;
        call.publish_project_event("image-retrieved", pull::image_url(&image.fingerprint), &image.project);
        register::apply_options(&call, &image.fingerprint, &options).await
    })
}
