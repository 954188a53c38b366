//! Refreshes a copy of an instance: brings it up to date with its source in this cluster. The copy stays on its member.
//! In this module, `source` is the original instance, and a parameter named `target` is the copy.

use basalt_model::command::InstanceCommand;
use basalt_model::instance::{CopyOf, Instance, Kind, Spec};
use basalt_model::keys::disk::SOURCE;
use basalt_model::keys::instance::VOLATILE;
use basalt_model::{ClusterState, Command, InstanceName, ProjectName, SnapshotId};
use basalt_types::instance::{Post, Source};
use serde_json::Map;

use super::rebuild::check_owner_online;
use super::shared_volumes::{self, SourceLocation};
use super::{copy, copy_volumes, delete, refresh_config, stopped};
use crate::backup::omission_warnings;
use crate::call::Call;
use crate::error::Error;
use crate::outcome::{self, Outcome};
use crate::spec::unfulfilled::drop_unusable_failover;
use crate::wait;

/// Error message for the refresh of a running instance.
pub(crate) const RUNNING_ERROR: &str = "Cannot refresh a running instance";

/// Returns the instance to refresh; `None` if it does not exist and has to be copied instead.
pub(crate) fn find_copy_to_refresh(call: &Call, body: &Post) -> Result<Option<Instance>, Error> {
    let project = call.project()?;
    let name = InstanceName::new(body.name.as_str()).ok();
    Ok(name.and_then(|name| call.view.instance(&project, &name).cloned()))
}

/// Gives `target` the content of its source, and the same snapshots if snapshots are copied at all.
pub(crate) async fn refresh(call: Call, target: Instance, body: Post) -> Outcome {
    delete::check_not_protected_from_replacement(&call, &target)?;
    check_owner_online(&call, &target)?;
    let project: ProjectName = call.project()?;
    let (source, source_snapshot, _) = copy::find_source(&call, &project, &body)?;
    if source.id == target.id {
        return Err(Error::invalid("source.source", "an instance cannot be refreshed from itself"));
    }
    check_source(&call, &source, source_snapshot.is_none())?;
    if source_snapshot.is_none() {
        copy_volumes::check_refresh(&call.view, &source, &target, &body)?;
    }
    let without_snapshots = source_snapshot.is_some() || body.source.instance_only || body.source.container_only;
    let (missing_snapshots, obsolete_snapshots) = if without_snapshots {
        Default::default()
    } else {
        snapshot_differences(&call, &source, &target, body.source.refresh_exclude_older)
    };
    let (refreshed_spec, warnings) = plan_configuration(&call, &source, &target, &body)?;
    // Records in the audit log that the source was read.
    call.audit_instance_action("read-for-copy", &source);
    // `source_snapshot` is the snapshot to copy; `None` copies the current content.
    let content = CopyOf { source: source.id, source_snapshot, snapshot_id_pairs: missing_snapshots };
    outcome::with_warnings(
        refresh_in_place(call, target, content, obsolete_snapshots, refreshed_spec, body.source).await,
        warnings,
    )
}

/// Returns the snapshots missing from `target`, as pairs of the id in `source` and the new id in `target`, and the
/// snapshots that only `target` has.
/// With `exclude_older`, snapshots older than the newest common one do not count as missing.
fn snapshot_differences(
    call: &Call,
    source: &Instance,
    target: &Instance,
    exclude_older: bool,
) -> (Vec<(SnapshotId, SnapshotId)>, Vec<SnapshotId>) {
    let source_snapshots = call.view.snapshots_of_any_volume(source.id.into());
    let target_snapshots = call.view.snapshots_of_any_volume(target.id.into());
    let comparison = crate::snapshot_identity::compare_with_source(source_snapshots, target_snapshots, exclude_older);
    let mut missing_snapshots = copy::assign_snapshot_ids(call, source);
    missing_snapshots.retain(|(id, _)| comparison.missing_in_copy.contains(id));
    (missing_snapshots, comparison.obsolete_in_copy)
}

/// Returns the spec that `target` gets, and warnings. If the spec is `None`, only the content is refreshed.
fn plan_configuration(
    call: &Call,
    source: &Instance,
    target: &Instance,
    body: &Post,
) -> Result<(Option<Spec>, Vec<String>), Error> {
    let has_changes = !body.config.is_empty() || !body.devices.is_empty() || body.profiles.is_some();
    let new_copy_spec = match copy::build_spec(call, &target.project, body, &target.spec.devices) {
        Ok(new_copy_spec) => new_copy_spec,
        Err(why) if has_changes => return Err(why),
        Err(why) => return Ok((None, vec![refresh_config::unchanged_warning(target, &why)])),
    };
    check_target_member(call, target)?;
    let ignored_warning = ignored_settings_warning(call, source, target, &new_copy_spec);
    // A key that the request sets explicitly overrides the copy's value, even if a refresh normally keeps that value.
    // This does not apply to `volatile.*` keys, for which `wildcard_part` returns `Some`.
    let mut requested_config = new_copy_spec.config.clone();
    requested_config.retain(|key, _| body.config.contains_key(key) && VOLATILE.wildcard_part(key).is_none());
    let mut refreshed_spec = refresh_config::refreshed_spec(&call.view, target, new_copy_spec);
    refreshed_spec.config.extend(requested_config);
    let source_devices = call.view.expanded_devices(&source.project, &source.spec);
    // `keep_own_disks` removes the source's writable disks from the spec, and keeps the copy's own disks in their
    // place. It leaves a disk alone if the request asks to share disks, or gives the disk another `source` key.
    let is_requested = |device: &str| {
        let disk_source_in_original = source_devices.get(device).and_then(|properties| SOURCE.text(properties));
        body.source.share_disks
            || body
                .devices
                .get(device)
                .is_some_and(|requested_device| SOURCE.text(requested_device) != disk_source_in_original)
    };
    let disk_warnings = shared_volumes::keep_own_disks(
        &call.view,
        target,
        &mut refreshed_spec,
        SourceLocation::ThisCluster,
        is_requested,
    );
    let mut warnings: Vec<String> = ignored_warning
        .into_iter()
        .chain(disk_warnings)
        .chain(refresh_config::lost_settings_warning(target, &refreshed_spec))
        .collect();
    // Turn failover off, with a warning, if the copy would have neither standby copies nor a shared pool.
    warnings.extend(omission_warnings(Vec::from_iter(drop_unusable_failover(
        &call.view,
        &target.project,
        &mut refreshed_spec,
    ))));
    Ok((Some(refreshed_spec), warnings))
}

/// Refuses a request that targets a different member than the copy's owner, because a refresh does not move the copy.
fn check_target_member(call: &Call, copy: &Instance) -> Result<(), Error> {
    let Some(owner) = copy.placement.owner().and_then(|(node, _)| call.view.members.get(&node)) else { return Ok(()) };
    // `call.target()` is the query parameter `target`. A name that begins with `@` is a cluster group, not a member.
    if call.target().is_some_and(|name| !name.starts_with('@') && name != owner.name.as_str()) {
        let why = format!("{} exists already on another member: move it first, or leave out the target", copy.name);
        return Err(Error::invalid("target", why));
    }
    Ok(())
}

/// Returns a warning if the request asks for a setting that only a new copy can get. `new_copy_spec` is the spec that a
/// new copy would have.
fn ignored_settings_warning(call: &Call, source: &Instance, target: &Instance, new_copy_spec: &Spec) -> Option<String> {
    let root_pool_of = |instance: &Instance| call.view.root_pool(&instance.project, &instance.spec);
    let requested_changes = [
        (
            "storage pool",
            ![root_pool_of(source), root_pool_of(target)]
                .contains(&call.view.root_pool(&target.project, new_copy_spec)),
        ),
        ("property ephemeral", new_copy_spec.ephemeral && !source.spec.ephemeral && !target.spec.ephemeral),
    ];
    let unchanged_settings: Vec<&str> =
        requested_changes.into_iter().filter_map(|(setting, differs)| differs.then_some(setting)).collect();
    (!unchanged_settings.is_empty())
        .then(|| format!("{} exists already, and keeps its {}", target.name, unchanged_settings.join(" and its ")))
}

/// Refreshes the copy in place, transferring only what has changed.
async fn refresh_in_place(
    call: Call,
    target: Instance,
    source: CopyOf,
    obsolete_snapshots: Vec<SnapshotId>,
    refreshed_spec: Option<Spec>,
    options: Source,
) -> Outcome {
    let id = target.id;
    let source_id = source.source;
    let build_command = |expected_generation| {
        let source = Box::new(source.clone());
        let obsolete_snapshots = obsolete_snapshots.clone();
        Command::Instance(InstanceCommand::Refresh { id, source, obsolete_snapshots, expected_generation })
    };
    stopped::require_stopped(&call, &target, &build_command(None), RUNNING_ERROR)?;
    // Try the command on a copy of the state first: a refresh that is refused must not grow the root disk.
    ClusterState::clone(&call.view).apply(&build_command(None))?;
    let generation = match &refreshed_spec {
        Some(refreshed_spec) => refresh_config::grow_root_disk(&call, &target, refreshed_spec).await,
        None => target.generation,
    };
    call.propose(build_command(Some(generation))).await?;
    // If the refresh has already ended, the instance has no job. The wait below then gets 0, which is no job's number.
    let job_number = call.latest_view().instances.get(&id).and_then(Instance::job).map_or(0, |job| job.number);
    let operation_spec = call.instance_operation("Refreshing instance", &target);
    call.continue_in_operation(operation_spec, |call, handle| async move {
        handle.set_progress("fs_progress", "Refreshing the root file system");
        let job_end = wait::job::ended(&call.tasks, id.into(), job_number);
        wait::with_transfer_progress(&call.tasks, &handle, "fs_progress", id.into(), job_end).await?;
        if let Some(refreshed_spec) = refreshed_spec
            && let Some(warning) = refresh_config::store_refreshed_spec(&call, id, refreshed_spec).await
        {
            handle.set_metadata("warning", warning.into());
        }
        call.publish_instance_event("instance-updated", &target);
        copy_volumes::refresh_copied_volumes(&call, source_id, id, &options).await?;
        Ok(Map::new())
    })
}

/// Checks that the source can be copied. `copies_current_state` means that its current state is copied, not a snapshot.
fn check_source(call: &Call, source: &Instance, copies_current_state: bool) -> Result<(), Error> {
    if copies_current_state
        && source.is_running_or_frozen()
        && source.spec.kind == Kind::VirtualMachine
        && !has_atomic_copy(call, source)
    {
        let why = format!("Virtual machine {} is running: stop it first, or copy one of its snapshots", source.name);
        return Err(Error::Refused(why));
    }
    check_owner_online(call, source)
}

/// Whether the pool can copy the root disk of `source` at a single point in time, even while the VM writes to it.
fn has_atomic_copy(call: &Call, source: &Instance) -> bool {
    let pool = call.view.root_pool(&source.project, &source.spec).and_then(|name| call.view.pools.get(&name));
    source.placement.owner().is_some() && pool.is_some_and(|pool| pool.kind.has_instant_clones())
}
