//! `basalt storage volume info`: everything about a volume as text.

use std::fmt::Write;

use anyhow::{Result, bail};
use basalt_client::Client;
use basalt_types::volume::{Snapshot, State, Usage, Volume};

use super::VolumeArgs;
use crate::output;

pub(super) async fn info(client: &Client, args: &VolumeArgs) -> Result<()> {
    if args.is_snapshot() {
        bail!("this is a snapshot: see `basalt storage volume show`");
    }
    let volume: Volume = client.get(args.path()).await?;
    let state: State = client.get(args.path().segment("state")).await?;
    let snapshots: Vec<Snapshot> = client.get(args.path().segment("snapshots").with_query("recursion", "1")).await?;
    output::print(&describe(&volume, state.usage, &snapshots)?)
}

fn describe(volume: &Volume, usage: Option<Usage>, snapshots: &[Snapshot]) -> Result<String> {
    let space = match usage {
        // A total of 0 means that the volume has no size limit.
        Some(Usage { used, total: 0 }) => output::format_bytes(used),
        Some(Usage { used, total }) => format!("{} of {}", output::format_bytes(used), output::format_bytes(total)),
        None => "unknown".to_owned(),
    };
    let created_at = output::format_date_time(&volume.created_at);
    let fields: [(&str, &str); 7] = [
        ("Name", &volume.name),
        ("Description", &volume.description),
        ("Type", &volume.kind),
        ("Content type", &volume.content_type),
        ("Location", &volume.location),
        ("Created", &created_at),
        ("Used space", &space),
    ];
    let mut text = String::new();
    for (label, value) in fields {
        if !value.is_empty() {
            writeln!(text, "{label}: {value}")?;
        }
    }
    if !volume.used_by.is_empty() {
        writeln!(text, "\nUsed by:")?;
        for url in &volume.used_by {
            writeln!(text, "  {}", url.trim_prefix("/1.0/"))?;
        }
    }
    if !snapshots.is_empty() {
        writeln!(text, "\nSnapshots:")?;
        for snapshot in snapshots {
            let name = snapshot.name.rsplit('/').next().unwrap_or_default();
            writeln!(text, "  {name} ({})", output::format_date_time(&snapshot.created_at))?;
        }
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_not_known_is_left_out() {
        let data = Volume { name: "data".into(), kind: "custom".into(), ..Volume::default() };
        assert_eq!(describe(&data, None, &[]).unwrap(), "Name: data\nType: custom\nUsed space: unknown\n");
        let data = Volume { used_by: vec!["/1.0/instances/web".into()], ..data };
        let taken =
            Snapshot { name: "data/s0".into(), created_at: "2030-01-31T01:02:03Z".into(), ..Snapshot::default() };
        let text = describe(&data, Some(Usage { used: 1024, total: 2048 }), &[taken]).unwrap();
        assert!(text.contains("Used space: 1.00KiB of 2.00KiB\n"), "{text}");
        assert!(text.contains("Used by:\n  instances/web\n"), "{text}");
        assert!(text.ends_with("Snapshots:\n  s0 (2030-01-31 01:02 UTC)\n"), "{text}");
    }
}
