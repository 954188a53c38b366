//! The images that a simplestreams server offers. A member fetches the catalog, with the proxy, the certificate
//! authorities and the restrictions that also apply to its downloads.

use basalt_port::clock;
use basalt_port::remote::ListedImage;
use basalt_types::image as wire;

use crate::call::Call;
use crate::error::Error;

/// Lists the images of a server.
///
/// # Errors
/// The project may not use the server, or the server has no readable catalog.
pub async fn list(call: &Call, server: &str) -> Result<Vec<wire::Image>, Error> {
    call.tasks.remotes.check_url(server).map_err(|error| Error::invalid("server", error))?;
    let images = call.tasks.remotes.list(server, &call.server_policy()?).await?;
    Ok(images.into_iter().map(render).collect())
}

/// Converts a catalog entry to the API's type. Its `offer` describes the files that the server offers for download.
fn render(image: ListedImage) -> wire::Image {
    let size = image.offer.files.iter().filter_map(|file| file.size).fold(0, u64::saturating_add);
    let to_alias = |name: String| wire::ImageAlias { name, description: String::new() };
    wire::Image {
        fingerprint: image.offer.fingerprint.map(|fingerprint| fingerprint.to_string()).unwrap_or_default(),
        filename: image.offer.filename,
        size: i64::try_from(size).unwrap_or(i64::MAX),
        kind: image.kind.as_str().to_owned(),
        architecture: image.architecture,
        public: image.offer.public,
        properties: image.offer.properties,
        aliases: image.aliases.into_iter().map(to_alias).collect(),
        created_at: clock::to_rfc3339(image.built_at),
        uploaded_at: clock::to_rfc3339(image.built_at),
        expires_at: clock::to_rfc3339(image.offer.expires_at),
        last_used_at: clock::to_rfc3339(basalt_model::Timestamp::NEVER),
        ..wire::Image::default()
    }
}
