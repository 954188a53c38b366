//! Loads the nftables tables that confine the guests of restricted projects: `rules.nft` and the elements of its sets.
//! The `bridge` and the `inet` table change in one transaction.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use basalt_runtime::{CommandRunner, ExecError, Invocation, block_in_place};

use super::batch::Batch;
use super::elements::{self, Element, Family, TABLE};
use crate::table::MARKER_TABLE;
use crate::{Error, ForeignChange};

pub(super) const RULES: &str = include_str!("rules.nft");

/// A group of elements that change together. It does not correspond to one nftables set. No element is in two groups.
/// Callers pass the same `Arc` again for a group that has not changed, so groups can be compared by pointer.
pub(super) type ElementSet = Arc<BTreeSet<Element>>;

/// What this process knows about the tables in the kernel.
#[derive(Debug, Default)]
pub(super) struct Tables {
    /// The elements in the kernel; `None` if they are unknown.
    loaded_sets: Option<Vec<ElementSet>>,
    /// The output of `nft list table` for `loaded_sets`, against which `repair` detects changes by other programs.
    /// Listing gets slower with every guest, so an update, as at the start of a guest, clears this field instead of
    /// refreshing it.
    listing: Option<String>,
    /// Whether [`Tables::take_unsaved`] has returned these elements, for the caller to store.
    is_saved: bool,
}

impl Tables {
    /// Makes the sets contain exactly these elements. A table without elements is removed.
    pub(super) async fn update(
        &mut self,
        runner: &dyn CommandRunner,
        desired_sets: Vec<ElementSet>,
    ) -> Result<(), Error> {
        // The field is taken, so that a failure or a cancellation leaves the contents marked as unknown.
        let is_updated = match self.loaded_sets.take() {
            Some(loaded_sets) if needed_families(&loaded_sets) == needed_families(&desired_sets) => {
                self.apply_difference(runner, &loaded_sets, &desired_sets).await
            }
            Some(_) | None => false,
        };
        if !is_updated {
            self.record_change();
            load(runner, replacement_script(&desired_sets) + &marker_commands()).await?;
        }
        self.loaded_sets = Some(desired_sets);
        Ok(())
    }

    /// Applies the difference between `old_sets` and `new_sets`. Returns `false` on failure, as when another program
    /// has removed a table or an element.
    async fn apply_difference(
        &mut self,
        runner: &dyn CommandRunner,
        old_sets: &[ElementSet],
        new_sets: &[ElementSet],
    ) -> bool {
        let old_elements = elements_only_in(old_sets, new_sets);
        let new_elements = elements_only_in(new_sets, old_sets);
        let removed_elements = &old_elements - &new_elements;
        let added_elements = &new_elements - &old_elements;
        if removed_elements.is_empty() && added_elements.is_empty() {
            return true;
        }
        self.record_change();
        // If elements are only added, they are sent to the kernel in one netlink transaction, without running nft.
        if removed_elements.is_empty()
            && let Some(batch) = Batch::add_elements(&added_elements)
            && block_in_place(|| batch.commit()).is_ok()
        {
            return true;
        }
        let mut script = elements::commands("delete", &removed_elements) + &elements::commands("add", &added_elements);
        if !removed_elements.is_empty() {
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
        let Some(desired_sets) = self.loaded_sets.clone().filter(|loaded_sets| !loaded_sets.is_empty()) else {
            return Ok(());
        };
        // `Possible` means that the kernel's notifications were lost; an unchanged listing then shows that no repair is
        // needed. A change that the kernel did report always causes a reload: it may have happened between the last
        // load and the listing of that load, in which case the stored listing already includes it.
        if change == ForeignChange::Possible
            && let Some(listing) = &self.listing
            && *listing == list(runner).await?
        {
            return Ok(());
        }
        self.loaded_sets = None;
        let families = needed_families(&desired_sets);
        self.update(runner, desired_sets).await?;
        let listing = list(runner).await?;
        if families.iter().all(|family| listing.contains(&format!("table {} {TABLE} ", family.as_str()))) {
            self.listing = Some(listing);
        }
        Ok(())
    }

    /// Records that the caller could not store the elements, so that [`Tables::take_unsaved`] returns them again.
    pub(super) fn record_failed_save(&mut self) {
        self.is_saved = false;
    }

    /// Returns the loaded elements if they have changed since the last call.
    pub(super) fn take_unsaved(&mut self) -> Option<Vec<ElementSet>> {
        if self.is_saved {
            return None;
        }
        self.is_saved = self.loaded_sets.is_some();
        self.loaded_sets.clone()
    }
}

/// Returns the elements of those `element_sets` that are not among `other_sets`, compared by pointer.
fn elements_only_in<'a>(element_sets: &'a [ElementSet], other_sets: &[ElementSet]) -> BTreeSet<&'a Element> {
    let other_sets: HashSet<_> = other_sets.iter().map(Arc::as_ptr).collect();
    element_sets
        .iter()
        .filter(|element_set| !other_sets.contains(&Arc::as_ptr(element_set)))
        .flat_map(|element_set| element_set.iter())
        .collect()
}

/// Returns whether any interface is confined.
pub(super) fn has_interfaces(element_sets: &[ElementSet]) -> bool {
    // The elements of the bridge family are sorted first.
    element_sets.iter().any(|element_set| element_set.first().is_some_and(|element| element.family == Family::Bridge))
}

/// Returns the families that need a table. Every table costs time for each packet, so a host without confined
/// interfaces has none in the bridge family.
fn needed_families(element_sets: &[ElementSet]) -> &'static [Family] {
    if has_interfaces(element_sets) {
        &Family::ALL
    } else if element_sets.is_empty() {
        &[]
    } else {
        &[Family::Inet]
    }
}

/// Returns a script that replaces the tables, whether they exist or not.
pub(super) fn replacement_script(desired_sets: &[ElementSet]) -> String {
    // `table` first creates the table if it is missing, so that `delete table` cannot fail.
    let removal_commands = |family: Family| format!("table {0} {TABLE}\ndelete table {0} {TABLE}\n", family.as_str());
    let mut script = Family::ALL.map(removal_commands).concat();
    let (bridge_rules, inet_rules) = RULES.split_at(RULES.find("table inet").expect("the rules have both tables"));
    for family in needed_families(desired_sets) {
        script += match family {
            Family::Bridge => bridge_rules,
            Family::Inet => inet_rules,
        };
    }
    script + &elements::commands("add", &desired_sets.iter().flat_map(|element_set| element_set.iter()).collect())
}

/// Returns the number of packets that each rule has denied since the last call.
pub(super) async fn take_counters(runner: &dyn CommandRunner) -> BTreeMap<String, u64> {
    let mut counters = BTreeMap::new();
    for family in Family::ALL {
        let nft = Invocation::new("nft").args(["-j", "reset", "counters", "table", family.as_str(), TABLE]);
        // The table need not exist.
        let Ok(output) = runner.run(nft).await else { continue };
        let Ok(listing) = serde_json::from_str::<serde_json::Value>(&output.stdout_text()) else { continue };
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

/// Returns commands that create and delete a marker table. By these commands, [`crate::TableChanges`], which watches
/// for changes to the firewall, tells Basalt's transactions from those of other programs.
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
            Ok(output) => listing += &output.stdout_text(),
            Err(error @ ExecError::Failed { .. }) if error.stderr().contains("No such file or directory") => {}
            Err(source) => return Err(Error::Firewall { source }),
        }
    }
    Ok(listing)
}
