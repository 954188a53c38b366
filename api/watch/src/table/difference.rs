//! Compares two versions of a table.

use basalt_model::Table;

/// Returns the keys that only one of the tables has, and those whose values are not the `is_same`.
pub(super) fn changed_keys<'a, K: Ord + Clone, V: Clone>(
    old: &'a Table<K, V>,
    new: &'a Table<K, V>,
    is_same: impl Fn(&V, &V) -> bool,
) -> Vec<&'a K> {
    let mut old = old.iter().peekable();
    let mut changed = Vec::new();
    for (key, value) in new.iter() {
        while let Some((removed, _)) = old.next_if(|(earlier, _)| *earlier < key) {
            changed.push(removed);
        }
        if !old.next_if(|(earlier, _)| *earlier == key).is_some_and(|(_, earlier)| is_same(earlier, value)) {
            changed.push(key);
        }
    }
    changed.extend(old.map(|(removed, _)| removed));
    changed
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
