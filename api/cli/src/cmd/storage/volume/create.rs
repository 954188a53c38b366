//! `basalt storage volume create` and `basalt storage volume import`.

use std::path::PathBuf;

use anyhow::{Context as _, Result};
use basalt_client::{Client, Path};
use basalt_types::volume::{Post, Source, Volume};
use clap::{Args, ValueEnum};

use super::CUSTOM_VOLUME_TYPE;
use crate::cmd::import::upload;
use crate::context::Context;
use crate::{edit, pairs, progress};

#[derive(Debug, Args)]
pub(crate) struct Create {
    pool: String,
    name: String,
    #[arg(value_name = "KEY=VALUE")]
    pairs: Vec<String>,
    /// Content type [default: filesystem]
    #[arg(long = "type", value_name = "TYPE")]
    content: Option<Content>,
    /// Description of the volume
    #[arg(long)]
    description: Option<String>,
    /// Target member [default: the member handling the request]
    #[arg(long, value_name = "MEMBER")]
    target: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Content {
    /// File system, for containers and virtual machines
    Filesystem,
    /// Block device, for virtual machines
    Block,
}

#[derive(Debug, Args)]
pub(crate) struct Import {
    pool: String,
    /// Basalt, LXD or Incus backup file (`-` for standard input), or an ISO image with the content of a CD or DVD
    #[arg(value_name = "FILE")]
    from: PathBuf,
    /// Name of the new volume [default: the original name; for ISO images, the file name without extension]
    #[arg(value_name = "NAME")]
    new_name: Option<String>,
    /// File type [default: iso if the file name ends in .iso, otherwise backup]
    #[arg(long = "type", value_name = "TYPE", value_enum)]
    format: Option<Format>,
    /// Target member [default: the member handling the request]
    #[arg(long, value_name = "MEMBER")]
    target: Option<String>,
}

/// The types of file from which a volume can be imported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Format {
    Backup,
    Iso,
}

pub(super) async fn create(context: &Context, client: &Client, args: Create) -> Result<()> {
    let pairs = pairs::parse(&args.pairs)?;
    // The request may also be given on standard input. `Volume::default()` tells the parser which further fields to
    // accept and ignore: those that `show` prints.
    let stdin_fields: Post = edit::read_optional_object(&Volume::default())?;
    let content_type = match args.content {
        Some(Content::Filesystem) => "filesystem".to_owned(),
        Some(Content::Block) => "block".to_owned(),
        None => stdin_fields.content_type,
    };
    let mut request = Post {
        name: args.name,
        kind: CUSTOM_VOLUME_TYPE.to_owned(),
        content_type,
        description: args.description.unwrap_or(stdin_fields.description),
        config: stdin_fields.config,
        source: Source::default(),
    };
    request.config.extend(pairs);
    client.with_target(args.target.as_deref()).create_volume(&args.pool, &request).await?;
    context.report_success(format!("Created storage volume {}", request.name))
}

pub(super) async fn import(context: &Context, client: &Client, args: Import) -> Result<()> {
    let Import { pool, from: file, new_name, format, target } = args;
    let client = client.with_target(target.as_deref());
    let is_iso = file.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("iso"));
    if format.unwrap_or(if is_iso { Format::Iso } else { Format::Backup }) == Format::Backup {
        // The API path already names the pool.
        let pool_header = None;
        let name = upload(context, &client, Path::volumes(&pool), &file, new_name.as_deref(), pool_header).await?;
        return context.report_success(format!("Created storage volume {name}"));
    }
    let name_from_file = || file.file_stem().and_then(|name| name.to_str()).map(str::to_owned);
    let name =
        new_name.or_else(name_from_file).context("cannot derive a volume name from the file name: specify one")?;
    let (bar, on_progress) = progress::transfer_bar("Sending");
    let upload_result = Box::pin(client.upload_iso(&pool, &name, &file, on_progress)).await;
    bar.finish_and_clear();
    context.wait_for(&client, &upload_result?, &format!("Creating {name}")).await?;
    context.report_success(format!("Created storage volume {name}"))
}
