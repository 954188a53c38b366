//! `basalt storage volume copy` and `basalt storage volume move`. The module `between` handles copies and moves between
//! two clusters.

use anyhow::Result;
use basalt_client::{Client, Method, Path, Submitted};
use basalt_types::volume::{Change, Post, Source, Volume};
use clap::Args;

use super::between;
use super::location::{PoolVolume, TransferArgs};
use crate::context::Context;

// Arguments of `copy`. A doc comment here would replace the description of the command.
#[derive(Debug, Args)]
pub(crate) struct Copy {
    #[arg(value_name = "POOL/VOLUME[/SNAPSHOT]")]
    source: PoolVolume,
    #[arg(value_name = "POOL/VOLUME")]
    to: PoolVolume,
    #[command(flatten)]
    transfer_args: TransferArgs,
    /// Do not copy snapshots
    #[arg(long)]
    volume_only: bool,
    /// If the copy already exists, give it the contents and exactly the snapshots of the source
    #[arg(long)]
    refresh: bool,
    /// Skip snapshots older than the latest snapshot of the copy
    #[arg(long, requires = "refresh")]
    refresh_exclude_older: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Move {
    #[arg(value_name = "POOL/VOLUME")]
    source: PoolVolume,
    #[arg(value_name = "POOL/VOLUME")]
    to: PoolVolume,
    #[command(flatten)]
    transfer_args: TransferArgs,
}

pub(super) async fn copy(context: &Context, client: &Client, args: Copy) -> Result<()> {
    let Copy { source, to, transfer_args, volume_only, refresh, refresh_exclude_older } = args;
    let options = Source { volume_only, refresh, refresh_exclude_older, ..Source::default() };
    if between::crosses_clusters(&source, &to) {
        return Box::pin(between::copy(context, source, to, &transfer_args, options)).await;
    }
    let success_message = format!("Copied {source} to {to}{}", transfer_args.member_suffix());
    copy_within_cluster(context, client, source, to, &transfer_args, options).await?;
    context.report_success(success_message)
}

/// Copies a volume within the cluster, and waits for the operation.
async fn copy_within_cluster(
    context: &Context,
    client: &Client,
    source: PoolVolume,
    to: PoolVolume,
    transfer_args: &TransferArgs,
    options: Source,
) -> Result<()> {
    let activity = format!("Copying {}", source.name);
    let request = Post {
        name: to.name,
        source: Source {
            kind: "copy".to_owned(),
            name: source.name,
            pool: source.pool,
            project: client.project().to_owned(),
            // The option `--target` names the source member, and `--destination-target` names the member of the copy.
            location: transfer_args.target.clone().unwrap_or_default(),
            ..options
        },
        ..Post::default()
    };
    let mut target_client = client.with_target(transfer_args.destination_target.as_deref());
    if let Some(project) = &transfer_args.target_project {
        target_client = target_client.in_project(Some(project));
    }
    let operation = target_client.start_operation(Method::POST, Path::volumes(&to.pool), Some(&request)).await?;
    context.wait_for(&target_client, &operation, &activity).await.map(drop)
}

/// Runs `basalt storage volume move`.
pub(super) async fn relocate(context: &Context, client: &Client, args: Move) -> Result<()> {
    let Move { source, to, transfer_args } = args;
    if between::crosses_clusters(&source, &to) {
        return Box::pin(between::relocate(context, source, to, &transfer_args)).await;
    }
    let activity = format!("Moving {}", source.name);
    let success_message = format!("Moved {source} to {to}{}", transfer_args.member_suffix());
    let path = Path::volumes(&source.pool).segment(&source.name);
    // The option `--target` names the source member, and `--destination-target` names the new member.
    let TransferArgs { target, destination_target, target_project, .. } = transfer_args;
    let project = target_project.unwrap_or_default();
    let mut request = Change { name: to.name, pool: to.pool, project, ..Change::default() };
    // The query parameter `target` names the new member if there is one. The source member is then named in the body.
    let target = match destination_target {
        None => target,
        Some(destination) => {
            let location = match target {
                Some(member) => member,
                None => client.get::<Volume>(path.clone()).await?.location,
            };
            // The location is the member that has the volume, so it is empty for a volume in a shared pool. Send `none`
            // instead, because the API takes an empty location as a request for a migration to another server.
            let location = if location.is_empty() { "none".to_owned() } else { location };
            request.migration = true;
            request.source = Some(Source { location, ..Source::default() });
            Some(destination)
        }
    };
    let path = path.with_optional_query("target", target.as_deref());
    match client.submit(Method::POST, path, Some(&request), None).await? {
        Submitted::Done => {}
        Submitted::Started(operation) => drop(context.wait_for(client, &operation, &activity).await?),
    }
    context.report_success(success_message)
}
