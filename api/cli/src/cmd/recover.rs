//! `basalt recover`: finds volumes that the cluster does not know, and imports them. Before any change, it lists the
//! volumes and their missing dependencies.

use anyhow::{Context as _, Result, bail};
use basalt_types::recover::{Findings, Pool, Post};
use clap::Args;

use super::init::ask::{ask, ask_until_valid, ask_yes_or_no};
use crate::context::Context;
use crate::output::{self, Output};
use crate::table::Table;
use crate::{pairs, terminal};

#[derive(Debug, Args)]
pub(crate) struct Recover {
    /// Also scan this pool, which is unknown to the cluster; on this member, unless `location` names another one
    #[arg(long = "pool", value_name = "NAME,driver=DRIVER[,source=PATH][,location=MEMBER]")]
    pools: Vec<String>,
    /// Start the instances that were running when the cluster was lost
    #[arg(long)]
    start: bool,
    /// Recover what is possible, skipping items for which a dependency is missing
    #[arg(long)]
    partial: bool,
    /// Recover without prompting
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    output: Output,
}

pub(crate) async fn recover(context: &Context, args: Recover) -> Result<()> {
    let client = context.conf.local_client();
    let can_prompt = !args.yes && terminal::is_interactive();
    let pools = if args.pools.is_empty() && can_prompt {
        ask_pools()?
    } else {
        args.pools.iter().map(|text| parse_pool(text)).collect::<Result<_>>()?
    };
    let mut request = Post { pools, start: args.start, partial: args.partial };
    if !context.is_quiet() {
        output::eprint_line("Searching the storage pools of all members...");
    }
    let findings = client.find_unknown_volumes(&request).await?;
    print_findings(&findings, args.output)?;
    if findings.volumes.is_empty() {
        return Ok(());
    }
    let can_proceed = findings.missing.is_empty() || request.partial;
    if can_prompt {
        let question =
            if can_proceed { "Bring them back" } else { "Recover those that do not depend on what is missing" };
        if !terminal::confirm(question)? {
            return Ok(());
        }
        request.partial |= !can_proceed;
    } else if !args.yes {
        output::eprint_line("Nothing was changed: use --yes to recover them.");
        return Ok(());
    } else if !can_proceed {
        bail!("provide what is missing first, or use --partial to recover the rest without it");
    }
    client.recover(&request).await?;
    context.report_success("Recovered: see `basalt list --all-projects`")
}

fn print_findings(findings: &Findings, output: Output) -> Result<()> {
    for note in &findings.notes {
        output::eprint_line(format!("Note: {note}"));
    }
    for missing_dependency in &findings.missing {
        output::eprint_line(format!("Missing: {missing_dependency}"));
    }
    if findings.volumes.is_empty() {
        let qualifier = if findings.notes.is_empty() { "" } else { ", apart from what the notes above mention" };
        output::eprint_line(format!("There is nothing to recover{qualifier}."));
    }
    output.print_list(&findings.volumes, || {
        let mut table = Table::new(["PROJECT", "TYPE", "NAME", "POOL", "LOCATION", "SNAPSHOTS"]);
        for volume in &findings.volumes {
            let snapshots = volume.snapshots.to_string();
            table.add_row([&volume.project, &volume.kind, &volume.name, &volume.pool, &volume.location, &snapshots]);
        }
        table
    })
}

fn parse_pool(text: &str) -> Result<Pool> {
    let usage_hint = || format!("--pool {text:?}: give NAME,driver=DRIVER[,source=PATH][,location=MEMBER]");
    // A pool is given in the same syntax as a device: `NAME,KEY=VALUE,...`.
    let mut parsed_pools = pairs::parse_devices(&[text.to_owned()]).with_context(usage_hint)?;
    let (name, mut config) = parsed_pools.pop_first().with_context(usage_hint)?;
    let driver = config.remove("driver").with_context(usage_hint)?;
    let location = config.remove("location").unwrap_or_default();
    Ok(Pool { name, driver, config, location })
}

fn ask_pools() -> Result<Vec<Pool>> {
    let mut pools = Vec::new();
    let default_answer = false;
    while ask_yes_or_no("Search another pool that is not part of this cluster?", default_answer)? {
        let name = ask("Name of the pool", None)?;
        let driver = ask_until_valid("Storage driver (zfs, btrfs, dir)", None, |answer| match answer {
            "zfs" | "btrfs" | "dir" => Ok(answer.to_owned()),
            _ => Err(format!("there is no driver {answer:?}")),
        })?;
        let source = ask("Its location: a device, a dataset or a directory", None)?;
        let location = ask("Member that has it (empty: this one)", Some(""))?;
        pools.push(Pool { name, driver, config: [("source".to_owned(), source)].into(), location });
    }
    Ok(pools)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pool_argument_needs_a_driver_and_may_name_a_member() {
        let found = parse_pool("fast,driver=zfs,source=tank/basalt,location=node2").unwrap();
        assert_eq!((found.name.as_str(), found.driver.as_str(), found.location.as_str()), ("fast", "zfs", "node2"));
        assert_eq!(found.config["source"], "tank/basalt");
        for wrong in ["fast", "driver=zfs", "fast,zfs"] {
            assert!(parse_pool(wrong).is_err(), "{wrong}");
        }
    }
}
