//! Handlers for the files of instances and of file system volumes: over HTTP with attributes in headers, and over SFTP.
//! A member that is not the owner forwards the request.

use basalt_model::volume::Volume;
use basalt_port::files::Tree;
use basalt_service::volume::find;
use basalt_service::{snapshot, volume_resource};

use crate::call::HttpCall;
use crate::error::Error;
use crate::reply::Reply;
use crate::stream::files;
use crate::volume_path::VolumePath;

/// Returns the file tree of an instance or storage volume if this member is its owner, and the request may access it
/// now. If another member is the owner, the error makes the API forward the request to that member.
async fn local_tree(call: &mut HttpCall, volume: &VolumePath) -> Result<Tree, Error> {
    Ok(match volume {
        VolumePath::Instance(name) => Tree::Instance(call.find_instance_or_forward(name).await?.id),
        VolumePath::Pool(volume_params) => Tree::Volume(find::for_file_access(call, volume_params).await?.id),
    })
}

fn path_parameter(call: &HttpCall) -> Result<&str, Error> {
    call.query("path").ok_or_else(|| Error::invalid("path", "is missing"))
}

fn publish_event(call: &HttpCall, volume: Volume<'_>, action: &str) {
    call.tasks.events.publish_lifecycle(volume_resource::prepare_event(call, volume, action, volume.path()));
}

async fn read(call: &HttpCall, volume: Volume<'_>, tree: Tree) -> Reply {
    let file_access = call.ports.files.clone();
    let path = path_parameter(call)?;
    // The parameter `details` asks for a directory listing with attributes. Only the routes of instances have it.
    let response = if volume.instance().is_some() && call.flag("details") {
        files::list(file_access, tree, path).await?
    } else {
        files::get(file_access, tree, path, files::LinkMode::from_flag(call.flag("follow")), &call.method).await?
    };
    publish_event(call, volume, "file-retrieved");
    Ok(response)
}

pub(super) async fn get(mut call: HttpCall, volume: VolumePath) -> Reply {
    let tree = local_tree(&mut call, &volume).await?;
    read(&call, volume.find(&call)?, tree).await
}

pub(super) async fn get_in_snapshot(mut call: HttpCall, volume: VolumePath, name: String) -> Reply {
    // This call only checks the access, and forwards the request if another member is the owner.
    local_tree(&mut call, &volume).await?;
    let volume = volume.find(&call)?;
    let tree = Tree::Snapshot(volume.id, snapshot::find(volume, &name)?.id);
    read(&call, volume, tree).await
}

pub(super) async fn post(mut call: HttpCall, volume: VolumePath) -> Reply {
    let tree = local_tree(&mut call, &volume).await?;
    let body = call.request.take()?.into_body();
    let response =
        files::post(&call.tasks.spawner, call.ports.files.clone(), tree, path_parameter(&call)?, &call.headers, body)
            .await?;
    publish_event(&call, volume.find(&call)?, "file-pushed");
    Ok(response)
}

pub(super) async fn delete(mut call: HttpCall, volume: VolumePath) -> Reply {
    let tree = local_tree(&mut call, &volume).await?;
    let response = files::delete(call.ports.files.clone(), tree, path_parameter(&call)?).await?;
    publish_event(&call, volume.find(&call)?, "file-deleted");
    Ok(response)
}

pub(super) async fn sftp(mut call: HttpCall, volume: VolumePath) -> Reply {
    let tree = local_tree(&mut call, &volume).await?;
    files::sftp(&call.tasks.spawner, call.ports.files.clone(), tree, call.request.take()?).await
}
