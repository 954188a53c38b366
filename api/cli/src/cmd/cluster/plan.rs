//! Prints and reads plans, the previews of what would happen to each instance: `--plan` and `--from-plan` of `basalt
//! cluster evacuate`, `restore` and `rebalance`, and `--plan` of `basalt move`.

use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result};
use basalt_types::migration::{Guest, Plan};
use clap::Args;

use crate::output::{self, Format, Output};
use crate::table::Table;

/// A plan that the user has reviewed.
#[derive(Debug, Args)]
pub(crate) struct SavedPlanArgs {
    /// Carry out the plan in this file, as printed with `--format json`. Nothing is done if it is out of date
    #[arg(long, value_name = "FILE")]
    from_plan: Option<PathBuf>,
}

impl SavedPlanArgs {
    pub(super) async fn read(&self) -> Result<Option<Vec<Plan>>> {
        let Some(path) = &self.from_plan else { return Ok(None) };
        let bytes = tokio::fs::read(path).await.with_context(|| format!("cannot read {}", path.display()))?;
        let plans: Vec<Plan> = serde_json::from_slice(&bytes)
            .with_context(|| format!("{} is not a plan: save one with `--format json`", path.display()))?;
        Ok(Some(plans))
    }
}

/// Lists what would happen to each instance.
pub(crate) fn list(mut plans: Vec<Plan>, output: Output) -> Result<()> {
    plans.sort_by(|a, b| (&a.project, &a.instance).cmp(&(&b.project, &b.instance)));
    output.print_list(&plans, || {
        let mut table = Table::new(["INSTANCE", "PROJECT", "FROM", "TO", "PLAN", "DOWNTIME", "SIZE", "WHY"]);
        for plan in &plans {
            let downtime = plan.downtime_ms.map(Duration::from_millis);
            let downtime = downtime.map(|time| format!("{:.1}s", time.as_secs_f64())).unwrap_or_default();
            // If the volumes could not be measured, the size is only the last known usage of the root disk.
            let size_note = if plan.size_is_fallback { " (root disk only)" } else { "" };
            let size = plan.size.map(|size| output::format_bytes(size) + size_note).unwrap_or_default();
            let obstacles = plan.obstacles.join("\n");
            table.add_row([
                &plan.instance,
                &plan.project,
                &plan.from,
                &plan.to,
                planned_action(plan),
                &downtime,
                &size,
                &obstacles,
            ]);
        }
        table
    })
}

/// Shows what would happen to one instance. The default format is a table on a terminal, and otherwise YAML, which
/// scripts expect.
pub(crate) fn show(plan: Plan, format: Option<Format>) -> Result<()> {
    let format = format.unwrap_or(if io::stdout().is_terminal() { Format::Table } else { Format::Yaml });
    if format == Format::Yaml {
        return output::print(&output::to_yaml(&plan)?);
    }
    if format == Format::Json {
        return output::print_line(serde_json::to_string(&plan)?);
    }
    let reason =
        (format == Format::Table && !plan.reason.is_empty()).then(|| format!("Why {}: {}", plan.to, plan.reason));
    list(vec![plan], Output { format })?;
    reason.map_or(Ok(()), output::print_line)
}

/// Returns the text of the PLAN column. `plan.guest` says what would happen to the guest; `Guest::Down` means that it
/// is not running in the first place.
fn planned_action(plan: &Plan) -> &'static str {
    let stays_on_member = plan.to.is_empty();
    match (stays_on_member, plan.guest) {
        (false, Guest::Runs) => "moves while it runs",
        (false, Guest::Restarts) => "moves and restarts",
        (false, Guest::Stops) => "is stopped and moved",
        (false, Guest::Down) => "moves",
        (true, Guest::Stops) => "is stopped and stays",
        (true, Guest::Runs | Guest::Restarts | Guest::Down) => "stays",
    }
}
