//! The commands, aliases and flags of every release still exist.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use basalt_tests::testbed;

use super::RELEASES;

#[derive(Default)]
struct Promised {
    aliases: BTreeSet<String>,
    flags: BTreeSet<String>,
}

/// The commands of all releases, merged: the client is started once for each.
fn promised() -> BTreeMap<String, Promised> {
    let mut all = BTreeMap::<String, Promised>::new();
    for release in RELEASES {
        for line in std::fs::read_to_string(release.file("commands.txt")).unwrap().lines() {
            let (names, flags) = line.split_at(line.find(" -").unwrap_or(line.len()));
            let mut names = names.split('|').map(str::to_owned);
            let command = all.entry(names.next().unwrap()).or_default();
            command.aliases.extend(names);
            let flags = flags.split_whitespace().chain(release.global_flags.iter().copied());
            command.flags.extend(flags.map(str::to_owned));
        }
    }
    all
}

/// Runs the client with these words and `--help`. Returns whether it has succeeded, and its output.
fn help(words: &[&str]) -> (bool, String) {
    let done = Command::new(testbed::basalt()).args(words).arg("--help").output().unwrap();
    let said = String::from_utf8_lossy(&done.stdout).into_owned() + &String::from_utf8_lossy(&done.stderr);
    (done.status.success(), said)
}

#[test]
fn every_command_and_flag_is_still_there() {
    let (all, mut gone) = (promised(), Vec::new());
    assert!(all.len() > 200, "{}", all.len());
    for (name, Promised { aliases, flags }) in &all {
        let command: Vec<&str> = name.split_whitespace().collect();
        let outer = &command[..command.len().saturating_sub(1)];
        for alias in aliases {
            let (good, _) = help(&[outer, &[alias.as_str()]].concat());
            gone.extend((!good).then(|| format!("{} {alias}", outer.join(" "))));
        }
        let (good, page) = help(&command);
        gone.extend((!good).then(|| name.clone()));
        let words: BTreeSet<&str> = page.split(|c: char| !(c.is_alphanumeric() || c == '-')).collect();
        for flag in flags.iter().map(String::as_str).filter(|flag| !words.contains(flag)) {
            // The help may hide the flag.
            let (_, said) = help(&[&command[..], &[flag]].concat());
            gone.extend(said.contains("unexpected argument").then(|| format!("{name} {flag}")));
        }
    }
    assert!(gone.is_empty(), "gone: {}", gone.join(", "));
}
