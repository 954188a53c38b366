//! Moves files to and from LXD and Incus as a backup file. Their migration protocol has no hard links and no ACLs, which
//! would be lost with the original.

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
pub(crate) enum Route {
    /// Both are Basalt, or neither is.
    Direct,
    ToBasalt,
    FromBasalt,
}

impl Route {
    pub(crate) async fn between(from: &Client, to: &Client) -> Result<Route> {
        let is_from_basalt = has_extension(from, "backup_import_volumes").await?;
        let is_to_basalt = has_extension(to, "backup_import_volumes").await?;
        if is_from_basalt == is_to_basalt {
            return Ok(Route::Direct);
        }
        if is_from_basalt {
            return Ok(Route::FromBasalt);
        }
        if !has_extension(to, "backup_import_move").await? {
            bail!("the target cannot check that a move is complete: upgrade it, or copy and then delete the original");
        }
        Ok(Route::ToBasalt)
    }
}

async fn has_extension(client: &Client, extension: &str) -> Result<bool> {
    Ok(client.at(None).server().await?.value.api_extensions.iter().any(|name| name == extension))
}

/// The transfer of an instance or volume to another server.
pub(crate) struct FileTransfer<'a> {
    pub(crate) from: &'a Client,
    pub(crate) source: Path,
    pub(crate) to: &'a Client,
    pub(crate) collection: Path,
    pub(crate) name: &'a str,
    /// The target pool of an instance. For a volume, the pool is part of `collection`.
    pub(crate) pool: Option<&'a str>,
    pub(crate) without_snapshots: bool,
}

impl FileTransfer<'_> {
    /// Exports the source and imports it at the same time. The file is not stored on this host.
    pub(crate) async fn run(self, context: &Context) -> Result<()> {
        let FileTransfer { from, source, to, collection, name, pool, without_snapshots } = self;
        let wanted = Post {
            instance_only: without_snapshots,
            without_volumes: true,
            compression_algorithm: "gzip".to_owned(),
            expires_at: Some(export::expiry()?),
            ..Post::default()
        };
        let started = from.create_backup(source.clone(), &wanted).await?;
        let creation = context.follow(from, &started, &format!("Backing up {name}")).await?;
        let backup = Client::backup_name(&creation)?;
        let (writer, reader) = tokio::io::duplex(BUFFER_SIZE);
        let (bar, on_progress) = progress::transfer("Moving");
        let download = Box::pin(from.stream_backup(source.clone(), &backup, writer, on_progress));
        let file = Source::Reader(Box::new(reader));
        let upload = Box::pin(to.upload_backup(collection, file, Some(name), pool, Box::new(|_, _| ())));
        let (downloaded, uploaded) = tokio::join!(download, upload);
        bar.finish_and_clear();
        let imported = match (downloaded, uploaded) {
            (Ok(()), Ok(operation)) => context.follow(to, &operation, "Importing").await.map(drop),
            // The download cannot write once the upload is refused.
            (Ok(()) | Err(Error::Io { .. }), Err(error)) => Err(error.into()),
            (Err(Error::Io { .. }), Ok(operation)) if operation.is_final() && !operation.succeeded() => {
                Err(Error::Operation(Box::new(operation)).into())
            }
            (Err(error), _) => Err(error.into()),
        };
        let deleted = async { from.wait(&from.delete_backup(source, &backup).await?).await };
        let deleted = deleted.await;
        imported?;
        deleted.map(drop).with_context(|| format!("{name} is complete, but the original and its backup still exist"))
    }
}
