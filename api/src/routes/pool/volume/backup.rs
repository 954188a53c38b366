//! Backups of custom volumes. Root volumes are backed up with their instances.

use basalt_service::backup::{self as service, Owner};
use basalt_service::outcome::{Outcome, Shown};
use basalt_service::volume::{Kind, Place, find};
use basalt_types::backup as wire;

use super::OWNER;
use crate::call::HttpCall;
use crate::error::Error;
use crate::reply::{self, Reply};
use crate::route::{Access, BYTES, Need, Route};
use crate::routes::backup;

pub(super) fn routes() -> Vec<Route> {
    const ALL: &str = "/{kind}/{volume}/backups";
    const ONE: &str = "/{kind}/{volume}/backups/{backup}";
    vec![
        Route::get(ALL, Access::Projects, Need::View, list, "Backups of a volume.").lists::<wire::Backup>(),
        Route::post(ALL, OWNER, Need::Protect, create, "Creates a backup of a volume for download.")
            .takes::<wire::Post>()
            .starts_operation(),
        Route::get(ONE, Access::Projects, Need::View, get, "A backup of a volume.").returns::<wire::Backup>(),
        Route::post(ONE, OWNER, Need::Protect, rename, "Renames a backup.").takes::<wire::Rename>().starts_operation(),
        Route::delete(ONE, OWNER, Need::Protect, delete, "Deletes a backup.").starts_operation(),
        Route::get("/{kind}/{volume}/backups/{backup}/export", OWNER, Need::Guest, export, "The file of a backup.")
            .returns_raw(BYTES),
    ]
}

fn owner(call: &HttpCall, place: &Place) -> Result<Owner, Error> {
    find::custom(call, place).map(|volume| Owner::Volume(Box::new(volume)))
}

async fn list(call: HttpCall, place: Place) -> Reply {
    match place.kind()? {
        Kind::Custom => return backup::list(&call, &owner(&call, &place)?),
        Kind::Root(kind) => drop(find::owner(&call, &place, kind)?),
        Kind::Image => {}
    }
    reply::sync([""; 0])
}

async fn create(call: HttpCall, place: Place, body: wire::Post) -> Outcome {
    let owner = owner(&call, &place)?;
    service::create(call.into(), owner, body).await
}

async fn get(call: HttpCall, place: Place) -> Shown<wire::Backup> {
    service::get(&call, &owner(&call, &place)?, &place.backup)
}

async fn rename(call: HttpCall, place: Place, body: wire::Rename) -> Outcome {
    let owner = owner(&call, &place)?;
    service::rename(call.into(), owner, &place.backup, body).await
}

async fn delete(call: HttpCall, place: Place) -> Outcome {
    let owner = owner(&call, &place)?;
    service::delete(call.into(), owner, &place.backup).await
}

async fn export(mut call: HttpCall, place: Place) -> Reply {
    let volume = find::local(&mut call, &place).await?;
    find::check_local(&call, &volume)?;
    backup::export(call, Owner::Volume(Box::new(volume)), &place.backup).await
}
