//! Generated names for instances that are created without one: an adjective and an animal.

use rand::seq::IndexedRandom;

/// A name that grows beyond this length is discarded, so that it remains a valid instance name.
const MAX_NAME_LENGTH: usize = 60;

const ADJECTIVES: &[&str] = &[
    "able", "active", "amber", "apt", "bold", "brave", "bright", "brisk", "calm", "careful", "clear", "clever", "cool",
    "crisp", "deep", "eager", "early", "easy", "fair", "fast", "fine", "firm", "fresh", "gentle", "glad", "golden",
    "grand", "happy", "honest", "humble", "keen", "kind", "light", "lively", "loyal", "lucky", "mellow", "merry",
    "mighty", "modest", "neat", "nimble", "noble", "open", "patient", "plain", "polite", "proud", "quick", "quiet",
    "rapid", "ready", "robust", "sharp", "silent", "simple", "sincere", "smooth", "solid", "steady", "still", "strong",
    "sunny", "swift", "tidy", "tough", "trusty", "vivid", "warm", "wise",
];

const ANIMALS: &[&str] = &[
    "ant", "badger", "bat", "bear", "beaver", "bee", "bison", "boar", "bream", "buzzard", "carp", "cat", "cod", "colt",
    "cow", "crab", "crane", "crow", "deer", "dove", "duck", "eagle", "eel", "elk", "falcon", "ferret", "finch", "fox",
    "frog", "gecko", "goat", "goose", "hare", "hawk", "hen", "heron", "horse", "ibex", "jay", "kite", "koala", "lark",
    "lion", "lynx", "mole", "moose", "moth", "mouse", "newt", "orca", "otter", "owl", "ox", "panda", "perch", "pike",
    "puffin", "quail", "rabbit", "raven", "robin", "salmon", "seal", "shrew", "snail", "sparrow", "squid", "stork",
    "swan", "tapir", "tern", "thrush", "tiger", "toad", "trout", "turtle", "vole", "walrus", "wasp", "weasel", "whale",
    "wolf", "wren", "yak", "zebra",
];

/// Returns a name that `is_taken` does not report as in use.
pub(crate) fn generate(is_taken: impl Fn(&str) -> bool) -> String {
    let mut random = rand::rng();
    let mut pick_word = |words: &[&'static str]| words.choose(&mut random).copied().unwrap_or("guest");
    let mut name = format!("{}-{}", pick_word(ADJECTIVES), pick_word(ANIMALS));
    while is_taken(&name) {
        // Prepend another adjective, so that the loop ends even if every short name is in use.
        name = format!("{}-{name}", pick_word(ADJECTIVES));
        if name.len() > MAX_NAME_LENGTH {
            name = format!("{}-{}", pick_word(ADJECTIVES), pick_word(ANIMALS));
        }
    }
    name
}

#[cfg(test)]
mod tests {
    use basalt_model::InstanceName;

    use super::*;

    #[test]
    fn every_name_is_valid_and_free() {
        let taken = |name: &str| name.matches('-').count() == 1;
        for _ in 0..200 {
            let name = generate(taken);
            assert!(InstanceName::new(name.as_str()).is_ok(), "{name}");
            assert!(!taken(&name));
        }
    }
}
