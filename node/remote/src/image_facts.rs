//! Converts the image store's description of an image to `ImageFacts`, the form in which the API receives it.

use basalt_port::image::ImageFacts;
use basalt_storage::image::ImageInfo;

pub fn to_image_facts(info: ImageInfo) -> ImageFacts {
    ImageFacts {
        fingerprint: info.fingerprint,
        size: info.size,
        kind: info.kind,
        architecture: info.architecture,
        format: info.format,
        properties: info.properties,
        created_at: info.creation_date,
        expires_at: info.expiry,
    }
}
