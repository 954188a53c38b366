//! `basalt storage volume export`.

use std::path::PathBuf;

use anyhow::Result;
use basalt_client::Client;
use basalt_types::backup::Post;
use clap::Args;

use super::CustomVolumeArgs;
use crate::cmd::export::{FormatArgs, back_up_and_download};
use crate::context::Context;

#[derive(Debug, Args)]
pub(crate) struct Export {
    #[command(flatten)]
    volume_args: CustomVolumeArgs,
    /// Output file or existing directory; `-` is standard output [default: the current directory]
    #[arg(value_name = "FILE")]
    to: Option<PathBuf>,
    /// Exclude snapshots
    #[arg(long)]
    volume_only: bool,
    #[command(flatten)]
    format: FormatArgs,
}

pub(super) async fn export(context: &Context, client: &Client, args: Export) -> Result<()> {
    if args.to.as_ref().and_then(|file| file.extension()).is_some_and(|extension| extension.eq_ignore_ascii_case("iso"))
    {
        context.queue_warning(
            "an export is a backup archive, not an ISO image: only `storage volume import` can use the file",
        );
    }
    let request = Post { volume_only: args.volume_only, ..args.format.into_backup_request() };
    back_up_and_download(
        context,
        client,
        args.volume_args.path(),
        args.volume_args.volume.as_str(),
        args.to.as_deref(),
        request,
    )
    .await
}
