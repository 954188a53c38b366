//! `GET /1.0/images/{fingerprint}/export`: the file of a unified image, or both files of a split one as multipart.

use std::path::Path;

use axum::body::Body;
use axum::response::Response;
use basalt_model::Fingerprint;
use basalt_model::image::Image;
use basalt_port::image::ImageFiles;
use basalt_port::secret::random_secret;
use basalt_service::pull;
use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use http::header::{CONTENT_DISPOSITION, CONTENT_LENGTH, CONTENT_TYPE};
use http::{HeaderName, HeaderValue};
use tokio::fs::File;
use tokio::io::{AsyncReadExt, AsyncSeekExt};
use tokio_util::io::ReaderStream;

use crate::api::Api;
use crate::call::HttpCall;
use crate::error::Error;
use crate::reply::Reply;
use crate::route::{Access, Need, OCTET_STREAM, Route};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/1.0/images/{fingerprint}/export", Access::Public, Need::GuestData, get, "The files of an image.")
            .returns_raw(OCTET_STREAM)
            .returns_raw("multipart/form-data"),
    ]
}

/// Size of one read from a file, in bytes.
const CHUNK_BYTES: usize = 256 * 1024;

async fn get(call: HttpCall, fingerprint: String) -> Reply {
    let image = call.find_readable_image(&fingerprint)?;
    // A caller may be able to use a private image of another project, but needs the right to export data from that
    // project to download it.
    call.check_download(&image)?;
    let response = download(&call.api, &image).await?;
    if !image.public && !call.caller.is_trusted() {
        // An untrusted client needs a secret for a private image. The secret is valid for one download, so if two
        // requests race with the same secret, only one gets the image.
        let secret = call.query("secret").unwrap_or_default();
        call.image_secrets.redeem(secret).ok_or_else(|| Error::NotFound("Image".into()))?;
    }
    call.publish_project_event("image-retrieved", pull::image_url(&image.fingerprint), &image.project);
    Ok(response)
}

/// Returns the files of an image.
pub(crate) async fn download(api: &Api, image: &Image) -> Reply {
    let files = api.tasks.images.files(image).await?;
    match &files.rootfs {
        None => unified_image_response(&image.fingerprint, &files).await,
        Some(rootfs) => split_image_response(image, &files.metadata, rootfs).await,
    }
}

/// Returns the usual file name extension for this content.
fn detect_extension(leading_bytes: &[u8]) -> &'static str {
    match leading_bytes {
        [0x1f, 0x8b, ..] => ".tar.gz",
        [b'B', b'Z', b'h', ..] => ".tar.bz2",
        [0xfd, b'7', b'z', b'X', b'Z', ..] => ".tar.xz",
        [0x5d, 0, 0, ..] => ".tar.lzma",
        [0x28, 0xb5, 0x2f, 0xfd, ..] => ".tar.zst",
        [b'h', b's', b'q', b's', ..] => ".squashfs",
        [b'Q', b'F', b'I', 0xfb, ..] => ".qcow2",
        _ => ".tar",
    }
}

struct ImageFile {
    file: File,
    size: u64,
    extension: &'static str,
}

async fn open(path: &Path) -> Result<ImageFile, Error> {
    let file_error = |e: std::io::Error| Error::Internal(format!("image file: {e}"));
    let mut file = File::open(path).await.map_err(file_error)?;
    let size = file.metadata().await.map_err(file_error)?.len();
    let mut head = Vec::with_capacity(8);
    (&mut file).take(8).read_to_end(&mut head).await.map_err(file_error)?;
    file.rewind().await.map_err(file_error)?;
    Ok(ImageFile { file, size, extension: detect_extension(&head) })
}

fn file_stream(file: File) -> impl Stream<Item = std::io::Result<Bytes>> {
    ReaderStream::with_capacity(file, CHUNK_BYTES)
}

fn set_header(response: &mut Response, name: HeaderName, value: &str) -> Result<(), Error> {
    let value = HeaderValue::from_str(value).map_err(|e| Error::Internal(e.to_string()))?;
    response.headers_mut().insert(name, value);
    Ok(())
}

/// Returns the response with the only file of a unified image, which is `files.metadata`. The file is named after the
/// fingerprint, as scripts expect, not after the uploaded file.
async fn unified_image_response(fingerprint: &Fingerprint, files: &ImageFiles) -> Reply {
    let ImageFile { file, size, extension } = open(&files.metadata).await?;
    let mut response = Response::new(Body::from_stream(file_stream(file)));
    set_header(&mut response, CONTENT_TYPE, "application/octet-stream")?;
    set_header(&mut response, CONTENT_LENGTH, &size.to_string())?;
    set_header(&mut response, CONTENT_DISPOSITION, &format!("attachment;filename={fingerprint}{extension}"))?;
    Ok(response)
}

async fn split_image_response(image: &Image, metadata: &Path, rootfs: &Path) -> Reply {
    let boundary = random_secret();
    let part_header = |name: &str, file: &str| {
        // Every part but the first, which is the metadata, is preceded by a line break.
        let line = if name == "metadata" { "" } else { "\r\n" };
        Bytes::from(format!(
            "{line}--{boundary}\r\nContent-Disposition: form-data; name=\"{name}\"; filename=\"{file}\"\r\n\
             Content-Type: application/octet-stream\r\n\r\n"
        ))
    };
    let fingerprint = &image.fingerprint;
    let root_part = match image.kind {
        basalt_model::instance::Kind::Container => "rootfs",
        basalt_model::instance::Kind::VirtualMachine => "rootfs.img",
    };
    let metadata_file = open(metadata).await?;
    let rootfs_file = open(rootfs).await?;
    let metadata_header = part_header("metadata", &format!("meta-{fingerprint}{}", metadata_file.extension));
    let rootfs_header = part_header(root_part, &format!("{fingerprint}{}", rootfs_file.extension));
    let closing_boundary = Bytes::from(format!("\r\n--{boundary}--\r\n"));
    let size = (metadata_header.len() + rootfs_header.len() + closing_boundary.len()) as u64
        + metadata_file.size
        + rootfs_file.size;
    let single_chunk = |bytes: Bytes| stream::iter([std::io::Result::Ok(bytes)]);
    let body = single_chunk(metadata_header)
        .chain(file_stream(metadata_file.file))
        .chain(single_chunk(rootfs_header))
        .chain(file_stream(rootfs_file.file))
        .chain(single_chunk(closing_boundary));
    let mut response = Response::new(Body::from_stream(body));
    set_header(&mut response, CONTENT_TYPE, &format!("multipart/form-data; boundary={boundary}"))?;
    set_header(&mut response, CONTENT_LENGTH, &size.to_string())?;
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_unified_image_is_named_after_its_fingerprint() {
        let dir = tempfile::tempdir().unwrap();
        let fingerprint = Fingerprint::new("a".repeat(64)).unwrap();
        for (content, extension) in [(&b"\xfd7zXZ\0..."[..], "tar.xz"), (b"BZh9...", "tar.bz2"), (b"name", "tar")] {
            let files = ImageFiles { metadata: dir.path().join("uploaded.tgz"), rootfs: None };
            std::fs::write(&files.metadata, content).unwrap();
            let answer = unified_image_response(&fingerprint, &files).await.unwrap();
            assert_eq!(answer.headers()[CONTENT_DISPOSITION], format!("attachment;filename={fingerprint}.{extension}"));
        }
    }
}
