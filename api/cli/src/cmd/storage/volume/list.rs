//! `basalt storage volume list`: volumes as a table with selectable columns.

use anyhow::Result;
use basalt_client::{Client, Path};
use basalt_types::volume::{State, Volume};
use clap::Args;
use serde::Serialize;

use super::CUSTOM_VOLUME_TYPE;
use crate::output::{self, Output};
use crate::table::{Column, Table, select_columns};

/// The value that the server reports as a volume's location when the cluster has a single member.
const NO_LOCATION: &str = "none";

#[derive(Debug, Args)]
pub(crate) struct List {
    pool: String,
    /// Filter by name prefix or KEY=VALUE, where KEY is type, content_type, location, project or a configuration key
    filters: Vec<String>,
    /// Columns: t type, n name, d description, c content type, u number of users, U used space, L location, e project
    #[arg(short, long)]
    columns: Option<String>,
    /// List volumes in all projects
    #[arg(long)]
    all_projects: bool,
    #[command(flatten)]
    output: Output,
}

/// A volume, and its used space if that is shown.
#[derive(Debug, Serialize)]
struct Row {
    #[serde(flatten)]
    volume: Volume,
    #[serde(skip)]
    used_bytes: Option<u64>,
}

const COLUMNS: &[Column<Row>] =
    &[
        ('e', "PROJECT", |r| r.volume.project.clone()),
        ('t', "TYPE", |r| {
            if is_snapshot(&r.volume) { r.volume.kind.clone() + " (snapshot)" } else { r.volume.kind.clone() }
        }),
        ('n', "NAME", |r| r.volume.name.clone()),
        ('d', "DESCRIPTION", |r| r.volume.description.clone()),
        ('c', "CONTENT TYPE", |r| r.volume.content_type.clone()),
        ('u', "USED BY", |r| r.volume.used_by.len().to_string()),
        ('U', "USAGE", |r| r.used_bytes.map_or_else(String::new, output::format_bytes)),
        ('L', "LOCATION", |r| r.volume.location.clone()),
    ];

fn is_snapshot(volume: &Volume) -> bool {
    volume.name.contains('/')
}

pub(super) async fn list(client: &Client, args: &List) -> Result<()> {
    let mut volumes = client.volumes(&args.pool, args.all_projects).await?;
    volumes.retain(|volume| args.filters.iter().all(|filter| matches_filter(volume, filter)));
    let has_locations = volumes.iter().any(|volume| !volume.location.is_empty() && volume.location != NO_LOCATION);
    let default_columns =
        format!("{}tndcu{}", if args.all_projects { "e" } else { "" }, if has_locations { "L" } else { "" });
    let columns = select_columns(COLUMNS, args.columns.as_deref().unwrap_or(&default_columns), "storage volume list")?;
    let with_usage = columns.iter().any(|(letter, ..)| *letter == 'U');
    let mut rows = Vec::new();
    for volume in volumes {
        let used_bytes = if with_usage { read_used_bytes(client, &args.pool, &volume).await? } else { None };
        rows.push(Row { volume, used_bytes });
    }
    args.output.print_list(&rows, || Table::from_objects(&columns, &rows))
}

async fn read_used_bytes(client: &Client, pool: &str, volume: &Volume) -> Result<Option<u64>> {
    if is_snapshot(volume) {
        return Ok(None);
    }
    let path = Path::volumes_of_kind(pool, &volume.kind).segment(&volume.name).segment("state");
    // Several members may have a custom volume of this name, so the parameter `target` selects the volume's owner.
    let has_owner = volume.kind == CUSTOM_VOLUME_TYPE && volume.location != NO_LOCATION;
    let owner = if has_owner { Some(volume.location.as_str()) } else { None };
    let state: State =
        client.get(path.with_query("project", &volume.project).with_optional_query("target", owner)).await?;
    Ok(state.usage.map(|usage| usage.used))
}

fn matches_filter(volume: &Volume, filter: &str) -> bool {
    match filter.split_once('=') {
        Some(("name", value)) => volume.name == value,
        Some(("type", value)) => volume.kind == value,
        Some(("content_type", value)) => volume.content_type == value,
        Some(("location", value)) => volume.location == value,
        Some(("project", value)) => volume.project == value,
        Some((key, value)) => volume.config.get(key).is_some_and(|text| text == value),
        None => volume.name.starts_with(filter),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_match_and_columns_render_volumes_and_snapshots() {
        let config = [("user.a".to_owned(), "b".to_owned())].into();
        let data = Volume { name: "data".into(), kind: "custom".into(), config, ..Volume::default() };
        for good in ["", "da", "name=data", "type=custom", "user.a=b"] {
            assert!(matches_filter(&data, good), "{good}");
        }
        for bad in ["ata", "type=image", "user.a=c", "user.b=b"] {
            assert!(!matches_filter(&data, bad), "{bad}");
        }
        let rows = [
            Row { volume: Volume { name: "data/s".into(), ..data.clone() }, used_bytes: None },
            Row { volume: data, used_bytes: Some(1024) },
        ];
        let table = Table::from_objects(&select_columns(COLUMNS, "ntU", "storage volume list").unwrap(), &rows);
        assert_eq!(table.render_csv(), "data/s,custom (snapshot),\ndata,custom,1.00KiB\n");
    }
}
