//! `basalt watch`: lists instances, then prints a line for each change until Ctrl-C.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use basalt_types::watch::{Message, Row};
use clap::Args;

use super::monitor::Format;
use crate::context::Context;
use crate::output;

#[derive(Debug, Args)]
pub(crate) struct Watch {
    /// Watch instances in all projects
    #[arg(long)]
    all_projects: bool,
    /// Output format; json and yaml print every message, with resource usage
    #[arg(short = 'f', long, value_enum, default_value_t)]
    format: Format,
}

pub(crate) async fn watch(context: &Context, args: Watch) -> Result<()> {
    let mut messages = context.client()?.watch_instances(args.all_projects).await?;
    let mut printed_state = PrintedState { all_projects: args.all_projects, ..PrintedState::default() };
    while let Some(message) = messages.next().await {
        let message = message?;
        match args.format {
            Format::Pretty => printed_state.update(message).into_iter().try_for_each(output::print_line)?,
            Format::Json => output::print_line(serde_json::to_string(&message)?)?,
            Format::Yaml => output::print(&format!("{}---\n", output::to_yaml(&message)?))?,
        }
    }
    bail!("the member closed the stream")
}

/// The state that was last printed.
#[derive(Default)]
struct PrintedState {
    all_projects: bool,
    /// The displayed name and the last printed line of each instance, by its id.
    rows: BTreeMap<String, (String, String)>,
    /// Whether the member has reported that it has lost contact with the leader.
    is_stale: bool,
}

impl PrintedState {
    /// Returns the lines to print for a message. A row whose line has not changed is omitted.
    fn update(&mut self, mut message: Message) -> Vec<String> {
        let mut lines = Vec::new();
        if std::mem::replace(&mut self.is_stale, message.stale) != message.stale {
            let stale_notice = "the member has lost contact with the leader: this list may be out of date";
            lines.push(if message.stale { stale_notice } else { "the member is up to date again" }.to_owned());
        }
        let removed_rows = message.removed.iter().filter_map(|id| self.rows.remove(id));
        lines.extend(removed_rows.map(|(name, _)| format!("{name:<24} REMOVED")));
        message.rows.sort_by(|a, b| (&a.project, &a.name).cmp(&(&b.project, &b.name)));
        for row in message.rows {
            let name = if self.all_projects { format!("{}/{}", row.project, row.name) } else { row.name.clone() };
            let line = format_row(&name, &row);
            if self.rows.insert(row.id, (name, line.clone())).is_none_or(|(_, previous_line)| previous_line != line) {
                lines.push(line);
            }
        }
        let time_of_day = output::format_time_of_day(&message.time);
        lines.into_iter().map(|line| format!("{time_of_day} {line}")).collect()
    }
}

fn format_row(name: &str, row: &Row) -> String {
    // `activity` describes the request in progress, such as "starting". It is empty if there is none.
    let state = if row.activity.is_empty() { &row.status } else { &row.activity }.to_uppercase();
    let location = if row.location == "none" { "" } else { &row.location };
    let details: Vec<&str> = row.addresses.iter().chain([&row.error]).map(String::as_str).collect();
    format!("{name:<24} {state:<10} {location:<10} {}", details.join(" ")).trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_visible_changes_are_printed() {
        let web = Row { id: "1".into(), name: "web".into(), status: "Stopped".into(), ..Row::default() };
        let mut state = PrintedState::default();
        let mut output_for = |rows: Vec<Row>, removed: Vec<String>| {
            let lines =
                state.update(Message { time: "2026-11-23T01:02:03Z".into(), rows, removed, ..Message::default() });
            lines.join(" ").split_whitespace().collect::<Vec<_>>().join(" ")
        };
        assert_eq!(output_for(vec![web.clone()], vec![]), "01:02:03 web STOPPED");
        assert_eq!(output_for(vec![Row { snapshots: 1, ..web.clone() }], vec![]), "");
        assert_eq!(output_for(vec![Row { activity: "starting".into(), ..web }], vec![]), "01:02:03 web STARTING");
        assert_eq!(output_for(vec![], vec!["1".into()]), "01:02:03 web REMOVED");
    }
}
