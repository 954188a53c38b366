//! Restores and deletes the snapshots of storage volumes that were taken together with a snapshot of their instance.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, bail};
use basalt_client::{Client, Path};
use basalt_types::Map;
use basalt_types::instance::Instance;
use basalt_types::volume::{Snapshot, Volume};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::collection::Snapshots;
use crate::cmd::state;
use crate::context::Context;
use crate::output;

/// A storage volume among the devices of an instance's snapshot.
struct AttachedVolume {
    /// `POOL/VOLUME`.
    name: String,
    /// The volume's path in the API.
    path: Path,
    /// The volume's snapshot that was taken at the same time. It is matched by time, because snapshots can be renamed.
    snapshot: Option<String>,
    /// The other instances that use the volume.
    other_users: Vec<Instance>,
    /// Whether all devices that attach the volume have `backup=false`, so that it is not expected to have a snapshot.
    is_excluded: bool,
}

fn is_false(value: &str) -> bool {
    matches!(value.to_lowercase().as_str(), "false" | "no" | "off" | "0")
}

/// Returns the pool and name of each storage volume, and whether all its devices have `backup=false`.
fn volumes_among(devices: &BTreeMap<String, Map>) -> BTreeMap<(&String, &str), bool> {
    let mut volumes = BTreeMap::new();
    for device in devices.values() {
        let (Some(pool), Some(source)) = (device.get("pool"), device.get("source")) else { continue };
        let volume = source.split_once('/').map_or(source.as_str(), |(volume, _)| volume);

        *volumes.entry((pool, volume)).or_insert(true) &= device.get("backup").is_some_and(|value| is_false(value));
    }
    volumes
}

/// Returns a volume that is attached to the instance, but is not among the devices of its snapshot `name`.
async fn find_volume_attached_later(client: &Client, instance: &Instance, name: &str) -> Result<Option<String>> {
    let root_snapshot = client.snapshot(&instance.name, name).await?.value;
    let snapshot_volumes = volumes_among(&root_snapshot.expanded_devices);
    let mut current_volumes = volumes_among(&instance.expanded_devices).into_iter();
    let later_volume = current_volumes.find(|(key, is_excluded)| !is_excluded && !snapshot_volumes.contains_key(key));
    Ok(later_volume.map(|((pool, volume), _)| format!("{pool}/{volume}")))
}

/// Returns the storage volumes that were attached when the instance's snapshot `name` was taken, and that still exist.
async fn read_attached_volumes(client: &Client, instance: &Instance, name: &str) -> Result<Vec<AttachedVolume>> {
    let root_snapshot = client.snapshot(&instance.name, name).await?.value;
    let member = Some(instance.location.as_str()).filter(|member| !matches!(*member, "" | "none"));
    let mut attached_volumes = Vec::new();
    for ((pool, volume), is_excluded) in volumes_among(&root_snapshot.expanded_devices) {
        let path = Path::volumes(pool).segment(volume).with_optional_query("target", member);
        let volume_record: Volume = match client.get(path.clone()).await {
            Err(error) if error.is_not_found() => continue,
            result => result?,
        };
        let other_users = read_other_users(client, &volume_record, instance).await?;
        let is_original = !is_copied(client, instance, &root_snapshot.created_at, &other_users).await?;
        let snapshots: Vec<Snapshot> =
            client.get(path.clone().segment("snapshots").with_query("recursion", "1")).await?;
        let snapshot = snapshots.iter().find(|snapshot| is_original && snapshot.created_at == root_snapshot.created_at);
        let snapshot = snapshot.and_then(|snapshot| snapshot.name.rsplit('/').next()).map(str::to_owned);
        // An ISO image never changes, so an ISO volume without a snapshot needs no restore, and is left out.
        if snapshot.is_some() || volume_record.content_type != "iso" {
            attached_volumes.push(AttachedVolume {
                name: format!("{pool}/{volume}"),
                path,
                snapshot,
                other_users,
                is_excluded,
            });
        }
    }
    Ok(attached_volumes)
}

/// Awaits `restore_root`, which restores the instance itself, and restores the storage volumes if requested. Warns
/// about the volumes that it leaves unchanged.
pub(super) async fn restore(
    context: &Context,
    client: &Client,
    instance: &str,
    name: &str,
    with_volumes: bool,
    restore_root: impl Future<Output = Result<()>>,
) -> Result<()> {
    let current_instance = client.instance(instance).await.map_err(state::add_name_to_not_found_error(instance))?.value;
    let name = name.strip_prefix(&format!("{instance}/")).unwrap_or(name);
    let volumes = match read_attached_volumes(client, &current_instance, name).await {
        // Without `--with-volumes`, the volumes are needed only for warnings.
        Err(_) if !with_volumes => Vec::new(),
        volumes => volumes?,
    };
    let (volumes_to_restore, unchanged_volumes): (Vec<_>, Vec<_>) =
        volumes.iter().partition(|volume| with_volumes && volume.snapshot.is_some());
    let mut volume_without_snapshot =
        unchanged_volumes.iter().find(|volume| with_volumes && !volume.is_excluded).map(|volume| volume.name.clone());
    if with_volumes && volumes_to_restore.is_empty() && volume_without_snapshot.is_none() {
        // An import removes the volumes' devices from the instance's snapshots, so check the current devices too.
        volume_without_snapshot = find_volume_attached_later(client, &current_instance, name).await?;
    }
    if let Some(volume) = volume_without_snapshot {
        bail!("storage volume {volume} has no snapshot that was taken with {instance}/{name}: omit --with-volumes");
    }
    // The server also refuses to restore a volume that another running instance uses, but by then this command would
    // already have stopped the instance.
    for volume in &volumes_to_restore {
        if let Some(user) = volume.other_users.iter().find(|user| is_running(user)) {
            bail!("storage volume {} is also used by instance {}: stop it first", volume.name, user.name);
        }
    }
    // Delete protection makes the server refuse the restore, so such an instance is not stopped in vain.
    let is_protected = current_instance
        .expanded_config
        .get("security.protection.delete")
        .is_some_and(|value| !value.is_empty() && !is_false(value));
    let must_stop = !volumes_to_restore.is_empty() && is_running(&current_instance) && !is_protected;
    if must_stop {
        state::kill_for_restart(context, client, &current_instance).await?;
    }
    let partial_restore_hint =
        || format!("{instance} is stopped and may be partly restored: repeat the command, then start it");
    restore_root.await.map_err(|error| if must_stop { error.context(partial_restore_hint()) } else { error })?;
    for (volume, snapshot) in volumes_to_restore.iter().filter_map(|volume| Some((volume, volume.snapshot.as_ref()?))) {
        Box::pin(client.restore_volume(volume.path.clone(), snapshot)).await.with_context(partial_restore_hint)?;
    }
    if !context.is_quiet() {
        for volume in &unchanged_volumes {
            let hint = if volume.snapshot.is_some() { ": --with-volumes restores it" } else { "" };
            output::eprint_line(format!("Warning: storage volume {} was not restored{hint}", volume.name));
        }
    }
    if must_stop { state::restart_killed(context, client, instance).await } else { Ok(()) }
}

fn is_running(instance: &Instance) -> bool {
    matches!(instance.status.as_str(), "Running" | "Frozen")
}

/// Returns the other instances that have a volume among their own devices.
async fn read_other_users(client: &Client, volume: &Volume, instance: &Instance) -> Result<Vec<Instance>> {
    let mut users: Vec<Instance> = Vec::new();
    for url in volume.used_by.iter().filter(|url| url.starts_with("/1.0/instances/")) {
        users.push(client.in_project(None).get(Path::raw(url)).await?);
    }
    users.retain(|user| (&user.project, &user.name) != (&instance.project, &instance.name));
    Ok(users)
}

/// Whether the instance's snapshot at `taken_at` came from a copy or refresh: an older instance among the volume's
/// `users` has a snapshot from the same time, or the snapshot is older than the instance. The volume's snapshot then
/// belongs to the original instance.
async fn is_copied(client: &Client, instance: &Instance, taken_at: &str, users: &[Instance]) -> Result<bool> {
    let parse_time = |text: &str| OffsetDateTime::parse(text, &Rfc3339).ok();
    for user in users.iter().filter(|user| parse_time(&user.created_at) < parse_time(&instance.created_at)) {
        let snapshots = client.in_project(Some(&user.project)).snapshots(&user.name).await?;
        if snapshots.iter().any(|snapshot| snapshot.created_at == taken_at) {
            return Ok(true);
        }
    }
    Ok(parse_time(taken_at) < parse_time(&instance.created_at))
}

pub(super) async fn delete(context: &Context, client: &Client, instance: &str, name: &str) -> Result<()> {
    let current_instance = client.instance(instance).await.map_err(state::add_name_to_not_found_error(instance))?.value;
    for volume in read_attached_volumes(client, &current_instance, name).await? {
        let Some(name) = &volume.snapshot else { continue };
        let path = volume.path.segment("snapshots");
        Snapshots { context, client, parent_name: &volume.name, path }.delete(name).await?;
    }
    Ok(())
}
