//! Backups of volumes that users have made. Those of root volumes belong to the instances.

use axum::extract::Request;

use super::{Kind, OWNER, Place, find};
use crate::body::Json;
use crate::call::{Call, Segment};
use crate::error::Error;
use crate::reply::{self, Reply};
use crate::route::{Access, BYTES, Route};
use crate::routes::backup::{self, Owner};
use basalt_types::backup as wire;

pub(super) fn routes() -> Vec<Route> {
    const ALL: &str = "/{kind}/{volume}/backups";
    const ONE: &str = "/{kind}/{volume}/backups/{backup}";
    vec![
        Route::get(ALL, Access::Projects, list, "Backups of a volume.").lists::<wire::Backup>(),
        Route::post(ALL, OWNER, create, "Creates a backup of a volume for download.")
            .takes::<wire::Post>()
            .starts_operation(),
        Route::get(ONE, Access::Projects, get, "A backup of a volume.").returns::<wire::Backup>(),
        Route::post(ONE, OWNER, rename, "Renames a backup.").takes::<wire::Rename>().starts_operation(),
        Route::delete(ONE, OWNER, delete, "Deletes a backup.").starts_operation(),
        Route::get("/{kind}/{volume}/backups/{backup}/export", OWNER, export, "The file of a backup.")
            .returns_raw(BYTES),
    ]
}

fn owner(call: &Call, place: &Place) -> Result<Owner, Error> {
    find::custom(call, place).map(|volume| Owner::Volume(Box::new(volume)))
}

async fn list(call: Call, Segment(place): Segment<Place>) -> Reply {
    match place.kind()? {
        Kind::Custom => return backup::list(&call, &owner(&call, &place)?),
        Kind::Root(kind) => drop(find::owner(&call, &place, kind)?),
        Kind::Image => {}
    }
    reply::sync([""; 0])
}

async fn create(call: Call, Segment(place): Segment<Place>, Json(body): Json<wire::Post>) -> Reply {
    let owner = owner(&call, &place)?;
    backup::create(call, owner, body).await
}

async fn get(call: Call, Segment(place): Segment<Place>) -> Reply {
    backup::get(&call, &owner(&call, &place)?, &place.backup)
}

async fn rename(call: Call, Segment(place): Segment<Place>, Json(body): Json<wire::Rename>) -> Reply {
    let owner = owner(&call, &place)?;
    backup::rename(call, owner, &place.backup, body).await
}

async fn delete(call: Call, Segment(place): Segment<Place>) -> Reply {
    let owner = owner(&call, &place)?;
    backup::delete(call, owner, &place.backup).await
}

async fn export(mut call: Call, Segment(place): Segment<Place>, request: Request) -> Reply {
    let volume = match find::at_home(&mut call, &place, request).await? {
        Ok((volume, _)) => volume,
        Err(answer) => return Ok(answer),
    };
    find::here(&call, &volume)?;
    backup::export(call, Owner::Volume(Box::new(volume)), &place.backup).await
}
