//! `basalt recover`: finds volumes that the cluster does not know, and imports them. Before any change, it lists the
//! volumes and their missing dependencies.

use anyhow::{Context as _, Result, bail};
use basalt_types::recover::{Findings, Pool, Post};
use clap::Args;

use super::init::ask::{ask, checked, yes};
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
    let client = context.conf.local();
    let asks = !args.yes && terminal::is_interactive();
    let pools = if args.pools.is_empty() && asks {
        ask_pools()?
    } else {
        args.pools.iter().map(|text| pool(text)).collect::<Result<_>>()?
    };
    let mut wanted = Post { pools, start: args.start, partial: args.partial };
    if !context.is_quiet() {
        output::note("Searching the storage pools of all members...");
    }
    let found = client.find_lost(&wanted).await?;
    show(&found, args.output)?;
    if found.volumes.is_empty() {
        return Ok(());
    }
    let complete = found.missing.is_empty() || wanted.partial;
    if asks {
        let question = if complete { "Bring them back" } else { "Recover those that do not depend on what is missing" };
        if !terminal::confirm(question)? {
            return Ok(());
        }
        wanted.partial |= !complete;
    } else if !args.yes {
        output::note("Nothing was changed: use --yes to recover them.");
        return Ok(());
    } else if !complete {
        bail!("provide what is missing first, or use --partial to recover the rest without it");
    }
    client.recover(&wanted).await?;
    context.say("Recovered: see `basalt list --all-projects`")
}

fn show(found: &Findings, output: Output) -> Result<()> {
    for note in &found.notes {
        output::note(format!("Note: {note}"));
    }
    for missing in &found.missing {
        output::note(format!("Missing: {missing}"));
    }
    if found.volumes.is_empty() {
        let rest = if found.notes.is_empty() { "" } else { ", apart from what the notes above mention" };
        output::note(format!("There is nothing to recover{rest}."));
    }
    output.list(&found.volumes, || {
        let mut table = Table::new(["PROJECT", "TYPE", "NAME", "POOL", "LOCATION", "SNAPSHOTS"]);
        for volume in &found.volumes {
            let snapshots = volume.snapshots.to_string();
            table.row([&volume.project, &volume.kind, &volume.name, &volume.pool, &volume.location, &snapshots]);
        }
        table
    })
}

fn pool(text: &str) -> Result<Pool> {
    let reading = || format!("--pool {text:?}: give NAME,driver=DRIVER[,source=PATH][,location=MEMBER]");
    let mut given = pairs::devices(&[text.to_owned()]).with_context(reading)?;
    let (name, mut config) = given.pop_first().with_context(reading)?;
    let driver = config.remove("driver").with_context(reading)?;
    let location = config.remove("location").unwrap_or_default();
    Ok(Pool { name, driver, config, location })
}

fn ask_pools() -> Result<Vec<Pool>> {
    let mut pools = Vec::new();
    while yes("Search another pool that is not part of this cluster?", false)? {
        let name = ask("Name of the pool", None)?;
        let driver = checked("Storage driver (zfs, btrfs, dir)", None, |answer| match answer {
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
    fn a_pool_has_a_driver_and_may_be_elsewhere() {
        let found = pool("fast,driver=zfs,source=tank/basalt,location=node2").unwrap();
        assert_eq!((found.name.as_str(), found.driver.as_str(), found.location.as_str()), ("fast", "zfs", "node2"));
        assert_eq!(found.config["source"], "tank/basalt");
        for wrong in ["fast", "driver=zfs", "fast,zfs"] {
            assert!(pool(wrong).is_err(), "{wrong}");
        }
    }
}
