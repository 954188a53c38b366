//! Copies and moves of volumes between clusters.
//!
//! Each of the two servers runs an operation for the transfer. A `Target` has what one server needs to connect to the
//! operation of the other: its URL, the certificate and the secrets of its websockets. `--target` names the member of
//! the source volume, and `--destination-target` the member of the new volume.

use anyhow::{Context as _, Result, bail};
use basalt_client::{Client, Method, Path};
use basalt_types::operation::Operation;
use basalt_types::volume::{Change, Post, SnapshotChange, Source, Target, Volume};

use super::location::{PoolVolume, TransferArgs};
use crate::cmd::file_transfer::{FileTransfer, MoveDirection};
use crate::cmd::remote_copy;
use crate::context::Context;
use crate::target::split_remote;

/// Prefix of the keys that hold server-internal state, which are not copied.
const VOLATILE_PREFIX: &str = "volatile.";

/// Whether either pool has a remote prefix, which makes this a copy or move between clusters.
pub(super) fn crosses_clusters(source: &PoolVolume, to: &PoolVolume) -> bool {
    split_remote(&source.pool).or_else(|| split_remote(&to.pool)).is_some()
}

/// Copies a volume or snapshot to another cluster. `options` has the user's choices for the request, such as
/// `volume_only`.
pub(super) async fn copy(
    context: &Context,
    source: PoolVolume,
    to: PoolVolume,
    transfer_args: &TransferArgs,
    options: Source,
) -> Result<()> {
    let (from, pool) = remote_copy::resolve_remote(context, &source.pool)?;
    let (name, snapshot) = source.name.split_once('/').map_or((&*source.name, None), |(name, s)| (name, Some(s)));
    let path = Path::volumes(pool).segment(name).with_optional_query("target", transfer_args.target.as_deref());
    Box::pin(copy_to_cluster(context, &from, path, snapshot, &to, transfer_args, options)).await?;
    context.report_success(format!("Copied {} to {}", display_name(&source), display_name(&to)))
}

/// Moves a volume to another cluster: copies it, and then deletes the original.
pub(super) async fn relocate(
    context: &Context,
    source: PoolVolume,
    to: PoolVolume,
    transfer_args: &TransferArgs,
) -> Result<()> {
    let (from, pool) = remote_copy::resolve_remote(context, &source.pool)?;
    let path = Path::volumes(pool).segment(&source.name).with_optional_query("target", transfer_args.target.as_deref());
    let volume: Volume = from.get(path.clone()).await?;
    if let Some(instance_url) = volume.used_by.first() {
        bail!("{} is attached to {}: detach it first", volume.name, instance_url.trim_prefix("/1.0/"));
    }
    let (target_client, pool) = destination_client_and_pool(context, &to, transfer_args)?;
    // The migration protocol requires that both servers are Basalt, or neither. Otherwise a file system volume is
    // transferred as a backup file.
    if volume.content_type == "filesystem"
        && MoveDirection::detect(&from, &target_client).await? != MoveDirection::SameProtocol
    {
        let transfer = FileTransfer {
            source_client: &from,
            source_path: path.clone(),
            target_client: &target_client,
            target_collection: Path::volumes(pool),
            name: &to.name,
            pool: None,
            without_snapshots: false,
        };
        Box::pin(transfer.run(context)).await?;
    } else {
        Box::pin(copy_to_cluster(context, &from, path.clone(), None, &to, transfer_args, Source::default())).await?;
    }
    let delete_result = from.submit_and_wait(Method::DELETE, path, None::<&()>).await;
    delete_result
        .with_context(|| format!("{} is complete, but {} still exists", display_name(&to), display_name(&source)))?;
    context.report_success(format!("Moved {} to {}", display_name(&source), display_name(&to)))
}

/// Returns the client for the new volume, and its pool.
fn destination_client_and_pool<'a>(
    context: &Context,
    to: &'a PoolVolume,
    transfer_args: &TransferArgs,
) -> Result<(Client, &'a str)> {
    let (target_client, pool) = remote_copy::resolve_remote(context, &to.pool)?;
    let target_client = target_client.with_target(transfer_args.destination_target.as_deref());
    match &transfer_args.target_project {
        Some(project) => Ok((target_client.in_project(Some(project)), pool)),
        None => Ok((target_client, pool)),
    }
}

/// Formats a volume as the user named it. The remote prefix is part of the pool.
fn display_name(volume: &PoolVolume) -> String {
    format!("{}/{}", volume.pool, volume.name)
}

/// Copies the volume at `path`, or one of its snapshots.
async fn copy_to_cluster(
    context: &Context,
    from: &Client,
    path: Path,
    snapshot: Option<&str>,
    to: &PoolVolume,
    transfer_args: &TransferArgs,
    options: Source,
) -> Result<()> {
    let volume: Volume = from.get(path.clone()).await?;
    let (target_client, pool) = destination_client_and_pool(context, to, transfer_args)?;
    let mut config = volume.config;
    config.retain(|key, _| !key.starts_with(VOLATILE_PREFIX));
    let volume_only = options.volume_only;
    let name = to.name.clone();
    let pool = pool.to_owned();
    let post = Post {
        name: name.clone(),
        kind: super::CUSTOM_VOLUME_TYPE.to_owned(),
        content_type: volume.content_type,
        description: volume.description,
        config,
        source: Source { kind: "migration".to_owned(), name: volume.name.clone(), ..options },
    };
    let activity = format!("Copying {}", volume.name);
    let start_source = async |target: Option<Target>| match snapshot {
        None => {
            let change = Change {
                name: name.clone(),
                pool: pool.clone(),
                migration: true,
                volume_only,
                target,
                ..Change::default()
            };
            from.start_operation(Method::POST, path.clone(), Some(&change)).await
        }
        Some(snapshot) => {
            let change = SnapshotChange { name: name.clone(), migration: true, target };
            from.start_operation(Method::POST, path.clone().segment("snapshots").segment(snapshot), Some(&change)).await
        }
    };
    let start_target = async |mode: &'static str, source_details: Target| -> basalt_client::Result<Operation> {
        let mut post = post.clone();
        post.source.mode = mode.to_owned();
        post.source.operation = source_details.operation;
        post.source.certificate = source_details.certificate;
        post.source.secrets = source_details.secrets;
        target_client.start_operation(Method::POST, Path::volumes(&pool), Some(&post)).await
    };
    Box::pin(remote_copy::copy(
        context,
        from,
        &target_client,
        transfer_args.mode,
        &activity,
        start_source,
        start_target,
    ))
    .await
}
