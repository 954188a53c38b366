//! Files of file system volumes, over HTTP and SFTP, as for instances. They are on the volume's owner.

use basalt_model::volume::CustomVolume;
use basalt_port::files::Tree;
use basalt_service::volume::{Place, find};
use basalt_service::volume_resource::url;

use super::OWNER;
use crate::call::HttpCall;
use crate::error::Error;
use crate::reply::Reply;
use crate::route::{BYTES, Need, Parameter, Route};
use crate::stream::files;

pub(super) fn routes() -> Vec<Route> {
    const FILES: &str = "/{kind}/{volume}/files";
    vec![
        Route::get(FILES, OWNER, Need::Guest, get, "A file, the target of a link, or the names in a directory.")
            .with(&[Parameter::Path, Parameter::Follow])
            .returns_raw(BYTES)
            .returns::<Vec<String>>(),
        Route::post(FILES, OWNER, Need::Guest, post, "Writes a file, a link or a directory.")
            .local()
            .with(&[Parameter::Path])
            .takes_raw(BYTES)
            .returns_nothing(),
        Route::delete(FILES, OWNER, Need::Guest, delete, "Removes a file or an empty directory.")
            .local()
            .with(&[Parameter::Path])
            .returns_nothing(),
        Route::get(
            "/{kind}/{volume}/snapshots/{snapshot}/files",
            OWNER,
            Need::Guest,
            get,
            "A file, link or directory in a snapshot.",
        )
        .with(&[Parameter::Path, Parameter::Follow])
        .returns_raw(BYTES)
        .returns::<Vec<String>>(),
        Route::get("/{kind}/{volume}/sftp", OWNER, Need::Guest, sftp, "The volume's files by SFTP.").upgrades("SFTP"),
    ]
}

fn path(call: &HttpCall) -> Result<&str, Error> {
    call.query("path").ok_or_else(|| Error::invalid("path", "is missing"))
}

fn happened(call: &HttpCall, action: &str, volume: &CustomVolume) {
    call.publish_event(action, url(volume), Some(&volume.project));
}

async fn get(mut call: HttpCall, place: Place) -> Reply {
    let volume = find::with_files(&mut call, &place).await?;
    let tree = match place.snapshot.as_str() {
        "" => Tree::Volume(volume.id),
        snapshot => Tree::Snapshot(volume.id, find::snapshot_named(&call, &volume, snapshot)?.id),
    };
    let links = files::Links::from_flag(call.flag("follow"));
    let answer = files::get(call.ports.files.clone(), tree, path(&call)?, links, &call.method).await?;
    happened(&call, "storage-volume-file-retrieved", &volume);
    Ok(answer)
}

async fn post(mut call: HttpCall, place: Place) -> Reply {
    let volume = find::with_files(&mut call, &place).await?;
    let tree = Tree::Volume(volume.id);
    let body = call.request.take()?.into_body();
    let answer =
        files::post(&call.tasks.spawner, call.ports.files.clone(), tree, path(&call)?, &call.headers, body).await?;
    happened(&call, "storage-volume-file-pushed", &volume);
    Ok(answer)
}

async fn delete(mut call: HttpCall, place: Place) -> Reply {
    let volume = find::with_files(&mut call, &place).await?;
    let answer = files::delete(call.ports.files.clone(), Tree::Volume(volume.id), path(&call)?).await?;
    happened(&call, "storage-volume-file-deleted", &volume);
    Ok(answer)
}

async fn sftp(mut call: HttpCall, place: Place) -> Reply {
    let volume = find::with_files(&mut call, &place).await?;
    files::sftp(&call.tasks.spawner, call.ports.files.clone(), Tree::Volume(volume.id), call.request.take()?).await
}
