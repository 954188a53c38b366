//! Instance files, over HTTP with attributes in headers, and over SFTP. They are on the instance's owner.

use axum::extract::Request;
use basalt_port::files::Tree;

use crate::call::{Call, Segment};
use crate::error::Error;
use crate::reply::Reply;
use crate::route::{Access, BYTES, Parameter, Route};
use crate::routes::instance::home::at_home;
use crate::stream::files;

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get(
            "/{name}/files",
            Access::Projects,
            get,
            "A file, the target of a link, or the names in a directory.",
        )
        .with(&[Parameter::Path])
        .returns_raw(BYTES)
        .returns::<Vec<String>>(),
        Route::post("/{name}/files", Access::Projects, post, "Writes a file, a link or a directory.")
            .local()
            .with(&[Parameter::Path])
            .takes_raw(BYTES)
            .returns_nothing(),
        Route::delete("/{name}/files", Access::Projects, delete, "Removes a file or an empty directory.")
            .local()
            .with(&[Parameter::Path])
            .returns_nothing(),
        Route::get("/{name}/sftp", Access::Projects, sftp, "The guest's files by SFTP.").upgrades("SFTP"),
    ]
}

fn path(call: &Call) -> Result<&str, Error> {
    call.query("path").ok_or_else(|| Error::invalid("path", "is missing"))
}

fn happened(call: &Call, what: &str, name: &str) {
    let project = call.project().ok();
    call.happened(what, format!("/1.0/instances/{name}"), project.as_ref());
}

async fn get(mut call: Call, Segment(name): Segment<String>, request: Request) -> Reply {
    let (instance, _) = match at_home(&mut call, &name, request).await? {
        Ok(here) => here,
        Err(answer) => return Ok(answer),
    };
    let answer =
        files::get(call.api.ports.files.clone(), Tree::Instance(instance.id), path(&call)?, &call.method).await?;
    happened(&call, "instance-file-retrieved", &name);
    Ok(answer)
}

async fn post(mut call: Call, Segment(name): Segment<String>, request: Request) -> Reply {
    let (instance, request) = match at_home(&mut call, &name, request).await? {
        Ok(here) => here,
        Err(answer) => return Ok(answer),
    };
    let body = request.into_body();
    let answer =
        files::post(call.api.ports.files.clone(), Tree::Instance(instance.id), path(&call)?, &call.headers, body)
            .await?;
    happened(&call, "instance-file-pushed", &name);
    Ok(answer)
}

async fn delete(mut call: Call, Segment(name): Segment<String>, request: Request) -> Reply {
    let (instance, _) = match at_home(&mut call, &name, request).await? {
        Ok(here) => here,
        Err(answer) => return Ok(answer),
    };
    let answer = files::delete(call.api.ports.files.clone(), Tree::Instance(instance.id), path(&call)?).await?;
    happened(&call, "instance-file-deleted", &name);
    Ok(answer)
}

async fn sftp(mut call: Call, Segment(name): Segment<String>, request: Request) -> Reply {
    let (instance, request) = match at_home(&mut call, &name, request).await? {
        Ok(here) => here,
        Err(answer) => return Ok(answer),
    };
    files::sftp(&call.api.tasks.spawner, call.api.ports.files.clone(), Tree::Instance(instance.id), request).await
}
