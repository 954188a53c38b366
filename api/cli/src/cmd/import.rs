//! `basalt import`: make an instance of a backup file. `basalt storage volume import` uses the same functions.

mod volumes;

use std::path::{Path as FilePath, PathBuf};

use anyhow::Result;
use basalt_client::{Client, Path, Progress, Source};
use basalt_types::operation::Operation;
use clap::Args;

use crate::cmd::export::STANDARD;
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
    let client = context.client()?.at(args.target.as_deref());
    let names = (args.name.as_deref(), args.storage.as_deref());
    let is_alone = args.without_volumes || args.file == FilePath::new(STANDARD);
    let instances = Path::of("instances")
        .with_some("without-volumes", args.without_volumes.then_some("true"))
        .with_some("share-disks", args.share_disks.then_some("true"));
    let name = match if is_alone { None } else { volumes::find(&args.file)? } {
        Some((instance, volumes)) => {
            send(context, &client, names.0, |feed| {
                client.upload_with_volumes(instances, &instance, &volumes, names, feed)
            })
            .await?
        }
        None => upload(context, &client, instances, &args.file, names).await?,
    };
    context.say(format!("Created instance {name}"))
}

/// Adds what is in a backup file to the collection `to`, in this pool if that is not a part of the path. Returns its name.
pub(crate) async fn upload(
    context: &Context,
    client: &Client,
    to: Path,
    file: &FilePath,
    (name, pool): (Option<&str>, Option<&str>),
) -> Result<String> {
    let file = if file == FilePath::new(STANDARD) {
        Source::Reader(Box::new(tokio::io::stdin()))
    } else {
        Source::File(file.to_owned())
    };
    send(context, client, name, |feed| client.upload_backup(to, file, (name, pool), feed)).await
}

/// Shows the progress of an `upload`, and returns the name of what it has created.
async fn send<Fut>(
    context: &Context,
    client: &Client,
    name: Option<&str>,
    upload: impl FnOnce(Progress) -> Fut,
) -> Result<String>
where
    Fut: Future<Output = basalt_client::Result<Operation>>,
{
    let (bar, feed) = progress::transfer("Importing");
    // The server unpacks the file as it arrives.
    let started = Box::pin(upload(feed)).await;
    bar.finish_and_clear();
    let made = context.follow(client, &started?, "Importing").await?;
    Ok(name.map(str::to_owned).or_else(|| created_name(&made)).unwrap_or_default())
}

/// Returns the name of the instance or volume that an operation has created.
pub(crate) fn created_name(made: &Operation) -> Option<String> {
    let urls = made.resources.as_ref()?;
    let url = ["instances", "storage_volumes"].into_iter().find_map(|kind| urls.get(kind)?.first())?;
    Some(Path::last_name(url))
}
