//! Adds an image whose files a client has uploaded.

use basalt_model::ProjectName;
use basalt_port::image::ImageUpload;

use super::secret::UploadAuthorization;
use crate::call::Call;
use crate::operation::OperationSpec;
use crate::outcome::Outcome;
use crate::pull::ImageOptions;

/// Checks the received files and adds the image to the cluster. The upload is authorized either by the caller's own
/// rights, or by a secret that was issued for it.
pub fn register_upload(
    call: &Call,
    upload: Box<dyn ImageUpload>,
    options: ImageOptions,
    project: ProjectName,
    authorization: UploadAuthorization,
) -> Outcome {
    let secret = match authorization {
        UploadAuthorization::Secret(secret, _announced_options) => Some(secret),
        UploadAuthorization::Trusted => call.check_may_add_images().map(|()| None)?,
    };
    let spec = OperationSpec {
        description: "Downloading image",
        project: Some(project),
        // The secret also allows an untrusted uploader to wait for the end of the operation.
        wait_secret: secret.clone(),
        ..OperationSpec::default()
    };
    call.continue_in_operation(spec, |call, handle| {
        if let Some(secret) = secret {
            // Private metadata appears only in the response to this request, where other callers cannot see it.
            handle.set_private_metadata("secret", secret.into());
        }
        async move {
            handle.set_progress("create_image_from_file_progress", "Checking the image");
            super::register::register_stored_image(&call, upload.finish().await?, &options).await
        }
    })
}
