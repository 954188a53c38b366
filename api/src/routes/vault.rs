//! Backup targets: where scheduled backups go. Only administrators see them: a target holds the data of all projects.
//!
//! ```text
//!  create --begin: the place is there, and opens with this member's key--> record --> the leader requests backups
//!  backups, verify --> the target itself, which knows what it holds
//! ```

mod stored;
mod verify;

use axum::extract::Request;
use basalt_model::command::VaultCommand;
use basalt_model::generation::Expect;
use basalt_model::keys::vault as keys;
use basalt_model::vault::{Series, Vault, VaultKind};
use basalt_model::{Command, Generation, InstanceId, StateView, VaultName, VolumeId};
use basalt_port::clock;
use basalt_service::spec;
use basalt_types::network::Put;
use basalt_types::{Map, backup_target as wire};

use crate::body::{Json, read_json};
use crate::call::{Call, Segment};
use crate::error::Error;
use crate::filter::Filter;
use crate::reply::{self, Reply};
use crate::route::{Access, Parameter, Route};
use crate::{etag, render};

const ROOT: &str = "/1.0/backup-targets";

pub(crate) fn routes() -> Vec<Route> {
    let own = vec![
        Route::get("", Access::Admin, list, "Backup targets.").with(&[Parameter::Filter]).lists::<wire::BackupTarget>(),
        Route::post(
            "",
            Access::Admin,
            create,
            "Creates a backup target: a folder of a member, or a bucket of a store.",
        )
        .at_member()
        .takes::<wire::Post>()
        .creates(),
        Route::get("/{name}", Access::Admin, get, "A backup target.").returns_editable::<wire::BackupTarget>(),
        Route::put("/{name}", Access::Admin, put, "Replaces the configuration of a backup target.")
            .takes::<Put>()
            .edits(),
        Route::patch("/{name}", Access::Admin, patch, "Changes a backup target.").takes::<Put>().edits(),
        Route::delete("/{name}", Access::Admin, delete, "Forgets a backup target. What it holds stays there.")
            .returns_nothing(),
    ];
    own.into_iter().chain(stored::routes()).chain(verify::routes()).map(|route| route.under(ROOT)).collect()
}

fn find(call: &Call, name: &str) -> Result<Vault, Error> {
    let missing = || Error::NotFound(format!("Backup target {name:?}"));
    let valid = VaultName::new(name).map_err(|_| missing())?;
    call.view.vaults.get(&valid).cloned().ok_or_else(missing)
}

fn url(name: &VaultName) -> String {
    format!("{ROOT}/{name}")
}

fn show(view: &StateView, vault: &Vault) -> wire::BackupTarget {
    let home = vault.home.and_then(|home| view.members.get(&home));
    let runs = view.series.iter().filter(|((_, of), _)| *of == vault.name);
    wire::BackupTarget {
        name: vault.name.to_string(),
        description: vault.description.clone(),
        driver: vault.kind.as_str().into(),
        config: vault.config.clone(),
        location: home.map_or_else(|| "none".into(), |home| home.name.to_string()),
        used_by: view.vault_users(&vault.name),
        runs: runs.filter_map(|((volume, _), series)| show_run(view, *volume, series)).collect(),
        verified: vault.verified.as_ref().map(|verified| wire::Verified {
            at: clock::text(verified.at),
            backup: verified.what.clone(),
            error: verified.failed.clone().unwrap_or_default(),
        }),
    }
}

fn show_run(view: &StateView, volume: VolumeId, series: &Series) -> Option<wire::Run> {
    let source = match view.instances.get(&InstanceId(volume.0)) {
        Some(instance) => render::instance_url(instance),
        None => view.volumes.get(&volume)?.url(),
    };
    Some(wire::Run {
        source,
        running: series.current.is_some(),
        succeeded_at: clock::text(series.newest),
        error: series.last.as_ref().and_then(|last| last.failed.clone()).unwrap_or_default(),
    })
}

fn tag(vault: &Vault) -> String {
    etag::of(&(&vault.description, &vault.config))
}

async fn list(call: Call) -> Reply {
    let filter = Filter::parse(call.query("filter").unwrap_or_default())?;
    let all = call.view.vaults.values().map(|vault| show(&call.view, vault)).filter(|shown| filter.takes(shown));
    match call.recursion() {
        0 => reply::sync(all.map(|shown| format!("{ROOT}/{}", shown.name)).collect::<Vec<_>>()),
        _ => reply::sync(all.collect::<Vec<_>>()),
    }
}

async fn get(call: Call, Segment(name): Segment<String>) -> Reply {
    let vault = find(&call, &name)?;
    reply::sync_etag(show(&call.view, &vault), &tag(&vault))
}

/// Checks the configuration that replaces the `present` one, and removes unset keys.
fn checked(call: &Call, config: Map, present: &Map) -> Result<Map, Error> {
    spec::check_new(&call.view, keys::TABLE, &config, present)?;
    Ok(config.into_iter().filter(|(_, value)| !value.is_empty()).collect())
}

/// The member that answers is the home of the folder, so another target gets the whole request.
async fn create(call: Call, request: Request) -> Reply {
    let request = match call.to_target(request).await? {
        Ok(answer) => return Ok(answer),
        Err(request) => request,
    };
    let body: wire::Post = read_json(request.into_body()).await?;
    let kind = match body.driver.as_str() {
        "dir" => VaultKind::Dir,
        "s3" => VaultKind::S3,
        other => return Err(Error::invalid("driver", format!("{other:?} is neither dir nor s3"))),
    };
    let vault = Vault {
        name: VaultName::new(body.name).map_err(|why| Error::invalid("name", why))?,
        kind,
        home: (kind == VaultKind::Dir).then(|| call.me()),
        description: body.description,
        config: checked(&call, body.config, &Map::new())?,
        generation: Generation(1),
        verified: None,
    };
    let expect = match call.view.vaults.get(&vault.name) {
        None => Expect::Absent,
        // It cannot be deleted first while instances name it.
        Some(lost) if lost.kind == kind && lost.has_lost_home(&call.view) => Expect::Present(Some(lost.generation)),
        Some(_) => return Err(Error::Conflict(format!("Backup target {:?} already exists", vault.name.as_str()))),
    };
    is_complete(&call, &vault)?;
    call.api.ports.vaults.begin(&vault).await?;
    let location = url(&vault.name);
    call.propose(Command::Vault(VaultCommand::Put { vault: Box::new(vault), expect })).await?;
    call.happened("backup-target-created", location.clone(), None);
    reply::created(&location)
}

/// Checks a target before its place is touched.
fn is_complete(call: &Call, vault: &Vault) -> Result<(), Error> {
    basalt_model::vault::check(vault, call.view.feature_level)
        .map_err(|wrong| Error::invalid(format!("config.{}", wrong.key), wrong.why))
}

async fn put(call: Call, Segment(name): Segment<String>, Json(body): Json<Put>) -> Reply {
    let vault = find(&call, &name)?;
    let (description, config) = (body.description.unwrap_or_default(), body.config.unwrap_or_default());
    update(&call, &vault, description, config).await
}

async fn patch(call: Call, Segment(name): Segment<String>, Json(body): Json<Put>) -> Reply {
    let vault = find(&call, &name)?;
    let description = body.description.unwrap_or_else(|| vault.description.clone());
    let config = spec::merged(&vault.config, body.config.unwrap_or_default());
    update(&call, &vault, description, config).await
}

async fn update(call: &Call, present: &Vault, description: String, config: Map) -> Reply {
    etag::check(&call.headers, || tag(present))?;
    let config = checked(call, config, &present.config)?;
    if keys::PATH.text(&config) != keys::PATH.text(&present.config) {
        let why = "cannot be changed: create another backup target with this folder; it takes over the backups there";
        return Err(Error::invalid(format!("config.{}", keys::PATH), why));
    }
    let place = |config: &Map| -> Map {
        let of_store = config.iter().filter(|(key, _)| keys::is_of_store(key));
        of_store.map(|(key, value)| (key.clone(), value.clone())).collect()
    };
    let is_moved = place(&config) != place(&present.config);
    let vault = Vault { description, config, ..present.clone() };
    is_complete(call, &vault)?;
    if is_moved {
        call.api.ports.vaults.begin(&vault).await?;
    }
    let expect = Expect::Present(call.bound_to(present.generation));
    call.propose(Command::Vault(VaultCommand::Put { vault: Box::new(vault), expect })).await?;
    call.happened("backup-target-updated", url(&present.name), None);
    reply::empty()
}

async fn delete(call: Call, Segment(name): Segment<String>) -> Reply {
    let vault = find(&call, &name)?;
    let source = url(&vault.name);
    call.propose(Command::Vault(VaultCommand::Remove(vault.name))).await?;
    call.happened("backup-target-deleted", source, None);
    reply::empty()
}
