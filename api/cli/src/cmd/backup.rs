//! `basalt backup`: scheduled backups in other places. Files of single backups are made by `basalt export`.

mod file;
mod names;
mod target;

use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use basalt_client::Client;
use basalt_types::backup_target::{RestorePost, RunPost, VerifyPost};
use clap::Subcommand;

use self::names::Names;
use crate::context::Context;
use crate::output::{self, Output};
use crate::table::Table;

/// Bytes of a key.
const KEY: usize = 32;

#[derive(Debug, Subcommand)]
#[allow(rustdoc::broken_intra_doc_links, reason = "the comments are help texts, where brackets mark optional parts")]
pub(crate) enum Command {
    /// Manage backup targets: directories and S3 stores
    #[command(subcommand)]
    Target(target::Command),
    /// List and pull single files of a backup
    #[command(subcommand)]
    File(file::Command),
    /// Create a backup encryption key
    ///
    /// `basaltd` looks for the key of a target in /etc/basalt/backup/TARGET.key, on each member. Keep a copy outside of the
    /// cluster: backups cannot be restored without it.
    Key {
        /// Key file to create
        #[arg(value_name = "FILE")]
        path: PathBuf,
    },
    /// Back up instances or volumes now, outside their schedule
    Run {
        #[arg(value_name = "TARGET")]
        backup_target: String,
        /// Instances by name, volumes as POOL/VOLUME
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        /// Member that has the volume, if the name is ambiguous
        #[arg(long, value_name = "MEMBER")]
        target: Option<String>,
    },
    /// List the backups in a target
    #[command(visible_alias = "ls")]
    List {
        #[arg(value_name = "TARGET")]
        backup_target: String,
        /// Only list backups of this instance or volume (POOL/VOLUME[@MEMBER])
        name: Option<String>,
        #[command(flatten)]
        output: Output,
    },
    /// Create an instance or a volume from a backup
    ///
    /// It is created in the current project. References to objects that this cluster does not have, such as a network, are omitted with a
    /// warning. So are the storage volumes of an instance that gets a new name, or whose original still exists. After the loss
    /// of a whole cluster, create a new one, give it the key, and create the target again: the backups are still there.
    Restore {
        #[arg(value_name = "TARGET")]
        backup_target: String,
        /// Instance or volume (POOL/VOLUME[@MEMBER]) to use its latest backup, or a backup as shown by `list`
        name: String,
        /// [default: the original name]
        new_name: Option<String>,
        /// Storage pool [default: the pool of the same name, or the default profile's pool]
        #[arg(short, long, value_name = "POOL")]
        storage: Option<String>,
        /// Target member or @GROUP
        #[arg(long, value_name = "MEMBER")]
        target: Option<String>,
    },
    /// Verify a backup by restoring it to a temporary instance, which is started and then deleted
    ///
    /// The content is compared with what was saved. The instance gets no network and no other disks, so it is isolated. If
    /// anything fails, a warning says so until a later trial succeeds; the metric basalt_backup_verified has the result, too.
    /// Run this from cron, for example each night: without a name, an instance or volume is picked at random.
    Verify {
        #[arg(value_name = "TARGET")]
        backup_target: String,
        /// Instance or volume (POOL/VOLUME[@MEMBER]) to use its latest backup, or a backup as shown by `list`
        name: Option<String>,
        /// Storage pool [default: the pool of the same name, or the default profile's pool]
        #[arg(short, long, value_name = "POOL")]
        storage: Option<String>,
        /// Member or @GROUP to verify on
        #[arg(long, value_name = "MEMBER")]
        target: Option<String>,
    },
    /// Delete backups before they expire
    ///
    /// A backup cannot be deleted while incremental backups are based on it.
    #[command(visible_alias = "rm")]
    Delete {
        #[arg(value_name = "TARGET")]
        backup_target: String,
        /// Backups as shown by `list`
        #[arg(required = true, value_name = "BACKUP")]
        backups: Vec<String>,
    },
}

pub(crate) async fn run(context: &Context, command: Command) -> Result<()> {
    match command {
        Command::Target(command) => Box::pin(target::run(context, command)).await,
        Command::File(command) => Box::pin(file::run(context, command)).await,
        Command::Key { path } => {
            create_key(&path).with_context(|| format!("cannot create {}", path.display()))?;
            context.say(format!("Created {}: copy it to all members, and to a safe place", path.display()))
        }
        Command::Run { backup_target, names, target } => {
            let client = context.client()?.at(target.as_deref());
            for name in names {
                let begun = client.back_up(&backup_target, &source(&name)).await?;
                context.follow(&client, &begun, "Backing up").await?;
                context.say(format!("Backed up {name}"))?;
            }
            Ok(())
        }
        Command::List { backup_target, name, output } => list(&context.client()?, &backup_target, name, output).await,
        Command::Restore { backup_target, name, new_name, storage, target } => {
            let client = context.client()?.at(target.as_deref());
            let all = client.stored_backups(&backup_target).await?;
            let names = Names::of(&all);
            let found = names.newest(&name, client.project())?;
            let wanted = RestorePost {
                instance_only: false,
                name: new_name.unwrap_or_default(),
                pool: storage.unwrap_or_default(),
            };
            let begun = client.restore_stored(&backup_target, &found.id, &wanted).await?;
            context.follow(&client, &begun, "Restoring").await?;
            let made = if wanted.name.is_empty() { &found.name } else { &wanted.name };
            context.say(format!("Created {made} from {}", names.label(found)))
        }
        Command::Verify { backup_target, name, storage, target } => {
            let client = context.client()?.at(target.as_deref());
            let mut wanted = VerifyPost { backup: String::new(), pool: storage.unwrap_or_default() };
            if let Some(name) = name {
                let all = client.stored_backups(&backup_target).await?;
                wanted.backup = Names::of(&all).newest(&name, client.project())?.id.clone();
            }
            let begun = client.verify_stored(&backup_target, &wanted).await?;
            context.follow(&client, &begun, "Verifying").await?;
            context.say("The backup can be restored")
        }
        Command::Delete { backup_target, backups } => {
            let client = context.client()?;
            let all = client.stored_backups(&backup_target).await?;
            let names = Names::of(&all);
            for name in backups {
                let found = names.exact(&name, client.project())?;
                client.delete_stored(&backup_target, &found.id).await?;
                context.say(format!("Deleted backup {name}"))?;
            }
            Ok(())
        }
    }
}

/// Never replaces a file: that might be the only copy of another key.
fn create_key(file: &Path) -> Result<()> {
    let mut key = [0u8; KEY];
    File::open("/dev/urandom")?.read_exact(&mut key)?;
    let digits: String = key.iter().map(|byte| format!("{byte:02x}")).collect();
    if let Some(directory) = file.parent() {
        std::fs::create_dir_all(directory)?;
    }
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(file)?;
    writeln!(file, "{digits}")?;
    Ok(file.sync_all()?)
}

/// Instance names have no slash.
fn source(name: &str) -> RunPost {
    match name.split_once('/') {
        Some((pool, volume)) => RunPost { name: volume.to_owned(), pool: pool.to_owned() },
        None => RunPost { name: name.to_owned(), pool: String::new() },
    }
}

async fn list(client: &Client, target: &str, name: Option<String>, output: Output) -> Result<()> {
    let stored = client.stored_backups(target).await?;
    let names = Names::of(&stored);
    let mut all = stored.clone();
    all.retain(|backup| name.as_ref().is_none_or(|name| names::is_of(backup, name)));
    output.list(&all, || {
        let mut table = Table::new(["BACKUP", "PROJECT", "TYPE", "CREATED AT", "SIZE", "CONTENT"]);
        for backup in &all {
            let content = String::from(if backup.incremental { "CHANGES" } else { "WHOLE" });
            let (at, size) = (output::time(&backup.created_at), output::bytes(backup.size));
            let kind = backup.kind.to_uppercase();
            table.row([&names.label(backup), &backup.project, &kind, &at, &size, &content]);
        }
        table
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_never_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("keys/nas.key");
        create_key(&file).unwrap();
        let first = std::fs::read_to_string(&file).unwrap();
        assert_eq!(first.trim().len(), 2 * KEY);
        assert!(create_key(&file).is_err());
        assert_eq!(std::fs::read_to_string(&file).unwrap(), first);
    }
}
