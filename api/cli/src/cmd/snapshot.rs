//! `basalt snapshot`: manages the snapshots of instances.

pub(crate) mod collection;
mod volumes;

use anyhow::{Result, bail};
use basalt_client::{Client, Path};
use basalt_types::ZERO_TIME;
use basalt_types::instance::SnapshotPost;
use clap::Subcommand;

use crate::cmd::snapshot::collection::Snapshots;
use crate::cmd::state;
use crate::context::Context;
use crate::output::{self, Output};
use crate::table::Table;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Take a snapshot of an instance
    Create {
        instance: String,
        /// Name of the snapshot [default: from `snapshots.pattern` of the instance]
        name: Option<String>,
        /// Delete the snapshot automatically at this time (RFC 3339, such as 2030-01-31T00:00:00Z)
        #[arg(long, value_name = "TIME")]
        expires: Option<String>,
        /// Never delete the snapshot automatically, regardless of `snapshots.expiry`
        #[arg(long, conflicts_with = "expires")]
        no_expiry: bool,
        /// Replace an existing snapshot of this name
        #[arg(long, requires = "name")]
        reuse: bool,
        /// Also save the memory of a running VM
        #[arg(long)]
        stateful: bool,
        /// Also take a snapshot of this name of each attached storage volume, at the same moment
        #[arg(long, conflicts_with_all = ["stateful", "reuse"])]
        with_volumes: bool,
    },
    /// List the snapshots of an instance
    #[command(visible_alias = "ls")]
    List {
        instance: String,
        #[command(flatten)]
        output: Output,
    },
    /// Print a snapshot as YAML
    Show { instance: String, name: String },
    /// Rename a snapshot
    Rename { instance: String, name: String, new_name: String },
    /// Restore an instance and its configuration from a snapshot; a running instance is restarted
    Restore {
        instance: String,
        name: String,
        /// Resume a VM from the memory state in the snapshot
        #[arg(long)]
        stateful: bool,
        /// Also restore the storage volumes, from a snapshot that was taken with --with-volumes
        #[arg(long, conflicts_with = "stateful")]
        with_volumes: bool,
    },
    /// Delete snapshots
    #[command(visible_alias = "rm")]
    Delete {
        instance: String,
        #[arg(required = true)]
        names: Vec<String>,
        /// Also delete the snapshots of storage volumes that were taken with them
        #[arg(long)]
        with_volumes: bool,
    },
}

pub(crate) async fn run(context: &Context, command: Command) -> Result<()> {
    let client = context.client()?;
    match command {
        Command::Create { instance, name, expires, no_expiry, reuse, stateful, with_volumes } => {
            // The API uses the zero time for "never".
            let expires_at = if no_expiry { Some(ZERO_TIME.to_owned()) } else { expires };
            let take_with_name = async |name: &str| {
                let request =
                    SnapshotPost { name: name.to_owned(), expires_at: expires_at.clone(), stateful, with_volumes };
                take_snapshot(context, &client, &instance, &request).await
            };
            snapshots_of(context, &client, &instance).create(&name.unwrap_or_default(), reuse, take_with_name).await
        }
        Command::List { instance, output } => list(&client, &instance, output).await,
        Command::Show { instance, name } => {
            output::print(&output::to_yaml(&client.snapshot(&instance, &name).await?.value)?)
        }
        Command::Rename { instance, name, new_name } => Ok(client.rename_snapshot(&instance, &name, &new_name).await?),
        Command::Restore { instance, name, stateful, with_volumes } => {
            let restore_root = restore(context, &client, &instance, &name, stateful);
            volumes::restore(context, &client, &instance, &name, with_volumes, Box::pin(restore_root)).await
        }
        Command::Delete { instance, names, with_volumes } => {
            for name in names {
                if with_volumes {
                    // Delete the volumes' snapshots first: after an interruption, a retry needs the instance's
                    // snapshot to find them.
                    volumes::delete(context, &client, &instance, &name).await?;
                }
                snapshots_of(context, &client, &instance).delete(&name).await?;
            }
            Ok(())
        }
    }
}

fn snapshots_of<'a>(context: &'a Context, client: &'a Client, instance: &'a str) -> Snapshots<'a> {
    Snapshots {
        context,
        client,
        parent_name: instance,
        path: Path::of_collection("instances").segment(instance).segment("snapshots"),
    }
}

/// Takes a snapshot and returns its name.
async fn take_snapshot(context: &Context, client: &Client, instance: &str, request: &SnapshotPost) -> Result<String> {
    let operation =
        client.create_snapshot(instance, request).await.map_err(state::add_name_to_not_found_error(instance))?;
    let final_operation = context.wait_for(client, &operation, &format!("Creating a snapshot of {instance}")).await?;
    match final_operation.resources.as_ref().and_then(|resources| resources.get("instances_snapshots")?.first()) {
        Some(url) => Ok(Path::last_segment_of(url)),
        None => bail!("the server did not return the name of the snapshot: see `basalt snapshot list {instance}`"),
    }
}

async fn restore(context: &Context, client: &Client, instance: &str, name: &str, stateful: bool) -> Result<()> {
    let operation = client.restore_snapshot(instance, name, stateful).await?;
    let final_operation = context.wait_for(client, &operation, &format!("Restoring {instance}")).await?;
    // `left_out` lists what the snapshot's configuration refers to, but was not restored because it no longer exists.
    let omitted_items = final_operation.metadata.as_ref().and_then(|metadata| metadata.get("left_out")?.as_array());
    if context.is_quiet() {
        return Ok(());
    }
    for item in omitted_items.into_iter().flatten().filter_map(|item| item.as_str()) {
        output::eprint_line(format!("Warning: no longer exists, left out: {item}"));
    }
    Ok(())
}

async fn list(client: &Client, instance: &str, output: Output) -> Result<()> {
    let snapshots = client.snapshots(instance).await.map_err(state::add_name_to_not_found_error(instance))?;
    output.print_list(&snapshots, || {
        let mut table = Table::new(["NAME", "TAKEN AT", "EXPIRES AT", "SIZE"]);
        for snapshot in &snapshots {
            let size = u64::try_from(snapshot.size)
                .ok()
                .filter(|&size| size > 0)
                .map_or_else(String::new, output::format_bytes);
            table.add_row([
                snapshot.name.clone(),
                output::format_date_time(&snapshot.created_at),
                output::format_date_time(&snapshot.expires_at),
                size,
            ]);
        }
        table
    })
}
