//! Looks up an image that is identified by a single URL. The response's headers may give the image's location and hash.
//! Without them, the URL is the image itself.

use basalt_model::Fingerprint;
use basalt_port::remote::{Offer, OfferedFile, RemoteImage};
use http::{HeaderMap, HeaderName, HeaderValue};

use crate::error::Error;
use crate::fetch::{Fetcher, OpenResponse, ServerAccess};
use crate::url::Url;

/// Returns the image that the server offers at `url`. The name of `requested_image` is either empty or the fingerprint
/// that the image must have.
pub(super) async fn look_up(
    fetcher: &Fetcher,
    access: &ServerAccess,
    url: &Url,
    requested_image: &RemoteImage,
    architectures: &[String],
) -> Result<Offer, Error> {
    let response = fetcher.head(access, url, &client_headers(architectures)).await;
    let response = response.map_err(|error| match error {
        Error::Missing(url) => Error::Missing(format!("Image {url}")),
        other => other,
    })?;
    let hash = header(&response, "image-hash");
    let hash = hash
        .map(|h| Fingerprint::new(h).map_err(|e| Error::invalid_response(url, format!("image hash: {e}"))))
        .transpose()?;
    let requested_fingerprint = Some(requested_image.name.as_str()).filter(|name| !name.is_empty());
    let requested_fingerprint =
        requested_fingerprint.map(|f| Fingerprint::new(f).map_err(|e| Error::refused(url, e))).transpose()?;
    if let (Some(hash), Some(requested_fingerprint)) = (&hash, &requested_fingerprint)
        && hash != requested_fingerprint
    {
        return Err(Error::invalid_response(url, format!("offers image {hash}, not {requested_fingerprint}")));
    }
    let image_url = match header(&response, "image-url") {
        Some(text) => Url::parse(text)?,
        None => url.clone(),
    };
    Ok(Offer {
        fingerprint: requested_fingerprint.or(hash),
        files: vec![OfferedFile {
            url: format!("https://{}{}", image_url.authority(), image_url.path()),
            sha256: None,
            size: None,
        }],
        filename: image_url
            .path()
            .split('?')
            .next()
            .unwrap_or_default()
            .rsplit('/')
            .next()
            .unwrap_or_default()
            .to_owned(),
        ..Offer::default()
    })
}

/// Returns the headers by which servers select an image.
fn client_headers(architectures: &[String]) -> HeaderMap {
    let mut headers = HeaderMap::new();
    if let Ok(value) = HeaderValue::from_str(&architectures.join(", ")) {
        headers.insert(HeaderName::from_static("lxd-server-architectures"), value.clone());
        headers.insert(HeaderName::from_static("incus-server-architectures"), value);
    }
    headers.insert(HeaderName::from_static("lxd-server-version"), HeaderValue::from_static("5.0.2"));
    headers.insert(HeaderName::from_static("incus-server-version"), HeaderValue::from_static("6.0.4"));
    headers
}

/// Returns the header `incus-<name>` or, without it, `lxd-<name>`.
fn header<'a>(response: &'a OpenResponse, name: &str) -> Option<&'a str> {
    ["incus-", "lxd-"].iter().find_map(|prefix| response.headers.get(format!("{prefix}{name}"))?.to_str().ok())
}
