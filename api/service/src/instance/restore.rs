//! Restores a snapshot of an instance: content, configuration, devices and profiles. Settings that refer to deleted
//! objects are set aside (removed or disabled), and the operation reports them. The current settings for backups and
//! standby copies are kept.
//! A caller who may not edit the instance restores only its content.

use std::collections::BTreeSet;

use basalt_model::access::Need;
use basalt_model::command::InstanceCommand;
use basalt_model::device::{self, Device};
use basalt_model::instance::{Instance, Intent, Phase, Report, Spec, StopMode};
use basalt_model::keys::instance as keys;
use basalt_model::snapshot::Snapshot;
use basalt_model::{ClusterState, Command, InstanceId, StateView};
use basalt_port::clock;
use serde_json::{Map, json};

use super::adapt::{deleted_profiles, describe_omissions, devices_with_missing_references, keep_root_disk};
use super::shared_volumes::{self, SourceLocation};
use super::{address, delete, protection, set_aside, volatile};
use crate::call::Call;
use crate::error::{Error, fail_if_some};
use crate::operation::OperationSpec;
use crate::outcome::Outcome;
use crate::{snapshot, wait};

/// A running guest is killed: its changes since the snapshot are discarded anyway.
const FORCE_STOP: StopMode = StopMode { force: true, timeout_secs: None };

/// Restores a snapshot. `snapshot_name` is its name, with or without the instance name in front. With `stateful`, the
/// VM also resumes from the memory that was saved with the snapshot.
pub(crate) async fn restore(call: &Call, instance: &Instance, snapshot_name: &str, stateful: bool) -> Outcome {
    let short_name = snapshot_name.strip_prefix(&format!("{}/", instance.name)).unwrap_or(snapshot_name);
    let restored_snapshot = snapshot::find_of_instance(&call.view, instance, short_name)?;
    delete::check_not_protected_from_replacement(call, instance)?;
    fail_if_some(wait::owner_offline_error(&call.view, instance.id))?;
    let saved_memory = if stateful { restored_snapshot.spec.saved_memory_id() } else { None };
    if stateful && saved_memory.is_none() {
        return Err(Error::invalid("stateful", format!("snapshot {} has no memory", restored_snapshot.name)));
    }
    if stateful
        && let Some((device, missing_object)) =
            devices_with_missing_references(&call.view, &instance.project, &restored_snapshot.spec).first_key_value()
    {
        let why = format!(
            "its memory depends on device {device}, which needs {missing_object}: restore it without --stateful"
        );
        return Err(Error::invalid("stateful", why));
    }
    let may_edit = call.clone().require_right(Need::Edit, &instance.project).is_ok();
    let (mut spec, omitted_settings) = restored_spec(&call.view, instance, &restored_snapshot);
    let content_spec = content_only_spec(instance, &restored_snapshot);
    let keeps_configuration = !may_edit && !has_same_settings(&spec, &content_spec);
    if keeps_configuration && stateful {
        let why =
            "its memory depends on an earlier configuration, which you may not edit: restore it without --stateful";
        return Err(Error::invalid("stateful", why));
    }
    let omitted_settings = if may_edit { omitted_settings } else { Vec::new() };
    if !may_edit {
        spec = content_spec;
    }
    // An empty value discards the instance's current saved memory.
    for key in [keys::VOLATILE_LAST_STATE_MEMORY.name(), keys::VOLATILE_LAST_STATE_MEMORY_SIZE.name()] {
        if instance.spec.config.contains_key(key) {
            spec.config.insert(key.to_owned(), String::new());
        }
    }
    if stateful {
        spec.config.extend(restored_snapshot.spec.saved_memory_keys());
    }
    let mut warnings = Vec::new();
    if may_edit {
        warnings = adapt_disks_and_addresses(&call.view, instance, &restored_snapshot, stateful, &mut spec);
    } else if keeps_configuration {
        warnings.push("only the disk was restored, as you may not edit the configuration".to_owned());
    }
    // Record the addresses of the interfaces that were set aside, so that reconnecting them restores the addresses.
    set_aside::remember_addresses(&mut spec, &crate::backup::addresses::dynamic_addresses(&call.view, instance));
    let command = restore_command(instance, &restored_snapshot, &spec);
    withdraw_stale_start(call, instance).await?;
    call.propose(command).await?;
    let operation_spec = OperationSpec { ..call.instance_operation("Restoring snapshot", instance) };
    let id = instance.id;
    let name = instance.name.clone();
    let project = instance.project.clone();
    let request_and_intent = call
        .latest_view()
        .instances
        .get(&id)
        .map(|i| (i.pending.last_restore.map_or(0, |r| r.request_number), i.desired_run.intent));

    call.continue_in_operation(operation_spec, |call, handle| async move {
        handle.set_progress("restore_progress", format!("Restoring {}", restored_snapshot.name));
        if !omitted_settings.is_empty() {
            tracing::warn!(instance = %name, snapshot = %restored_snapshot.name, left_out = ?omitted_settings, "restoring without what was deleted");
            handle.set_metadata("left_out", json!(omitted_settings));
        }
        // An instance that was running is started again by the request that follows the restore.
        let (request, phase) = match request_and_intent {
            Some((restore_request, Intent::Running)) => (restore_request + 1, Phase::Running),
            Some((restore_request, Intent::Stopped | Intent::Frozen | Intent::Deleted)) => (restore_request, Phase::Stopped),
            None => return Err(Error::Refused("the instance was deleted meanwhile".into())),
        };
        wait::restored(&call.tasks, id, request, phase).await?;
        if !warnings.is_empty() {
            handle.set_metadata("warnings", json!(warnings));
        }
        if saved_memory.is_some() && phase == Phase::Stopped {
            start_and_wait(&call, id).await?;
        }
        call.publish_event("instance-restored", format!("/1.0/instances/{name}"), Some(&project));
        Ok(Map::new())
    })
}

/// Withdraws the last start request of a guest that has powered off or failed to start, because the restore would
/// start the guest again. The restore command cannot withdraw the request itself, because applying that command must
/// give the same result on members of earlier releases.
async fn withdraw_stale_start(call: &Call, instance: &Instance) -> Result<(), Error> {
    let is_down =
        !instance.is_running_or_starting() && !instance.current_report().is_some_and(Report::awaits_automatic_start);
    // The request is withdrawn by a stop request. An ephemeral instance is skipped, because a stop can delete it.
    if is_down && matches!(instance.desired_run.intent, Intent::Running | Intent::Frozen) && !instance.spec.ephemeral {
        call.set_run_intent_forcibly(instance.id, Intent::Stopped).await?;
    }
    Ok(())
}

fn restore_command(instance: &Instance, restored_snapshot: &Snapshot, spec: &Spec) -> Command {
    let spec = Box::new(spec.clone());
    Command::Instance(InstanceCommand::Restore {
        id: instance.id,
        snapshot: restored_snapshot.id,
        spec,
        stop_mode: FORCE_STOP,
    })
}

/// Adjusts `spec` so that the cluster accepts it, and returns warnings. A snapshot that was copied from another
/// instance names the disks and the fixed addresses of that instance, so this instance keeps its own.
fn adapt_disks_and_addresses(
    view: &StateView,
    instance: &Instance,
    restored_snapshot: &Snapshot,
    stateful: bool,
    spec: &mut Spec,
) -> Vec<String> {
    let command_for = |spec: &Spec| restore_command(instance, restored_snapshot, spec);
    let mut warnings = Vec::new();
    if keys::VOLATILE_UUID.text(&restored_snapshot.spec.config) != keys::VOLATILE_UUID.text(&instance.spec.config) {
        // The UUIDs differ, so the snapshot was copied from another instance.
        let is_requested_by_user = |_: &str| false;
        warnings =
            shared_volumes::keep_own_disks(view, instance, spec, SourceLocation::ThisCluster, is_requested_by_user);
    }
    // Try the command on a copy of the state, and drop addresses only if it is refused, because `unavailable_addresses`
    // also lists the addresses that the instance itself holds. A stateful restore never drops addresses, because the
    // saved memory depends on them.
    if !stateful && ClusterState::clone(view).apply(&command_for(spec)).is_err() {
        let unavailable_addresses = address::unavailable_addresses(view, &instance.project, &spec.devices);
        warnings.extend(address::remove_source_addresses(
            &mut spec.devices,
            &unavailable_addresses,
            &instance.spec.devices,
        ));
        warnings.extend(crate::backup::omission_warnings(set_aside::disable_refused_settings(
            view,
            &instance.project,
            spec,
            command_for,
        )));
    }
    warnings.extend(detached_volume_warnings(view, instance, spec));
    warnings
}

/// Returns the current spec, with the snapshot's keys about the image from which its content was created.
fn content_only_spec(instance: &Instance, restored_snapshot: &Snapshot) -> Spec {
    let mut spec = instance.spec.clone();
    spec.set_image_config(restored_snapshot.spec.image_config());
    volatile::renew_generation_uuid(&mut spec.config);
    spec
}

fn has_same_settings(first_spec: &Spec, second_spec: &Spec) -> bool {
    let user_settings_of = |spec: &Spec| {
        let mut config = spec.config.clone();
        config.retain(|key, _| keys::VOLATILE.wildcard_part(key).is_none());
        config
    };
    first_spec.devices == second_spec.devices
        && first_spec.profiles == second_spec.profiles
        && user_settings_of(first_spec) == user_settings_of(second_spec)
}

/// Starts an instance, and waits until it runs.
pub(super) async fn start_and_wait(call: &Call, id: InstanceId) -> Result<(), Error> {
    let intent = Intent::Running;
    let stop = StopMode::default();
    let requested_at = clock::now();
    call.propose(Command::Instance(InstanceCommand::SetRun {
        id,
        intent,
        restart: false,
        stop_mode: stop,
        at: requested_at,
    }))
    .await?;
    let request = call.latest_view().instances.get(&id).map_or(0, |instance| instance.desired_run.request_number);
    wait::settled(&call.tasks, id, request, Phase::Running).await.map_err(wait::restored_not_started_error)
}

/// Returns the spec of the snapshot, except for what must not change: the kind, the origin, the current pool, and the
/// settings for backups and standby copies. Also returns descriptions of the profiles and devices that were left out
/// because they refer to deleted objects.
fn restored_spec(view: &StateView, instance: &Instance, restored_snapshot: &Snapshot) -> (Spec, Vec<String>) {
    let project = &instance.project;
    let current_spec = &instance.spec;
    let mut spec =
        Spec { kind: current_spec.kind, origin: current_spec.origin.clone(), ..restored_snapshot.spec.clone() };
    // Keep the instance's own volatile keys: a copied snapshot has the UUIDs and MAC addresses of its source.
    let is_own_volatile_key =
        |key: &str| keys::VOLATILE.wildcard_part(key).is_some() && key != keys::VOLATILE_BASE_IMAGE.name();
    spec.config.retain(|key, _| !is_own_volatile_key(key));
    spec.config.extend(
        current_spec.config.iter().filter(|(key, _)| is_own_volatile_key(key)).map(|(k, v)| (k.clone(), v.clone())),
    );
    volatile::renew_generation_uuid(&mut spec.config);
    let missing_profiles = deleted_profiles(view, project, &spec);
    spec.profiles.retain(|profile| !missing_profiles.contains(profile));
    if view.root_pool(project, &spec) != view.root_pool(project, current_spec) {
        keep_root_disk(view, project, current_spec, &mut spec);
    }
    let invalid_devices = devices_with_missing_references(view, project, &spec);
    set_aside::disable_own_devices(view, project, &mut spec, invalid_devices.keys());
    // The settings of a deleted profile are unknown, so preserve the instance's current traffic filters and security
    // keys instead.
    if !missing_profiles.is_empty() {
        protection::keep_traffic_filters(view, project, &mut spec, &view.expanded_devices(project, current_spec));
        protection::keep_security_keys(view, project, &mut spec, &view.expanded_config(project, current_spec));
    }
    keep_backup_and_standby_settings(view, instance, &mut spec);
    (spec, describe_omissions(&missing_profiles, &invalid_devices))
}

/// Keeps the current settings for backups and standby copies, so that a restore or a refresh cannot silently disable
/// them.
pub(super) fn keep_backup_and_standby_settings(view: &StateView, instance: &Instance, spec: &mut Spec) {
    let is_protection_key = |key: &str| key.starts_with("backups.") || key.starts_with("replication.");
    spec.config.retain(|key, _| !is_protection_key(key));
    let new_config = view.expanded_config(&instance.project, spec);
    for (key, value) in view.expanded_config(&instance.project, &instance.spec) {
        // A value may come from a profile that the snapshot does not have.
        if is_protection_key(&key) && (instance.spec.config.contains_key(&key) || new_config.get(&key) != Some(&value))
        {
            spec.config.insert(key, value);
        }
    }
}

/// Returns a warning for each storage volume that the instance has now, and does not have with `spec`.
fn detached_volume_warnings(view: &StateView, instance: &Instance, spec: &Spec) -> Vec<String> {
    let attached_volumes_of = |spec: &Spec| -> BTreeSet<String> {
        let devices = view.expanded_devices(&instance.project, spec);
        let volume_names = devices.values().filter_map(|properties| {
            let Device::Volume(disk) = device::parse(properties).ok()? else { return None };
            Some(format!("{}/{}", disk.pool, disk.volume))
        });
        volume_names.collect()
    };
    let format_warning = |name| format!("storage volume {name} was detached: the snapshot does not have it");
    let remaining_volumes = attached_volumes_of(spec);
    attached_volumes_of(&instance.spec)
        .into_iter()
        .filter(|name| !remaining_volumes.contains(name))
        .map(format_warning)
        .collect()
}
