//! Copies and moves of instances between clusters.

use anyhow::{Context as _, Result, bail};
use basalt_client::{Client, Method, Path};
use basalt_types::instance::{Instance, Post, Put, Rename, Source};
use basalt_types::operation::Status;
use basalt_types::profile::Profile;
use basalt_types::{Devices, Map};

use super::{Copy, DestinationArgs, Move};
use crate::cmd::file_transfer::{FileTransfer, MoveDirection};
use crate::cmd::{remote_copy, state};
use crate::context::Context;
use crate::pairs;

/// Prefix of the keys that hold instance-specific state, which a copy must not inherit.
const VOLATILE_PREFIX: &str = "volatile.";
const BASE_IMAGE_KEY: &str = "volatile.base_image";

pub(super) async fn copy(context: &Context, args: Copy) -> Result<()> {
    let (from, source) = remote_copy::resolve_remote(context, &args.source)?;
    let (to, name) = remote_copy::resolve_remote(context, args.name.as_deref().unwrap_or_default())?;
    let (instance, snapshot) =
        source.split_once('/').map_or((source, None), |(name, snapshot_name)| (name, Some(snapshot_name)));
    let mut source_instance =
        from.instance(instance).await.map_err(state::add_name_to_not_found_error(instance))?.value;
    let mut path = Path::of_collection("instances").segment(instance);
    if let Some(snapshot) = snapshot {
        let source_snapshot = from.snapshot(instance, snapshot).await?.value;
        source_instance.config = source_snapshot.config;
        source_instance.devices = source_snapshot.devices;
        source_instance.profiles = source_snapshot.profiles;
        source_instance.expanded_devices = source_snapshot.expanded_devices;
        path = path.segment("snapshots").segment(snapshot);
    }
    source_instance.config.retain(|key, _| !key.starts_with(VOLATILE_PREFIX) || key == BASE_IMAGE_KEY);
    source_instance.ephemeral |= args.ephemeral;
    let options = Source {
        // When a snapshot is copied, no other snapshots are sent. `instance_only` is set then, so that a refresh does
        // not delete the snapshots of the existing copy.
        instance_only: args.instance_only || snapshot.is_some(),
        refresh: args.refresh,
        refresh_exclude_older: args.refresh_exclude_older,
        ..Source::default()
    };
    let name = if name.is_empty() { instance } else { name };
    let original = Original { client: &from, path, instance: source_instance };
    Box::pin(copy_to_cluster(context, original, &to, name, &args.destination, options)).await?;
    context.report_success(format!(
        "Copied {} to {}",
        args.source,
        remote_copy::with_remote_prefix(args.name.as_deref(), name)
    ))
}

pub(super) async fn relocate(context: &Context, args: Move) -> Result<()> {
    let (from, source) = remote_copy::resolve_remote(context, &args.name)?;
    let (to, name) = remote_copy::resolve_remote(context, args.new_name.as_deref().unwrap_or_default())?;
    if source.contains('/') {
        bail!("a snapshot cannot be moved without its instance: copy it instead");
    }
    let source_instance = from.instance(source).await.map_err(state::add_name_to_not_found_error(source))?.value;
    if source_instance.status_code != Status::Stopped.code() {
        bail!("{source} is running: stop it first, or data written before it is deleted would be lost");
    }
    if source_instance.stateful {
        bail!("the saved memory of {source} cannot be transferred: start it, then stop it without --stateful");
    }
    let name = if name.is_empty() { source } else { name };
    let options = Source { instance_only: args.instance_only, ..Source::default() };
    let path = Path::of_collection("instances").segment(source);
    let is_container = source_instance.kind == "container";
    // Between Basalt and LXD or Incus, a container moves as a backup file. All other moves use the migration protocol.
    match MoveDirection::detect(&from, &to).await? {
        MoveDirection::FromBasalt if !is_container => bail!(
            "LXD and Incus cannot receive the UEFI variables and the TPM state of {source}: copy it, and check the copy \
             before you delete the original"
        ),
        direction @ (MoveDirection::ToBasalt | MoveDirection::FromBasalt) if is_container => {
            let to = target_client(&to, &args.destination);
            let collection = import_path(&to, direction, &args.destination, source_instance).await?;
            let pool = args.destination.storage.as_deref();
            let without_snapshots = args.instance_only;
            let transfer = FileTransfer {
                source_client: &from,
                source_path: path,
                target_client: &to,
                target_collection: collection,
                name,
                pool,
                without_snapshots,
            };
            Box::pin(transfer.run(context)).await?;
        }
        MoveDirection::SameProtocol | MoveDirection::ToBasalt | MoveDirection::FromBasalt => {
            let original = Original { client: &from, path, instance: source_instance };
            Box::pin(copy_to_cluster(context, original, &to, name, &args.destination, options)).await?;
        }
    }
    let force = false;
    let delete_original = async { from.wait(&from.delete_instance(source, force).await?).await };
    let copy_name = remote_copy::with_remote_prefix(args.new_name.as_deref(), name);
    delete_original.await.with_context(|| format!("{copy_name} is complete, but {} still exists", args.name))?;
    context.report_success(format!("Moved {} to {copy_name}", args.name))
}

fn target_client(to: &Client, destination: &DestinationArgs) -> Client {
    let to = to.with_target(destination.target.as_deref());
    match &destination.target_project {
        Some(project) => to.in_project(Some(project)),
        None => to,
    }
}

/// Returns the API path to which the backup file of a moved container is uploaded. For a Basalt server, the query
/// string carries the changes of configuration, devices and profiles that the user has requested.
async fn import_path(
    to: &Client,
    direction: MoveDirection,
    destination: &DestinationArgs,
    mut source_instance: Instance,
) -> Result<Path> {
    let instances_path = Path::of_collection("instances");
    if direction == MoveDirection::FromBasalt {
        if !destination.config.is_empty() || !destination.devices.is_empty() || destination.profiles().is_some() {
            bail!(
                "LXD and Incus cannot change {} while they import it: change it before the move",
                source_instance.name
            );
        }
        return Ok(instances_path);
    }
    let original_devices = source_instance.devices.clone();
    let changed_devices = destination.devices_of_copy(&source_instance)?;
    source_instance.devices.extend(changed_devices);
    if destination.profiles().is_none() {
        keep_root_size(to, &mut source_instance).await;
    }
    source_instance.devices.retain(|name, device| original_devices.get(name) != Some(&*device));
    let changes = Put {
        config: Some(pairs::parse(&destination.config)?),
        devices: Some(source_instance.devices),
        profiles: destination.profiles(),
        ..Put::default()
    };
    let instances_path = instances_path.with_query("move", &serde_json::to_string(&changes)?);
    Ok(instances_path.with_optional_query("share-disks", destination.share_disks.then_some("true")))
}

/// Returns the name and keys of the root disk.
fn root_disk(devices: &Devices) -> Option<(&String, &Map)> {
    devices.iter().find(|(_, device)| device.get("path").is_some_and(|path| path == "/"))
}

/// Preserves the size of a root disk that comes from a profile, if the target's profiles specify another size.
async fn keep_root_size(to: &Client, source_instance: &mut Instance) {
    if root_disk(&source_instance.devices).is_some() {
        return;
    }
    let inherited_root = root_disk(&source_instance.expanded_devices);
    let Some(size) = inherited_root.and_then(|(_, device)| device.get("size")) else { return };
    for name in source_instance.profiles.iter().rev() {
        // A missing profile is left for the target to handle.
        let Ok(profile) = to.with_target(None).object::<Profile>(name).await else { continue };
        let Some((name, device)) = root_disk(&profile.value.devices) else { continue };
        if device.get("size") != Some(size) {
            source_instance
                .devices
                .entry(name.clone())
                .or_insert_with(|| device.clone())
                .insert("size".to_owned(), size.clone());
        }
        return;
    }
}

/// The instance or snapshot to copy.
struct Original<'a> {
    client: &'a Client,
    path: Path,
    /// The configuration that the copy starts from.
    instance: Instance,
}

/// Copies an instance or snapshot to another cluster, with the changes in `destination`.
async fn copy_to_cluster(
    context: &Context,
    original: Original<'_>,
    to: &Client,
    name: &str,
    destination: &DestinationArgs,
    options: Source,
) -> Result<()> {
    let Original { client: from, path, instance: mut source_instance } = original;
    let to = target_client(to, destination);
    let changed_devices = destination.devices_of_copy(&source_instance)?;
    source_instance.devices.extend(changed_devices);
    if destination.profiles().is_none() {
        keep_root_size(&to, &mut source_instance).await;
    }
    source_instance.config.extend(pairs::parse(&destination.config)?);
    let activity = format!("Copying {}", source_instance.name);
    // With `migration` set, the rename request makes the server the source of a migration.
    let request = Rename {
        name: name.to_owned(),
        migration: true,
        instance_only: options.instance_only,
        // The name of `instance_only` on older LXD servers.
        container_only: options.instance_only,
        ..Rename::default()
    };
    let post = Post {
        name: name.to_owned(),
        kind: source_instance.kind,
        architecture: source_instance.architecture,
        config: source_instance.config,
        devices: source_instance.devices,
        ephemeral: source_instance.ephemeral,
        profiles: Some(destination.profiles().unwrap_or(source_instance.profiles)),
        description: source_instance.description,
        source: Source {
            kind: "migration".to_owned(),
            container_only: options.instance_only,
            share_disks: destination.share_disks,
            ..options
        },
        ..Post::default()
    };
    // In push mode, `target` holds the details with which the source connects to the target.
    let start_source = async |target| {
        let request = Rename { target, ..request.clone() };
        from.start_operation(Method::POST, path.clone(), Some(&request)).await
    };
    // In pull mode, `source_details` holds the details with which the target connects to the source.
    let start_target = async |mode: &'static str, source_details: basalt_types::volume::Target| {
        let mut post = post.clone();
        post.source.mode = mode.to_owned();
        post.source.operation = source_details.operation;
        post.source.certificate = source_details.certificate;
        post.source.secrets = source_details.secrets;
        to.create_instance(&post).await
    };
    Box::pin(remote_copy::copy(context, from, &to, destination.mode, &activity, start_source, start_target)).await
}
