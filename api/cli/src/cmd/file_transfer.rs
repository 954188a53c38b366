//! Moves an instance or volume between Basalt and LXD or Incus as a backup file. The migration protocol of LXD and
//! Incus transfers neither hard links nor ACLs, so a move by that protocol would lose them.

use anyhow::{Context as _, Result, bail};
use basalt_client::{Client, Error, Path, Source};
use basalt_types::backup::Post;

use crate::cmd::export;
use crate::context::Context;
use crate::progress;

/// Size of the pipe between the download and the upload, in bytes.
const BUFFER_SIZE: usize = 1 << 20;

/// Which end of a move is a Basalt server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MoveDirection {
    /// Both servers are Basalt, or neither is, so the migration protocol is used.
    SameProtocol,
    ToBasalt,
    FromBasalt,
}

impl MoveDirection {
    pub(crate) async fn detect(from: &Client, to: &Client) -> Result<MoveDirection> {
        // Only Basalt has this API extension.
        let is_from_basalt = has_extension(from, "backup_import_volumes").await?;
        let is_to_basalt = has_extension(to, "backup_import_volumes").await?;
        if is_from_basalt == is_to_basalt {
            return Ok(MoveDirection::SameProtocol);
        }
        if is_from_basalt {
            return Ok(MoveDirection::FromBasalt);
        }
        if !has_extension(to, "backup_import_move").await? {
            bail!("the target cannot check that a move is complete: upgrade it, or copy and then delete the original");
        }
        Ok(MoveDirection::ToBasalt)
    }
}

async fn has_extension(client: &Client, extension: &str) -> Result<bool> {
    Ok(client.with_target(None).server().await?.value.api_extensions.iter().any(|name| name == extension))
}

/// The transfer of an instance or volume to another server.
pub(crate) struct FileTransfer<'a> {
    pub(crate) source_client: &'a Client,
    /// The API path of the instance or volume.
    pub(crate) source_path: Path,
    pub(crate) target_client: &'a Client,
    /// The API path to which the backup file is posted.
    pub(crate) target_collection: Path,
    pub(crate) name: &'a str,
    /// The target pool of an instance. For a volume, the pool is part of `target_collection`.
    pub(crate) pool: Option<&'a str>,
    pub(crate) without_snapshots: bool,
}

impl FileTransfer<'_> {
    /// Exports the source and imports it at the same time. The file is not stored on this host.
    pub(crate) async fn run(self, context: &Context) -> Result<()> {
        let FileTransfer {
            source_client,
            source_path: source,
            target_client,
            target_collection,
            name,
            pool,
            without_snapshots,
        } = self;
        let request = Post {
            instance_only: without_snapshots,
            without_volumes: true,
            compression_algorithm: "gzip".to_owned(),
            expires_at: Some(export::temporary_backup_expiry()?),
            ..Post::default()
        };
        let backup_operation = source_client.create_backup(source.clone(), &request).await?;
        let finished_backup = context.wait_for(source_client, &backup_operation, &format!("Backing up {name}")).await?;
        let backup_name = Client::backup_name(&finished_backup)?;
        let (writer, reader) = tokio::io::duplex(BUFFER_SIZE);
        let (bar, on_progress) = progress::transfer_bar("Moving");
        let download = Box::pin(source_client.stream_backup(source.clone(), &backup_name, writer, on_progress));
        let file = Source::Reader(Box::new(reader));
        // The bar follows the download, so the progress of the upload is ignored.
        let upload =
            Box::pin(target_client.upload_backup(target_collection, file, Some(name), pool, Box::new(|_, _| ())));
        let (download_result, upload_result) = tokio::join!(download, upload);
        bar.finish_and_clear();
        let import_result = match (download_result, upload_result) {
            (Ok(()), Ok(operation)) => context.wait_for(target_client, &operation, "Importing").await.map(drop),
            // Once the upload is refused, the download fails to write to the pipe, so the upload's error is the cause.
            (Ok(()) | Err(Error::Io { .. }), Err(error)) => Err(error.into()),
            (Err(Error::Io { .. }), Ok(operation)) if operation.is_final() && !operation.succeeded() => {
                Err(Error::Operation(Box::new(operation)).into())
            }
            (Err(error), _) => Err(error.into()),
        };
        let delete_result =
            async { source_client.wait(&source_client.delete_backup(source, &backup_name).await?).await }.await;
        import_result?;
        delete_result
            .map(drop)
            .with_context(|| format!("{name} is complete, but the original and its backup still exist"))
    }
}
