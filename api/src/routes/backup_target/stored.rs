//! Backups in a target: made now, listed, restored, and removed.

use axum::extract::Request;
use basalt_model::command::BackupTargetCommand;
use basalt_model::{Command, SnapshotId, StateView, Timestamp, VolumeId};
use basalt_port::backup_targets::{Stored, StoredSeries};
use basalt_port::clock;
use basalt_service::operation::New;
use basalt_service::wait;
use basalt_types::backup_file::Index;
use basalt_types::backup_target as wire;
use serde_json::Map;

use super::{ROOT, find, url};
use crate::body::{Json, read_json};
use crate::call::{Call, Segment};
use crate::error::Error;
use crate::reply::{self, Reply};
use crate::route::{Access, Route};
use crate::routes::instance::{import, new_instance};
use crate::routes::pool::volume;
use crate::routes::volume_resource;

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::get("/{name}/backups", Access::Admin, list, "Backups in a target, oldest first.")
            .lists::<wire::StoredBackup>(),
        Route::post("/{name}/backups", Access::Admin, run, "Backs up an instance or a storage volume now.")
            .in_project()
            .at_member()
            .takes::<wire::RunPost>()
            .starts_operation(),
        Route::post(
            "/{name}/backups/{backup}",
            Access::Admin,
            restore,
            "Creates an instance or storage volume from a backup.",
        )
        .in_project()
        .at_member()
        .takes::<wire::RestorePost>()
        .starts_operation(),
        Route::delete(
            "/{name}/backups/{backup}",
            Access::Admin,
            delete,
            "Removes a backup that no other backup depends on.",
        )
        .returns_nothing(),
    ]
}

/// Returns the member that has the storage volume of a series, or else had it at its last backup. Empty for an instance, and if
/// the backup does not say.
fn location(view: &StateView, series: &StoredSeries) -> String {
    let mut sources = view.series.iter().filter(|(_, known)| known.id == series.id).map(|((volume, _), _)| volume);
    let volume = view.volumes.get(sources.next().unwrap_or(&series.id));
    let now = volume.and_then(|volume| view.members.get(&volume.home)).map(|member| member.name.to_string());
    let then = || series.index.config.volume.as_ref().map(|volume| volume.location.clone());
    now.or_else(|| then().filter(|member| member != "none")).unwrap_or_default()
}

/// Returns the backups with their times.
fn show(view: &StateView, series: &StoredSeries) -> Vec<(Timestamp, wire::StoredBackup)> {
    let Index { name, pool, kind, config, .. } = &series.index;
    let project = match (&config.container, &config.volume) {
        (Some(instance), _) => instance.project.as_str(),
        (None, Some(volume)) => volume.project.as_str(),
        (None, None) => "",
    };
    let location = location(view, series);
    let shown = |backup: &Stored| wire::StoredBackup {
        id: backup.id.clone(),
        series: series.id.to_string(),
        location: location.clone(),
        name: name.clone(),
        project: project.to_owned(),
        kind: kind.clone(),
        pool: pool.clone(),
        created_at: clock::text(backup.created_at),
        size: backup.size,
        incremental: backup.incremental,
    };
    series.backups.iter().map(|backup| (backup.created_at, shown(backup))).collect()
}

async fn list(call: Call, Segment(name): Segment<String>) -> Reply {
    let backup_target = find(&call, &name)?;
    let all = call.api.ports.backup_targets.list(&backup_target.name).await?;
    let mut all: Vec<(Timestamp, wire::StoredBackup)> =
        all.iter().flat_map(|series| show(&call.view, series)).collect();
    all.sort_by_key(|(created_at, _)| *created_at);
    let all = all.into_iter().map(|(_, shown)| shown);
    match call.recursion() {
        0 => reply::sync(all.map(|one| format!("{ROOT}/{name}/backups/{}", one.id)).collect::<Vec<_>>()),
        _ => reply::sync(all.collect::<Vec<_>>()),
    }
}

/// Returns the volume of an instance or a user, with its URL.
fn source(call: &Call, body: &wire::RunPost) -> Result<(VolumeId, String), Error> {
    if body.pool.is_empty() {
        let found = call.instance(&body.name)?;
        return Ok((found.id.into(), format!("/1.0/instances/{}", found.name)));
    }
    call.other_target()?;
    let (pool, project) = (call.pool(&body.pool)?, call.project()?);
    let found = volume::named(&call.view, (&pool.name, &project), &body.name, call.query("target"))?;
    Ok((found.id, volume_resource::url(found)))
}

async fn run(call: Call, Segment(name): Segment<String>, Json(body): Json<wire::RunPost>) -> Reply {
    let backup_target = find(&call, &name)?.name;
    let (volume, source) = source(&call, &body)?;
    if let Some(lost) = wait::backup::lost_home(&call.view, volume) {
        return Err(lost.into());
    }
    let (id, at) = (SnapshotId(uuid::Uuid::now_v7()), clock::now());
    call.propose(Command::BackupTarget(BackupTargetCommand::Begin {
        backup_target: backup_target.clone(),
        volume,
        id,
        at,
    }))
    .await?;
    let new = New {
        description: "Backing up",
        project: call.project().ok(),
        resources: vec![("backup_targets", url(&backup_target)), ("sources", source)],
        ..New::default()
    };
    let api = call.api.clone();
    let begun = api.start_operation(new, |_| async move {
        wait::backup_target::saved(&call.api.tasks, volume, &backup_target, id).await?;
        Ok(Map::new())
    });
    reply::operation(&begun)
}

/// The member that handles the request owns what is restored, so the whole request is forwarded if that should be
/// another member.
async fn restore(call: Call, Segment((name, backup)): Segment<(String, String)>, request: Request) -> Reply {
    let backup_target = find(&call, &name)?;
    let project = call.project()?;
    let target = new_instance::target(&call, &project)?;
    let home = import::home::choose(&call, &project, &target)?;
    if home != call.me() {
        return call.forward(home, request).await;
    }
    let wire::RestorePost { name, pool } = read_json(request.into_body()).await?;
    let file = call.api.ports.backup_targets.open(&backup_target.name, &backup, false).await?;
    let is_instance = file.index().config.container.is_some();
    let (restore, warnings) = if is_instance {
        import::checked(&call, import::Wanted { project, target, name, pool }, file)?
    } else {
        let pool = import::pool(&call.view, &project, &pool, file.index())?;
        volume::import::checked(&call, (&call.pool(pool.as_str())?, &name), file, false)?
    };
    reply::warned(reply::operation(&restore.start(call, None).await?), warnings)
}

async fn delete(call: Call, Segment((name, backup)): Segment<(String, String)>) -> Reply {
    let backup_target = find(&call, &name)?;
    call.api.ports.backup_targets.remove(&backup_target.name, &backup).await?;
    reply::empty()
}
