//! `POST /1.0/images`: one file, or the two files of a split image as multipart. Bytes go directly to the image store.
//!
//! An untrusted caller, such as another server, needs a secret. A trusted client obtains that secret beforehand, with a
//! request that announces the image and its options.

use std::collections::{BTreeMap, BTreeSet};

use axum::body::{Body, BodyDataStream};
use axum::extract::{Query, Request};
use basalt_model::{AliasName, Fingerprint, NodeId, ProfileName, ProjectName};
use basalt_port::image::ImageUpload;
use basalt_port::secret::hex;
use basalt_service::image::secret::{self, UploadAuthorization};
use basalt_service::image::upload::register_upload;
use basalt_service::image::{self, source};
use basalt_service::image_quota::ImageQuota;
use basalt_service::pull::ImageOptions;
use basalt_service::spec;
use basalt_types::image::Post;
use basalt_types::multipart;
use bytes::Bytes;
use futures_util::StreamExt;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, EXPECT, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderValue, Method};
use sha2::{Digest, Sha256};

use crate::body::{discard, read_json};
use crate::call::HttpCall;
use crate::dialect;
use crate::error::Error;
use crate::reply::{self, Reply};
use crate::route::{Access, Need, OCTET_STREAM, Route};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        // `Access::ProjectWithOwn` would refuse the restricted clients of a project that has no images of its own. They
        // are admitted, because such a project may cache downloads among the images of the default project.
        Route::post(
            "/1.0/images",
            Access::TrustedOrSecret,
            Need::Edit,
            post,
            "Adds an image from the files in the body, or from another server, a URL or an instance.",
        )
        .takes_json::<Post>()
        .takes_raw(OCTET_STREAM)
        .starts_operation(),
    ]
}

async fn post(call: HttpCall) -> Reply {
    // These headers have the prefix `X-LXD-` or `X-Incus-`.
    let get_header = |name| dialect::prefixed_header(&call.headers, name);
    let authorization =
        secret::authorize_upload(&call, get_header("secret"), get_header("fingerprint").unwrap_or_default())?;
    let request = call.request.take()?;
    let is_trusted = matches!(authorization, UploadAuthorization::Trusted);
    let fingerprint = stated_fingerprint(request.headers())?;
    let (project, options) = match &authorization {
        // The options come from the earlier request that announced the upload and obtained the secret, except for the
        // profiles, which the sending server names.
        UploadAuthorization::Secret(_, announced_options) => {
            let filename = filename(request.headers());
            let profiles = profiles_of_sender(&call, announced_options, request.headers())?;
            (announced_options.project.clone(), ImageOptions { filename, profiles, ..(**announced_options).clone() })
        }
        UploadAuthorization::Trusted => (call.project()?, options_from_headers(&call, request.headers())?),
    };
    let content_type = content_type(request.headers());
    if is_trusted && content_type.starts_with("application/json") {
        return add_from_source(call, request.into_body()).await;
    }
    let mut upload = call.tasks.images.begin_upload().await?;
    let mut tally = UploadTally { hash: fingerprint.is_some().then(Sha256::new), quota: options.quota(&call.view) };
    let (head, body) = request.into_parts();
    let mut body = body.into_data_stream();
    let receive_result = if content_type.starts_with("multipart/form-data") {
        receive_split(&head.headers, &mut body, upload.as_mut(), &mut tally).await
    } else {
        let first_chunk = body.next().await.transpose().map_err(|_| Error::invalid("body", "ended early"))?;
        let first_chunk = first_chunk.ok_or_else(|| Error::invalid("body", "is empty"))?;
        // Clients may send JSON without declaring it; no archive starts with a brace.
        if is_trusted && first_chunk.trim_ascii_start().starts_with(b"{") {
            return add_from_source(call, prepend_chunk(first_chunk, body)).await;
        }
        receive_unified(first_chunk, &mut body, upload.as_mut(), &mut tally).await
    };
    if let Err(error) = receive_result {
        drop(upload);
        // If the disk is full or the quota is exceeded, read the rest of the body first. Otherwise a client that is
        // still sending would see a broken connection instead of the error. Counting zero bytes only tests the quota.
        if matches!(error, Error::NoSpace(_)) || tally.quota.count_bytes(0).is_err() {
            discard(&mut body).await;
        }
        return Err(error);
    }
    if let (Some(expected_fingerprint), Some(hash)) = (&fingerprint, tally.hash) {
        let actual_fingerprint = hex(&hash.finalize());
        if actual_fingerprint != expected_fingerprint.as_str() {
            return Err(Error::invalid(
                "fingerprint",
                format!("does not match the image, which has {actual_fingerprint}"),
            ));
        }
    }
    reply::from_accepted_change(register_upload(&call, upload, options, project, authorization)?)
}

fn content_type(headers: &HeaderMap) -> String {
    let value = headers.get(CONTENT_TYPE).and_then(|v| v.to_str().ok()).unwrap_or_default();
    value.to_ascii_lowercase()
}

/// Returns the body with its first chunk put back in front.
fn prepend_chunk(first_chunk: Bytes, body: BodyDataStream) -> Body {
    Body::from_stream(futures_util::stream::iter([Ok(first_chunk)]).chain(body))
}

/// Adds an image from a source other than the body.
async fn add_from_source(call: HttpCall, body: Body) -> Reply {
    let (request, _memory_reservation) = call.api.body_buffers.read(&call.caller, Request::new(body)).await?;
    let post: Post = read_json(request.into_body()).await?;
    match source::post((*call).clone(), post.clone()).await {
        Err(Error::ForwardTo(node)) => forward_to_owner(&call, node, &post).await,
        outcome => reply::from_accepted_change(outcome?),
    }
}

/// Returns the fingerprint that the client states for the image.
fn stated_fingerprint(headers: &HeaderMap) -> Result<Option<Fingerprint>, Error> {
    let header_value = dialect::prefixed_header(headers, "fingerprint").filter(|f| !f.is_empty());
    header_value.map(Fingerprint::new).transpose().map_err(|e| Error::invalid("fingerprint", e))
}

fn filename(headers: &HeaderMap) -> String {
    dialect::prefixed_header(headers, "filename").unwrap_or_default().to_owned()
}

/// Reads a header that holds URL-encoded pairs.
fn header_pairs(headers: &HeaderMap, name: &str) -> Result<Vec<(String, String)>, Error> {
    let Some(text) = dialect::prefixed_header(headers, name) else { return Ok(Vec::new()) };
    let uri = format!("/?{text}").parse().map_err(|_| Error::invalid(name, "is not URL-encoded"))?;
    Query::<Vec<(String, String)>>::try_from_uri(&uri).map(|q| q.0).map_err(|e| Error::invalid(name, e.body_text()))
}

/// Returns the names of the profiles in the headers, if there are any.
fn profile_names(headers: &HeaderMap) -> Result<Option<Vec<String>>, Error> {
    let entries = header_pairs(headers, "profiles")?.into_iter().filter(|(key, _)| key == "profile");
    Ok(Some(entries.map(|(_, name)| name).collect()).filter(|names: &Vec<String>| !names.is_empty()))
}

/// Returns the profiles for an announced image. They are looked up in the request's project if that project uses the
/// image store for which the image was announced, and otherwise in the project of the announcement.
fn profiles_of_sender(
    call: &HttpCall,
    announced_options: &ImageOptions,
    headers: &HeaderMap,
) -> Result<Option<Vec<ProfileName>>, Error> {
    let Some(names) = profile_names(headers)? else { return Ok(announced_options.profiles.clone()) };
    let request_project = call.query("project").and_then(|name| ProjectName::new(name).ok());
    let project = request_project.filter(|project| call.view.image_project(project) == announced_options.project);
    image::parse_profiles_in(&call.view, project.as_ref().unwrap_or(&announced_options.project), Some(&names))
}

/// Reads the image options from the headers.
fn options_from_headers(call: &HttpCall, headers: &HeaderMap) -> Result<ImageOptions, Error> {
    let properties: BTreeMap<String, String> = header_pairs(headers, "properties")?.into_iter().collect();
    spec::check_plain_text("properties", &properties)?;
    let alias_entries =
        header_pairs(headers, "aliases")?.into_iter().filter(|(key, _)| key == "alias" || key == "name");
    let aliases = alias_entries.map(|(_, name)| AliasName::new(name).map_err(|e| Error::invalid("aliases", e)));
    Ok(ImageOptions {
        filename: filename(headers),
        public: dialect::prefixed_header(headers, "public").is_some_and(basalt_model::keys::parse::is_true),
        properties,
        aliases: aliases.collect::<Result<_, _>>()?,
        profiles: image::parse_profiles(call, profile_names(headers)?.as_deref())?,
        ..call.default_image_options()?
    })
}

/// The running hash and quota of an upload.
struct UploadTally {
    hash: Option<Sha256>,
    quota: ImageQuota,
}

impl UploadTally {
    fn add(&mut self, chunk: &[u8]) -> Result<(), Error> {
        if let Some(hash) = &mut self.hash {
            hash.update(chunk);
        }
        self.quota.count_bytes(chunk.len() as u64)
    }
}

/// Receives a unified image, which is a single file. The store takes it in place of the metadata file.
async fn receive_unified(
    first_chunk: Bytes,
    body: &mut BodyDataStream,
    upload: &mut dyn ImageUpload,
    tally: &mut UploadTally,
) -> Result<(), Error> {
    let mut next_chunk = Some(Ok(first_chunk));
    while let Some(chunk) = next_chunk {
        let chunk = chunk.map_err(|_: axum::Error| Error::invalid("body", "ended early"))?;
        tally.add(&chunk)?;
        upload.write_metadata(chunk).await?;
        next_chunk = body.next().await;
    }
    Ok(())
}

/// Reads the parts `metadata`, then `rootfs` or `rootfs.img`: the fingerprint covers them in this order.
async fn receive_split(
    headers: &HeaderMap,
    body: &mut BodyDataStream,
    upload: &mut dyn ImageUpload,
    tally: &mut UploadTally,
) -> Result<(), Error> {
    let content_type = headers.get(CONTENT_TYPE).and_then(|v| v.to_str().ok()).unwrap_or_default();
    let chunks = body.map(|chunk| chunk.map_err(|_| Error::invalid("body", "ended early")));
    let mut form = multipart::Reader::new(chunks, content_type, |why| Error::invalid("body", why))?;
    let mut received_parts = BTreeSet::new();
    while let Some(multipart::Part { name, .. }) = form.next_part().await? {
        let is_rootfs = match name.as_str() {
            "metadata" if received_parts.is_empty() => false,
            "rootfs" | "rootfs.img" if received_parts.contains("metadata") => true,
            _ => return Err(Error::invalid("body", format!("part {name:?}: expected metadata, then rootfs"))),
        };
        if !received_parts.insert(if is_rootfs { "rootfs" } else { "metadata" }) {
            return Err(Error::invalid("body", format!("duplicate part {name:?}")));
        }
        while let Some(chunk) = form.next_chunk().await? {
            tally.add(&chunk)?;
            if is_rootfs { upload.write_rootfs(chunk).await? } else { upload.write_metadata(chunk).await? }
        }
    }
    if received_parts.contains("metadata") { Ok(()) } else { Err(Error::invalid("body", "has no part named metadata")) }
}

/// Forwards a request to create an image from an instance to `node`, the instance's owner.
async fn forward_to_owner(call: &HttpCall, node: NodeId, post: &Post) -> Reply {
    let body = serde_json::to_vec(post).map_err(|e| Error::Internal(e.to_string()))?;
    let uri = format!("/1.0/images?project={}", call.project()?);
    let length = HeaderValue::from(body.len());
    let request = Request::builder().method(Method::POST).uri(uri).body(Body::from(body));
    let mut request = request.map_err(|e| Error::Internal(e.to_string()))?;
    *request.headers_mut() = call.headers.clone();
    for name in [TRANSFER_ENCODING, EXPECT] {
        request.headers_mut().remove(name);
    }
    request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    request.headers_mut().insert(CONTENT_LENGTH, length);
    call.api.forward(&call.caller, node, request).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn profiles_in_the_headers() {
        let names = |text: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert("x-incus-profiles", text.parse().unwrap());
            profile_names(&headers).unwrap()
        };
        assert_eq!(names("profile=a%2Bb&other=c&profile=d").unwrap(), ["a+b", "d"]);
        assert_eq!(names(""), None);
        assert_eq!(profile_names(&HeaderMap::new()).unwrap(), None);
    }
}
