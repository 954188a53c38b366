//! `basalt info`: details of an instance as text, or of the server as YAML.

use std::fmt::Write;

use anyhow::Result;
use basalt_client::Client;
use basalt_types::cluster::Member;
use basalt_types::instance::{Full, Instance};
use basalt_types::protection::Level;
use basalt_types::state::Interface;
use basalt_types::warning::Warning;
use clap::Args;

use crate::cmd::{state, warning};
use crate::context::Context;
use crate::output;

/// Key that marks snapshots that were taken while the guest's file systems were frozen.
const QUIESCED_KEY: &str = "volatile.quiesced";
/// Status of a warning whose cause is gone.
const RESOLVED_STATUS: &str = "resolved";
/// Type of warnings about instances that have failed.
const FAILURE_WARNING_TYPE: &str = "Instance failure";

#[derive(Debug, Args)]
pub(crate) struct Info {
    /// Name of the instance [default: show the server]
    name: Option<String>,
    /// Show this member
    #[arg(long)]
    target: Option<String>,
    /// Show the server hardware
    #[arg(long, conflicts_with = "name")]
    resources: bool,
    /// Also print the LXC or QEMU log
    #[arg(long, requires = "name")]
    show_log: bool,
}

pub(crate) async fn info(context: &Context, args: Info) -> Result<()> {
    let client = context.client()?.with_target(args.target.as_deref());
    let Some(name) = &args.name else {
        if args.resources {
            return output::print(&output::to_yaml(&client.resources().await?)?);
        }
        return output::print(&output::to_yaml(&client.server().await?.value)?);
    };
    let instance = client.instance_full(name).await.map_err(state::add_name_to_not_found_error(name))?;
    output::print(&describe(&instance)?)?;
    if instance.instance.status_code == state::ERROR
        && let Ok(owner) = client.member(&instance.instance.location).await
        // The server reports the status `Error` also for the instances of an offline member.
        && let Some(message) = offline_warning(&owner.value)
    {
        output::print(&format!("\nWarning: {message}\n"))?;
    }
    for warning in read_relevant_warnings(&client, &instance).await {
        let title = if warning.status == RESOLVED_STATUS {
            format!("Before it left {}", warning.location)
        } else {
            "Warning".to_owned()
        };
        output::print(&format!("\n{title}: {}\n", warning.last_message))?;
    }
    if args.show_log {
        let file = if instance.instance.kind == "virtual-machine" { "qemu.log" } else { "lxc.log" };
        let log = client.instance_log(name, file).await?;
        output::print(&format!("\nLog:\n\n{}", String::from_utf8_lossy(&log)))?;
    }
    Ok(())
}

/// Returns a warning if the owner of an instance is offline. The member's `message` says since when.
fn offline_warning(owner: &Member) -> Option<String> {
    let Member { server_name, status, message, .. } = owner;
    (status == "Offline").then(|| format!("Member {server_name} is offline, and its instances may be down: {message}"))
}

/// Warnings that concern the instance; none for clients that are not allowed to read warnings.
async fn read_relevant_warnings(client: &Client, full_instance: &Full) -> Vec<Warning> {
    let warnings = warning::read_all(client).await.unwrap_or_default();
    warnings.into_iter().filter(|warning| is_relevant(warning, &full_instance.instance)).collect()
}

/// Whether to show a warning for the instance. Unresolved warnings are shown. A failure that was marked as resolved
/// when the instance moved to another member is shown too, if the instance is stopped and has not been started since.
fn is_relevant(warning: &Warning, instance: &Instance) -> bool {
    let path = format!("/1.0/instances/{}", instance.name);
    let concerns_instance = warning.entity_url.split('?').next() == Some(&path) && warning.project == instance.project;
    let may_explain_stop = instance.status_code == state::STOPPED
        && warning.kind == FAILURE_WARNING_TYPE
        && warning.location != instance.location
        && warning.last_seen_at > instance.last_used_at;
    concerns_instance && (warning.status != RESOLVED_STATUS || may_explain_stop)
}

fn describe(full_instance: &Full) -> Result<String> {
    let instance = &full_instance.instance;
    let state = &full_instance.state;
    let mut text = String::new();
    let mut write_field = |label: &str, value: &str| {
        if value.is_empty() { Ok(()) } else { writeln!(text, "{label}: {value}") }
    };
    write_field("Name", &instance.name)?;
    write_field("Description", &instance.description)?;
    write_field("Status", &instance.status.to_uppercase())?;
    write_field("Type", &instance.kind)?;
    let engine = if instance.kind == "virtual-machine" { instance.expanded_config.get("vm.engine") } else { None };
    write_field("Configured engine", engine.map_or("", String::as_str))?;
    write_field("Architecture", &instance.architecture)?;
    write_field("Location", &instance.location)?;
    if let Some(placement) = &full_instance.placement {
        let colon = if placement.reason.is_empty() { "" } else { ": " };
        write_field("Placement", &format!("{}{colon}{}", placement.message, placement.reason))?;
    }
    write_field("Profiles", &instance.profiles.join(", "))?;
    write_field("Created", &output::format_date_time(&instance.created_at))?;
    write_field("Last used", &output::format_date_time(&instance.last_used_at))?;
    write_field("Standby copy", &state.standby_age.map_or_else(String::new, |age| format!("{age}s old")))?;
    let mut printed_reasons = Vec::new();
    if let Some(protection) = &full_instance.protection {
        let labelled_verdicts = [
            ("Failover", &protection.failover),
            ("Standby copies", &protection.standby),
            ("Backups", &protection.backup),
        ];
        for (label, verdict) in labelled_verdicts.into_iter().filter(|(_, verdict)| verdict.level != Level::Off) {
            write_field(label, &verdict.to_string())?;
            printed_reasons.push(&verdict.reason);
        }
    }
    for warning in state.standby_warnings.iter().filter(|warning| !printed_reasons.contains(warning)) {
        write_field("Warning", warning)?;
    }
    write_field("Backup warning", full_instance.backup_warning.as_deref().unwrap_or_default())?;
    for disk in &full_instance.not_backed_up {
        write_field("Not in backups", disk)?;
    }
    if state.pid > 0 {
        write_field("PID", &state.pid.to_string())?;
        write_field("Started", &output::format_date_time(&state.started_at))?;
        let format_bytes = |value: i64| output::format_bytes(u64::try_from(value).unwrap_or(0));
        writeln!(text, "\nResources:")?;
        // The count is negative if it is unknown, as for a VM without a guest agent.
        if state.processes >= 0 {
            writeln!(text, "  Processes: {}", state.processes)?;
        }
        let cpu_nanoseconds = state.cpu.usage as f64;
        writeln!(text, "  CPU time: {:.2} s", cpu_nanoseconds / 1e9)?;
        writeln!(
            text,
            "  Memory: {} (peak {})",
            format_bytes(state.memory.usage),
            format_bytes(state.memory.usage_peak)
        )?;
        for (name, disk) in &state.disk {
            writeln!(text, "  Disk {name}: {}", format_bytes(disk.usage))?;
        }
        for (name, interface) in &state.network {
            describe_interface(&mut text, name, interface)?;
        }
    }
    if !full_instance.snapshots.is_empty() {
        writeln!(text, "\nSnapshots:")?;
        for snapshot in &full_instance.snapshots {
            let is_quiesced = snapshot.config.get(QUIESCED_KEY).is_some_and(|value| value == "true");
            let details = match (snapshot.stateful, is_quiesced) {
                (true, _) => ", with memory",
                (false, true) => ", file systems were frozen",
                (false, false) => "",
            };
            writeln!(text, "  {} ({}{details})", snapshot.name, output::format_date_time(&snapshot.created_at))?;
        }
    }
    Ok(text)
}

fn describe_interface(text: &mut String, name: &str, interface: &Interface) -> std::fmt::Result {
    let format_bytes = |value: i64| output::format_bytes(u64::try_from(value).unwrap_or(0));
    writeln!(text, "  Interface {name}: {} {}", interface.state.to_uppercase(), interface.hwaddr)?;
    let counters = &interface.counters;
    writeln!(
        text,
        "    Received: {}, sent: {}",
        format_bytes(counters.bytes_received),
        format_bytes(counters.bytes_sent)
    )?;
    for address in &interface.addresses {
        writeln!(text, "    {}: {}/{} ({})", address.family, address.address, address.netmask, address.scope)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_reported_after_a_move_until_the_next_start() {
        let used = "2026-01-01T10:00:00Z".to_owned();
        let failed = "2026-01-01T11:00:00Z".to_owned();
        let name = "v1".to_owned();
        let location = "node2".to_owned();
        let moved = Instance { name, location, status_code: state::STOPPED, last_used_at: used, ..Instance::default() };
        let warning = Warning {
            kind: FAILURE_WARNING_TYPE.into(),
            status: RESOLVED_STATUS.into(),
            location: "node1".into(),
            entity_url: "/1.0/instances/v1".into(),
            last_seen_at: failed,
            ..Warning::default()
        };
        assert!(is_relevant(&warning, &moved));
        let deferred = "Change waits for a restart".to_owned();
        assert!(!is_relevant(&Warning { kind: deferred, ..warning.clone() }, &moved), "it was stopped");
        let stayed = Warning { location: "node2".into(), ..warning.clone() };
        assert!(!is_relevant(&stayed, &moved), "it is solved");
        assert!(is_relevant(&Warning { status: "new".into(), ..stayed }, &moved));
        let started = Instance { last_used_at: "2026-01-01T12:00:00Z".into(), ..moved.clone() };
        assert!(!is_relevant(&warning, &started) && !is_relevant(&warning, &Instance { name: "v2".into(), ..moved }));
    }

    #[test]
    fn the_absence_of_an_owner_is_reported() {
        let owner = |status: &str| Member {
            server_name: "node3".into(),
            status: status.into(),
            message: "No heartbeat since noon".into(),
            ..Member::default()
        };
        assert_eq!(offline_warning(&owner("Online")), None);
        let reported = offline_warning(&owner("Offline")).unwrap();
        assert!(
            reported.starts_with("Member node3 is offline") && reported.ends_with(": No heartbeat since noon"),
            "{reported}"
        );
    }
}
