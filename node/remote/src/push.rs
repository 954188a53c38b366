//! Uploads an image to another server. The upload is authorized by a secret that the server has issued for it.

use std::time::Duration;

use axum::body::Body;
use basalt_model::image::Image;
use basalt_model::instance::Kind;
use basalt_port::remote::{ProgressCallback, PushTarget};
use basalt_storage::image::ImageFiles;
use basalt_types::envelope::Envelope;
use basalt_types::operation::Operation;
use basalt_types::percent_encode;
use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode};
use tokio_util::io::ReaderStream;

use crate::error::Error;
use crate::fetch::{Fetcher, OpenResponse, ServerAccess};
use crate::server::query;
use crate::url::Url;

/// Time limit for the other server to check the image.
const VERIFICATION_TIMEOUT: Duration = Duration::from_secs(1800);
const MAX_RESPONSE_SIZE: usize = 4 << 20;

pub(super) async fn send(
    fetcher: &Fetcher,
    access: &ServerAccess,
    image: &Image,
    files: &ImageFiles,
    destination: &PushTarget,
    report_progress: ProgressCallback<'_>,
) -> Result<(), Error> {
    let base_url = Url::parse(&destination.server)?;
    let url = base_url.join_below(&format!("1.0/images{}", query(&[("project", &destination.project)])))?;
    let mut request = build_request(image, files).await?;
    let header_value = |text: &str| HeaderValue::from_str(text).map_err(|e| Error::refused(&url, e));
    for prefix in ["x-lxd-", "x-incus-"] {
        let mut set_header = |name: &str, text: &str| -> Result<(), Error> {
            let name = HeaderName::try_from(format!("{prefix}{name}")).map_err(|e| Error::refused(&url, e))?;
            request.headers_mut().insert(name, header_value(text)?);
            Ok(())
        };
        set_header("fingerprint", image.fingerprint.as_str())?;
        set_header("secret", &destination.secret)?;
        set_header("filename", &image.filename)?;
        set_header("type", image.kind.as_str())?;
        if let Some(profiles) = &image.profiles {
            let names: Vec<String> =
                profiles.iter().map(|name| format!("profile={}", percent_encode(name.as_str()))).collect();
            set_header("profiles", &names.join("&"))?;
        }
    }
    report_progress(format!("Sending the image to {base_url}"));
    let (status, response) = fetcher.send_without_redirects(access, &url, request).await?;
    let operation = read_operation(status, response).await?;
    let secret = operation.metadata.as_ref().and_then(|m| m.get("secret")).and_then(|s| s.as_str());
    let secret = percent_encode(secret.unwrap_or(&destination.secret));
    let wait_url =
        base_url.join_below(&format!("1.0/operations/{}/wait?secret={secret}", percent_encode(&operation.id)))?;
    let wait_request = async {
        fetcher.get_without_deadline(access, &wait_url).await?.json::<Envelope<Operation>>(MAX_RESPONSE_SIZE).await
    };
    let timeout_error = |_| Error::unreachable(&wait_url, "it did not confirm the image in time");
    let envelope = tokio::time::timeout(VERIFICATION_TIMEOUT, wait_request).await.map_err(timeout_error)??;
    match envelope.metadata {
        Some(operation) if operation.status_code == 200 => Ok(()),
        Some(operation) => Err(Error::invalid_response(&base_url, operation.err)),
        None => Err(Error::invalid_response(&base_url, envelope.error)),
    }
}

async fn read_operation(status: StatusCode, response: OpenResponse) -> Result<Operation, Error> {
    let url = response.url.clone();
    let envelope: Envelope<Operation> = response.json(MAX_RESPONSE_SIZE).await?;
    match envelope.metadata {
        Some(operation) if status == StatusCode::ACCEPTED => Ok(operation),
        Some(_) | None => Err(Error::invalid_response(&url, format!("answered {status}: {}", envelope.error))),
    }
}

/// Builds the upload request, whose body streams from the image's files: a single file for a unified image, and a
/// multipart form for a split image. The URI `/` is a placeholder.
async fn build_request(image: &Image, files: &ImageFiles) -> Result<Request<Body>, Error> {
    let (metadata_stream, metadata_size) = open(&files.metadata).await?;
    let Some(rootfs) = &files.rootfs else {
        let mut request =
            Request::post("/").body(Body::from_stream(metadata_stream)).map_err(|e| Error::Host(e.to_string()))?;
        set_content_headers(request.headers_mut(), "application/octet-stream", metadata_size)?;
        return Ok(request);
    };
    let (rootfs_stream, rootfs_size) = open(rootfs).await?;
    let boundary = basalt_port::secret::random_secret();
    let name = match image.kind {
        Kind::Container => "rootfs",
        Kind::VirtualMachine => "rootfs.img",
    };
    let part_header = |separator: &str, name: &str| {
        Bytes::from(format!(
            "{separator}--{boundary}\r\nContent-Disposition: form-data; name=\"{name}\"; filename=\"{name}\"\r\n\
             Content-Type: application/octet-stream\r\n\r\n"
        ))
    };
    let metadata_header = part_header("", "metadata");
    let rootfs_header = part_header("\r\n", name);
    let closing_boundary = Bytes::from(format!("\r\n--{boundary}--\r\n"));
    let size =
        (metadata_header.len() + rootfs_header.len() + closing_boundary.len()) as u64 + metadata_size + rootfs_size;
    let single_chunk = |bytes: Bytes| stream::iter([std::io::Result::Ok(bytes)]);
    let body = single_chunk(metadata_header)
        .chain(metadata_stream)
        .chain(single_chunk(rootfs_header))
        .chain(rootfs_stream)
        .chain(single_chunk(closing_boundary));
    let mut request = Request::post("/").body(Body::from_stream(body)).map_err(|e| Error::Host(e.to_string()))?;
    set_content_headers(request.headers_mut(), &format!("multipart/form-data; boundary={boundary}"), size)?;
    Ok(request)
}

fn set_content_headers(headers: &mut HeaderMap, content_type: &str, length: u64) -> Result<(), Error> {
    let content_type = HeaderValue::from_str(content_type).map_err(|e| Error::Host(e.to_string()))?;
    headers.insert(CONTENT_TYPE, content_type);
    headers.insert(CONTENT_LENGTH, HeaderValue::from(length));
    Ok(())
}

/// Returns the content of a file as a stream, and its size in bytes.
async fn open(path: &std::path::Path) -> Result<(impl Stream<Item = std::io::Result<Bytes>> + use<>, u64), Error> {
    let file_error = |e: std::io::Error| Error::Host(format!("image file: {e}"));
    let file = tokio::fs::File::open(path).await.map_err(file_error)?;
    let size = file.metadata().await.map_err(file_error)?.len();
    Ok((ReaderStream::with_capacity(file, 256 << 10), size))
}
