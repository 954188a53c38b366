//! `basalt top`: live resource usage of members and instances, the busiest first. If standard output is not a terminal,
//! the tables are printed only once.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use anyhow::Result;
use basalt_client::Client;
use basalt_types::cluster::{Member, MemberState};
use basalt_types::instance::Full;
use clap::Args;

use crate::context::Context;
use crate::number::parse_number;
use crate::output;
use crate::table::Table;

/// Moves the cursor to the top left and clears the screen from there. This sequence redraws without flicker.
const REDRAW: &str = "\x1b[H\x1b[J";
const ENTER_ALTERNATE_SCREEN: &str = "\x1b[?1049h\x1b[?25l";
const LEAVE_ALTERNATE_SCREEN: &str = "\x1b[?25h\x1b[?1049l";

#[derive(Debug, Args)]
pub(crate) struct Top {
    /// Seconds between updates
    #[arg(short, long, default_value_t = 2, value_parser = parse_interval)]
    interval: u64,
    /// Show instances in all projects
    #[arg(long)]
    all_projects: bool,
}

fn parse_interval(text: &str) -> Result<u64, String> {
    parse_number(text).and_then(|seconds| if seconds == 0 { Err("must be at least 1".to_owned()) } else { Ok(seconds) })
}

/// One sample of the cluster.
struct Sample {
    taken_at: Instant,
    members: Vec<(Member, Option<MemberState>)>,
    /// The instances, each with its runtime state.
    instances: Vec<Full>,
}

pub(crate) async fn top(context: &Context, args: Top) -> Result<()> {
    let client = context.client()?;
    let interval = Duration::from_secs(args.interval);
    let previous_sample = take_sample(&client, args.all_projects).await?;
    if !io::stdout().is_terminal() {
        tokio::time::sleep(interval).await;
        let current_sample = take_sample(&client, args.all_projects).await?;
        return output::print(&render(&previous_sample, &current_sample, usize::MAX));
    }
    output::print_unescaped(ENTER_ALTERNATE_SCREEN)?;
    let result = tokio::select! {
        result = Box::pin(watch(&client, args.all_projects, interval, previous_sample)) => result,
        _ = tokio::signal::ctrl_c() => Ok(()),
    };
    output::print_unescaped(LEAVE_ALTERNATE_SCREEN)?;
    result
}

async fn watch(client: &Client, all_projects: bool, interval: Duration, mut previous_sample: Sample) -> Result<()> {
    loop {
        tokio::time::sleep(interval).await;
        let current_sample = take_sample(client, all_projects).await?;
        let (_columns, rows) = crate::terminal::size();
        let rows = usize::from(rows);
        let screen: Vec<String> =
            render(&previous_sample, &current_sample, rows).lines().take(rows - 1).map(str::to_owned).collect();
        output::print_unescaped(&format!("{REDRAW}{}\n", screen.join("\n")))?;
        previous_sample = current_sample;
    }
}

async fn take_sample(client: &Client, all_projects: bool) -> Result<Sample> {
    let instances = client.instances(None, all_projects).await?;
    let mut members = Vec::new();
    for member in client.members().await? {
        // A member that does not respond is shown without figures.
        let state = client.member_state(&member.server_name).await.ok();
        members.push((member, state));
    }
    Ok(Sample { taken_at: Instant::now(), members, instances })
}

fn render(previous_sample: &Sample, current_sample: &Sample, rows: usize) -> String {
    let mut text = String::new();
    let mut members = Table::new(["MEMBER", "STATE", "LOAD", "CPUS", "MEMORY USED", "MEMORY", "INSTANCES"]);
    for (member, state) in &current_sample.members {
        let info = state.as_ref().map(|state| &state.sysinfo);
        let load = info.and_then(|i| i.load_averages.first()).map_or_else(String::new, |load| format!("{load:.2}"));
        let cpus = info.map_or_else(String::new, |i| i.logical_cpus.to_string());
        let used_memory =
            info.map_or_else(String::new, |i| output::format_bytes(i.total_ram.saturating_sub(i.free_ram)));
        let total_memory = info.map_or_else(String::new, |i| output::format_bytes(i.total_ram));
        let instance_count =
            current_sample.instances.iter().filter(|i| i.instance.location == member.server_name).count().to_string();
        members.add_row([
            &member.server_name,
            &member.status.to_uppercase(),
            &load,
            &cpus,
            &used_memory,
            &total_memory,
            &instance_count,
        ]);
    }
    text.push_str(&members.render_compact());
    text.push('\n');
    // Three rows are taken by the headings of the two tables and the empty line between them.
    text.push_str(
        &instance_table(previous_sample, current_sample, rows.saturating_sub(current_sample.members.len() + 3))
            .render_compact(),
    );
    text
}

fn instance_table(previous_sample: &Sample, current_sample: &Sample, rows: usize) -> Table {
    let elapsed_seconds = current_sample.taken_at.duration_since(previous_sample.taken_at).as_secs_f64().max(0.001);
    let key_of = |i: &Full| (i.instance.project.clone(), i.instance.name.clone());
    let previous_cpu_ns: BTreeMap<_, i64> =
        previous_sample.instances.iter().map(|i| (key_of(i), i.state.cpu.usage)).collect();
    let mut cpu_percentages: Vec<(f64, &Full)> = current_sample
        .instances
        .iter()
        .map(|instance| {
            // The first sample of an instance has no rate yet.
            let usage = previous_cpu_ns.get(&key_of(instance)).copied().filter(|&usage| usage > 0);
            let spent_ns = usage.map_or(0, |usage| instance.state.cpu.usage.saturating_sub(usage).max(0));
            // One percent of a CPU is 1e7 nanoseconds of CPU time per second.
            (spent_ns as f64 / 1e7 / elapsed_seconds, instance)
        })
        .collect();
    cpu_percentages.sort_by(|a, b| b.0.total_cmp(&a.0).then_with(|| a.1.instance.name.cmp(&b.1.instance.name)));
    let mut table = Table::new(["INSTANCE", "STATE", "CPU %", "MEMORY", "DISK", "PROCESSES", "LOCATION"]);
    for (cpu_percent, full_instance) in cpu_percentages.into_iter().take(rows) {
        let format_bytes =
            |value: i64| u64::try_from(value).ok().filter(|&v| v > 0).map_or_else(String::new, output::format_bytes);
        let disk = full_instance.state.disk.get("root").map_or(0, |disk| disk.usage);
        table.add_row([
            full_instance.instance.name.clone(),
            full_instance.instance.status.to_uppercase(),
            format!("{cpu_percent:.1}"),
            format_bytes(full_instance.state.memory.usage),
            format_bytes(disk),
            full_instance.state.processes.max(0).to_string(),
            full_instance.instance.location.clone(),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_busiest_comes_first_in_percent_of_one_cpu() {
        let full = |name: &str, usage: i64| {
            let mut full = Full::default();
            full.instance.name = name.to_owned();
            full.state.cpu.usage = usage;
            full
        };
        let at = Instant::now();
        let take_sample = |seconds, a, b| Sample {
            taken_at: at + Duration::from_secs(seconds),
            members: Vec::new(),
            instances: vec![full("a", a), full("b", b)],
        };
        let table = instance_table(&take_sample(0, 1, 1), &take_sample(2, 200_000_001, 3_000_000_001), 10).render_csv();
        assert_eq!(table, "b,,150.0,,,0,\na,,10.0,,,0,\n");
    }
}
