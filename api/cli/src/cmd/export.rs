//! `basalt export`: save an instance as a backup file. `basalt storage volume export` uses the same functions.

use std::path::{Path as FilePath, PathBuf};

use anyhow::{Context as _, Result, anyhow, bail};
use basalt_client::{Client, Path};
use basalt_types::backup::{EXPORT_DESCRIPTION, Post};
use basalt_types::backup_file::AttachedVolume;
use basalt_types::operation::Operation;
use clap::Args;
use time::format_description::well_known::Rfc3339;
use time::{Duration, OffsetDateTime};

use crate::context::Context;
use crate::{progress, terminal};

/// The file name that means standard input or output.
pub(crate) const STDIO: &str = "-";

#[derive(Debug, Args)]
pub(crate) struct Export {
    instance: String,
    /// Output file or existing directory; `-` is standard output [default: the current directory]
    file: Option<PathBuf>,
    /// Exclude snapshots
    #[arg(long)]
    instance_only: bool,
    /// Exclude the attached storage volumes, which the file has by default
    #[arg(long)]
    without_volumes: bool,
    /// Write each attached storage volume to its own file, NAME.DEVICE.VOLUME.tar.gz beside NAME.tar.gz
    #[arg(long, conflicts_with = "without_volumes")]
    with_volumes: bool,
    #[command(flatten)]
    format: FormatArgs,
}

// Options of the file. A doc comment here would replace the description of the command.
#[derive(Debug, Args)]
pub(crate) struct FormatArgs {
    /// Use the native format of the pool's file system, if available
    #[arg(long)]
    optimized_storage: bool,
    /// Compression algorithm for the file: none, gzip, bzip2, xz or zstd [default: backups.compression_algorithm]
    #[arg(long, value_name = "ALGORITHM")]
    compression: Option<String>,
}

impl FormatArgs {
    /// The request for a backup of that format, with all snapshots.
    pub(crate) fn request(self) -> Post {
        Post {
            optimized_storage: self.optimized_storage,
            compression_algorithm: self.compression.unwrap_or_default(),
            ..Post::default()
        }
    }
}

pub(crate) async fn export(context: &Context, args: Export) -> Result<()> {
    let client = context.client()?;
    if args.with_volumes && args.file.as_deref() == Some(FilePath::new(STDIO)) {
        bail!("--with-volumes writes several files: specify a directory instead of standard output");
    }
    let request = Post {
        instance_only: args.instance_only,
        with_volumes: args.with_volumes,
        without_volumes: args.without_volumes,
        ..args.format.request()
    };
    let source_path = Path::of("instances").segment(&args.instance);
    back_up_and_download(context, &client, source_path, args.instance.as_str(), args.file.as_deref(), request).await
}

/// Returns the expiry time of a temporary backup, so that the server deletes it if this client is interrupted.
pub(crate) fn temporary_backup_expiry() -> Result<String> {
    let tomorrow = OffsetDateTime::now_utc() + Duration::DAY;
    tomorrow.format(&Rfc3339).context("the clock of this host is wrong")
}

/// Creates a temporary backup of the instance or volume at the API path `source_path`, and downloads it to `file`.
pub(crate) async fn back_up_and_download(
    context: &Context,
    client: &Client,
    source_path: Path,
    name: &str,
    file: Option<&FilePath>,
    mut request: Post,
) -> Result<()> {
    if let Some(file) = file.filter(|file| !file.is_dir() && file.symlink_metadata().is_ok()) {
        bail!("{} exists already: remove it, or choose another name", file.display());
    }
    request.expires_at = Some(temporary_backup_expiry()?);
    let started = client.create_backup(source_path.clone(), &request).await.with_context(|| name.to_owned())?;
    let creation = context.wait_for(client, &started, &format!("Backing up {name}")).await?;
    let backup = &Client::backup_name(&creation)?;
    let mut volumes = Vec::new();
    let saved = async {
        if request.with_volumes {
            download_volumes(client, name, &creation, file, &mut volumes).await?;
        }
        let download_path =
            source_path.clone().with_optional_query("without-volumes", request.with_volumes.then_some("true"));
        download(client, download_path, backup, file, "").await
    };
    let saved = match Box::pin(saved).await {
        Err(error) => {
            Err(find_server_error(client, &creation).await.map_or(error, |why| anyhow!("cannot export {name}: {why}")))
        }
        saved => saved,
    };
    for (volume, file) in volumes {
        if saved.is_ok() {
            context.report(format!("Exported {volume} to {}", file.display()))?;
        } else if let Err(error) = std::fs::remove_file(&file) {
            context.warn(&format!("cannot remove {} of the incomplete export: {error}", file.display()));
        }
    }
    let deleted = async {
        let deletion = client.delete_backup(source_path, backup).await?;
        context.wait_for(client, &deletion, "Cleaning up").await
    };
    let deleted = deleted.await;
    let saved = saved?;
    deleted.with_context(|| format!("the file is complete, but the server keeps backup {backup} until tomorrow"))?;
    match saved {
        Some(file) => context.report(format!("Exported {name} to {}", file.display())),
        None => Ok(()),
    }
}

/// Returns the server's error for a failed download of a backup or its volumes. `creation` is the operation that
/// created the backup.
async fn find_server_error(client: &Client, creation: &Operation) -> Option<String> {
    let volumes = creation.metadata.as_ref().and_then(|metadata| metadata.get("volumes")?.as_array());
    let is_of_volume = |operation: &Operation| {
        let name = Client::backup_name(operation).unwrap_or_default();
        volumes.is_some_and(|all| all.iter().any(|volume| volume["id"] == name))
    };
    // An earlier backup may have had the same name.
    let time = |operation: &Operation| OffsetDateTime::parse(&operation.created_at, &Rfc3339).ok();
    let is_of_backup =
        |operation: &Operation| operation.resources == creation.resources && time(operation) >= time(creation);
    let mut all = client.operations(false).await.ok()?.into_iter();
    let failed =
        all.find(|found| found.description == EXPORT_DESCRIPTION && (is_of_backup(found) || is_of_volume(found)));
    failed.map(|found| found.err)
}

/// Saves the volumes of an instance's backup in the directory of its `file`. Adds each to `saved` with its file.
async fn download_volumes(
    client: &Client,
    instance: &str,
    creation: &Operation,
    file: Option<&FilePath>,
    saved: &mut Vec<(String, PathBuf)>,
) -> Result<()> {
    let listed = creation.metadata.as_ref().and_then(|metadata| metadata.get("volumes"));
    let listed = listed.context("the server does not support --with-volumes: export each volume separately")?;
    let volumes: Vec<AttachedVolume> = serde_json::from_value(listed.clone())?;
    let directory = file.and_then(|file| file.ancestors().take(2).find(|path| path.is_dir()));
    let own_file = file.filter(|file| !file.is_dir()).unwrap_or(FilePath::new(instance));
    // Other members may have volumes of the same names.
    let location = client.instance_full(instance).await?.instance.location;
    let client = client.with_target(Some(location.as_str()).filter(|member| *member != "none"));
    for volume in volumes {
        let prefix = volume_prefix(own_file, &volume);
        let AttachedVolume { id, pool, name, .. } = volume;
        let source_path = Path::of("storage-pools").segment(&pool).segment("volumes").segment("custom").segment(&name);
        let file = download(&client, source_path, &id, directory, &prefix).await?;
        saved.extend(file.map(|file| (format!("{pool}/{name}"), file)));
    }
    Ok(())
}

/// Returns the prefix of a volume's file name, which is derived from the file name of its instance.
pub(super) fn volume_prefix(instance: &FilePath, volume: &AttachedVolume) -> String {
    let name = instance.file_name().unwrap_or_default().to_string_lossy();
    let stem = name.split(".tar").next().unwrap_or_default();
    let device = volume.devices.first().unwrap_or(&volume.pool);
    // No two devices may have the same prefix, and no prefix may begin with another one.
    format!("{stem}.{}.", device.replace('%', "%25").replace('.', "%2E").replace('/', "%2F"))
}

/// Downloads a backup. Returns the path of the file, or `None` for standard output. `prefix` precedes the file name
/// that the server proposes.
async fn download(
    client: &Client,
    source_path: Path,
    backup: &str,
    file: Option<&FilePath>,
    prefix: &str,
) -> Result<Option<PathBuf>> {
    let choose_file = |proposed: &str| match file {
        Some(directory) if directory.is_dir() => directory.join(format!("{prefix}{proposed}")),
        Some(file) => file.to_owned(),
        None => format!("{prefix}{proposed}").into(),
    };
    let (bar, on_progress) = progress::transfer_bar("Exporting");
    let save = async {
        if file == Some(FilePath::new(STDIO)) {
            client.stream_backup(source_path, backup, tokio::io::stdout(), on_progress).await.map(|()| None)
        } else {
            client.download_backup(source_path, backup, choose_file, on_progress).await.map(Some)
        }
    };
    // Dropping the download removes its partial file.
    let saved = tokio::select! {
        saved = Box::pin(save) => saved.map_err(anyhow::Error::from),
        ended = terminal::termination_signal() => ended.and_then(|()| bail!("interrupted: nothing was exported")),
    };
    bar.finish_and_clear();
    saved
}
