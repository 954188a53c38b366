//! `basalt storage volume file`: the commands of `basalt file` for volumes, with the pool before `VOLUME/PATH`.

use anyhow::{Context as _, Result};
use basalt_client::Client;
use clap::Subcommand;

use super::MemberArgs;
use crate::cmd::file::{self, AttributeArgs, CreateArgs, DereferenceArgs, DirectoryArgs, RemotePath, SnapshotArgs};
use crate::context::Context;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Copy files into a volume; `-` is standard input
    Push {
        /// Local files to copy, the pool, and the target (VOLUME/PATH)
        #[arg(value_name = "FILE", required = true, num_args = 3..)]
        paths: Vec<String>,
        #[command(flatten)]
        directories: DirectoryArgs,
        #[command(flatten)]
        attributes: AttributeArgs,
        #[command(flatten)]
        location: MemberArgs,
    },
    /// Copy files out of volumes; the target `-` is standard output
    Pull {
        pool: String,
        /// Files to copy (VOLUME/PATH), and the local target
        #[arg(value_name = "FILE", required = true, num_args = 2..)]
        paths: Vec<String>,
        #[command(flatten)]
        directories: DirectoryArgs,
        #[command(flatten)]
        dereference: DereferenceArgs,
        #[command(flatten)]
        snapshot: SnapshotArgs,
        #[command(flatten)]
        location: MemberArgs,
    },
    /// Edit a file in a volume, or replace its contents with standard input
    Edit {
        pool: String,
        #[arg(value_name = "VOLUME/PATH")]
        file: String,
        #[command(flatten)]
        location: MemberArgs,
    },
    /// Delete files and empty directories
    #[command(visible_alias = "rm")]
    Delete {
        pool: String,
        #[arg(value_name = "VOLUME/PATH", required = true)]
        files: Vec<String>,
        #[command(flatten)]
        location: MemberArgs,
    },
    /// Create an empty file, a directory or a symbolic link
    Create {
        pool: String,
        #[arg(value_name = "VOLUME/PATH")]
        file: String,
        #[command(flatten)]
        options: CreateArgs,
        #[command(flatten)]
        location: MemberArgs,
    },
    /// List a directory in a volume
    #[command(visible_alias = "ls")]
    List {
        pool: String,
        #[arg(value_name = "VOLUME[/PATH]")]
        directory: String,
        #[command(flatten)]
        snapshot: SnapshotArgs,
        #[command(flatten)]
        location: MemberArgs,
    },
}

pub(super) async fn run(context: &Context, client: &Client, command: Command) -> Result<()> {
    let (location, command) = match command {
        Command::Push { mut paths, directories, attributes, location } => {
            let (target, pool) = paths.pop().zip(paths.pop()).context("the pool and the target are missing")?;
            let client = location.client_for_member(client);
            let target = RemotePath::in_pool(&pool, &target);
            return Box::pin(file::push(context, &client, &paths, target, directories, attributes)).await;
        }
        Command::Pull { pool, mut paths, directories, dereference, snapshot, location } => {
            let target = paths.pop().unwrap_or_default();
            let sources = paths.iter().map(|path| snapshot.apply_to(RemotePath::in_pool(&pool, path))).collect();
            let client = location.client_for_member(client);
            return Box::pin(file::pull(context, &client, sources, &target, directories, dereference.into())).await;
        }
        Command::Edit { pool, file, location } => {
            (location, file::Command::Edit { file: RemotePath::in_pool(&pool, &file) })
        }
        Command::Delete { pool, files, location } => {
            let files = files.iter().map(|file| RemotePath::in_pool(&pool, file)).collect();
            (location, file::Command::Delete { files })
        }
        Command::Create { pool, file, options, location } => {
            (location, file::Command::Create { file: RemotePath::in_pool(&pool, &file), options })
        }
        Command::List { pool, directory, snapshot, location } => {
            (location, file::Command::List { directory: RemotePath::in_pool(&pool, &directory), snapshot })
        }
    };
    file::run(context, &location.client_for_member(client), command).await
}

impl MemberArgs {
    /// Returns a client that addresses the member named by `--target`, which has the volume.
    fn client_for_member(&self, client: &Client) -> Client {
        client.with_target(self.target.as_deref())
    }
}
