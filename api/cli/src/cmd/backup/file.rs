//! `basalt backup file`: lists and downloads single files of a backup.

use anyhow::Result;
use basalt_client::{Client, Tree};
use clap::{Args, Subcommand};

use super::names::BackupNames;
use crate::cmd::file::{self, DereferenceArgs, DirectoryArgs, RemotePath};
use crate::context::Context;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List a directory in a backup
    #[command(visible_alias = "ls")]
    List {
        #[command(flatten)]
        backup: BackupArgs,
        /// Directory in the container or volume
        #[arg(value_name = "PATH", default_value = "/")]
        directory: String,
    },
    /// Copy files out of a backup; the destination `-` is standard output
    Pull {
        #[command(flatten)]
        backup: BackupArgs,
        /// Paths in the container or volume, and the local destination
        #[arg(value_name = "FILE", required = true, num_args = 2..)]
        paths: Vec<String>,
        #[command(flatten)]
        directories: DirectoryArgs,
        #[command(flatten)]
        dereference: DereferenceArgs,
    },
}

#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    #[arg(value_name = "TARGET")]
    backup_target: String,
    /// Instance or volume (POOL/VOLUME) to use its latest backup, or a backup as shown by `backup list`
    name: String,
}

impl BackupArgs {
    /// Resolves the name to a backup, and returns that backup's file tree.
    async fn find_tree(self, client: &Client) -> Result<Tree> {
        let stored_backups = client.stored_backups(&self.backup_target).await?;
        let id = BackupNames::new(&stored_backups).find_newest(&self.name, client.project())?.id.clone();
        Ok(Tree::Backup { target: self.backup_target, id })
    }
}

pub(super) async fn run(context: &Context, command: Command) -> Result<()> {
    let client = context.client()?;
    let make_remote_path = |tree, path: &str| RemotePath { tree, path: format!("/{}", path.trim_start_matches('/')) };
    match command {
        Command::List { backup, directory } => {
            file::list(&client, make_remote_path(backup.find_tree(&client).await?, &directory)).await
        }
        Command::Pull { backup, mut paths, directories, dereference } => {
            let tree = backup.find_tree(&client).await?;
            let destination = paths.pop().unwrap_or_default();
            let sources = paths.iter().map(|path| make_remote_path(tree.clone(), path)).collect();
            Box::pin(file::pull(context, &client, sources, &destination, directories, dereference.into())).await
        }
    }
}
