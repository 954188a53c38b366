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

// The options for the format of the backup file. This is not a doc comment, because clap would show it in place of the
// description of the command.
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
    /// Returns the request for a backup in this format, with all snapshots.
    pub(crate) fn into_backup_request(self) -> Post {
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
        ..args.format.into_backup_request()
    };
    let source_path = Path::of_collection("instances").segment(&args.instance);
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
    let operation = client.create_backup(source_path.clone(), &request).await.with_context(|| name.to_owned())?;
    let backup_operation = context.wait_for(client, &operation, &format!("Backing up {name}")).await?;
    let backup_name = &Client::backup_name(&backup_operation)?;
    let mut volume_files = Vec::new();
    let download_all = async {
        if request.with_volumes {
            download_volumes(client, name, &backup_operation, file, &mut volume_files).await?;
        }
        // With `with_volumes`, the volumes are already in their own files, so the instance's file must omit them.
        let download_path =
            source_path.clone().with_optional_query("without-volumes", request.with_volumes.then_some("true"));
        let no_prefix = "";
        download(client, download_path, backup_name, file, no_prefix).await
    };
    let download_result = match Box::pin(download_all).await {
        Err(error) => Err(find_server_error(client, &backup_operation)
            .await
            .map_or(error, |reason| anyhow!("cannot export {name}: {reason}"))),
        result => result,
    };
    for (volume, file) in volume_files {
        if download_result.is_ok() {
            context.report_success(format!("Exported {volume} to {}", file.display()))?;
        } else if let Err(error) = std::fs::remove_file(&file) {
            context.queue_warning(&format!("cannot remove {} of the incomplete export: {error}", file.display()));
        }
    }
    let delete_backup = async {
        let deletion = client.delete_backup(source_path, backup_name).await?;
        context.wait_for(client, &deletion, "Cleaning up").await
    };
    let delete_result = delete_backup.await;
    let saved_file = download_result?;
    delete_result
        .with_context(|| format!("the file is complete, but the server keeps backup {backup_name} until tomorrow"))?;
    match saved_file {
        Some(file) => context.report_success(format!("Exported {name} to {}", file.display())),
        None => Ok(()),
    }
}

/// Returns the server's error for a failed download of a backup or its volumes. The server records such an error as a
/// failed operation with the description `EXPORT_DESCRIPTION`. `backup_operation` is the operation that created the
/// backup.
async fn find_server_error(client: &Client, backup_operation: &Operation) -> Option<String> {
    let volumes = backup_operation.metadata.as_ref().and_then(|metadata| metadata.get("volumes")?.as_array());
    let is_volume_export = |operation: &Operation| {
        let name = Client::backup_name(operation).unwrap_or_default();
        volumes.is_some_and(|entries| entries.iter().any(|volume| volume["id"] == name))
    };
    // Ignore operations from before this backup, because an earlier backup may have had the same name.
    let creation_time = |operation: &Operation| OffsetDateTime::parse(&operation.created_at, &Rfc3339).ok();
    let is_backup_export = |operation: &Operation| {
        operation.resources == backup_operation.resources && creation_time(operation) >= creation_time(backup_operation)
    };
    let all_projects = false;
    let mut operations = client.operations(all_projects).await.ok()?.into_iter();
    let failed_export = operations.find(|candidate| {
        candidate.description == EXPORT_DESCRIPTION && (is_backup_export(candidate) || is_volume_export(candidate))
    });
    failed_export.map(|candidate| candidate.err)
}

/// Saves the volumes of an instance's backup in the directory of `file`. Appends each volume's `POOL/NAME` and file
/// path to `volume_files`.
async fn download_volumes(
    client: &Client,
    instance: &str,
    backup_operation: &Operation,
    file: Option<&FilePath>,
    volume_files: &mut Vec<(String, PathBuf)>,
) -> Result<()> {
    let volumes_json = backup_operation.metadata.as_ref().and_then(|metadata| metadata.get("volumes"));
    let volumes_json =
        volumes_json.context("the server does not support --with-volumes: export each volume separately")?;
    let volumes: Vec<AttachedVolume> = serde_json::from_value(volumes_json.clone())?;
    // The directory is `file` itself if that is a directory, and otherwise its parent.
    let directory = file.and_then(|file| file.ancestors().take(2).find(|path| path.is_dir()));
    let instance_file = file.filter(|file| !file.is_dir()).unwrap_or(FilePath::new(instance));
    // Ask the instance's member, because other members may have volumes of the same names. A server that is not
    // clustered reports the location `none`.
    let location = client.instance_full(instance).await?.instance.location;
    let client = client.with_target(Some(location.as_str()).filter(|member| *member != "none"));
    for volume in volumes {
        let prefix = volume_prefix(instance_file, &volume);
        let AttachedVolume { id, pool, name, .. } = volume;
        let source_path =
            Path::of_collection("storage-pools").segment(&pool).segment("volumes").segment("custom").segment(&name);
        let file = download(&client, source_path, &id, directory, &prefix).await?;
        volume_files.extend(file.map(|file| (format!("{pool}/{name}"), file)));
    }
    Ok(())
}

/// Returns the prefix of a volume's file name, which is derived from the file name of its instance.
pub(super) fn volume_prefix(instance_file: &FilePath, volume: &AttachedVolume) -> String {
    let name = instance_file.file_name().unwrap_or_default().to_string_lossy();
    let stem = name.split(".tar").next().unwrap_or_default();
    let device = volume.devices.first().unwrap_or(&volume.pool);
    // The device name is percent-encoded, so that no two devices have the same prefix, and no prefix begins with
    // another one.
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
    let choose_file = |proposed_name: &str| match file {
        Some(directory) if directory.is_dir() => directory.join(format!("{prefix}{proposed_name}")),
        Some(file) => file.to_owned(),
        None => format!("{prefix}{proposed_name}").into(),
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
    let save_result = tokio::select! {
        save_result = Box::pin(save) => save_result.map_err(anyhow::Error::from),
        signal_result = terminal::termination_signal() => signal_result.and_then(|()| bail!("interrupted: nothing was exported")),
    };
    bar.finish_and_clear();
    save_result
}
