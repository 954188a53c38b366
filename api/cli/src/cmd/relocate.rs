//! `basalt copy` and `basalt move`.

// Copies and moves between clusters.
mod between;
// Explains the state of an instance after contact was lost during its move.
mod interrupted;

use std::time::Duration;

use anyhow::{Result, bail};
use basalt_client::Client;
use basalt_types::Devices;
use basalt_types::instance::{Instance, Post, Rename, Source};
use clap::Args;

use crate::cmd::remote_copy::Mode;
use crate::cmd::{cluster, create, state};
use crate::context::Context;
use crate::number::parse_milliseconds;
use crate::output::Format;
use crate::pairs;
use crate::target::split_remote;

/// Changes that a copy or move can make.
#[derive(Debug, Args)]
struct DestinationArgs {
    /// Target member, or @GROUP
    #[arg(long, value_name = "MEMBER|@GROUP")]
    target: Option<String>,
    /// Target storage pool of the root disk
    #[arg(short, long, value_name = "POOL")]
    storage: Option<String>,
    /// Target project
    #[arg(long, value_name = "PROJECT")]
    target_project: Option<String>,
    /// Change a configuration key
    #[arg(short, long = "config", value_name = "KEY=VALUE")]
    config: Vec<String>,
    /// Add a device, or override device keys
    #[arg(short, long = "device", value_name = "NAME,KEY=VALUE...")]
    devices: Vec<String>,
    /// Replace the profiles; can be repeated, applied in order
    #[arg(short, long = "profile", value_name = "NAME")]
    profiles: Vec<String>,
    /// Remove all profiles
    #[arg(long, conflicts_with = "profiles")]
    no_profiles: bool,
    /// Attach the storage volumes and writable host paths of the source, even if other instances use them
    #[arg(long)]
    share_disks: bool,
    /// Transfer mode, if the target is in another cluster
    #[arg(long, value_enum, default_value_t, value_name = "MODE")]
    mode: Mode,
}

impl DestinationArgs {
    fn profiles(&self) -> Option<Vec<String>> {
        (self.no_profiles || !self.profiles.is_empty()).then(|| self.profiles.clone())
    }

    /// Returns the devices that `--device` names. A device in the request replaces the whole device of the same name,
    /// so the keys that the user did not specify are filled in from `source`.
    fn changed_devices(&self, source: &Instance) -> Result<Devices> {
        let mut devices = pairs::parse_devices(&self.devices)?;
        for (name, keys) in &mut devices {
            for (key, value) in source.expanded_devices.get(name).into_iter().flatten() {
                keys.entry(key.clone()).or_insert_with(|| value.clone());
            }
        }
        Ok(devices)
    }

    /// Like [`Self::changed_devices`], and also puts the root disk in the chosen pool.
    fn devices_of_copy(&self, source: &Instance) -> Result<Devices> {
        let mut devices = self.changed_devices(source)?;
        if let Some(pool) = &self.storage {
            let root =
                source.expanded_devices.iter().find(|(_, device)| device.get("path").is_some_and(|path| path == "/"));
            let Some((root_name, root)) = root else { bail!("{} has no root disk", source.name) };
            devices.entry(root_name.clone()).or_insert_with(|| root.clone()).insert("pool".to_owned(), pool.clone());
        }
        Ok(devices)
    }
}

#[derive(Debug, Args)]
pub(crate) struct Copy {
    /// Instance, or INSTANCE/SNAPSHOT
    source: String,
    /// Name of the copy [default: a generated name]
    name: Option<String>,
    #[command(flatten)]
    destination: DestinationArgs,
    /// Do not copy snapshots
    #[arg(long)]
    instance_only: bool,
    /// Delete the copy when it stops
    #[arg(short, long)]
    ephemeral: bool,
    /// If the copy already exists, update its files, snapshots and configuration to match the source
    #[arg(long, requires = "name")]
    refresh: bool,
    /// Skip snapshots older than the latest common snapshot
    #[arg(long, requires = "refresh")]
    refresh_exclude_older: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Move {
    /// Instance, or INSTANCE/SNAPSHOT to rename a snapshot
    name: String,
    /// New name
    new_name: Option<String>,
    #[command(flatten)]
    destination: DestinationArgs,
    /// Move the instance only; its snapshots are deleted
    #[arg(long)]
    instance_only: bool,
    /// Maximum downtime of a running instance, such as 2s. It is not moved if the final sync and restart would take
    /// longer
    #[arg(long, value_name = "TIME", requires = "target", value_parser = parse_milliseconds)]
    max_downtime: Option<u64>,
    /// Only show the chosen target, the reason, and anything blocking the move
    #[arg(long)]
    plan: bool,
    /// Output format of --plan [default: table on a terminal, otherwise yaml]
    #[arg(short, long, value_enum, requires = "plan")]
    format: Option<Format>,
}

/// Whether either name has a remote prefix, which makes this a copy or move between clusters.
fn crosses_clusters(source: &str, name: Option<&str>) -> bool {
    split_remote(source).or_else(|| split_remote(name?)).is_some()
}

pub(crate) async fn copy(context: &Context, args: Copy) -> Result<()> {
    if crosses_clusters(&args.source, args.name.as_deref()) {
        return Box::pin(between::copy(context, args)).await;
    }
    let source_client = context.client()?;
    let name = args.source.split('/').next().unwrap_or_default();
    let source = source_client.instance_full(name).await.map_err(state::add_name_to_not_found_error(name))?.instance;
    let devices = args.destination.devices_of_copy(&source)?;
    let request = Post {
        name: args.name.unwrap_or_default(),
        source: Source {
            kind: "copy".to_owned(),
            source: args.source.clone(),
            project: source_client.project().to_owned(),
            instance_only: args.instance_only,
            share_disks: args.destination.share_disks,
            refresh: args.refresh,
            refresh_exclude_older: args.refresh_exclude_older,
            ..Source::default()
        },
        config: pairs::parse(&args.destination.config)?,
        devices,
        profiles: args.destination.profiles(),
        ephemeral: args.ephemeral || source.ephemeral,
        ..Post::default()
    };
    let mut target_client = source_client.with_target(args.destination.target.as_deref());
    if let Some(project) = &args.destination.target_project {
        target_client = target_client.in_project(Some(project));
    }
    let operation = target_client.create_instance(&request).await?;
    context.wait_for(&target_client, &operation, &format!("Copying {}", args.source)).await?;
    let copy_name = create::instance_name(&operation).unwrap_or(request.name);
    // Warn if the copy has inherited `ephemeral`. Check the copy itself, because a refresh keeps its existing setting.
    let inherits_ephemeral = source.ephemeral && !args.ephemeral;
    if inherits_ephemeral
        && target_client.with_target(None).instance(&copy_name).await.is_ok_and(|copy| copy.value.ephemeral)
    {
        context.queue_warning(&format!(
            "{copy_name} is ephemeral, like {name}: it is deleted when it stops. To keep it, run `basalt config set {copy_name} \
             --property ephemeral=false`"
        ));
    }
    context.report_success(format!("Copied {} to {copy_name}", args.source))
}

pub(crate) async fn relocate(context: &Context, args: Move) -> Result<()> {
    let crosses_clusters = crosses_clusters(&args.name, args.new_name.as_deref());
    if args.plan && (crosses_clusters || args.name.contains('/')) {
        bail!("--plan applies only to moves within a cluster");
    }
    if crosses_clusters {
        return Box::pin(between::relocate(context, args)).await;
    }
    let destination = &args.destination;
    let has_overrides =
        !destination.config.is_empty() || !destination.devices.is_empty() || destination.profiles().is_some();
    let has_destination =
        destination.target.is_some() || destination.storage.is_some() || destination.target_project.is_some();
    if !has_destination && args.new_name.is_none() {
        bail!("nothing to do: specify a new name, --target, --storage or --target-project");
    }
    if (has_overrides || args.instance_only || args.plan) && !has_destination {
        bail!("--config, --device, --instance-only, --plan and profiles need --target, --storage or --target-project");
    }
    let client = context.client()?.with_target(destination.target.as_deref());
    if let Some((instance, snapshot)) = args.name.split_once('/') {
        return rename_snapshot(&client, instance, snapshot, args.new_name.as_deref()).await;
    }
    let devices = if destination.devices.is_empty() {
        None
    } else {
        Some(destination.changed_devices(&client.with_target(None).instance(&args.name).await?.value)?)
    };
    // The API uses the same request body for renaming and for moving an instance.
    let request = Rename {
        name: args.new_name.clone().unwrap_or_else(|| args.name.clone()),
        migration: has_destination,
        pool: destination.storage.clone().unwrap_or_default(),
        project: destination.target_project.clone().unwrap_or_default(),
        config: (!destination.config.is_empty()).then(|| pairs::parse(&destination.config)).transpose()?,
        devices,
        profiles: destination.profiles(),
        instance_only: args.instance_only,
        max_downtime_ms: args.max_downtime,
        ..Rename::default()
    };
    if args.plan {
        return cluster::plan::show(client.plan_move(&args.name, &request).await?, args.format);
    }
    let operation = client.move_instance(&args.name, &request).await?;
    let final_operation = match context.wait_for(&client, &operation, &format!("Moving {}", args.name)).await {
        Ok(final_operation) => final_operation,
        Err(error) => return Err(interrupted::explain(error, &client, &args.name, &request).await),
    };
    let read_millis = |key: &str| final_operation.metadata.as_ref()?.get(key)?.as_u64();
    let read_phase_times =
        || Some([read_millis("shutdown_ms")?, read_millis("last_copy_ms")?, read_millis("start_ms")?]);
    match read_millis("downtime_ms") {
        Some(downtime_ms) => {
            context.report_success(downtime_message(&request.name, downtime_ms, read_phase_times(), args.max_downtime))
        }
        None => Ok(()),
    }
}

/// Formats the downtime of a move, with an explanation if it exceeds `max_downtime_ms`. `phases_ms` are the durations
/// of the shutdown, the last copy and the start, if the instance was restarted.
fn downtime_message(name: &str, downtime_ms: u64, phases_ms: Option<[u64; 3]>, max_downtime_ms: Option<u64>) -> String {
    let format_seconds = |millis| format!("{:.1} s", Duration::from_millis(millis).as_secs_f64());
    let mut message = format!("Moved {name}, which was down for {}", format_seconds(downtime_ms));
    if let Some([shutdown, copy, start]) = phases_ms.map(|phases_ms| phases_ms.map(format_seconds)) {
        message = format!("{message} (shutdown {shutdown}, last copy {copy}, start {start}), plus the time to boot");
    }
    if max_downtime_ms.is_some_and(|max_downtime_ms| downtime_ms > max_downtime_ms) {
        message.push_str(
            ". That is more than --max-downtime, which relies on estimates: for a container, the duration of its \
             last shutdown and start, if known",
        );
    }
    message
}

async fn rename_snapshot(client: &Client, instance: &str, snapshot: &str, new_name: Option<&str>) -> Result<()> {
    match new_name.and_then(|new_name| new_name.split_once('/')) {
        Some((new_instance, name)) if new_instance == instance => {
            Ok(client.rename_snapshot(instance, snapshot, name).await?)
        }
        _ => bail!("a snapshot cannot move to another instance: specify the new name as {instance}/NAME"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parts_of_the_downtime_are_printed() {
        let reported = downtime_message("c2", 2500, Some([2000, 200, 300]), None);
        assert!(reported.contains("2.5 s (shutdown 2.0 s, last copy 0.2 s, start 0.3 s)"), "{reported}");
    }

    #[test]
    fn a_longer_downtime_than_allowed_is_explained() {
        let short = "Moved c2, which was down for 2.5 s";
        assert_eq!([None, Some(2500)].map(|allowed| downtime_message("c2", 2500, None, allowed)), [short, short]);
        let reported = downtime_message("c2", 2500, None, Some(1000));
        assert!(reported.starts_with(short) && reported.contains("more than --max-downtime"), "{reported}");
    }
}
