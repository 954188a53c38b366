//! Backups of an instance.

use axum::extract::Request;

use crate::body::Json;
use crate::call::{Call, Segment};
use crate::error::Error;
use crate::reply::Reply;
use crate::route::{Access, BYTES, Route};
use crate::routes::backup::{self, Owner};
use crate::routes::instance::home;
use basalt_types::backup as wire;

pub(super) fn routes() -> Vec<Route> {
    const ALL: &str = "/{name}/backups";
    const ONE: &str = "/{name}/backups/{backup}";
    vec![
        Route::get(ALL, Access::Projects, list, "Backups of an instance.").lists::<wire::Backup>(),
        Route::post(ALL, Access::Projects, create, "Creates a backup of an instance for download.")
            .takes::<wire::Post>()
            .starts_operation(),
        Route::get(ONE, Access::Projects, get, "A backup of an instance.").returns::<wire::Backup>(),
        Route::post(ONE, Access::Projects, rename, "Renames a backup.").takes::<wire::Rename>().starts_operation(),
        Route::delete(ONE, Access::Projects, delete, "Deletes a backup.").starts_operation(),
        Route::get("/{name}/backups/{backup}/export", Access::Projects, export, "The file of a backup.")
            .returns_raw(BYTES),
    ]
}

fn owner(call: &Call, name: &str) -> Result<Owner, Error> {
    call.instance(name).map(|instance| Owner::Instance(Box::new(instance)))
}

async fn list(call: Call, Segment(name): Segment<String>) -> Reply {
    backup::list(&call, &owner(&call, &name)?)
}

async fn create(call: Call, Segment(name): Segment<String>, Json(body): Json<wire::Post>) -> Reply {
    let owner = owner(&call, &name)?;
    backup::create(call, owner, body).await
}

async fn get(call: Call, Segment((name, backup)): Segment<(String, String)>) -> Reply {
    backup::get(&call, &owner(&call, &name)?, &backup)
}

async fn rename(
    call: Call,
    Segment((name, backup)): Segment<(String, String)>,
    Json(body): Json<wire::Rename>,
) -> Reply {
    let owner = owner(&call, &name)?;
    backup::rename(call, owner, &backup, body).await
}

async fn delete(call: Call, Segment((name, backup)): Segment<(String, String)>) -> Reply {
    let owner = owner(&call, &name)?;
    backup::delete(call, owner, &backup).await
}

async fn export(mut call: Call, Segment((name, backup)): Segment<(String, String)>, request: Request) -> Reply {
    match home::at_home(&mut call, &name, request).await? {
        Ok((instance, _)) => backup::export(call, Owner::Instance(Box::new(instance)), &backup).await,
        Err(answer) => Ok(answer),
    }
}
