//! Computes the difference between a guest's current and desired devices.

use std::path::PathBuf;

use super::{Device, Entry};

/// Returns the devices to remove and to add to get from `current` to `wanted`. A disk below the path of a changed
/// disk is in both lists, because it is unmounted with that disk.
pub(crate) fn changes<'a>(current: &'a [Entry], wanted: &'a [Entry]) -> (Vec<&'a Entry>, Vec<&'a Entry>) {
    let within = |all: &[Entry], entry: &Entry| all.iter().any(|other| entry.device.is_same(&other.device));
    // Only privileged guests have rules. A guest becomes privileged, or ceases to be, when it starts.
    let is_rule = |entry: &Entry| matches!(entry.device, Device::Rule(_));
    let keeps_rules = current.iter().any(is_rule) != wanted.iter().any(is_rule);
    let stays = |entry: &Entry| (within(current, entry) && within(wanted, entry)) || (keeps_rules && is_rule(entry));
    let differs = |entry: &&Entry| !stays(entry);
    let path = |entry: &'a Entry| entry.device.path();
    let paths: Vec<&PathBuf> = current.iter().chain(wanted).filter(differs).filter_map(path).collect();
    let below = |entry: &Entry| entry.device.path().is_some_and(|own| paths.iter().any(|path| own.starts_with(path)));
    let changed = |all: &'a [Entry]| all.iter().filter(|entry| differs(entry) || below(entry)).collect();
    (changed(current), changed(wanted))
}

/// Returns the `wanted` devices, except that each device that has failed keeps its `current` version.
pub(crate) fn target(current: &[Entry], wanted: &[Entry], has_failed: impl Fn(&str) -> bool) -> Vec<Entry> {
    let followed = wanted.iter().filter(|entry| !has_failed(&entry.id()));
    let kept = current.iter().filter(|entry| has_failed(&entry.id()));
    let mut all: Vec<Entry> = followed.chain(kept).cloned().collect();
    // Mount parents first: otherwise a disk could hide another one below its path.
    all.sort_by(|one, other| one.device.path().cmp(&other.device.path()));
    all
}
