//! `basalt list`: instances as a table with selectable columns.

mod column;
mod filter;

use anyhow::Result;
use clap::Args;

use crate::context::Context;
use crate::output::{Format, Output};
use crate::table::Table;
use column::Column;
use filter::Filter;

/// The location of instances when there is a single member.
const NO_LOCATION: &str = "none";

#[derive(Debug, Args)]
pub(crate) struct List {
    /// Filter by name prefix, pattern (web.*1) or KEY=VALUE, where KEY is status, type, location, project, profile,
    /// image or a configuration key
    filters: Vec<String>,
    /// Columns: n name, s state, 4 IPv4, 6 IPv6, t type, S snapshots, L location, p pid, P profiles, m memory, M memory
    /// in percent, D disk, N processes, u CPU time, U start time, c created, l last used, a architecture, b storage
    /// pool, f image, F full image fingerprint, d description, e project, r age of the newest standby copy,
    /// o whether it could fail over, B the state of its backups; or
    /// comma-separated keys, as KEY:HEADING:WIDTH or devices:DEVICE.KEY:HEADING:WIDTH (heading and width are optional)
    #[arg(short, long)]
    columns: Option<String>,
    /// List instances in all projects
    #[arg(long)]
    all_projects: bool,
    #[command(flatten)]
    output: Output,
}

pub(crate) async fn list(context: &Context, args: &List) -> Result<()> {
    let filters: Vec<Filter> = args.filters.iter().map(|text| Filter::new(text)).collect();
    let chosen_columns = args.columns.as_deref().map(column::parse).transpose()?;
    let prints_objects = matches!(args.output.format, Format::Json | Format::Yaml);
    let client = context.client()?;
    let mut instances = if prints_objects || chosen_columns.iter().flatten().any(Column::shows_verdict) {
        client.instances_with_verdicts(args.all_projects).await?
    } else {
        let server_side_filter = None;
        client.instances(server_side_filter, args.all_projects).await?
    };
    instances.retain(|instance| filters.iter().all(|filter| filter.matches(instance)));
    instances.sort_by(|a, b| (&a.instance.project, &a.instance.name).cmp(&(&b.instance.project, &b.instance.name)));
    let has_locations = instances.iter().any(|i| !i.instance.location.is_empty() && i.instance.location != NO_LOCATION);
    // The letters are those of `--columns`.
    let default_columns =
        format!("{}ns46tS{}", if args.all_projects { "e" } else { "" }, if has_locations { "L" } else { "" });
    let columns = match chosen_columns {
        Some(columns) => columns,
        None => column::parse(&default_columns)?,
    };
    args.output.print_list(&instances, || {
        let mut table = Table::new(columns.iter().map(|column| column.heading.clone()));
        for instance in &instances {
            table.add_row(columns.iter().map(|column| column.cell(instance)));
        }
        table
    })
}
