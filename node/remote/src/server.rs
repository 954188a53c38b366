//! Looks up images on another LXD, Incus or Basalt server.

use basalt_model::{Fingerprint, Timestamp};
use basalt_port::clock;
use basalt_port::remote::{Offer, OfferedFile, RemoteImage};
use basalt_types::envelope::Envelope;
use basalt_types::image::{Alias, Image};
use basalt_types::percent_encode;
use http::HeaderMap;

use crate::error::Error;
use crate::fetch::{Fetcher, ServerAccess};
use crate::url::Url;

/// Maximum size of an image's description, in bytes.
const MAX_RESPONSE_SIZE: usize = 4 << 20;

/// Builds the query part of a URL from pairs of name and value. Empty values are omitted.
pub fn query(parameters: &[(&str, &str)]) -> String {
    let pairs = parameters.iter().filter(|(_, value)| !value.is_empty());
    let pairs: Vec<String> = pairs.map(|(name, value)| format!("{name}={}", percent_encode(value))).collect();
    if pairs.is_empty() { String::new() } else { format!("?{}", pairs.join("&")) }
}

/// Resolves an alias, a fingerprint or a prefix of a fingerprint on the server at `base_url`. The returned `Offer`
/// describes the image, and has the URL from which to download it.
pub(super) async fn look_up(
    fetcher: &Fetcher,
    access: &ServerAccess,
    base_url: &Url,
    requested_image: &RemoteImage,
) -> Result<Offer, Error> {
    let name = &requested_image.name;
    let project = requested_image.source.project.as_str();
    let missing_error = || Error::Missing(format!("Image {name:?} on {base_url}"));
    let fingerprint_prefix = match Fingerprint::new(name.as_str()) {
        Ok(_) => name.clone(),
        // Try an alias first; if there is none, the name may be the prefix of a fingerprint.
        Err(_) => {
            let path = format!("1.0/images/aliases/{}{}", percent_encode(name), query(&[("project", project)]));
            match get_metadata::<Alias>(fetcher, access, &base_url.join_below(&path)?).await {
                Ok(alias) => alias.target,
                Err(Error::Missing(_)) => name.clone(),
                Err(other) => return Err(other),
            }
        }
    };
    // The one-time secret gives access to an image that is not public.
    let query = query(&[("secret", &requested_image.secret), ("project", project)]);
    let image = match get_metadata::<Image>(
        fetcher,
        access,
        &base_url.join_below(&format!("1.0/images/{}{query}", percent_encode(&fingerprint_prefix)))?,
    )
    .await
    {
        Err(Error::Missing(_)) => return Err(missing_error()),
        other => other?,
    };
    let fingerprint = Fingerprint::new(image.fingerprint.as_str()).map_err(|e| Error::invalid_response(base_url, e))?;
    if !fingerprint.as_str().starts_with(&fingerprint_prefix) {
        return Err(Error::invalid_response(
            base_url,
            format!("returned image {fingerprint} for {fingerprint_prefix}"),
        ));
    }
    let export_url = base_url.join_below(&format!("1.0/images/{fingerprint}/export{query}"))?;
    let is_valid_property =
        |(key, value): &(String, String)| !key.is_empty() && !key.chars().chain(value.chars()).any(|c| c == '\0');
    Ok(Offer {
        fingerprint: Some(fingerprint),
        files: vec![OfferedFile {
            url: format!("https://{}{}", export_url.authority(), export_url.path()),
            sha256: None,
            size: None,
        }],
        properties: image.properties.into_iter().filter(is_valid_property).collect(),
        filename: image.filename.rsplit('/').next().unwrap_or_default().to_owned(),
        public: image.public,
        expires_at: clock::parse(&image.expires_at).unwrap_or(Timestamp::NEVER),
    })
}

async fn get_metadata<T: serde::de::DeserializeOwned>(
    fetcher: &Fetcher,
    access: &ServerAccess,
    url: &Url,
) -> Result<T, Error> {
    let envelope: Envelope<T> = fetcher.get(access, url, &HeaderMap::new()).await?.json(MAX_RESPONSE_SIZE).await?;
    envelope.metadata.ok_or_else(|| Error::invalid_response(url, "answers without metadata"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queries_encode_values_and_omit_empty_ones() {
        assert_eq!(query(&[("secret", ""), ("project", "")]), "");
        assert_eq!(query(&[("secret", "a/b"), ("project", "blue")]), "?secret=a%2Fb&project=blue");
        assert_eq!(query(&[("secret", ""), ("project", "blue")]), "?project=blue");
    }
}
