//! `POST /1.0/images`: one file, or the two files of a split image as multipart. Bytes go directly to the image store;
//! only the current chunk is held in memory.

use std::collections::{BTreeMap, BTreeSet};

use axum::body::{Body, BodyDataStream};
use axum::extract::{FromRequest, Multipart, Query, Request};
use basalt_model::{AliasName, Fingerprint, ProfileName, ProjectName};
use basalt_port::image::ImageUpload;
use basalt_port::remote::Offer;
use basalt_port::secret::hex;
use basalt_service::operation::{Handle, New};
use basalt_service::pull::{self, ImageOptions};
use basalt_service::spec;
use basalt_types::image::Post;
use basalt_types::operation::Class;
use bytes::Bytes;
use futures_util::StreamExt;
use http::HeaderMap;
use http::header::CONTENT_TYPE;
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};

use crate::body::read_json;
use crate::call::Call;
use crate::dialect;
use crate::error::Error;
use crate::reply::{self, Reply};
use crate::route::{Access, BYTES, Route};
use crate::routes::image::secret::{self, Bearer};
use crate::routes::image::{self, source};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        // Restricted clients may add, but not change, images of the default project if their project uses its images.
        Route::post(
            "/1.0/images",
            Access::ProjectsOrSecret,
            post,
            "Adds an image from the files in the body, or from another server, a URL or an instance.",
        )
        .takes::<Post>()
        .takes_raw(BYTES)
        .starts_operation(),
    ]
}

async fn post(call: Call, request: Request) -> Reply {
    let bearer = secret::bearer(&call, &request)?;
    if let Bearer::Of(node) = bearer {
        return call.forward(node, request).await;
    }
    let trusted = matches!(bearer, Bearer::Trusted);
    let fingerprint = fingerprint(request.headers())?;
    let (project, requests) = match &bearer {
        // The announcement contains all other options, but clients name the profiles to the sender.
        Bearer::Secret(_, announced) => {
            let filename = filename(request.headers());
            let profiles = profiles_of_sender(&call, announced, request.headers())?;
            (announced.project.clone(), ImageOptions { filename, profiles, ..(**announced).clone() })
        }
        Bearer::Trusted | Bearer::Of(_) => (call.project()?, requests(&call, request.headers())?),
    };
    let content_type = content_type(request.headers());
    if trusted && content_type.starts_with("application/json") {
        return from_source(call, request.into_body()).await;
    }
    let mut upload = call.api.tasks.images.begin().await?;
    let mut hash = fingerprint.is_some().then(Sha256::new);
    if content_type.starts_with("multipart/form-data") {
        let form = Multipart::from_request(request, &()).await.map_err(|e| Error::invalid("body", e.body_text()))?;
        split(form, upload.as_mut(), &mut hash).await?;
    } else {
        let mut body = request.into_body().into_data_stream();
        let first = body.next().await.transpose().map_err(|_| Error::invalid("body", "ended early"))?;
        let first = first.ok_or_else(|| Error::invalid("body", "is empty"))?;
        // Clients may send JSON without declaring it; no archive starts with a brace.
        if trusted && first.trim_ascii_start().starts_with(b"{") {
            return from_source(call, rest(first, body)).await;
        }
        unified(first, body, upload.as_mut(), &mut hash).await?;
    }
    if let (Some(wanted), Some(hash)) = (&fingerprint, hash) {
        let found = hex(&hash.finalize());
        if found != wanted.as_str() {
            return Err(Error::invalid("fingerprint", format!("does not match the image, which has {found}")));
        }
    }
    let mut new =
        New { class: Class::Task, description: "Downloading image", project: Some(project), ..New::default() };
    if let Bearer::Secret(secret, _) = bearer {
        // With the secret, the sender may also wait for the end of the operation.
        new.secret = Some(secret);
    }
    let api = call.api.clone();
    let secret = new.secret.clone();
    let operation = api.start_operation(new, |handle| {
        if let Some(secret) = secret {
            handle.private("secret", secret.into());
        }
        keep(call, upload, requests, handle)
    });
    reply::operation(&operation)
}

fn content_type(headers: &HeaderMap) -> String {
    let value = headers.get(CONTENT_TYPE).and_then(|v| v.to_str().ok()).unwrap_or_default();
    value.to_ascii_lowercase()
}

/// Returns the body with its first chunk put back in front.
fn rest(first: Bytes, body: BodyDataStream) -> Body {
    Body::from_stream(futures_util::stream::iter([Ok(first)]).chain(body))
}

/// Adds an image from a source other than the body.
async fn from_source(call: Call, body: Body) -> Reply {
    let (request, _room) = call.api.bodies.read(&call.who, Request::new(body)).await?;
    let post: Post = read_json(request.into_body()).await?;
    source::post(call, post).await
}

/// Returns the fingerprint that the client states for the image.
fn fingerprint(headers: &HeaderMap) -> Result<Option<Fingerprint>, Error> {
    let said = dialect::header(headers, "fingerprint").filter(|f| !f.is_empty());
    said.map(Fingerprint::new).transpose().map_err(|e| Error::invalid("fingerprint", e))
}

fn filename(headers: &HeaderMap) -> String {
    dialect::header(headers, "filename").unwrap_or_default().to_owned()
}

/// Reads a header that holds URL-encoded pairs.
fn pairs(headers: &HeaderMap, name: &str) -> Result<Vec<(String, String)>, Error> {
    let Some(text) = dialect::header(headers, name) else { return Ok(Vec::new()) };
    let uri = format!("/?{text}").parse().map_err(|_| Error::invalid(name, "is not URL-encoded"))?;
    Query::<Vec<(String, String)>>::try_from_uri(&uri).map(|q| q.0).map_err(|e| Error::invalid(name, e.body_text()))
}

/// Returns the names of the profiles in the headers, if there are any.
fn profile_names(headers: &HeaderMap) -> Result<Option<Vec<String>>, Error> {
    let named = pairs(headers, "profiles")?.into_iter().filter(|(key, _)| key == "profile");
    Ok(Some(named.map(|(_, name)| name).collect()).filter(|names: &Vec<String>| !names.is_empty()))
}

/// Returns the profiles for an announced image. They are those of the project that the request names, if its images are
/// where this one was announced.
fn profiles_of_sender(
    call: &Call,
    announced: &ImageOptions,
    headers: &HeaderMap,
) -> Result<Option<Vec<ProfileName>>, Error> {
    let Some(names) = profile_names(headers)? else { return Ok(announced.profiles.clone()) };
    let named = call.query("project").and_then(|name| ProjectName::new(name).ok());
    let project = named.filter(|project| call.view.image_project(project) == announced.project);
    image::profiles_in(&call.view, project.as_ref().unwrap_or(&announced.project), Some(&names))
}

/// Reads the image options from the headers.
fn requests(call: &Call, headers: &HeaderMap) -> Result<ImageOptions, Error> {
    let properties: BTreeMap<String, String> = pairs(headers, "properties")?.into_iter().collect();
    spec::plain_text("properties", &properties)?;
    let named = pairs(headers, "aliases")?.into_iter().filter(|(key, _)| key == "alias" || key == "name");
    let aliases = named.map(|(_, name)| AliasName::new(name).map_err(|e| Error::invalid("aliases", e)));
    Ok(ImageOptions {
        filename: filename(headers),
        public: dialect::header(headers, "public").is_some_and(basalt_model::keys::parse::is_true),
        properties,
        aliases: aliases.collect::<Result<_, _>>()?,
        profiles: image::profiles(call, profile_names(headers)?.as_deref())?,
        ..ImageOptions::of(call.image_project()?)
    })
}

async fn unified(
    first: Bytes,
    mut body: BodyDataStream,
    upload: &mut dyn ImageUpload,
    hash: &mut Option<Sha256>,
) -> Result<(), Error> {
    let mut next = Some(Ok(first));
    while let Some(chunk) = next {
        let chunk = chunk.map_err(|_: axum::Error| Error::invalid("body", "ended early"))?;
        if let Some(hash) = hash {
            hash.update(&chunk);
        }
        upload.metadata(chunk).await?;
        next = body.next().await;
    }
    Ok(())
}

/// Reads the parts `metadata`, then `rootfs` or `rootfs.img`: the fingerprint covers them in this order.
async fn split(mut form: Multipart, upload: &mut dyn ImageUpload, hash: &mut Option<Sha256>) -> Result<(), Error> {
    let bad = |e: axum::extract::multipart::MultipartError| Error::invalid("body", e.body_text());
    let mut parts = BTreeSet::new();
    while let Some(mut field) = form.next_field().await.map_err(bad)? {
        let name = field.name().unwrap_or_default().to_owned();
        let rootfs = match name.as_str() {
            "metadata" if parts.is_empty() => false,
            "rootfs" | "rootfs.img" if parts.contains("metadata") => true,
            _ => return Err(Error::invalid("body", format!("part {name:?}: expected metadata, then rootfs"))),
        };
        if !parts.insert(if rootfs { "rootfs" } else { "metadata" }) {
            return Err(Error::invalid("body", format!("duplicate part {name:?}")));
        }
        while let Some(chunk) = field.chunk().await.map_err(bad)? {
            if let Some(hash) = hash {
                hash.update(&chunk);
            }
            if rootfs { upload.rootfs(chunk).await? } else { upload.metadata(chunk).await? }
        }
    }
    if parts.contains("metadata") { Ok(()) } else { Err(Error::invalid("body", "has no part named metadata")) }
}

/// Checks the received files and adds the image to the cluster.
async fn keep(
    call: Call,
    upload: Box<dyn ImageUpload>,
    requests: ImageOptions,
    handle: Handle,
) -> Result<Map<String, Value>, Error> {
    handle.progress("create_image_from_file_progress", "Checking the image");
    let facts = upload.finish().await?;
    let (fingerprint, size) = (facts.fingerprint.clone(), facts.size);
    pull::add(&call.api.tasks, facts, &Offer::default(), &requests).await?;
    pull::name(&call.api.tasks, &fingerprint, &requests).await?;
    call.happened_in("image-created", pull::url(&fingerprint), &requests.project);
    let metadata = json!({"fingerprint": fingerprint, "size": size.to_string()});
    let Value::Object(metadata) = metadata else { return Ok(Map::new()) };
    Ok(metadata)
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
