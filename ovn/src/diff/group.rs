//! Groups the planned row changes for the OVN northbound database into transactions. A unit is the object that a row
//! belongs to, such as a network or an ACL. Units that must change together are merged with a union-find structure.

use std::collections::BTreeMap;

use super::{Step, Transaction};

/// Returns one transaction for each unit, or for each set of units that cannot be separated. A step holds the
/// operations for one row. Transactions that only delete come first, because they may free a name that another row
/// needs.
pub(super) fn transactions(steps: Vec<Step<'_>>) -> Vec<Transaction> {
    let mut parents: BTreeMap<&str, &str> = BTreeMap::new();
    for step in &steps {
        for linked_unit in &step.linked_units {
            let step_representative = find_representative(&parents, step.unit);
            let linked_representative = find_representative(&parents, linked_unit);
            if step_representative != linked_representative {
                // The lesser name is the representative, so that the plan does not depend on the order of steps.
                parents.insert(
                    step_representative.max(linked_representative),
                    step_representative.min(linked_representative),
                );
            }
        }
    }
    let mut groups: BTreeMap<String, Transaction> = BTreeMap::new();
    for step in steps {
        let group = groups.entry(find_representative(&parents, step.unit).to_owned()).or_insert_with(|| Transaction {
            units: Vec::new(),
            operations: Vec::new(),
            changes: Vec::new(),
        });
        if !group.units.iter().any(|unit| unit == step.unit) {
            group.units.push(step.unit.to_owned());
        }
        group.operations.extend(step.operations);
        group.changes.extend(step.changes);
    }
    let has_only_deletions = |t: &Transaction| t.operations.iter().all(|o| o.name() == "delete");
    let (deletions, other_transactions): (Vec<_>, Vec<_>) = groups.into_values().partition(has_only_deletions);
    deletions.into_iter().chain(other_transactions).collect()
}

fn find_representative<'a>(parents: &BTreeMap<&'a str, &'a str>, mut unit: &'a str) -> &'a str {
    while let Some(parent) = parents.get(unit) {
        unit = parent;
    }
    unit
}
