//! Restores and deletes the snapshots of storage volumes that were taken together with a snapshot of their instance.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, bail};
use basalt_client::{Client, Method, Path};
use basalt_types::instance::Instance;
use basalt_types::volume::{Snapshot, Volume};

use crate::cmd::state;
use crate::context::Context;
use crate::output;

/// A storage volume among the devices of an instance's snapshot.
struct Attached {
    /// `POOL/VOLUME`.
    name: String,
    path: Path,
    /// Whether it has a snapshot of the same name and time.
    is_saved: bool,
    /// Whether all its devices have `backup=false`.
    is_excluded: bool,
}

/// Returns the volumes of a snapshot that still exist.
async fn attached(client: &Client, instance: &Instance, name: &str) -> Result<Vec<Attached>> {
    let root = client.snapshot(&instance.name, name).await?.value;
    let mut volumes = BTreeMap::new();
    for device in root.expanded_devices.values() {
        let (Some(pool), Some(source)) = (device.get("pool"), device.get("source")) else { continue };
        let volume = source.split_once('/').map_or(source.as_str(), |(volume, _)| volume);
        let is_false = |value: &String| matches!(value.to_lowercase().as_str(), "false" | "no" | "off" | "0");
        *volumes.entry((pool, volume)).or_insert(true) &= device.get("backup").is_some_and(is_false);
    }
    let member = Some(instance.location.as_str()).filter(|member| !matches!(*member, "" | "none"));
    let mut all = Vec::new();
    for ((pool, volume), is_excluded) in volumes {
        let path = Path::volumes(pool).segment(volume).with_some("target", member);
        let is_iso = match client.get::<Volume>(path.clone()).await {
            Err(error) if error.is_not_found() => continue,
            found => found?.content_type == "iso",
        };
        let is_saved = match client.get::<Snapshot>(path.clone().segment("snapshots").segment(name)).await {
            Err(error) if error.is_not_found() => false,
            found => found?.created_at == root.created_at,
        };
        // An ISO image never changes.
        if is_saved || !is_iso {
            all.push(Attached { name: format!("{pool}/{volume}"), path, is_saved, is_excluded });
        }
    }
    Ok(all)
}

/// Runs the restore of the `root` volume, with the storage volumes if requested, and names those that it leaves unchanged.
pub(super) async fn restore(
    context: &Context,
    client: &Client,
    (instance, name): (&str, &str),
    with_volumes: bool,
    root: impl Future<Output = Result<()>>,
) -> Result<()> {
    let found = client.instance(instance).await.map_err(state::named(instance))?.value;
    let name = name.strip_prefix(&format!("{instance}/")).unwrap_or(name);
    let volumes = match attached(client, &found, name).await {
        // They are needed only for the warnings.
        Err(_) if !with_volumes => Vec::new(),
        volumes => volumes?,
    };
    let (restored, kept): (Vec<_>, Vec<_>) = volumes.iter().partition(|volume| with_volumes && volume.is_saved);
    if let Some(Attached { name: volume, .. }) = kept.iter().find(|volume| with_volumes && !volume.is_excluded) {
        bail!("storage volume {volume} has no snapshot that was taken with {instance}/{name}: omit --with-volumes");
    }
    let stops = !restored.is_empty() && matches!(found.status.as_str(), "Running" | "Frozen");
    for volume in &restored {
        check_unused(client, volume, &found).await?;
    }
    if stops {
        state::kill_for_now(context, client, &found).await?;
    }
    let partial = || format!("{instance} is stopped and may be partly restored: repeat the command, then start it");
    root.await.map_err(|error| if stops { error.context(format!("{instance} is stopped")) } else { error })?;
    for volume in &restored {
        Box::pin(client.restore_volume(volume.path.clone(), name)).await.with_context(partial)?;
    }
    for volume in kept.iter().filter(|_| !context.is_quiet()) {
        let hint = if volume.is_saved { ": --with-volumes restores it" } else { "" };
        output::note(format!("Warning: storage volume {} was not restored{hint}", volume.name));
    }
    if stops { state::restart_killed(context, client, instance).await } else { Ok(()) }
}

/// Fails before anything is changed if the server would refuse the volume because another instance is running with it.
async fn check_unused(client: &Client, volume: &Attached, own: &Instance) -> Result<()> {
    let users = client.get::<Volume>(volume.path.clone()).await?.used_by;
    for url in users.iter().filter(|url| url.starts_with("/1.0/instances/") && Path::last_name(url) != own.name) {
        let user: Instance = client.in_project(None).get(Path::raw(url)).await?;
        if matches!(user.status.as_str(), "Running" | "Frozen") {
            bail!("storage volume {} is also used by instance {}: stop it first", volume.name, user.name);
        }
    }
    Ok(())
}

pub(super) async fn delete(context: &Context, client: &Client, (instance, name): (&str, &str)) -> Result<()> {
    let found = client.instance(instance).await.map_err(state::named(instance))?.value;
    for volume in attached(client, &found, name).await?.into_iter().filter(|volume| volume.is_saved) {
        let operation =
            client.start(Method::DELETE, volume.path.segment("snapshots").segment(name), None::<&()>).await?;
        context.follow(client, &operation, &format!("Deleting {}/{name}", volume.name)).await?;
    }
    Ok(())
}
