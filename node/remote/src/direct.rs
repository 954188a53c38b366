//! Images identified by a single URL. The server may answer with headers that give the image's location and hash; a
//! server that does not serves the image itself.

use basalt_model::Fingerprint;
use basalt_port::remote::{Offer, OfferedFile, RemoteImage};
use http::{HeaderMap, HeaderName, HeaderValue};

use crate::error::Error;
use crate::fetch::{Fetcher, OpenResponse, ServerAccess};
use crate::url::Url;

pub(super) async fn look_up(
    fetcher: &Fetcher,
    access: &ServerAccess,
    url: &Url,
    requested: &RemoteImage,
    architectures: &[String],
) -> Result<Offer, Error> {
    let answer = fetcher.head(access, url, &client_headers(architectures)).await;
    let answer = answer.map_err(|error| match error {
        Error::Missing(url) => Error::Missing(format!("Image {url}")),
        other => other,
    })?;
    let hash = header(&answer, "image-hash");
    let hash = hash
        .map(|h| Fingerprint::new(h).map_err(|e| Error::invalid_response(url, format!("image hash: {e}"))))
        .transpose()?;
    let requested_fingerprint = Some(requested.name.as_str()).filter(|name| !name.is_empty());
    let requested_fingerprint =
        requested_fingerprint.map(|f| Fingerprint::new(f).map_err(|e| Error::refused(url, e))).transpose()?;
    if let (Some(hash), Some(requested_fingerprint)) = (&hash, &requested_fingerprint)
        && hash != requested_fingerprint
    {
        return Err(Error::invalid_response(url, format!("offers image {hash}, not {requested_fingerprint}")));
    }
    let image = match header(&answer, "image-url") {
        Some(text) => Url::parse(text)?,
        None => url.clone(),
    };
    Ok(Offer {
        fingerprint: requested_fingerprint.or(hash),
        files: vec![OfferedFile {
            url: format!("https://{}{}", image.authority(), image.path()),
            sha256: None,
            size: None,
        }],
        filename: image.path().split('?').next().unwrap_or_default().rsplit('/').next().unwrap_or_default().to_owned(),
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

fn header<'a>(answer: &'a OpenResponse, name: &str) -> Option<&'a str> {
    ["incus-", "lxd-"].iter().find_map(|prefix| answer.headers.get(format!("{prefix}{name}"))?.to_str().ok())
}
