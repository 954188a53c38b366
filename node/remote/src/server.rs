//! Images on another LXD, Incus or Basalt server.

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

/// Builds the query part of a URL; empty values are omitted.
pub fn query(parameters: &[(&str, &str)]) -> String {
    let given = parameters.iter().filter(|(_, value)| !value.is_empty());
    let given: Vec<String> = given.map(|(name, value)| format!("{name}={}", percent_encode(value))).collect();
    if given.is_empty() { String::new() } else { format!("?{}", given.join("&")) }
}

pub(super) async fn look_up(
    fetcher: &Fetcher,
    access: &ServerAccess,
    base: &Url,
    requested: &RemoteImage,
) -> Result<Offer, Error> {
    let name = &requested.name;
    let project = requested.source.project.as_str();
    let missing_error = || Error::Missing(format!("Image {name:?} on {base}"));
    let target = match Fingerprint::new(name.as_str()) {
        Ok(_) => name.clone(),
        // Try an alias first; if there is none, the name may be the prefix of a fingerprint.
        Err(_) => {
            let path = format!("1.0/images/aliases/{}{}", percent_encode(name), query(&[("project", project)]));
            match get_metadata::<Alias>(fetcher, access, &base.join_below(&path)?).await {
                Ok(alias) => alias.target,
                Err(Error::Missing(_)) => name.clone(),
                Err(other) => return Err(other),
            }
        }
    };
    let query = query(&[("secret", &requested.secret), ("project", project)]);
    let image = match get_metadata::<Image>(
        fetcher,
        access,
        &base.join_below(&format!("1.0/images/{}{query}", percent_encode(&target)))?,
    )
    .await
    {
        Err(Error::Missing(_)) => return Err(missing_error()),
        other => other?,
    };
    let fingerprint = Fingerprint::new(image.fingerprint.as_str()).map_err(|e| Error::invalid_response(base, e))?;
    if !fingerprint.as_str().starts_with(&target) {
        return Err(Error::invalid_response(base, format!("returned image {fingerprint} for {target}")));
    }
    let file = base.join_below(&format!("1.0/images/{fingerprint}/export{query}"))?;
    let plain =
        |(key, value): &(String, String)| !key.is_empty() && !key.chars().chain(value.chars()).any(|c| c == '\0');
    Ok(Offer {
        fingerprint: Some(fingerprint),
        files: vec![OfferedFile {
            url: format!("https://{}{}", file.authority(), file.path()),
            sha256: None,
            size: None,
        }],
        properties: image.properties.into_iter().filter(plain).collect(),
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
    let answer: Envelope<T> = fetcher.get(access, url, &HeaderMap::new()).await?.json(MAX_RESPONSE_SIZE).await?;
    answer.metadata.ok_or_else(|| Error::invalid_response(url, "answers without metadata"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queries_hold_what_is_said() {
        assert_eq!(query(&[("secret", ""), ("project", "")]), "");
        assert_eq!(query(&[("secret", "a/b"), ("project", "blue")]), "?secret=a%2Fb&project=blue");
        assert_eq!(query(&[("secret", ""), ("project", "blue")]), "?project=blue");
    }
}
