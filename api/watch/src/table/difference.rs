//! Compares two versions of a `Table`, the sorted map in which the cluster state stores its records.

use basalt_model::Table;

/// Returns the keys that only one of the tables has, and those for whose values `is_same` returns false.
pub(super) fn changed_keys<'a, K: Ord + Clone, V: Clone>(
    old_table: &'a Table<K, V>,
    new_table: &'a Table<K, V>,
    is_same: impl Fn(&V, &V) -> bool,
) -> Vec<&'a K> {
    let mut old_entries = old_table.iter().peekable();
    let mut keys = Vec::new();
    for (key, value) in new_table.iter() {
        while let Some((removed_key, _)) = old_entries.next_if(|(old_key, _)| *old_key < key) {
            keys.push(removed_key);
        }
        if !old_entries.next_if(|(old_key, _)| *old_key == key).is_some_and(|(_, old_value)| is_same(old_value, value))
        {
            keys.push(key);
        }
    }
    keys.extend(old_entries.map(|(removed_key, _)| removed_key));
    keys
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn added_changed_and_removed_keys_are_found() {
        let old = Table::from_iter([(1, 'a'), (2, 'b'), (4, 'd'), (6, 'f')]);
        let new = Table::from_iter([(2, 'b'), (3, 'c'), (4, 'x')]);
        assert_eq!(changed_keys(&old, &new, char::eq), [&1, &3, &4, &6]);
        assert!(changed_keys(&old, &old, char::eq).is_empty());
    }
}
