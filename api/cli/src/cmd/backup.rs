//! `basalt backup`: scheduled backups to backup targets. Writing a single backup to a file is the job of another
//! command, `basalt export`. The option `--target` names a member, not a backup target.

mod file;
mod names;
mod target;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow};
use basalt_client::{Client, Error};
use basalt_types::backup_target::{RestorePost, StartBackupPost, StoredBackup, VerifyPost};
use clap::Subcommand;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use self::names::BackupNames;
use crate::context::Context;
use crate::output::{self, Output};
use crate::table::Table;

/// Size of an encryption key in bytes.
const KEY_SIZE: usize = 32;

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
    /// It is created in the current project. Settings that no longer fit, such as an interface whose network is gone, are set aside and
    /// listed. The storage volumes in an instance's backup become new volumes; existing ones are never changed. After the loss
    /// of a whole cluster, create a new one, give it the key, and create the target again: the backups are still there.
    Restore {
        #[arg(value_name = "TARGET")]
        backup_target: String,
        /// Instance or volume (POOL/VOLUME[@MEMBER]) to use its latest backup, or a backup as shown by `list`
        name: String,
        /// [default: the name in `list`]
        new_name: Option<String>,
        /// Restore the instance without its storage volumes
        #[arg(long)]
        instance_only: bool,
        /// Keep writable host paths and existing storage volumes, even if other instances use them
        #[arg(long)]
        share_disks: bool,
        /// Restore only this storage volume from the backup of an instance
        #[arg(long, value_name = "POOL/VOLUME", conflicts_with = "instance_only")]
        volume: Option<String>,
        /// Storage pool [default: the pool of the same name, or the default profile's pool]
        #[arg(short, long, value_name = "POOL")]
        storage: Option<String>,
        /// Target member or @GROUP
        #[arg(long, value_name = "MEMBER")]
        target: Option<String>,
    },
    /// Verify a backup by restoring it to a temporary instance, which is started and then deleted
    ///
    /// The content is compared with what was saved. The instance gets copies of its volumes, but no network or other disks. If
    /// anything fails, a warning says so until a later trial succeeds; the metric basalt_backup_verified has the result, too.
    /// Without a name, an instance or volume is picked at random. The key verify.schedule of a target verifies all regularly.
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
            context.report_success(format!("Created {}: copy it to all members, and to a safe place", path.display()))
        }
        Command::Run { backup_target, names, target } => {
            let client = context.client()?.with_target(target.as_deref());
            for name in names {
                let operation = client.back_up(&backup_target, &parse_backup_source(&name)).await?;
                context.wait_for(&client, &operation, "Backing up").await?;
                context.report_success(format!("Backed up {name}"))?;
                // Print the warnings after each backup, because they do not name their instance.
                context.print_warnings();
            }
            Ok(())
        }
        Command::List { backup_target, name, output } => list(&context.client()?, &backup_target, name, output).await,
        Command::Restore { backup_target, name, new_name, instance_only, share_disks, volume, storage, target } => {
            let client = context.client()?.with_target(target.as_deref());
            let stored_backups = client.stored_backups(&backup_target).await?;
            let names = BackupNames::new(&stored_backups);
            let chosen_backup = names.find_newest(&name, client.project())?;
            if chosen_backup.project != client.project() {
                let from_project = &chosen_backup.project;
                let to_project = client.project();
                output::eprint_line(format!(
                    "Warning: restoring a backup of project {from_project} into project {to_project}; --project selects another"
                ));
            }
            let request = RestorePost {
                instance_only,
                share_disks,
                name: new_name.unwrap_or_default(),
                pool: storage.unwrap_or_default(),
            };
            let (id, old_name) = select_backup(chosen_backup, volume.as_deref())?;
            let operation = client.restore_stored_backup(&backup_target, id, &request).await?;
            context
                .wait_for(&client, &operation, "Restoring")
                .await
                .map_err(|error| explain_lost_contact(error, &operation.location))?;
            let created_name = super::import::created_name(&operation).unwrap_or_else(|| old_name.to_owned());
            context.report_success(format!("Created {created_name} from {}", names.label(chosen_backup)))
        }
        Command::Verify { backup_target, name, storage, target } => {
            let client = context.client()?.with_target(target.as_deref());
            let mut request = VerifyPost { backup: String::new(), pool: storage.unwrap_or_default() };
            if let Some(name) = name {
                let stored_backups = client.stored_backups(&backup_target).await?;
                request.backup = BackupNames::new(&stored_backups).find_newest(&name, client.project())?.id.clone();
            }
            let operation = client.verify_stored_backup(&backup_target, &request).await?;
            let final_operation = context.wait_for(&client, &operation, "Verifying").await?;
            let id = final_operation.metadata.as_ref().and_then(|metadata| metadata.get("backup")?.as_str());
            let stored_backups = client.stored_backups(&backup_target).await.unwrap_or_default();
            let Some(verified_backup) = stored_backups.iter().find(|backup| Some(backup.id.as_str()) == id) else {
                return context.report_success("The backup can be restored");
            };
            let volumes_prefix = if verified_backup.volumes.is_empty() { "" } else { ", with " };
            context.report_success(format!(
                "Backup {} can be restored{volumes_prefix}{}",
                BackupNames::new(&stored_backups).label(verified_backup),
                volume_names(verified_backup)
            ))
        }
        Command::Delete { backup_target, backups } => {
            let client = context.client()?;
            let stored_backups = client.stored_backups(&backup_target).await?;
            let names = BackupNames::new(&stored_backups);
            for name in backups {
                let chosen_backup = names.find_exact(&name, client.project())?;
                client.delete_stored_backup(&backup_target, &chosen_backup.id).await?;
                context.report_success(format!("Deleted backup {name}"))?;
            }
            Ok(())
        }
    }
}

/// Explains the error of a restore whose `member` has stopped answering.
fn explain_lost_contact(error: anyhow::Error, member: &str) -> anyhow::Error {
    let is_contact_lost = matches!(
        error.downcast_ref::<Error>(),
        Some(Error::OperationLost | Error::Connect { .. } | Error::Transport { .. } | Error::Api { code: 503, .. })
    );
    if !is_contact_lost {
        return error;
    }
    anyhow!(
        "lost contact with member {member} during the restore ({error}). If its agent has stopped, nothing was created: it \
         deletes what is incomplete when it starts. Check `basalt list`, and try again"
    )
}

/// Returns the id and the name of a backup, or of one of the volumes in it.
fn select_backup<'a>(backup: &'a StoredBackup, volume: Option<&str>) -> Result<(&'a String, &'a String)> {
    let Some(volume_name) = volume else { return Ok((&backup.id, &backup.name)) };
    let stored_volume = backup.volumes.iter().find(|volume| format!("{}/{}", volume.pool, volume.name) == volume_name);
    let stored_volume =
        stored_volume.with_context(|| format!("the backup has no volume {volume_name}: see `basalt backup list`"))?;
    Ok((&stored_volume.id, &stored_volume.name))
}

fn volume_names(backup: &StoredBackup) -> String {
    let names: Vec<String> = backup.volumes.iter().map(|volume| format!("{}/{}", volume.pool, volume.name)).collect();
    names.join(" ")
}

/// Formats the time elapsed since an RFC 3339 timestamp: in minutes below two hours, in hours below two days, and
/// otherwise in days.
fn age_text(timestamp: &str, now: OffsetDateTime) -> String {
    match OffsetDateTime::parse(timestamp, &Rfc3339).map(|time| (now - time).whole_minutes().max(0)) {
        Ok(minutes @ ..120) => format!("{minutes}m ago"),
        Ok(minutes @ 120..2880) => format!("{}h ago", minutes / 60),
        Ok(minutes) => format!("{}d ago", minutes / 1440),
        Err(_) => "never".into(),
    }
}

/// Writes a new random key. Never replaces a file, which might be the only copy of another key.
fn create_key(file: &Path) -> Result<()> {
    let mut key = [0u8; KEY_SIZE];
    File::open("/dev/urandom")?.read_exact(&mut key)?;
    let hex_digits: String = key.iter().map(|byte| format!("{byte:02x}")).collect();
    if let Some(directory) = file.parent() {
        std::fs::create_dir_all(directory)?;
    }
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(file)?;
    writeln!(file, "{hex_digits}")?;
    Ok(file.sync_all()?)
}

/// Parses `INSTANCE` or `POOL/VOLUME`. Instance names cannot contain a slash.
fn parse_backup_source(name: &str) -> StartBackupPost {
    match name.split_once('/') {
        Some((pool, volume)) => StartBackupPost { name: volume.to_owned(), pool: pool.to_owned() },
        None => StartBackupPost { name: name.to_owned(), pool: String::new() },
    }
}

async fn list(client: &Client, target: &str, name: Option<String>, output: Output) -> Result<()> {
    let all_backups = client.stored_backups(target).await?;
    let names = BackupNames::new(&all_backups);
    let mut stored_backups = all_backups.clone();
    stored_backups.retain(|backup| name.as_ref().is_none_or(|name| names::is_backup_of(backup, name)));
    output.print_list(&stored_backups, || {
        // Scripts read CSV by column position, so the CSV output must stay stable: it has only the first six columns,
        // and never shows the value DAMAGED.
        let is_csv = matches!(output.format, output::Format::Csv | output::Format::HeadedCsv);
        let headings =
            ["BACKUP", "PROJECT", "TYPE", "CREATED AT", "SIZE", "CONTENT", "VOLUMES", "LAST GOOD", "VERIFIED"];
        let mut table = Table::new(headings.into_iter().take(if is_csv { 6 } else { headings.len() }));
        // A series is the backups of one instance or volume. The list is oldest first, so the maps keep the newest of
        // each series.
        let newest_ids: BTreeMap<_, _> = stored_backups.iter().map(|backup| (&backup.series, &backup.id)).collect();
        let undamaged_backups = stored_backups.iter().filter(|backup| !backup.damaged);
        let last_good_times: BTreeMap<_, _> =
            undamaged_backups.map(|backup| (&backup.series, backup.created_at.as_str())).collect();
        for backup in &stored_backups {
            let content = if backup.incremental { "CHANGES" } else { "WHOLE" };
            let content = String::from(if backup.damaged && !is_csv { "DAMAGED" } else { content });
            let is_newest = newest_ids.get(&backup.series) == Some(&&backup.id);
            let [last_good_age, verification_age] =
                [last_good_times.get(&backup.series).copied().unwrap_or_default(), backup.verified_at.as_str()]
                    .map(|time| if is_newest { age_text(time, OffsetDateTime::now_utc()) } else { String::new() });
            let created_at = output::format_date_time(&backup.created_at);
            let size = output::format_bytes(backup.size);
            let kind = backup.kind.to_uppercase();
            table.add_row([
                &names.label(backup),
                &backup.project,
                &kind,
                &created_at,
                &size,
                &content,
                &volume_names(backup),
                &last_good_age,
                &verification_age,
            ]);
        }
        table
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupted_restore_names_its_member_and_the_next_step() {
        let text = explain_lost_contact(Error::OperationLost.into(), "node2").to_string();
        for part in ["member node2", "nothing was created", "try again"] {
            assert!(text.contains(part), "{text}");
        }
        let refused = Error::Api { code: 409, text: "it exists".into(), cause: None };
        assert_eq!(explain_lost_contact(refused.into(), "node2").to_string(), "it exists");
    }

    #[test]
    fn a_key_is_never_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("keys/nas.key");
        create_key(&file).unwrap();
        let first = std::fs::read_to_string(&file).unwrap();
        assert_eq!(first.trim().len(), 2 * KEY_SIZE);
        assert!(create_key(&file).is_err());
        assert_eq!(std::fs::read_to_string(&file).unwrap(), first);
    }
}
