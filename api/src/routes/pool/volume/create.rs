//! `POST …/volumes`: an empty volume at once; a copy or an upload as an operation.

use axum::body::Body;
use axum::extract::Request;
use basalt_model::Command;
use basalt_model::command::VolumeCommand;
use basalt_model::pool::Pool;
use basalt_model::volume::{Content, Origin, Volume};
use basalt_service::spec::root_disk;
use basalt_service::wait;
use basalt_types::volume::Post;

use super::record::record;
use super::{Place, config, copy, edit, home, migrate, upload};
use crate::await_applied::to_the_end;
use crate::body::{MAX_JSON, parse_json, read_bytes};
use crate::call::{Call, Segment};
use crate::error::Error;
use crate::reply::{self, Reply};
use crate::route::is_file;
use crate::routes::volume_resource::url;

/// Least size of a disk in bytes. Who asks for less has forgotten the unit.
const LEAST_DISK: u64 = 1 << 20;

/// Handles both paths. The member that handles the request owns the volume, so the whole request is forwarded if that
/// should be another member.
pub(super) async fn post(call: Call, Segment(place): Segment<Place>, request: Request) -> Reply {
    let pool = call.pool(&place.name)?;
    if let Some(home) = home::elsewhere(&call)? {
        return call.forward(home, request).await;
    }
    if is_file(request.headers()) {
        return upload::post(call, &pool, request).await;
    }
    let (request, _room) = call.api.bodies.read(&call.who, request).await?;
    let (parts, body) = request.into_parts();
    let bytes = read_bytes(body, MAX_JSON).await?;
    let body: Post = parse_json(&bytes)?;
    let kind = if place.kind.is_empty() { &body.kind } else { &place.kind };
    if !matches!(kind.as_str(), "" | "custom") {
        return Err(Error::invalid("type", format!("{kind:?} cannot be created here: only custom volumes can")));
    }
    match body.source.kind.as_str() {
        "" | "none" => empty(call, &pool, body).await,
        "copy" => copy::post(call, &pool, body).await,
        // Another member may have the earlier copy.
        "migration" => migrate::receive(call, &pool, Request::from_parts(parts, Body::from(bytes)), body).await,
        other => Err(Error::invalid("source.type", format!("{other:?} is neither copy nor migration"))),
    }
}

async fn empty(call: Call, pool: &Pool, body: Post) -> Reply {
    let content = match body.content_type.as_str() {
        "" | "filesystem" => Content::Files,
        "block" => Content::Block,
        "iso" => {
            let why = "is for uploaded images: basalt storage volume import POOL FILE NAME --type=iso";
            return Err(Error::invalid("content_type", why));
        }
        other => return Err(Error::invalid("content_type", format!("{other:?} is neither filesystem nor block"))),
    };
    let config = config::new(&call.view, pool, content, body.config)?;
    let volume = record(&call, (&pool.name, &body.name), (content, Origin::Empty), config)?;
    let volume = Volume { description: body.description, ..volume };
    if let Some(size) = volume.size().filter(|size| content == Content::Block && *size < LEAST_DISK) {
        let why = format!("is only {size} bytes, too small for a disk: add a unit, as in size=20GiB");
        return Err(Error::invalid("config.size", why));
    }
    let on_fuse = (content == Content::Block).then(|| root_disk::on_fuse(&call.view, &pool.name, pool.kind)).flatten();
    let warnings = edit::unlimited(&call, &volume).into_iter().chain(on_fuse);
    let (id, url, project) = (volume.id, url(&volume), volume.project.clone());
    let create = VolumeCommand::Create { volume: Box::new(volume), snapshots: Vec::new() };
    call.propose(Command::Volume(create)).await?;
    let tasks = call.api.tasks.clone();
    let made = async move { wait::volume::made(&tasks, id, None).await.map_err(Error::from) };
    to_the_end(&call.api, made).await?;
    call.happened("storage-volume-created", url, Some(&project));
    reply::warned(reply::empty(), warnings)
}
