//! Adds an image whose files a client has uploaded.

use basalt_model::ProjectName;
use basalt_port::image::ImageUpload;

use super::secret::Bearer;
use crate::call::Call;
use crate::operation::New;
use crate::outcome::Outcome;
use crate::pull::ImageOptions;

/// Checks the received files and adds the image to the cluster.
pub fn keep(
    call: &Call,
    upload: Box<dyn ImageUpload>,
    options: ImageOptions,
    project: ProjectName,
    bearer: Bearer,
) -> Outcome {
    let secret = match bearer {
        // With the secret, the sender may also wait for the end of the operation.
        Bearer::Secret(secret, _) => Some(secret),
        Bearer::Trusted => call.check_adds_images().map(|()| None)?,
    };
    let new =
        New { description: "Downloading image", project: Some(project), secret: secret.clone(), ..New::default() };
    call.start(new, |call, handle| {
        if let Some(secret) = secret {
            handle.private("secret", secret.into());
        }
        async move {
            handle.progress("create_image_from_file_progress", "Checking the image");
            super::register::add_stored(&call, upload.finish().await?, &options).await
        }
    })
}
