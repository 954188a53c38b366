//! `basalt cluster fence`: declares a lost member powered off, so that other members take over its instances.

use anyhow::{Context as _, Result};
use basalt_types::migration::{Guest, Plan};
use clap::Args;

use super::plan::SavedPlanArgs;
use crate::context::Context;
use crate::output::{self, Output};
use crate::table::Table;

#[derive(Debug, Args)]
pub(crate) struct Fence {
    name: String,
    /// Confirm that the host is powered off. Otherwise, only list the planned action for each instance
    #[arg(long)]
    confirm: bool,
    #[command(flatten)]
    saved_plan: SavedPlanArgs,
    #[command(flatten)]
    output: Output,
}

pub(super) async fn run(context: &Context, Fence { name, confirm, saved_plan, output }: Fence) -> Result<()> {
    let client = context.client()?;
    if !confirm {
        print_plans(client.plan_fence(&name).await?, output)?;
        output::eprint_line(format!(
            "Nothing was changed: turn {name} off, because its instances may still run there, then use --confirm."
        ));
        return Ok(());
    }
    // Only an evacuation has a mode.
    let mode = "";
    let operation = client.start_member_action(&name, "fence", mode, saved_plan.read().await?).await?;
    let final_operation = context.wait_for(&client, &operation, &format!("Fencing {name}")).await?;
    if !context.is_quiet() {
        output::eprint_line(format!("Fenced {name}"));
    }
    let instances = final_operation.metadata.and_then(|mut metadata| metadata.remove("instances"));
    let instances = instances.map(serde_json::from_value).transpose();
    print_plans(instances.context("cannot read the resulting state of its instances")?.unwrap_or_default(), output)
}

fn print_plans(mut plans: Vec<Plan>, output: Output) -> Result<()> {
    plans.sort_by(|a, b| (&a.project, &a.instance).cmp(&(&b.project, &b.instance)));
    output.print_list(&plans, || {
        let mut table = Table::new(["INSTANCE", "PROJECT", "TO", "GUEST", "WHY"]);
        for plan in &plans {
            let obstacles = plan.obstacles.join("\n");
            table.add_row([&plan.instance, &plan.project, &plan.to, planned_action(plan), &obstacles]);
        }
        table
    })
}

/// Describes what happens to an instance's guest. `plan.to` is the member that takes over, and is empty if none does.
/// `Guest::Down` means that the guest was not running.
fn planned_action(plan: &Plan) -> &'static str {
    match (plan.to.is_empty(), plan.guest) {
        (true, _) => "stays down",
        (false, Guest::Runs | Guest::Restarts | Guest::Stops) => "starts there",
        (false, Guest::Down) => "stays stopped",
    }
}
