//! Reports the result of `basalt cluster evacuate` and `basalt cluster restore` for each instance.
//!
//! The server reports each result as a `Plan`, the type that also previews a move. Its field `guest` says what happened
//! to the guest, and `obstacles` says what prevented the instance from moving or its guest from staying up.

use anyhow::{Context as _, Result};
use basalt_types::migration::{Guest, Plan};
use basalt_types::operation::Operation;

use crate::context::Context;
use crate::output::Output;
use crate::table::Table;

/// Waits for the operation, and lists its results even if it has failed for some instances. `activity` describes the
/// operation while it runs.
pub(super) async fn wait_and_report(
    context: &Context,
    operation: &Operation,
    activity: &str,
    success_message: &str,
    output: Output,
) -> Result<()> {
    let client = context.client()?;
    let (final_operation, outcome) = match context.wait_for(&client, operation, activity).await {
        Ok(finished_operation) => (Some(finished_operation), context.report_success(success_message)),
        Err(error) => (client.operation(&operation.id).await.ok(), Err(error)),
    };
    let results = final_operation
        .and_then(|final_operation| final_operation.metadata?.remove("instances"))
        .map(serde_json::from_value)
        .transpose();
    let mut results: Vec<Plan> = results.context("cannot read what has happened to the instances")?.unwrap_or_default();
    if !results.is_empty() && !context.is_quiet() {
        results.sort_by(|a, b| (&a.project, &a.instance).cmp(&(&b.project, &b.instance)));
        output.print_list(&results, || {
            let mut table = Table::new(["INSTANCE", "PROJECT", "FROM", "TO", "RESULT", "WHY"]);
            for result in &results {
                let obstacles = result.obstacles.join("\n");
                table.add_row([
                    &result.instance,
                    &result.project,
                    &result.from,
                    &result.to,
                    result_text(result),
                    &obstacles,
                ]);
            }
            table
        })?;
    }
    outcome
}

/// Describes what happened to an instance. `result.to` is empty if the instance stayed on its member.
fn result_text(result: &Plan) -> &'static str {
    match (result.to.is_empty(), result.guest) {
        (false, Guest::Runs) if result.paused => "moved while paused",
        (false, Guest::Runs) => "moved while running",
        (false, Guest::Restarts) => "moved and restarted",
        (false, Guest::Stops) => "moved and stopped",
        (false, Guest::Down) => "moved",
        (true, Guest::Runs) if result.paused => "still paused",
        (true, Guest::Runs) => "still running",
        (true, Guest::Restarts) => "started",
        (true, Guest::Stops) => "stopped",
        (true, Guest::Down) => "still stopped",
    }
}
