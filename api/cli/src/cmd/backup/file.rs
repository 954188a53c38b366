//! `basalt backup file`: single files of a backup.

use anyhow::Result;
use basalt_client::{Client, Tree};
use clap::{Args, Subcommand};

use super::names::Names;
use crate::cmd::file::{self, Dereference, Directories, Place};
use crate::context::Context;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List a directory in a backup
    #[command(visible_alias = "ls")]
    List {
        #[command(flatten)]
        backup: Backup,
        /// Directory in the container or volume
        #[arg(value_name = "PATH", default_value = "/")]
        directory: String,
    },
    /// Copy files out of a backup; the destination `-` is standard output
    Pull {
        #[command(flatten)]
        backup: Backup,
        /// Paths in the container or volume, and the local destination
        #[arg(value_name = "FILE", required = true, num_args = 2..)]
        paths: Vec<String>,
        #[command(flatten)]
        directories: Directories,
        #[command(flatten)]
        dereference: Dereference,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Backup {
    #[arg(value_name = "TARGET")]
    backup_target: String,
    /// Instance or volume (POOL/VOLUME) to use its latest backup, or a backup as shown by `backup list`
    name: String,
}

impl Backup {
    async fn find(self, client: &Client) -> Result<Tree> {
        let all = client.stored_backups(&self.backup_target).await?;
        let id = Names::of(&all).newest(&self.name, client.project())?.id.clone();
        Ok(Tree::Backup { target: self.backup_target, id })
    }
}

pub(super) async fn run(context: &Context, command: Command) -> Result<()> {
    let client = context.client()?;
    let place = |tree, path: &str| Place { tree, path: format!("/{}", path.trim_start_matches('/')) };
    match command {
        Command::List { backup, directory } => {
            file::list(&client, place(backup.find(&client).await?, &directory)).await
        }
        Command::Pull { backup, mut paths, directories, dereference } => {
            let tree = backup.find(&client).await?;
            let target = paths.pop().unwrap_or_default();
            let sources = paths.iter().map(|path| place(tree.clone(), path)).collect();
            Box::pin(file::pull(context, &client, sources, &target, directories, dereference.into())).await
        }
    }
}
