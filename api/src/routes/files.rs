//! Files of instances and of file system volumes: over HTTP with attributes in headers, and over SFTP. Any other member
//! than the owner forwards the request.

use basalt_model::volume::Volume;
use basalt_port::files::Tree;
use basalt_service::volume::find;
use basalt_service::{snapshot, volume_resource};

use crate::call::HttpCall;
use crate::error::Error;
use crate::reply::Reply;
use crate::stream::files;
use crate::volume_path::VolumePath;

/// Returns the file tree if this member has it, and the request may access it now.
async fn local_tree(call: &mut HttpCall, volume: &VolumePath) -> Result<Tree, Error> {
    Ok(match volume {
        VolumePath::Instance(name) => Tree::Instance(call.local_instance(name).await?.id),
        VolumePath::Pool(place) => Tree::Volume(find::with_files(call, place).await?.id),
    })
}

fn path(call: &HttpCall) -> Result<&str, Error> {
    call.query("path").ok_or_else(|| Error::invalid("path", "is missing"))
}

fn publish_event(call: &HttpCall, volume: Volume<'_>, action: &str) {
    call.tasks.events.lifecycle(volume_resource::event(call, volume, action, volume.path()));
}

async fn read(call: &HttpCall, volume: Volume<'_>, tree: Tree) -> Reply {
    let port = call.ports.files.clone();
    let path = path(call)?;
    // The routes of custom volumes do not have this parameter.
    let answer = if volume.instance().is_some() && call.flag("details") {
        files::list(port, tree, path).await?
    } else {
        files::get(port, tree, path, files::Links::from_flag(call.flag("follow")), &call.method).await?
    };
    publish_event(call, volume, "file-retrieved");
    Ok(answer)
}

pub(super) async fn get(mut call: HttpCall, volume: VolumePath) -> Reply {
    let tree = local_tree(&mut call, &volume).await?;
    read(&call, volume.find(&call)?, tree).await
}

pub(super) async fn get_in_snapshot(mut call: HttpCall, volume: VolumePath, name: String) -> Reply {
    local_tree(&mut call, &volume).await?;
    let volume = volume.find(&call)?;
    let tree = Tree::Snapshot(volume.id, snapshot::find(volume, &name)?.id);
    read(&call, volume, tree).await
}

pub(super) async fn post(mut call: HttpCall, volume: VolumePath) -> Reply {
    let tree = local_tree(&mut call, &volume).await?;
    let body = call.request.take()?.into_body();
    let answer =
        files::post(&call.tasks.spawner, call.ports.files.clone(), tree, path(&call)?, &call.headers, body).await?;
    publish_event(&call, volume.find(&call)?, "file-pushed");
    Ok(answer)
}

pub(super) async fn delete(mut call: HttpCall, volume: VolumePath) -> Reply {
    let tree = local_tree(&mut call, &volume).await?;
    let answer = files::delete(call.ports.files.clone(), tree, path(&call)?).await?;
    publish_event(&call, volume.find(&call)?, "file-deleted");
    Ok(answer)
}

pub(super) async fn sftp(mut call: HttpCall, volume: VolumePath) -> Reply {
    let tree = local_tree(&mut call, &volume).await?;
    files::sftp(&call.tasks.spawner, call.ports.files.clone(), tree, call.request.take()?).await
}
