//! Checks of hosts and of the cluster, and the support bundle. LXD and Incus do not have these calls.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::diagnosis::Finding;

/// The severities of findings.
pub const ERROR: &str = "error";
pub const WARNING: &str = "warning";
pub const NOTE: &str = "note";

/// Width of a report, in characters.
const REPORT_WIDTH: usize = 100;

/// The result of the checks: `GET /1.0/doctor`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Checkup {
    /// No finding is an error.
    pub healthy: bool,
    /// Errors first, then warnings, then notes.
    pub findings: Vec<Finding>,
    /// Names of the checks that found no problem on any member.
    pub passed: BTreeSet<String>,
    /// Measurements of the members that answered, by name.
    pub hosts: BTreeMap<String, HostMeasurements>,
}

/// What a member has measured.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "ExaminedHost"))]
#[serde(default)]
pub struct HostMeasurements {
    /// The member's clock when it began its checks, in microseconds since 1970.
    pub began: u64,
    /// The member's clock when it had finished, in microseconds since 1970.
    pub ended: u64,
    /// The member's connections to the other members, by name.
    pub links: BTreeMap<String, Link>,
}

/// The result of connecting to another member.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "MemberLink"))]
#[serde(default)]
pub struct Link {
    /// Why the cluster port cannot be reached; empty if it can.
    pub cluster_error: String,
    /// Why the API port cannot be reached; empty if it can.
    pub api_error: String,
    /// MTU of the route to the cluster port, in bytes; 0 when unknown.
    pub mtu: u32,
}

/// `GET /1.0/support-bundle`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "SupportBundle"))]
#[serde(default)]
pub struct Bundle {
    pub checkup: Checkup,
    /// Text files by relative path. Their content may change between releases.
    pub files: BTreeMap<String, String>,
}

impl Finding {
    /// Returns a finding that concerns no member in particular.
    pub fn new(severity: &str, check: &str, description: impl Into<String>, remedy: impl Into<String>) -> Self {
        // `station` is the name of the check, `location` the affected member, and `what` the description.
        Finding {
            severity: severity.to_owned(),
            station: check.to_owned(),
            location: String::new(),
            what: description.into(),
            remedy: remedy.into(),
        }
    }

    /// Returns the finding with `member` as the member that it concerns.
    pub fn with_location(self, member: &str) -> Self {
        Finding { location: member.to_owned(), ..self }
    }

    /// Formats the finding as text, with the remedy below it, in lines of at most `columns` characters.
    pub fn text(&self, columns: usize) -> String {
        let location_suffix = if self.location.is_empty() { String::new() } else { format!(" ({})", self.location) };
        let summary = format!("{} [{}]{location_suffix}: {}", self.severity, self.station, self.what);
        wrap_text(&summary, "", "  ", columns) + &wrap_text(&self.remedy, "    ", "    ", columns)
    }
}

impl Checkup {
    /// Records that a check has run, and what it has found.
    pub fn record_check(&mut self, check: &str, findings: impl IntoIterator<Item = Finding>) {
        self.passed.insert(check.to_owned());
        self.findings.extend(findings);
    }

    /// Sorts the findings, and derives `healthy` and `passed` from them.
    pub fn conclude(&mut self) {
        self.findings
            .sort_by_key(|finding| [ERROR, WARNING, NOTE].iter().position(|severity| *severity == finding.severity));
        self.healthy = self.findings.iter().all(|finding| finding.severity != ERROR);
        for finding in &self.findings {
            self.passed.remove(&finding.station);
        }
    }

    /// Formats the report as text.
    pub fn text(&self) -> String {
        let mut text: String = self.findings.iter().map(|finding| finding.text(REPORT_WIDTH)).collect();
        if !text.is_empty() {
            text.push('\n');
        }
        if !self.passed.is_empty() {
            let passed_checks: Vec<&str> = self.passed.iter().map(String::as_str).collect();
            text.push_str(&wrap_text(&format!("Passed: {}", passed_checks.join(", ")), "", "  ", REPORT_WIDTH));
        }
        let count_findings =
            |severity: &str| self.findings.iter().filter(|finding| finding.severity == severity).count();
        let host_count = self.hosts.len();
        let error_count = count_findings(ERROR);
        let warning_count = count_findings(WARNING);
        let note_count = count_findings(NOTE);
        text + &format!(
            "Hosts checked: {host_count}, errors: {error_count}, warnings: {warning_count}, notes: {note_count}\n"
        )
    }
}

/// Breaks a text at spaces. The first line begins with `first_indent`, the others with `indent`. A command in backticks
/// stays on one line if it fits.
fn wrap_text(text: &str, first_indent: &str, indent: &str, columns: usize) -> String {
    let char_count = |text: &str| text.chars().count();
    let mut words: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match words.last_mut() {
            Some(last_word)
                if last_word.matches('`').count() == 1
                    && indent.len() + char_count(last_word) + char_count(word) < columns =>
            {
                *last_word += &format!(" {word}");
            }
            _ => words.push(word.to_owned()),
        }
    }
    let mut lines: Vec<String> = Vec::new();
    for word in words {
        match lines.last_mut() {
            Some(line) if char_count(line) + char_count(&word) < columns => *line += &format!(" {word}"),
            Some(_) => lines.push(format!("{indent}{word}")),
            None => lines.push(format!("{first_indent}{word}")),
        }
    }
    lines.iter().flat_map(|line| [line.as_str(), "\n"]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_has_errors_first_and_sums_up_what_passed() {
        let mut checkup = Checkup::default();
        checkup.record_check("limits", [Finding::new(WARNING, "limits", "low", "")]);
        checkup.record_check("pools", [Finding::new(ERROR, "pools", "full", "free space").with_location("node1")]);
        checkup.record_check("limits", []);
        checkup.record_check("clocks", []);
        checkup.conclude();
        assert!(!checkup.healthy);
        let expected = "error [pools] (node1): full\n    free space\nwarning [limits]: low\n\nPassed: clocks\n\
                        Hosts checked: 0, errors: 1, warnings: 1, notes: 0\n";
        assert_eq!(checkup.text(), expected);
    }

    #[test]
    fn lines_fit_and_commands_stay_whole() {
        let finding = Finding::new(NOTE, "x", "one two three four", "now run `ip link set`");
        assert_eq!(finding.text(18), "note [x]: one two\n  three four\n    now run\n    `ip link set`\n");
    }
}
