//! `basalt storage volume snapshot`.

use anyhow::{Context as _, Result, bail};
use basalt_client::{Client, Method, Path};
use basalt_types::ZERO_TIME;
use basalt_types::operation::Operation;
use basalt_types::volume::{Snapshot, SnapshotPost};
use clap::Subcommand;
use serde::{Deserialize, Serialize};

use super::{CustomVolumeArgs, VolumeArgs};
use crate::cmd::object;
use crate::cmd::snapshot::collection::Snapshots;
use crate::context::Context;
use crate::output::{self, Output};
use crate::table::{Column, Table, select_columns};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Take a snapshot of a volume, even while it is in use
    Create {
        #[command(flatten)]
        volume_args: CustomVolumeArgs,
        /// Name of the snapshot [default: from `snapshots.pattern` of the volume]
        name: Option<String>,
        /// Description of the snapshot
        #[arg(long, default_value = "", hide_default_value = true)]
        description: String,
        /// Delete the snapshot automatically at this time (RFC 3339, such as 2030-01-31T00:00:00Z)
        #[arg(long, value_name = "TIME")]
        expires: Option<String>,
        /// Never delete the snapshot automatically, regardless of `snapshots.expiry`
        #[arg(long, conflicts_with = "expires")]
        no_expiry: bool,
        /// Replace an existing snapshot of this name
        #[arg(long, requires = "name")]
        reuse: bool,
    },
    /// List the snapshots of a volume
    #[command(visible_alias = "ls")]
    List {
        #[command(flatten)]
        volume_args: CustomVolumeArgs,
        /// Columns: n name, T taken at, E expires at, d description
        #[arg(short, long, default_value = "nTE")]
        columns: String,
        #[command(flatten)]
        output: Output,
    },
    /// Print a snapshot (VOLUME/SNAPSHOT) as YAML
    Show(VolumeArgs),
    /// Rename a snapshot
    Rename {
        #[command(flatten)]
        volume_args: CustomVolumeArgs,
        name: String,
        new_name: String,
    },
    /// Restore an unused volume to the content of a snapshot; current data is lost, all snapshots are kept
    Restore {
        #[command(flatten)]
        volume_args: CustomVolumeArgs,
        name: String,
    },
    /// Delete snapshots
    #[command(visible_alias = "rm")]
    Delete {
        #[command(flatten)]
        volume_args: CustomVolumeArgs,
        #[arg(required = true)]
        names: Vec<String>,
    },
}

const COLUMNS: &[Column<Snapshot>] = &[
    ('n', "NAME", |s| short_name(&s.name).to_owned()),
    ('T', "TAKEN AT", |s| output::format_date_time(&s.created_at)),
    ('E', "EXPIRES AT", |s| s.expires_at.as_deref().map_or_else(String::new, output::format_date_time)),
    ('d', "DESCRIPTION", |s| s.description.clone()),
];

/// Removes the `VOLUME/` prefix from the name of a snapshot.
fn short_name(name: &str) -> &str {
    name.rsplit('/').next().unwrap_or_default()
}

impl CustomVolumeArgs {
    fn snapshots_path(&self) -> Path {
        self.path().segment("snapshots")
    }
}

pub(super) async fn run(context: &Context, client: &Client, command: Command) -> Result<()> {
    match command {
        Command::Create { volume_args, name, description, expires, no_expiry, reuse } => {
            let expires_at = if no_expiry { Some(ZERO_TIME.to_owned()) } else { expires };
            let take_named_snapshot = async |name: &str| {
                let request = SnapshotPost {
                    name: name.to_owned(),
                    description: description.clone(),
                    expires_at: expires_at.clone(),
                };
                take_snapshot(context, client, &volume_args, &request).await
            };
            snapshots_of(context, client, &volume_args)
                .create(&name.unwrap_or_default(), reuse, take_named_snapshot)
                .await
        }
        Command::List { volume_args, columns, output } => {
            let columns = select_columns(COLUMNS, &columns, "storage volume snapshot list")?;
            let snapshots: Vec<Snapshot> =
                client.get(volume_args.snapshots_path().with_query("recursion", "1")).await?;
            output.print_list(&snapshots, || Table::from_objects(&columns, &snapshots))
        }
        Command::Show(selection) if selection.is_snapshot() => object::show::<Snapshot>(client, selection.path()).await,
        Command::Show(_) => bail!("this is a volume: specify a snapshot as VOLUME/SNAPSHOT"),
        Command::Rename { volume_args, name, new_name } => {
            object::rename(client, volume_args.snapshots_path().segment(&name), &new_name).await
        }
        Command::Restore { volume_args, name } => {
            Box::pin(client.restore_volume(volume_args.path(), &name)).await?;
            context.report_success(format!("Restored {} from {name}", volume_args.volume))
        }
        Command::Delete { volume_args, names } => {
            for name in names {
                snapshots_of(context, client, &volume_args).delete(&name).await?;
            }
            Ok(())
        }
    }
}

/// The part of a snapshot that the user can edit.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Editable {
    description: String,
    expires_at: String,
}

pub(super) fn editable_fields(snapshot: Snapshot) -> Editable {
    Editable { description: snapshot.description, expires_at: snapshot.expires_at.unwrap_or_default() }
}

fn snapshots_of<'a>(context: &'a Context, client: &'a Client, volume_args: &'a CustomVolumeArgs) -> Snapshots<'a> {
    Snapshots { context, client, parent_name: &volume_args.volume, path: volume_args.snapshots_path() }
}

/// Takes a snapshot and returns its name.
async fn take_snapshot(
    context: &Context,
    client: &Client,
    volume_args: &CustomVolumeArgs,
    request: &SnapshotPost,
) -> Result<String> {
    let operation = client.start_operation(Method::POST, volume_args.snapshots_path(), Some(request)).await?;
    let final_operation =
        context.wait_for(client, &operation, &format!("Creating a snapshot of {}", volume_args.volume)).await?;
    created_snapshot_name(&final_operation).map(str::to_owned)
}

/// Returns the name of the new snapshot, which is the end of its URL in the `resources` of the finished operation.
fn created_snapshot_name(operation: &Operation) -> Result<&str> {
    let urls = operation.resources.as_ref().and_then(|resources| resources.get("storage_volume_snapshots"));
    let path = urls.and_then(|urls| urls.first()?.split('?').next());
    path.map(short_name).context("the server did not return the name of the snapshot: list the snapshots")
}
