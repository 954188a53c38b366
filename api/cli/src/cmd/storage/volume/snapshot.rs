//! `basalt storage volume snapshot`.

use anyhow::{Context as _, Result, bail};
use basalt_client::{Client, Method, Path};
use basalt_types::ZERO_TIME;
use basalt_types::operation::Operation;
use basalt_types::volume::{Snapshot, SnapshotPost};
use clap::Subcommand;
use serde::{Deserialize, Serialize};

use super::{Custom, VolumeArgs};
use crate::cmd::object;
use crate::cmd::snapshot::collection::Snapshots;
use crate::context::Context;
use crate::output::{self, Output};
use crate::table::{Column, Table, chosen};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Take a snapshot of a volume, even while it is in use
    Create {
        #[command(flatten)]
        of: Custom,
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
        of: Custom,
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
        of: Custom,
        name: String,
        new_name: String,
    },
    /// Restore an unused volume to the content of a snapshot; current data is lost, all snapshots are kept
    Restore {
        #[command(flatten)]
        of: Custom,
        name: String,
    },
    /// Delete snapshots
    #[command(visible_alias = "rm")]
    Delete {
        #[command(flatten)]
        of: Custom,
        #[arg(required = true)]
        names: Vec<String>,
    },
}

const COLUMNS: &[Column<Snapshot>] = &[
    ('n', "NAME", |s| short_name(&s.name).to_owned()),
    ('T', "TAKEN AT", |s| output::time(&s.created_at)),
    ('E', "EXPIRES AT", |s| s.expires_at.as_deref().map_or_else(String::new, output::time)),
    ('d', "DESCRIPTION", |s| s.description.clone()),
];

/// Removes the `VOLUME/` prefix from the name of a snapshot.
fn short_name(name: &str) -> &str {
    name.rsplit('/').next().unwrap_or_default()
}

impl Custom {
    fn snapshots(&self) -> Path {
        self.path().segment("snapshots")
    }
}

pub(super) async fn run(context: &Context, client: &Client, command: Command) -> Result<()> {
    match command {
        Command::Create { of, name, description, expires, no_expiry, reuse } => {
            let expires_at = if no_expiry { Some(ZERO_TIME.to_owned()) } else { expires };
            let take_named = async |name: &str| {
                let wanted = SnapshotPost {
                    name: name.to_owned(),
                    description: description.clone(),
                    expires_at: expires_at.clone(),
                };
                take(context, client, &of, &wanted).await
            };
            snapshots(context, client, &of).create(&name.unwrap_or_default(), reuse, take_named).await
        }
        Command::List { of, columns, output } => {
            let columns = chosen(COLUMNS, &columns, "storage volume snapshot list")?;
            let snapshots: Vec<Snapshot> = client.get(of.snapshots().with("recursion", "1")).await?;
            output.list(&snapshots, || Table::of(&columns, &snapshots))
        }
        Command::Show(chosen) if chosen.is_snapshot() => object::show::<Snapshot>(client, chosen.path()).await,
        Command::Show(_) => bail!("this is a volume: specify a snapshot as VOLUME/SNAPSHOT"),
        Command::Rename { of, name, new_name } => {
            object::rename(client, of.snapshots().segment(&name), &new_name).await
        }
        Command::Restore { of, name } => {
            Box::pin(client.restore_volume(of.path(), &name)).await?;
            context.say(format!("Restored {} from {name}", of.volume))
        }
        Command::Delete { of, names } => {
            for name in names {
                snapshots(context, client, &of).delete(&name).await?;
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

pub(super) fn editable(snapshot: Snapshot) -> Editable {
    Editable { description: snapshot.description, expires_at: snapshot.expires_at.unwrap_or_default() }
}

fn snapshots<'a>(context: &'a Context, client: &'a Client, of: &'a Custom) -> Snapshots<'a> {
    Snapshots { context, client, owner: &of.volume, path: of.snapshots() }
}

/// Takes a snapshot and returns its name.
async fn take(context: &Context, client: &Client, of: &Custom, wanted: &SnapshotPost) -> Result<String> {
    let operation = client.start(Method::POST, of.snapshots(), Some(wanted)).await?;
    let ended = context.follow(client, &operation, &format!("Creating a snapshot of {}", of.volume)).await?;
    name_of(&ended).map(str::to_owned)
}

/// The name that the server has chosen, from the resources of an operation.
fn name_of(ended: &Operation) -> Result<&str> {
    let urls = ended.resources.as_ref().and_then(|resources| resources.get("storage_volume_snapshots"));
    let path = urls.and_then(|urls| urls.first()?.split('?').next());
    path.map(short_name).context("the server did not return the name of the snapshot: list the snapshots")
}
