//! Loads `rules.nft` and the elements of its sets. Both tables change in one transaction.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use basalt_runtime::{CommandRunner, ExecError, Invocation, block_in_place};

use super::batch::Batch;
use super::elements::{self, Element, Family, TABLE};
use crate::table::MARKER_TABLE;
use crate::{Error, ForeignChange};

pub(super) const RULES: &str = include_str!("rules.nft");

/// Elements that change together. No element is in two parts, and an unchanged part keeps its pointer.
pub(super) type ElementSet = Arc<BTreeSet<Element>>;

/// What this process knows about the tables in the kernel.
#[derive(Debug, Default)]
pub(super) struct Tables {
    /// `None` if they are unknown.
    loaded: Option<Vec<ElementSet>>,
    /// nft's listing of the tables with these elements. Listing gets slower with every guest, so starting a guest only
    /// clears this field.
    listing: Option<String>,
    /// Whether [`Tables::take_unsaved`] has returned these elements.
    is_saved: bool,
}

impl Tables {
    /// Makes the sets contain exactly these elements. A table without elements is removed.
    pub(super) async fn update(&mut self, runner: &dyn CommandRunner, wanted: Vec<ElementSet>) -> Result<(), Error> {
        // Taken, so that a failure or a cancellation leaves the content unknown.
        let is_updated = match self.loaded.take() {
            Some(loaded) if needed_families(&loaded) == needed_families(&wanted) => {
                self.apply_difference(runner, &loaded, &wanted).await
            }
            Some(_) | None => false,
        };
        if !is_updated {
            self.record_change();
            load(runner, replacement_script(&wanted) + &marker_commands()).await?;
        }
        self.loaded = Some(wanted);
        Ok(())
    }

    /// Applies the difference between `before` and `after`. Returns `false` on failure, as when another program has
    /// removed a table or an element.
    async fn apply_difference(
        &mut self,
        runner: &dyn CommandRunner,
        before: &[ElementSet],
        after: &[ElementSet],
    ) -> bool {
        let old = elements_only_in(before, after);
        let new = elements_only_in(after, before);
        let removed = &old - &new;
        let added = &new - &old;
        if removed.is_empty() && added.is_empty() {
            return true;
        }
        self.record_change();
        if removed.is_empty()
            && let Some(batch) = Batch::add_elements(&added)
            && block_in_place(|| batch.commit()).is_ok()
        {
            return true;
        }
        let mut script = elements::commands("delete", &removed) + &elements::commands("add", &added);
        if !removed.is_empty() {
            script += &marker_commands();
        }
        load(runner, script).await.is_ok()
    }

    fn record_change(&mut self) {
        self.listing = None;
        self.is_saved = false;
    }

    /// Undoes what other programs have changed since the last update.
    pub(super) async fn repair(&mut self, runner: &dyn CommandRunner, change: ForeignChange) -> Result<(), Error> {
        let Some(wanted) = self.loaded.clone().filter(|loaded| !loaded.is_empty()) else { return Ok(()) };
        // A reported change may have come between the last load and its listing.
        if change == ForeignChange::Possible
            && let Some(listing) = &self.listing
            && *listing == list(runner).await?
        {
            return Ok(());
        }
        self.loaded = None;
        let families = needed_families(&wanted);
        self.update(runner, wanted).await?;
        let listing = list(runner).await?;
        if families.iter().all(|family| listing.contains(&format!("table {} {TABLE} ", family.as_str()))) {
            self.listing = Some(listing);
        }
        Ok(())
    }

    /// Makes [`Tables::take_unsaved`] return the elements again.
    pub(super) fn record_failed_save(&mut self) {
        self.is_saved = false;
    }

    /// Returns the loaded elements, once after each change.
    pub(super) fn take_unsaved(&mut self) -> Option<Vec<ElementSet>> {
        if self.is_saved {
            return None;
        }
        self.is_saved = self.loaded.is_some();
        self.loaded.clone()
    }
}

/// Returns the elements of those `parts` that are not among the `others`.
fn elements_only_in<'a>(parts: &'a [ElementSet], others: &[ElementSet]) -> BTreeSet<&'a Element> {
    let others: HashSet<_> = others.iter().map(Arc::as_ptr).collect();
    parts.iter().filter(|part| !others.contains(&Arc::as_ptr(part))).flat_map(|part| part.iter()).collect()
}

/// Returns whether any interface is confined.
pub(super) fn has_interfaces(parts: &[ElementSet]) -> bool {
    // The elements of the bridge family are sorted first.
    parts.iter().any(|part| part.first().is_some_and(|element| element.family == Family::Bridge))
}

/// Returns the families that need a table. Every table costs time for each packet, so a host without confined
/// interfaces has none in the bridge family.
fn needed_families(parts: &[ElementSet]) -> &'static [Family] {
    if has_interfaces(parts) {
        &Family::ALL
    } else if parts.is_empty() {
        &[]
    } else {
        &[Family::Inet]
    }
}

/// Returns a script that replaces the tables, whether they exist or not.
pub(super) fn replacement_script(wanted: &[ElementSet]) -> String {
    let removal = |family: Family| format!("table {0} {TABLE}\ndelete table {0} {TABLE}\n", family.as_str());
    let mut script = Family::ALL.map(removal).concat();
    let (bridge_rules, inet_rules) = RULES.split_at(RULES.find("table inet").expect("the rules have both tables"));
    for family in needed_families(wanted) {
        script += match family {
            Family::Bridge => bridge_rules,
            Family::Inet => inet_rules,
        };
    }
    script + &elements::commands("add", &wanted.iter().flat_map(|part| part.iter()).collect())
}

/// Returns the packets that each rule has denied since the last call.
pub(super) async fn take_counters(runner: &dyn CommandRunner) -> BTreeMap<String, u64> {
    let mut counters = BTreeMap::new();
    for family in Family::ALL {
        let nft = Invocation::new("nft").args(["-j", "reset", "counters", "table", family.as_str(), TABLE]);
        // The table need not exist.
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

/// Returns the commands by which [`crate::TableChanges`] recognises a transaction as ours.
fn marker_commands() -> String {
    format!("table inet {MARKER_TABLE}\ndelete table inet {MARKER_TABLE}\n")
}

async fn load(runner: &dyn CommandRunner, script: String) -> Result<(), Error> {
    let nft = Invocation::new("nft").args(["-f", "-"]).stdin(script);
    runner.run(nft).await.map(drop).map_err(|source| Error::Firewall { source })
}

/// Returns the tables that exist, without the values of their counters.
async fn list(runner: &dyn CommandRunner) -> Result<String, Error> {
    let mut listing = String::new();
    for family in Family::ALL {
        let nft = Invocation::new("nft").args(["-s", "list", "table", family.as_str(), TABLE]);
        match runner.run(nft).await {
            Ok(output) => listing += &output.text(),
            Err(error @ ExecError::Failed { .. }) if error.stderr().contains("No such file or directory") => {}
            Err(source) => return Err(Error::Firewall { source }),
        }
    }
    Ok(listing)
}
