//! Converts the description of an image to the type of the ports.

use basalt_port::image::ImageFacts;
use basalt_storage::image::ImageInfo;

/// Converts what the image store says of an image.
pub fn facts(info: ImageInfo) -> ImageFacts {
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
