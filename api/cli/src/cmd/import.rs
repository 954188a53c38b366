//! `basalt import`: creates an instance from a backup file. `basalt storage volume import` uses the same functions.

mod volumes;

use std::path::{Path as FilePath, PathBuf};

use anyhow::Result;
use basalt_client::{Client, Path, Progress, Source};
use basalt_types::operation::Operation;
use clap::Args;

use crate::cmd::export::STDIO;
use crate::context::Context;
use crate::progress;

#[derive(Debug, Args)]
pub(crate) struct Import {
    /// Basalt, LXD or Incus backup file; `-` is standard input
    file: PathBuf,
    /// Name of the new instance [default: the original name]
    name: Option<String>,
    /// Storage pool of the instance [default: the pool of the same name, or the default profile's pool]
    #[arg(short, long, value_name = "POOL")]
    storage: Option<String>,
    /// Target member or @GROUP
    #[arg(long, value_name = "MEMBER")]
    target: Option<String>,
    /// Ignore the storage volumes that were exported with the instance
    #[arg(long)]
    without_volumes: bool,
    /// Keep writable host paths and existing storage volumes, even if other instances use them
    #[arg(long)]
    share_disks: bool,
}

pub(crate) async fn import(context: &Context, args: Import) -> Result<()> {
    let client = context.client()?.with_target(args.target.as_deref());
    let new_name = args.name.as_deref();
    let pool = args.storage.as_deref();
    let skips_volumes = args.without_volumes || args.file == FilePath::new(STDIO);
    let instances_path = Path::of_collection("instances")
        .with_optional_query("without-volumes", args.without_volumes.then_some("true"))
        .with_optional_query("share-disks", args.share_disks.then_some("true"));
    // If the instance was exported with its storage volumes, they are separate files that are uploaded with it.
    let exported_files = if skips_volumes { None } else { volumes::find(&args.file)? };
    let name = match exported_files {
        Some((instance, volumes)) => {
            upload_with_progress(context, &client, new_name, |on_progress| {
                client.upload_with_volumes(instances_path, &instance, &volumes, new_name, pool, on_progress)
            })
            .await?
        }
        None => upload(context, &client, instances_path, &args.file, new_name, pool).await?,
    };
    context.report_success(format!("Created instance {name}"))
}

/// Uploads a backup file to the API path `collection`, and returns the name of the new instance or volume. `pool` is
/// needed only if that path names no pool.
pub(crate) async fn upload(
    context: &Context,
    client: &Client,
    collection: Path,
    file: &FilePath,
    name: Option<&str>,
    pool: Option<&str>,
) -> Result<String> {
    let file = if file == FilePath::new(STDIO) {
        Source::Reader(Box::new(tokio::io::stdin()))
    } else {
        Source::File(file.to_owned())
    };
    upload_with_progress(context, client, name, |on_progress| {
        client.upload_backup(collection, file, name, pool, on_progress)
    })
    .await
}

/// Shows the progress of an `upload`, and returns the name of what it has created.
async fn upload_with_progress<Fut>(
    context: &Context,
    client: &Client,
    name: Option<&str>,
    upload: impl FnOnce(Progress) -> Fut,
) -> Result<String>
where
    Fut: Future<Output = basalt_client::Result<Operation>>,
{
    let (bar, on_progress) = progress::transfer_bar("Importing");
    // The server unpacks the file as it arrives, so the bar of the upload shows the progress of the import.
    let upload_result = Box::pin(upload(on_progress)).await;
    bar.finish_and_clear();
    let operation = context.wait_for(client, &upload_result?, "Importing").await?;
    Ok(name.map(str::to_owned).or_else(|| created_name(&operation)).unwrap_or_default())
}

/// Returns the name of the instance or volume that an operation has created.
pub(crate) fn created_name(operation: &Operation) -> Option<String> {
    let urls = operation.resources.as_ref()?;
    let url = ["instances", "storage_volumes"].into_iter().find_map(|kind| urls.get(kind)?.first())?;
    Some(Path::last_segment_of(url))
}
