//! Requests that manage backup targets, the destinations of scheduled backups. Only administrators manage them, because
//! a target holds the data of all projects. A series consists of the backups of one volume in one target.
//!
//! ```text
//!  create: check that the directory or bucket opens with this member's encryption key --> store the target
//!          in the replicated state --> the leader requests the scheduled backups
//!  list or verify backups: read the backup target itself, which holds the list of its backups
//! ```

mod series;
// Requests about the backups that are stored in a backup target.
pub mod stored;
pub mod verify;
pub mod verify_schedule;
// The backups that a caller may list and restore.
mod visible;
mod volumes;

use basalt_model::backup_target::{BackupTarget, BackupTargetKind, Series};
use basalt_model::command::BackupTargetCommand;
use basalt_model::generation::Expect;
use basalt_model::keys::backup_target as keys;
use basalt_model::{BackupTargetName, Command, Generation, StateView, VolumeId};
use basalt_port::clock;
use basalt_types::network::Put;
use basalt_types::{Map, backup_target as wire};

use crate::call::Call;
use crate::error::Error;
use crate::filter::Filter;
use crate::outcome::{self, ListResult, ObjectResult, Outcome};
use crate::{etag, protection, spec};

pub const COLLECTION_URL: &str = "/1.0/backup-targets";

/// Finds a backup target by name.
pub fn find(call: &Call, name: &str) -> Result<BackupTarget, Error> {
    let not_found = || Error::NotFound(format!("Backup target {name:?}"));
    let valid_name = BackupTargetName::new(name).map_err(|_| not_found())?;
    call.view.backup_targets.get(&valid_name).cloned().ok_or_else(not_found)
}

fn url(name: &BackupTargetName) -> String {
    format!("{COLLECTION_URL}/{name}")
}

fn to_wire(call: &Call, backup_target: &BackupTarget) -> wire::BackupTarget {
    let view = &call.view;
    let owner = backup_target.owner.and_then(|owner| view.members.get(&owner));
    let target_series = view.backup_series.iter().filter(|((_, target_name), _)| *target_name == backup_target.name);
    wire::BackupTarget {
        name: backup_target.name.to_string(),
        description: backup_target.description.clone(),
        driver: backup_target.kind.as_str().into(),
        config: backup_target.config.clone(),
        location: owner.map_or_else(|| "none".into(), |owner| owner.name.to_string()),
        // The rating of the target's health that users see.
        verdict: protection::backup::assess_target(view, &call.tasks.cluster.raft_status(), backup_target),
        used_by: view.backup_target_user_urls(&backup_target.name),
        runs: target_series.filter_map(|((volume, _), series)| run_to_wire(view, *volume, series)).collect(),
        verified: backup_target.last_trial_restore.as_ref().map(|verified| wire::Verified {
            at: clock::to_rfc3339(verified.ended_at),
            backup: verified.restored_name.clone(),
            error: verified.failure.clone().unwrap_or_default(),
        }),
    }
}

/// Returns the status of the backups of one volume: whether one is running, the time of the last success, and the error
/// of the last attempt.
fn run_to_wire(view: &StateView, volume: VolumeId, series: &Series) -> Option<wire::Run> {
    let volume = view.volume(volume)?;
    let source = format!("{}{}", volume.path(), volume.project().query_suffix());
    Some(wire::Run {
        source,
        running: series.running_backup_id.is_some(),
        succeeded_at: clock::to_rfc3339(series.last_success_at),
        error: series.last_attempt.as_ref().and_then(|last_run| last_run.failure.clone()).unwrap_or_default(),
    })
}

fn compute_etag(backup_target: &BackupTarget) -> String {
    etag::of(&(&backup_target.description, &backup_target.config))
}

pub async fn list(call: Call, filter: Filter) -> ListResult<wire::BackupTarget> {
    filter.select(call.view.backup_targets.values().map(|target| (url(&target.name), to_wire(&call, target))))
}

pub async fn get(call: Call, name: String) -> ObjectResult<wire::BackupTarget> {
    let backup_target = find(&call, &name)?;
    outcome::with_etag(to_wire(&call, &backup_target), &compute_etag(&backup_target))
}

/// Checks the configuration that replaces `old_config`, and removes unset keys.
fn check_config(call: &Call, config: Map, old_config: &Map) -> Result<Map, Error> {
    spec::check_changed_config(&call.view, keys::TABLE, &config, old_config)?;
    Ok(config.into_iter().filter(|(_, value)| !value.is_empty()).collect())
}

/// Creates a backup target. For a directory, the member that handles the request becomes its owner.
pub async fn create(call: Call, body: wire::Post) -> Outcome {
    // Forward the request if its `target=` parameter names another member. That parameter is not a backup target.
    call.forward_to_target()?;
    let kind = match body.driver.as_str() {
        "dir" => BackupTargetKind::Dir,
        "s3" => BackupTargetKind::S3,
        other => return Err(Error::invalid("driver", format!("{other:?} is neither dir nor s3"))),
    };
    let backup_target = BackupTarget {
        name: BackupTargetName::new(body.name).map_err(|why| Error::invalid("name", why))?,
        kind,
        owner: (kind == BackupTargetKind::Dir).then(|| call.local_member_id()),
        description: body.description,
        config: check_config(&call, body.config, &Map::new())?,
        generation: Generation(1),
        last_trial_restore: None,
    };
    let expect = match call.view.backup_targets.get(&backup_target.name) {
        None => Expect::Absent,
        // A target whose owner was removed from the cluster is overwritten. The administrator could not delete it
        // first, because instances may still refer to it.
        Some(old_target) if old_target.kind == kind && old_target.has_lost_owner(&call.view) => {
            Expect::Present(Some(old_target.generation))
        }
        Some(_) => {
            return Err(Error::AlreadyExists(format!(
                "Backup target {:?} already exists",
                backup_target.name.as_str()
            )));
        }
    };
    validate_target(&call, &backup_target)?;
    call.ports.backup_targets.check_and_initialize(&backup_target).await?;
    let location = url(&backup_target.name);
    call.propose(Command::BackupTarget(BackupTargetCommand::Put { backup_target: Box::new(backup_target), expect }))
        .await?;
    call.publish_event("backup-target-created", location.clone(), None);
    outcome::created(&location)
}

/// Validates a target's configuration before its directory or bucket is accessed.
fn validate_target(call: &Call, backup_target: &BackupTarget) -> Result<(), Error> {
    basalt_model::backup_target::check(backup_target, call.view.feature_level)
        .map_err(|invalid_key| Error::invalid(format!("config.{}", invalid_key.key), invalid_key.why))
}

pub async fn put(call: Call, name: String, body: Put) -> Outcome {
    let backup_target = find(&call, &name)?;
    let description = body.description.unwrap_or_default();
    let config = body.config.unwrap_or_default();
    update(&call, &backup_target, description, config).await
}

pub async fn patch(call: Call, name: String, body: Put) -> Outcome {
    let backup_target = find(&call, &name)?;
    let description = body.description.unwrap_or_else(|| backup_target.description.clone());
    let config = spec::config_after_patch(&backup_target.config, body.config.unwrap_or_default());
    update(&call, &backup_target, description, config).await
}

async fn update(call: &Call, old_target: &BackupTarget, description: String, config: Map) -> Outcome {
    call.check_etag(|| compute_etag(old_target))?;
    let config = check_config(call, config, &old_target.config)?;
    if keys::PATH.text(&config) != keys::PATH.text(&old_target.config) {
        let why =
            "cannot be changed: create another backup target with this directory; it takes over the backups there";
        return Err(Error::invalid(format!("config.{}", keys::PATH), why));
    }
    let s3_settings = |config: &Map| -> Map {
        let s3_entries = config.iter().filter(|(key, _)| keys::is_s3_key(key));
        s3_entries.map(|(key, value)| (key.clone(), value.clone())).collect()
    };
    let has_new_s3_settings = s3_settings(&config) != s3_settings(&old_target.config);
    let backup_target = BackupTarget { description, config, ..old_target.clone() };
    validate_target(call, &backup_target)?;
    if has_new_s3_settings {
        call.ports.backup_targets.check_and_initialize(&backup_target).await?;
    }
    let expect = Expect::Present(call.expected_generation(old_target.generation));
    call.propose(Command::BackupTarget(BackupTargetCommand::Put { backup_target: Box::new(backup_target), expect }))
        .await?;
    call.publish_event("backup-target-updated", url(&old_target.name), None);
    outcome::done()
}

pub async fn delete(call: Call, name: String) -> Outcome {
    let backup_target = find(&call, &name)?;
    let target_url = url(&backup_target.name);
    call.propose(Command::BackupTarget(BackupTargetCommand::Remove(backup_target.name))).await?;
    call.publish_event("backup-target-deleted", target_url, None);
    outcome::done()
}
