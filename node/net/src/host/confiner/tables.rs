//! Loads `rules.nft` and the elements of its sets. Both tables change in one transaction.

use std::collections::{BTreeMap, BTreeSet};

use basalt_runtime::{CommandRunner, ExecError, Invocation};

use super::elements::{self, Element, Family, TABLE};
use crate::Error;
use crate::table::MARKER;

const RULES: &str = include_str!("rules.nft");

/// What this process knows about the tables in the kernel.
#[derive(Debug, Default)]
pub(super) struct Tables {
    /// `None` if they are unknown, and empty if the tables do not exist.
    loaded: Option<BTreeSet<Element>>,
    /// How nft listed the tables with these elements. A listing takes longer with every guest, so a start makes none.
    listing: Option<String>,
}

impl Tables {
    /// Makes the sets contain exactly these elements; removes the tables if there are none.
    pub(super) async fn update(&mut self, runner: &dyn CommandRunner, wanted: BTreeSet<Element>) -> Result<(), Error> {
        if self.loaded.as_ref() == Some(&wanted) {
            return Ok(());
        }
        self.listing = None;
        // Taken, so that a failure or a cancellation leaves the content unknown.
        let mut is_updated = false;
        if let Some(loaded) = self.loaded.take()
            && !loaded.is_empty()
            && !wanted.is_empty()
        {
            let mut script = elements::changes(&loaded, &wanted);
            if !loaded.is_subset(&wanted) {
                script += &marker();
            }
            // It fails if another program has removed a table or an element.
            is_updated = load(runner, script).await.is_ok();
        }
        if !is_updated {
            load(runner, replacement(&wanted) + &marker()).await?;
        }
        self.loaded = Some(wanted);
        Ok(())
    }

    /// The same, but also repairs what other programs have changed.
    pub(super) async fn repair(&mut self, runner: &dyn CommandRunner, wanted: BTreeSet<Element>) -> Result<(), Error> {
        if wanted.is_empty() {
            return self.update(runner, wanted).await;
        }
        let is_intact = match &self.listing {
            Some(listing) => *listing == list(runner).await?,
            None => false,
        };
        if !is_intact {
            self.loaded = None;
        }
        self.update(runner, wanted).await?;
        if self.listing.is_none() {
            self.listing = Some(list(runner).await?);
        }
        Ok(())
    }

    /// Returns the packets that each rule has denied since the last call.
    pub(super) async fn take_counters(&self, runner: &dyn CommandRunner) -> BTreeMap<String, u64> {
        let mut counters = BTreeMap::new();
        if self.loaded.as_ref().is_none_or(BTreeSet::is_empty) {
            return counters;
        }
        for family in Family::ALL {
            let nft = Invocation::new("nft").args(["-j", "reset", "counters", "table", family.as_str(), TABLE]);
            // Counters of a table that another program has removed are lost.
            let Ok(output) = runner.run(nft).await else { continue };
            let Ok(listing) = serde_json::from_str::<serde_json::Value>(&output.text()) else { continue };
            for entry in listing["nftables"].as_array().into_iter().flatten() {
                let counter = &entry["counter"];
                if let Some(name) = counter["name"].as_str()
                    && let Some(packets) = counter["packets"].as_u64()
                {
                    counters.insert(name.to_owned(), packets);
                }
            }
        }
        counters
    }
}

/// Returns a script that replaces the tables, whether they exist or not.
fn replacement(wanted: &BTreeSet<Element>) -> String {
    let removal = |family: Family| format!("table {0} {TABLE}\ndelete table {0} {TABLE}\n", family.as_str());
    let mut script = Family::ALL.map(removal).concat();
    if !wanted.is_empty() {
        script += RULES;
        script += &elements::changes(&BTreeSet::new(), wanted);
    }
    script
}

/// Returns the commands by which [`crate::TableChanges`] recognises a transaction as ours.
fn marker() -> String {
    format!("table inet {MARKER}\ndelete table inet {MARKER}\n")
}

async fn load(runner: &dyn CommandRunner, script: String) -> Result<(), Error> {
    let nft = Invocation::new("nft").args(["-f", "-"]).stdin(script);
    runner.run(nft).await.map(drop).map_err(|source| Error::Confinement { source })
}

/// Returns the tables that exist, without the values of their counters.
async fn list(runner: &dyn CommandRunner) -> Result<String, Error> {
    let mut listing = String::new();
    for family in Family::ALL {
        let nft = Invocation::new("nft").args(["-s", "list", "table", family.as_str(), TABLE]);
        match runner.run(nft).await {
            Ok(output) => listing += &output.text(),
            Err(error @ ExecError::Failed { .. }) if error.stderr().contains("No such file or directory") => {}
            Err(source) => return Err(Error::Confinement { source }),
        }
    }
    Ok(listing)
}
