//! `basalt doctor`: problems of the hosts and of the cluster, with their remedies.

mod archive;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use basalt_client::{Client, Error, Path};
use basalt_types::diagnosis::Finding;
use basalt_types::doctor::{Bundle, Checkup, ERROR};
use clap::Args;
use serde::Serialize;

use crate::context::Context;
use crate::output::{self, Format, Output};
use crate::table::Table;

/// Timeout of the request. It includes the 5 seconds for which the server waits for the other members.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Args)]
pub(crate) struct Doctor {
    /// Check only this member
    #[arg(long, value_name = "MEMBER")]
    target: Option<String>,
    /// Also write a support archive without secrets, to this new file or into this directory [default: the current directory]
    #[arg(long, value_name = "FILE", num_args = 0..=1, default_missing_value = ".")]
    bundle: Option<PathBuf>,
    #[command(flatten)]
    output: Output,
}

/// Returns the exit code: 1 if the cluster is not healthy.
pub(crate) async fn doctor(context: &Context, args: Doctor) -> Result<u8> {
    let file = args.bundle.as_deref().map(archive::output_path).transpose()?;
    let client = context.client()?.in_project(None).with_target(args.target.as_deref());
    let bundle = match tokio::time::timeout(REQUEST_TIMEOUT, fetch_report(&client, file.is_some())).await {
        Ok(Ok(bundle)) => bundle,
        Err(_) => unreachable_report(&client, &format!("no response within {} s", REQUEST_TIMEOUT.as_secs()), None),
        Ok(Err(error @ (Error::Connect { .. } | Error::Transport { .. }))) => {
            let hint = if matches!(error, Error::Connect { .. }) { error.hint() } else { None };
            unreachable_report(&client, &anyhow::Error::new(error).root_cause().to_string(), hint)
        }
        Ok(Err(error)) => return Err(error.into()),
    };
    // Write the archive first: printing fails if the reader of the report closes its pipe.
    if let Some(file) = &file {
        archive::write(file, &bundle)?;
    }
    print_findings(args.output, &bundle.checkup, &bundle.checkup.findings, || bundle.checkup.text())?;
    if let Some(file) = file
        && !context.is_quiet()
    {
        output::eprint_line(format!(
            "Wrote {}. It has names and addresses: read it before you send it.",
            file.display()
        ));
    }
    Ok(u8::from(!bundle.checkup.healthy))
}

/// Runs the checks on the server. A `Bundle` has their result (`checkup`) and, on request, the files for a support
/// archive.
async fn fetch_report(client: &Client, with_support_files: bool) -> Result<Bundle, Error> {
    if with_support_files {
        return client.get(Path::of_collection("support-bundle")).await;
    }
    Ok(Bundle { checkup: client.get(Path::of_collection("doctor")).await?, ..Bundle::default() })
}

/// Builds a report whose only finding, of severity `ERROR`, is that the agent cannot be reached.
fn unreachable_report(client: &Client, reason: &str, hint: Option<String>) -> Bundle {
    let problem = format!("the agent at {} does not answer: {reason}", client.endpoint());
    let steps = "on its host, run `systemctl status basaltd`, `journalctl -u basaltd -n 50` and `basaltd --doctor`";
    let remedy = hint.map_or_else(|| steps.to_owned(), |hint| format!("{steps}. Hint: {hint}"));
    let checkup = Checkup { findings: vec![Finding::new(ERROR, "agent", problem, remedy)], ..Checkup::default() };
    Bundle { checkup, ..Bundle::default() }
}

/// Prints, depending on the format, the whole `result` (JSON, YAML), the `findings` as rows (CSV, compact), or the text
/// from `render_report`.
pub(super) fn print_findings(
    output: Output,
    result: &impl Serialize,
    findings: &[Finding],
    render_report: impl FnOnce() -> String,
) -> Result<()> {
    match output.format {
        Format::Json => output::print(&(serde_json::to_string(result)? + "\n")),
        Format::Yaml => output::print(&output::to_yaml(result)?),
        Format::Csv | Format::Compact | Format::BareCompact | Format::HeadedCsv => output.print_list(findings, || {
            let mut table = Table::new(["SEVERITY", "COMPONENT", "LOCATION", "FINDING", "REMEDY"]);
            for finding in findings {
                // `station` is the name of the check, and `what` describes the problem.
                table.add_row([&finding.severity, &finding.station, &finding.location, &finding.what, &finding.remedy]);
            }
            table
        }),
        Format::Table | Format::BareTable => output::print(&render_report()),
    }
}
