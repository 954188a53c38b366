//! Suggests a known key for a misspelled one.

use super::Entry;

/// Maximum edit distance of a suggestion.
const MAX_DISTANCE: usize = 2;

/// Returns a suffix such as `: did you mean limits.cpu?` for an error about the unknown key `name`. Only keys that
/// exist at this feature level are suggested. The suffix is empty if no key is similar.
pub fn suggestion_suffix(table: &'static [Entry], name: &str, level: u32) -> String {
    // Short names get a lower limit, because any two of them are only a few edits apart.
    let max_distance = MAX_DISTANCE.min(name.len() / 3);
    let known_entries = table.iter().filter(|entry| entry.since_level <= level && !entry.name.contains('*'));
    // Compare lengths first, which bounds the cost for very long names.
    let candidates = known_entries.filter(|entry| entry.name.len().abs_diff(name.len()) <= max_distance);
    let close_matches = candidates
        .map(|entry| (edit_distance(name, entry.name), entry.name))
        .filter(|(distance, _)| *distance <= max_distance);
    close_matches.min().map_or_else(String::new, |(_, key)| format!(": did you mean {key}?"))
}

/// Counts the characters to add, remove or replace to get from one text to the other (Levenshtein distance).
fn edit_distance(from: &str, to: &str) -> usize {
    let mut row: Vec<usize> = (0..=to.chars().count()).collect();
    for (from_index, from_char) in from.chars().enumerate() {
        let mut diagonal = std::mem::replace(&mut row[0], from_index + 1);
        for (n, to_char) in to.chars().enumerate() {
            let substitution_cost = diagonal + usize::from(from_char != to_char);
            diagonal = row[n + 1];
            row[n + 1] = substitution_cost.min(diagonal + 1).min(row[n] + 1);
        }
    }
    row.last().copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::{disk, instance};

    #[test]
    fn a_typo_gets_a_suggestion() {
        let suggestion_for = |name: &str| suggestion_suffix(instance::TABLE, name, u32::MAX);
        for typo in ["limits.memry", "limit.memory", "limits.memroy", "limits.memoryy"] {
            assert_eq!(suggestion_for(typo), ": did you mean limits.memory?", "{typo}");
        }
        assert_eq!(["colour", "x", "", "limits.colour"].map(suggestion_for), [""; 4]);
        assert_eq!(suggestion_suffix(disk::TABLE, "sorce", u32::MAX), ": did you mean source?");
    }

    #[test]
    fn only_keys_that_all_members_know_are_suggested() {
        let newest = instance::TABLE.iter().filter(|entry| entry.name.len() > 6 && !entry.name.contains('*'));
        let newest = newest.max_by_key(|entry| entry.since_level).unwrap();
        let typo = format!("{}x", newest.name);
        let known = suggestion_suffix(instance::TABLE, &typo, newest.since_level);
        assert_eq!(known, format!(": did you mean {}?", newest.name));
        assert_ne!(suggestion_suffix(instance::TABLE, &typo, newest.since_level - 1), known);
    }
}
