//! Files of file system volumes, over HTTP and SFTP, as for instances. They are on the volume's owner.

use axum::extract::Request;
use axum::response::Response;
use basalt_model::volume::{Stage, Volume};
use basalt_port::files::Tree;
use http::Method;
use http::header::UPGRADE;

use super::{OWNER, Place, find};
use crate::call::{Call, Segment};
use crate::error::Error;
use crate::reply::Reply;
use crate::route::{BYTES, Parameter, Route};
use crate::routes::volume_resource::url;
use crate::stream::files;

pub(super) fn routes() -> Vec<Route> {
    const FILES: &str = "/{kind}/{volume}/files";
    vec![
        Route::get(FILES, OWNER, get, "A file, the target of a link, or the names in a directory.")
            .with(&[Parameter::Path])
            .returns_raw(BYTES)
            .returns::<Vec<String>>(),
        Route::post(FILES, OWNER, post, "Writes a file, a link or a directory.")
            .local()
            .with(&[Parameter::Path])
            .takes_raw(BYTES)
            .returns_nothing(),
        Route::delete(FILES, OWNER, delete, "Removes a file or an empty directory.")
            .local()
            .with(&[Parameter::Path])
            .returns_nothing(),
        Route::get("/{kind}/{volume}/sftp", OWNER, sftp, "The volume's files by SFTP.").upgrades("SFTP"),
    ]
}

fn path(call: &Call) -> Result<&str, Error> {
    call.query("path").ok_or_else(|| Error::invalid("path", "is missing"))
}

/// Returns the volume if this member has it, otherwise its owner's response.
async fn tree(call: &mut Call, place: &Place, request: Request) -> Result<Result<(Volume, Request), Response>, Error> {
    let (volume, request) = match find::at_home(call, place, request).await? {
        Ok(here) => here,
        Err(answer) => return Ok(Err(answer)),
    };
    find::here(call, &volume)?;
    if volume.stage != Stage::Ready {
        return Err(Error::Conflict(format!("storage volume {} is not there yet", volume.name)));
    }
    let reads = matches!(call.method, Method::GET | Method::HEAD) && !request.headers().contains_key(UPGRADE);
    match call.view.volume_fixed(&volume).filter(|_| !reads) {
        // What is written now would be lost.
        Some(why) => Err(Error::Conflict(format!("storage volume {} {why}", volume.name))),
        None => Ok(Ok((volume, request))),
    }
}

fn happened(call: &Call, action: &str, volume: &Volume) {
    call.happened(action, url(volume), Some(&volume.project));
}

async fn get(mut call: Call, Segment(place): Segment<Place>, request: Request) -> Reply {
    let volume = match tree(&mut call, &place, request).await? {
        Ok((volume, _)) => volume,
        Err(answer) => return Ok(answer),
    };
    let tree = Tree::Volume(volume.id);
    let answer = files::get(call.api.ports.files.clone(), tree, path(&call)?, &call.method).await?;
    happened(&call, "storage-volume-file-retrieved", &volume);
    Ok(answer)
}

async fn post(mut call: Call, Segment(place): Segment<Place>, request: Request) -> Reply {
    let (volume, request) = match tree(&mut call, &place, request).await? {
        Ok(here) => here,
        Err(answer) => return Ok(answer),
    };
    let (tree, body) = (Tree::Volume(volume.id), request.into_body());
    let answer = files::post(call.api.ports.files.clone(), tree, path(&call)?, &call.headers, body).await?;
    happened(&call, "storage-volume-file-pushed", &volume);
    Ok(answer)
}

async fn delete(mut call: Call, Segment(place): Segment<Place>, request: Request) -> Reply {
    let volume = match tree(&mut call, &place, request).await? {
        Ok((volume, _)) => volume,
        Err(answer) => return Ok(answer),
    };
    let answer = files::delete(call.api.ports.files.clone(), Tree::Volume(volume.id), path(&call)?).await?;
    happened(&call, "storage-volume-file-deleted", &volume);
    Ok(answer)
}

async fn sftp(mut call: Call, Segment(place): Segment<Place>, request: Request) -> Reply {
    let (volume, request) = match tree(&mut call, &place, request).await? {
        Ok(here) => here,
        Err(answer) => return Ok(answer),
    };
    files::sftp(&call.api.tasks.spawner, call.api.ports.files.clone(), Tree::Volume(volume.id), request).await
}
