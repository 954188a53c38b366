//! Backups of an instance.

use basalt_service::backup::{self as service, Owner};
use basalt_service::outcome::{Outcome, Shown};
use basalt_types::backup as wire;

use crate::call::HttpCall;
use crate::error::Error;
use crate::reply::Reply;
use crate::route::{Access, BYTES, Need, Parameter, Route};
use crate::routes::backup;

pub(super) fn routes() -> Vec<Route> {
    const ALL: &str = "/{name}/backups";
    const ONE: &str = "/{name}/backups/{backup}";
    vec![
        Route::get(ALL, Access::Projects, Need::View, list, "Backups of an instance.").lists::<wire::Backup>(),
        Route::post(ALL, Access::Projects, Need::Protect, create, "Creates a backup of an instance for download.")
            .takes::<wire::Post>()
            .starts_operation(),
        Route::get(ONE, Access::Projects, Need::View, get, "A backup of an instance.").returns::<wire::Backup>(),
        Route::post(ONE, Access::Projects, Need::Protect, rename, "Renames a backup.")
            .takes::<wire::Rename>()
            .starts_operation(),
        Route::delete(ONE, Access::Projects, Need::Protect, delete, "Deletes a backup.").starts_operation(),
        Route::get("/{name}/backups/{backup}/export", Access::Projects, Need::Guest, export, "The file of a backup.")
            .with(&[Parameter::WithoutVolumes])
            .returns_raw(BYTES),
    ]
}

fn owner(call: &HttpCall, name: &str) -> Result<Owner, Error> {
    call.instance(name).map(|instance| Owner::Instance(Box::new(instance)))
}

async fn list(call: HttpCall, name: String) -> Reply {
    backup::list(&call, &owner(&call, &name)?)
}

async fn create(call: HttpCall, name: String, body: wire::Post) -> Outcome {
    let owner = owner(&call, &name)?;
    service::create(call.into(), owner, body).await
}

async fn get(call: HttpCall, name: String, backup: String) -> Shown<wire::Backup> {
    service::get(&call, &owner(&call, &name)?, &backup)
}

async fn rename(call: HttpCall, name: String, backup: String, body: wire::Rename) -> Outcome {
    let owner = owner(&call, &name)?;
    service::rename(call.into(), owner, &backup, body).await
}

async fn delete(call: HttpCall, name: String, backup: String) -> Outcome {
    let owner = owner(&call, &name)?;
    service::delete(call.into(), owner, &backup).await
}

async fn export(mut call: HttpCall, name: String, backup: String) -> Reply {
    let instance = call.local_instance(&name).await?;
    backup::export(call, Owner::Instance(Box::new(instance)), &backup).await
}
