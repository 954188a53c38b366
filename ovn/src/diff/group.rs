//! Groups the steps that must happen together into transactions.

use std::collections::BTreeMap;

use super::{Step, Transaction};

/// One transaction for each unit, or for several that cannot be separated. Those that only delete come first, because
/// they may free a name that another row needs.
pub(super) fn transactions(steps: Vec<Step<'_>>) -> Vec<Transaction> {
    let mut parents: BTreeMap<&str, &str> = BTreeMap::new();
    for step in &steps {
        for other in &step.linked_units {
            let a = find_representative(&parents, step.unit);
            let b = find_representative(&parents, other);
            if a != b {
                // The lesser name is the representative, so that the plan does not depend on the order of steps.
                parents.insert(a.max(b), a.min(b));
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
    let only_deletes = |t: &Transaction| t.operations.iter().all(|o| o.name() == "delete");
    let (first, then): (Vec<_>, Vec<_>) = groups.into_values().partition(only_deletes);
    first.into_iter().chain(then).collect()
}

fn find_representative<'a>(parents: &BTreeMap<&'a str, &'a str>, mut unit: &'a str) -> &'a str {
    while let Some(parent) = parents.get(unit) {
        unit = parent;
    }
    unit
}
