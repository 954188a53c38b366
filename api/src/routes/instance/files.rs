//! Instance files, over HTTP with attributes in headers, and over SFTP. They are on the instance's owner.

use basalt_port::files::Tree;
use basalt_service::instance::find_snapshot;

use crate::call::HttpCall;
use crate::error::Error;
use crate::reply::Reply;
use crate::route::{Access, BYTES, Need, Parameter, Route};
use crate::stream::files;

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get(
            "/{name}/files",
            Access::Projects,
            Need::Guest,
            get,
            "A file, the target of a link, or the names in a directory.",
        )
        .with(&[Parameter::Path, Parameter::Details, Parameter::Follow])
        .returns_raw(BYTES)
        .lists::<files::Entry>(),
        Route::post("/{name}/files", Access::Projects, Need::Guest, post, "Writes a file, a link or a directory.")
            .local()
            .with(&[Parameter::Path])
            .takes_raw(BYTES)
            .returns_nothing(),
        Route::delete("/{name}/files", Access::Projects, Need::Guest, delete, "Removes a file or an empty directory.")
            .local()
            .with(&[Parameter::Path])
            .returns_nothing(),
        Route::get(
            "/{name}/snapshots/{snapshot}/files",
            Access::Projects,
            Need::Guest,
            get_in_snapshot,
            "A file, link or directory in a snapshot.",
        )
        .with(&[Parameter::Path, Parameter::Details, Parameter::Follow])
        .returns_raw(BYTES)
        .lists::<files::Entry>(),
        Route::get("/{name}/sftp", Access::Projects, Need::Guest, sftp, "The guest's files by SFTP.").upgrades("SFTP"),
    ]
}

fn path(call: &HttpCall) -> Result<&str, Error> {
    call.query("path").ok_or_else(|| Error::invalid("path", "is missing"))
}

fn happened(call: &HttpCall, what: &str, name: &str) {
    let project = call.project().ok();
    call.publish_event(what, format!("/1.0/instances/{name}"), project.as_ref());
}

async fn read(call: &HttpCall, tree: Tree) -> Reply {
    let port = call.ports.files.clone();
    let path = path(call)?;
    if call.flag("details") {
        files::list(port, tree, path).await
    } else {
        files::get(port, tree, path, files::Links::from_flag(call.flag("follow")), &call.method).await
    }
}

async fn get(mut call: HttpCall, name: String) -> Reply {
    let instance = call.local_instance(&name).await?;
    let answer = read(&call, Tree::Instance(instance.id)).await?;
    happened(&call, "instance-file-retrieved", &name);
    Ok(answer)
}

async fn get_in_snapshot(mut call: HttpCall, name: String, snapshot: String) -> Reply {
    let instance = call.local_instance(&name).await?;
    let tree = Tree::Snapshot(instance.id.into(), find_snapshot::find(&call, &instance, &snapshot)?.id);
    let answer = read(&call, tree).await?;
    happened(&call, "instance-file-retrieved", &name);
    Ok(answer)
}

async fn post(mut call: HttpCall, name: String) -> Reply {
    let instance = call.local_instance(&name).await?;
    let body = call.request.take()?.into_body();
    let tree = Tree::Instance(instance.id);
    let answer =
        files::post(&call.tasks.spawner, call.ports.files.clone(), tree, path(&call)?, &call.headers, body).await?;
    happened(&call, "instance-file-pushed", &name);
    Ok(answer)
}

async fn delete(mut call: HttpCall, name: String) -> Reply {
    let instance = call.local_instance(&name).await?;
    let answer = files::delete(call.ports.files.clone(), Tree::Instance(instance.id), path(&call)?).await?;
    happened(&call, "instance-file-deleted", &name);
    Ok(answer)
}

async fn sftp(mut call: HttpCall, name: String) -> Reply {
    let instance = call.local_instance(&name).await?;
    files::sftp(&call.tasks.spawner, call.ports.files.clone(), Tree::Instance(instance.id), call.request.take()?).await
}
