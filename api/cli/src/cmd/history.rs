//! `basalt history`: past resource usage of an instance, a member or a pool.

use anyhow::Result;
use clap::{ArgGroup, Args};
use serde::Serialize;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::state;
use crate::context::Context;
use crate::output::{self, Format, Output};
use crate::table::Table;

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("object").required(true)))]
pub(crate) struct History {
    /// Name of the instance
    #[arg(group = "object")]
    name: Option<String>,
    /// Show this member
    #[arg(long, group = "object")]
    member: Option<String>,
    /// Show this storage pool
    #[arg(long, group = "object")]
    pool: Option<String>,
    /// Member whose part of the pool is shown [default: the member handling the request]
    #[arg(long, conflicts_with_all = ["name", "member"], value_name = "MEMBER")]
    target: Option<String>,
    /// Time to cover, in steps of 10 seconds, 5 minutes, an hour or a day
    #[arg(long, default_value = "hour", value_parser = ["hour", "day", "month", "year"])]
    range: String,
    #[command(flatten)]
    output: Output,
}

/// The measurements of one time step. CPU usage is a number of busy CPUs; other values are bytes or bytes per second.
#[derive(Debug, Serialize)]
struct Point {
    time: String,
    cpu: Option<f32>,
    /// The CPU usage in the busiest 10 seconds of the step.
    cpu_peak: Option<f32>,
    memory: Option<f32>,
    /// The disk space in use.
    disk: Option<f32>,
    /// `read` and `written` are the disk throughput.
    read: Option<f32>,
    written: Option<f32>,
    /// `received` and `sent` are the network throughput.
    received: Option<f32>,
    sent: Option<f32>,
}

pub(crate) async fn history(context: &Context, args: History) -> Result<()> {
    let client = context.client()?.with_target(args.target.as_deref());
    let name = args.name.unwrap_or_default();
    let history = match (&args.member, &args.pool) {
        (Some(member), _) => client.history("cluster/members", member, &args.range).await?,
        (_, Some(pool)) => client.history("storage-pools", pool, &args.range).await?,
        (None, None) => {
            client.history("instances", &name, &args.range).await.map_err(state::add_name_to_not_found_error(&name))?
        }
    };
    let points = to_points(&history);
    let omits_units = matches!(args.output.format, Format::Csv | Format::HeadedCsv);
    args.output.print_list(&points, || table(&points, omits_units))
}

fn to_points(history: &basalt_types::history::History) -> Vec<Point> {
    let basalt_types::history::History { start, step, cpu, cpu_peak, memory, disk, read, written, received, sent } =
        history;
    let point_at = |index: usize| {
        let values = [cpu, cpu_peak, memory, disk, read, written, received, sent].map(|series| *series.get(index)?);
        let seconds = i64::try_from(start.checked_add(step.checked_mul(index as u64)?)?).ok()?;
        let time = OffsetDateTime::from_unix_timestamp(seconds).ok()?.format(&Rfc3339).ok()?;
        let [cpu, cpu_peak, memory, disk, read, written, received, sent] = values;
        let point = Point { time, cpu, cpu_peak, memory, disk, read, written, received, sent };
        values.iter().any(Option::is_some).then_some(point)
    };
    (0..cpu.len()).filter_map(point_at).collect()
}

/// With `omits_units`, sizes are plain numbers of bytes.
fn table(points: &[Point], omits_units: bool) -> Table {
    let mut table =
        Table::new(["TIME", "CPU %", "PEAK %", "MEMORY", "DISK", "READ/S", "WRITTEN/S", "RECEIVED/S", "SENT/S"]);
    let format_size = |value: f32| if omits_units { format!("{value:.0}") } else { output::format_bytes(value as u64) };
    for Point { time, cpu, cpu_peak, memory, disk, read, written, received, sent } in points {
        let cpu_percentages = [cpu, cpu_peak].map(|cpus| cpus.map(|cpus| format!("{:.1}", cpus * 100.0)));
        let sizes = [memory, disk, read, written, received, sent].map(|value| value.map(format_size));
        table.add_row(
            [Some(time.clone())].into_iter().chain(cpu_percentages).chain(sizes).map(Option::unwrap_or_default),
        );
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaps_are_left_out() {
        let cpu = vec![None, Some(0.25), None];
        let memory = vec![None, Some(2048.0), None];
        let points =
            to_points(&basalt_types::history::History { start: 60, step: 10, cpu, memory, ..Default::default() });
        assert_eq!(table(&points, true).render_csv(), "1970-01-01T00:01:10Z,25.0,,2048,,,,,\n");
    }
}
