//! The commands, aliases and flags of the previous release still exist.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use basalt_tests::{release, testbed};

use super::release_file;

/// Flags of every command.
const GLOBAL_FLAGS: [&str; 7] = ["--debug", "--help", "--project", "--quiet", "--remote", "-h", "-q"];

struct Promised {
    aliases: BTreeSet<String>,
    flags: BTreeSet<String>,
}

fn promised() -> BTreeMap<String, Promised> {
    let mut all = BTreeMap::new();
    for line in std::fs::read_to_string(release_file(release::PREVIOUS, "commands.txt")).unwrap().lines() {
        let (names, flags) = line.split_at(line.find(" -").unwrap_or(line.len()));
        let mut names = names.split('|').map(str::to_owned);
        let name = names.next().unwrap();
        let flags = flags.split_whitespace().chain(GLOBAL_FLAGS).map(str::to_owned).collect();
        all.insert(name, Promised { aliases: names.collect(), flags });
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
    let all = promised();
    let mut gone = Vec::new();
    assert!(all.len() > 400, "{}", all.len());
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
