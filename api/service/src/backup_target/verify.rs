//! Verifies a backup: restores it into a temporary instance or volume, and records whether that worked.
//!
//! ```text
//!  choose a backup --> restore it and compare with the saved data --> start it without network and profiles
//!    --> check that it runs --> delete it --> record the result (`TrialRestoreResult`)
//! ```
//! The key `volatile.verifies` of the temporary instance or volume holds this member's id, so that the member deletes
//! the object when it restarts after a crash. If the member is lost, the leader deletes the object.

use std::time::Duration;

use basalt_model::backup_target::{BackupTarget, TrialRestoreResult};
use basalt_model::command::BackupTargetCommand;
use basalt_model::instance::{Instance, Intent, Phase};
use basalt_model::keys::{disk, instance, volume as volume_keys};
use basalt_model::target::PlacementTarget;
use basalt_model::volume::CustomVolume;
use basalt_model::{BackupTargetName, Command, InstanceId, ProjectName, VolumeId};
use basalt_port::backup_targets::{StoredBackup, StoredSeries};
use basalt_port::backups::BackupFile;
use basalt_port::clock;
use basalt_types::backup_file::Index;
use basalt_types::backup_target as wire;
use basalt_types::operation::Operation;
use serde_json::Map;

use super::volumes::plan_volume_restores;
use super::{find, url};
use crate::backup::restore::{Restore, RestoredRecord};
use crate::call::Call;
use crate::error::Error;
use crate::instance::import::{self, new_volumes, owner};
use crate::instance::new_instance;
use crate::operation::{OperationHandle, OperationSpec};
use crate::outcome::{self, Outcome};
use crate::volume::import::build_records;
use crate::wait;

/// Time for which the restored guest must keep running. A guest that cannot boot stops at once.
const TRIAL_RUN_TIME: Duration = Duration::from_secs(5);

/// Selects the backup to verify.
#[derive(Debug)]
pub(super) enum BackupChoice {
    Id(String),
    /// The newest backup of this series, which consists of the backups of one instance or volume.
    NewestOf(VolumeId),
    /// The newest backup of a random series: over time, all series are covered.
    Random,
}

/// Verifies a backup. The request is forwarded to the member that is chosen to restore it.
pub async fn verify(call: Call, name: String, body: wire::VerifyPost) -> Outcome {
    let backup_target = find(&call, &name)?;
    let project = ProjectName::default_project();
    let owner = owner::choose(&call, &project, &new_instance::allowed_placement_target(&call, &project)?)?;
    call.forward_unless_local(owner)?;
    let choice = if body.backup.is_empty() { BackupChoice::Random } else { BackupChoice::Id(body.backup) };
    outcome::started(&start_verification(call, backup_target, choice, body.pool))
}

/// Starts the verification on this member. The operation's metadata has the id of the backup in `backup`.
pub(super) fn start_verification(
    mut call: Call,
    backup_target: BackupTarget,
    choice: BackupChoice,
    pool: String,
) -> Operation {
    // Everything is created in the default project, so that no tenant's quota is used.
    call.parameters.project = None;
    let spec = OperationSpec {
        description: "Verifying backup",
        resources: vec![("backup_targets", url(&backup_target.name))],
        ..OperationSpec::default()
    };
    call.service.clone().start_operation(spec, |handle| async move {
        let mut series = if let BackupChoice::NewestOf(series) = choice { Some(series) } else { None };
        let name = backup_target.name.clone();
        let (backup_label, outcome) = match call.ports.backup_targets.list(&name).await {
            Ok(all_series) => match (choose_backup(&all_series, &choice), &choice) {
                (Some((chosen_series, backup)), _) => {
                    series = Some(chosen_series.id);
                    handle.set_metadata("backup", backup.id.clone().into());
                    let backup_label =
                        format!("{} of {}", chosen_series.index.name, clock::to_rfc3339(backup.created_at));
                    (backup_label, verify_backup(&call, &backup_target, &backup.id, &pool, &handle).await)
                }
                (None, BackupChoice::Id(_)) => return Err(Error::NotFound("Backup".into())),
                (None, BackupChoice::Random) => {
                    return Err(Error::Refused(format!("the target {name} has no backups yet")));
                }
                (None, BackupChoice::NewestOf(id)) => {
                    let instance = call.view.instances.get(&InstanceId(id.0)).map(|record| record.name.to_string());
                    let why = format!("the target no longer has its backups: run `basalt backup run {name} NAME`");
                    (instance.unwrap_or_else(|| format!("volume {id}")), Err(Error::Refused(why)))
                }
            },
            Err(error) => ("any backup".to_owned(), Err(error.into())),
        };
        let error_message = outcome.as_ref().err().map(ToString::to_string);
        let verified =
            TrialRestoreResult { ended_at: clock::now(), restored_name: backup_label.clone(), failure: error_message };
        call.propose(Command::BackupTarget(BackupTargetCommand::RecordTrialRestore {
            backup_target: name,
            trial_result: verified,
            series,
        }))
        .await?;
        outcome
            .map(|()| Map::new())
            .map_err(|error| error.for_whole_request(format!("cannot restore {backup_label}: {error}")))
    })
}

fn choose_backup<'a>(
    all_series: &'a [StoredSeries],
    choice: &BackupChoice,
) -> Option<(&'a StoredSeries, &'a StoredBackup)> {
    let series = match choice {
        BackupChoice::Id(id) => {
            return all_series
                .iter()
                .find_map(|series| Some((series, series.backups.iter().find(|backup| backup.id == *id)?)));
        }
        BackupChoice::NewestOf(id) => all_series.iter().find(|series| series.id == *id)?,
        BackupChoice::Random => {
            let random = uuid::Uuid::new_v4().as_u64_pair().1;
            all_series.get(usize::try_from(random % all_series.len().max(1) as u64).ok()?)?
        }
    };
    Some((series, series.backups.last()?))
}

async fn verify_backup(
    call: &Call,
    backup_target: &BackupTarget,
    id: &str,
    pool: &str,
    handle: &OperationHandle,
) -> Result<(), Error> {
    let verifies_content = true;
    let file = call.ports.backup_targets.open(&backup_target.name, id, verifies_content).await?;
    // `container` holds the instance, also if it is a virtual machine.
    let is_instance = file.index().config.container.is_some();
    if is_instance {
        Box::pin(verify_instance(call, &backup_target.name, file, pool, handle)).await
    } else {
        verify_volume(call, file, pool, handle).await
    }
}

fn throwaway_name() -> String {
    format!("verify-{}", &uuid::Uuid::new_v4().simple().to_string()[..8])
}

async fn verify_instance(
    call: &Call,
    backup_target: &BackupTargetName,
    file: Box<dyn BackupFile>,
    pool: &str,
    handle: &OperationHandle,
) -> Result<(), Error> {
    let options = import::ImportOptions {
        project: ProjectName::default_project(),
        placement_target: PlacementTarget::Any,
        name: throwaway_name(),
        pool: pool.to_owned(),
        purpose: import::Purpose::Restore,
        share_disks: false,
    };
    let index = isolated_index(file.index());
    let verifies_content = true;
    let mut restore_plan = plan_volume_restores(call, backup_target, verifies_content, &options, index).await?;
    restore_plan.volumes.iter_mut().for_each(|volume| make_temporary(&mut volume.record));
    // `simulated_call` is the request with a view in which the planned volumes already exist.
    let (mut restored_instance, _snapshots, _omitted_settings) =
        import::build_records(&restore_plan.simulated_call, &options, &restore_plan.index)?;
    restored_instance.spec.config.insert(instance::VOLATILE_VERIFIES.to_string(), call.local_member_id().to_string());
    let id = restored_instance.id;
    let no_snapshots = Vec::new();
    let instance_restore = (restored_instance, no_snapshots, file);
    restore_plan.check_instance(&instance_restore)?;
    let restored_volume_ids = restore_plan.restore(instance_restore, call, handle).await?;
    let outcome = start_and_check_running(call, id).await;
    let request_number = call.set_run_intent_forcibly(id, Intent::Deleted).await?;
    wait::until_deleted(&call.tasks, id, request_number).await?;
    new_volumes::delete_and_wait(call, &restored_volume_ids).await?;
    outcome
}

/// Returns the index without the settings that a verification does not need or that would affect other objects:
/// networks, schedules, and disks that are not in the backup.
fn isolated_index(index: &Index) -> Index {
    let mut new_index = index.clone();
    let Some(saved_instance) = &mut new_index.config.container else { return new_index };
    let is_root = |device: &basalt_types::Map| disk::PATH.text(device) == Some("/");
    saved_instance.devices.retain(|_, device| is_root(device));
    saved_instance
        .expanded_devices
        .retain(|name, device| is_root(device) || index.volumes.iter().any(|volume| volume.devices.contains(name)));
    // Keep the expanded configuration, because the guest may need the settings of its profiles.
    saved_instance.config = std::mem::take(&mut saved_instance.expanded_config);
    saved_instance.profiles.clear();
    saved_instance.ephemeral = false;
    let unwanted_keys = [
        instance::BACKUPS_SCHEDULE.name(),
        instance::BACKUPS_TARGET.name(),
        instance::BOOT_AUTORESTART.name(),
        instance::BOOT_AUTOSTART.name(),
        instance::REPLICATION_FAILOVER.name(),
        instance::REPLICATION_TARGETS.name(),
        instance::SECURITY_PROTECTION_DELETE.name(),
        instance::SNAPSHOTS_SCHEDULE.name(),
    ];
    saved_instance.config.retain(|key, _| !unwanted_keys.contains(&key.as_str()));
    new_index
}

/// Starts the instance, and checks that it keeps running.
async fn start_and_check_running(call: &Call, id: InstanceId) -> Result<(), Error> {
    let request_number = call.set_run_intent_forcibly(id, Intent::Running).await?;
    wait::settled(&call.tasks, id, request_number, Phase::Running).await?;
    tokio::time::sleep(TRIAL_RUN_TIME).await;
    if call.latest_view().instances.get(&id).is_some_and(Instance::is_running_or_frozen) {
        Ok(())
    } else {
        Err(Error::Refused("it was restored, but stopped immediately after starting".into()))
    }
}

async fn verify_volume(
    call: &Call,
    file: Box<dyn BackupFile>,
    pool: &str,
    handle: &OperationHandle,
) -> Result<(), Error> {
    let pool = import::choose_pool(&call.view, &ProjectName::default_project(), pool, file.index())?;
    let pool = call.find_pool(pool.as_str())?;
    let (mut restored_volume, snapshots, _omitted_settings) =
        build_records(call, &pool, &throwaway_name(), file.index())?;
    make_temporary(&mut restored_volume);
    let id = restored_volume.id;
    Restore { record: RestoredRecord::Volume(Box::new(restored_volume), snapshots), file }.run(call, handle).await?;
    new_volumes::delete_and_wait(call, &[id]).await
}

/// Removes the schedules of a volume, and marks it for deletion after a crash.
fn make_temporary(volume: &mut CustomVolume) {
    let unwanted_keys = [
        volume_keys::BACKUPS_SCHEDULE.name(),
        volume_keys::BACKUPS_TARGET.name(),
        volume_keys::SNAPSHOTS_SCHEDULE.name(),
    ];
    volume.config.retain(|key, _| !unwanted_keys.contains(&key.as_str()));
    volume.config.insert(volume_keys::VOLATILE_VERIFIES.to_string(), volume.owner.to_string());
}

#[cfg(test)]
mod tests {
    use basalt_model::testing::map;
    use basalt_types::instance::Instance;

    use super::*;

    #[test]
    fn the_newest_one_is_tried_unless_another_is_named() {
        let stored = |id: &str| StoredBackup { id: id.into(), ..StoredBackup::default() };
        let id = VolumeId(uuid::Uuid::nil());
        let series = |ids: [&str; 2]| StoredSeries { id, index: Index::default(), backups: ids.map(stored).into() };
        let all = [series(["a1", "a2"]), series(["b1", "b2"])];
        let of = |choice: BackupChoice| choose_backup(&all, &choice).map(|(_, found)| found.id.as_str());
        for _ in 0..20 {
            assert!(["a2", "b2"].contains(&of(BackupChoice::Random).unwrap()));
        }
        assert_eq!((of(BackupChoice::Id("b1".into())), of(BackupChoice::Id("c1".into()))), (Some("b1"), None));
        assert!(choose_backup(&[], &BackupChoice::Random).is_none());
    }

    #[test]
    fn a_trial_reaches_nobody() {
        let device = |pairs: &[(&str, &str)]| map(pairs);
        let root = device(&[("type", "disk"), ("path", "/"), ("pool", "default")]);
        let nic = device(&[("type", "nic"), ("network", "br0")]);
        let container = Instance {
            expanded_devices: [("root".into(), root.clone()), ("eth0".into(), nic)].into(),
            expanded_config: map(&[("security.nesting", "true"), ("backups.target", "nas")]),
            profiles: vec!["default".into()],
            ..Instance::default()
        };
        let mut index = Index::default();
        index.config.container = Some(container);
        let found = isolated_index(&index).config.container.unwrap();
        assert_eq!(found.expanded_devices, [("root".to_owned(), root)].into());
        assert_eq!(found.config, map(&[("security.nesting", "true")]));
        assert!(found.profiles.is_empty());
    }
}
