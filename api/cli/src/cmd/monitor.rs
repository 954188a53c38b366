//! `basalt monitor`: print events until Ctrl-C.

use anyhow::{Result, bail};
use basalt_types::event::{Event, Kind};
use clap::{Args, ValueEnum};
use serde_json::Value;

use crate::context::Context;
use crate::output;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum Format {
    /// One line per event
    #[default]
    Pretty,
    /// One JSON object per event
    Json,
    Yaml,
}

#[derive(Debug, Args)]
pub(crate) struct Monitor {
    /// Print only events of this type: operation, lifecycle, logging or network-acl
    #[arg(long = "type", value_name = "TYPE")]
    types: Vec<String>,
    /// Print events from all projects
    #[arg(long)]
    all_projects: bool,
    #[arg(short = 'f', long, value_enum, default_value_t)]
    format: Format,
}

pub(crate) async fn monitor(context: &Context, args: Monitor) -> Result<()> {
    let types: Vec<&str> = args.types.iter().map(String::as_str).collect();
    let mut events = context.client()?.events(&types, args.all_projects).await?;
    while let Some(event) = events.next().await {
        let event = event?;
        match args.format {
            Format::Pretty => output::print_line(format_event(&event))?,
            Format::Json => output::print_line(serde_json::to_string(&event)?)?,
            Format::Yaml => output::print(&format!("{}---\n", output::to_yaml(&event)?))?,
        }
    }
    bail!("the member closed the event stream")
}

fn format_event(event: &Event) -> String {
    let time_of_day = output::format_time_of_day(&event.timestamp);
    let metadata_text = |key: &str| event.metadata.get(key).and_then(Value::as_str).unwrap_or_default();
    let (kind, details) = match event.kind {
        Kind::Operation => {
            let error = metadata_text("err");
            let separator = if error.is_empty() { "" } else { ": " };
            (
                "operation",
                format!(
                    "{} {}{separator}{error} ({})",
                    metadata_text("description"),
                    metadata_text("status"),
                    metadata_text("id")
                ),
            )
        }
        Kind::Lifecycle => ("lifecycle", format!("{} {}", metadata_text("action"), metadata_text("source"))),
        Kind::Logging => ("logging", format!("{} {}", metadata_text("level"), metadata_text("message"))),
        Kind::NetworkAcl => ("network-acl", event.metadata.to_string()),
    };
    format!("{time_of_day} {:<10} {kind:<11} {details}", event.location)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_says_when_where_and_what() {
        let text = r#"{"type":"lifecycle","timestamp":"2026-11-23T01:02:03.5Z","location":"node1",
            "metadata":{"action":"instance-started","source":"/1.0/instances/c1"}}"#;
        let event: Event = serde_json::from_str(text).unwrap();
        assert_eq!(format_event(&event), "01:02:03 node1      lifecycle   instance-started /1.0/instances/c1");
    }
}
