//! Copies an image between two projects of this cluster. The request looks like a download from another server, but is
//! served without a connection, because this member would refuse to connect to a loopback address.
//!
//! To download a private image, a client presents a one-time secret. Only the member that has issued a secret knows it.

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
/// for a download, the image must be public, or `source.secret` must have been issued for that image.
pub(crate) fn find_local_source(call: &Call, source: &PostSource) -> Option<Image> {
    let cluster_fingerprint = token::pem_fingerprint(&call.view.secrets.api_certificate)?;
    if token::pem_fingerprint(&source.certificate)? != cluster_fingerprint {
        return None;
    }
    let fingerprint = Fingerprint::new(source.fingerprint.as_str()).ok()?;
    let image = match call.image_secrets.peek(&source.secret) {
        Some(SecretPurpose::Download(key)) => call.view.images.get(&key),
        // Without a download secret of this member, only a public image is found. Another member may have issued the
        // secret; a private image is then downloaded from that member in the ordinary way.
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
    // There is no remote server from which the copy could be updated later.
    let update_source = None;
    let options = register::parse_options(&call, post, update_source)?;
    let spec =
        OperationSpec { description: "Copying image", project: Some(call.project()?), ..OperationSpec::default() };
    // Use up the secret. This fails if another request has used it since `find_local_source` looked at it.
    if !image.public && call.image_secrets.redeem(secret).is_none() {
        return Err(Error::NotFound("Image".into()));
    }
    call.continue_in_operation(spec, |call, _| async move {
        pull::add_from_other_project(&call.tasks, &image, &options).await?;
        call.publish_project_event("image-retrieved", pull::image_url(&image.fingerprint), &image.project);
        register::apply_options(&call, &image.fingerprint, &options).await
    })
}
