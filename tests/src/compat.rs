//! Which features work with which client, as found by the tests: the source of the table in `tests/docs/clients.md`.
//!
//! ```text
//!   test:  let _row = compat::row("exec: pty", Client::Lxc);     // this test decides that cell
//!          ... asserts ...                                       // a panic makes it "no", otherwise it is "yes"
//!             |
//!             v
//!   target/compat/lxc/exec-pty.TEST.json  --- bin/compat -->  tests/docs/clients.md, between its two comments
//! ```
//!
//! **Usage.** A feature is a short text, `topic: details` (`"snapshot: restore"`); the same text in another test or for
//! another client is the same row. It must be a string literal in `tests/tests`: that is how rows without a test are
//! found. A test of one feature takes a [`row`] guard. A test of many features on one cluster uses [`Rows`]: a failed
//! row neither hides nor breaks the next ones, and `BASALT_ROWS=exec` runs only the rows whose feature contains that
//! text. [`Cli::connect`] gives a client that is set up and trusted. A test that cannot run must leave its rows alone:
//! take the guard after `require!`, or call [`Row::skip`].
//!
//! After the suites, `make compat` writes the results into that page. `compat check`, at the end of `make test`, fails if
//! the page differs from them, or has a feature that no test declares. Both leave cells without a result alone, so they
//! work after either tier of tests.

mod cli;
mod inventory;
pub mod table;
mod terminal;

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use crate::api::Api;
use crate::host;
use crate::testbed::{Node, Testbed};

pub use cli::{Cli, token};
pub use inventory::Inventory;
pub use terminal::Terminal;

/// A client program or library: our own, or one of another project.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Client {
    /// `lxc` of LXD 5.0
    Lxc,
    /// `incus` of Incus 6.0
    Incus,
    /// `basalt`
    Basalt,
    /// The Python library of LXD
    Pylxd,
    /// The `lxd_*` modules of Ansible's `community.general`
    Ansible,
}

impl Client {
    pub const ALL: [Self; 5] = [Self::Lxc, Self::Incus, Self::Basalt, Self::Pylxd, Self::Ansible];

    /// Name of the program or library.
    pub fn program(self) -> &'static str {
        match self {
            Self::Lxc => "lxc",
            Self::Incus => "incus",
            Self::Basalt => "basalt",
            Self::Pylxd => "pylxd",
            Self::Ansible => "ansible",
        }
    }

    /// Heading of its column.
    pub fn title(self) -> &'static str {
        match self {
            Self::Lxc => "`lxc` 5.0",
            Self::Incus => "`incus` 6.0",
            Self::Basalt => "`basalt`",
            Self::Pylxd => "pylxd",
            Self::Ansible => "Ansible",
        }
    }
}

impl fmt::Display for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.program())
    }
}

/// The result of a test.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    Works,
    Fails,
    /// The test could not run, so nothing is known.
    Skipped,
}

/// One result, as stored in `target/compat`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub feature: String,
    pub client: Client,
    pub outcome: Outcome,
}

/// Declares that this test decides whether `feature` works with `client`: it does not if the guard is dropped by a
/// panic.
#[must_use = "the result is recorded when the guard is dropped"]
pub fn row(feature: &str, client: Client) -> Row {
    Row { record: Record { feature: feature.into(), client, outcome: Outcome::Works } }
}

/// See [`row`].
#[derive(Debug)]
pub struct Row {
    record: Record,
}

impl Row {
    /// Records that the test could not run, and why.
    pub fn skip(mut self, why: &str) {
        self.record.outcome = Outcome::Skipped;
        crate::facility::skip(&format!("{} with {}", self.record.feature, self.record.client), why);
    }
}

impl Drop for Row {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.record.outcome = Outcome::Fails;
        }
        // The test runner names each thread after its test.
        let thread = std::thread::current();
        let written =
            directory().and_then(|directory| write(&directory, thread.name().unwrap_or_default(), &self.record));
        if let Err(error) = written {
            // A cell without a result is not compared, so a lost result must not go unnoticed.
            assert!(std::thread::panicking(), "record the result of {}: {error:#}", self.record.feature);
        }
    }
}

/// Many rows of one client on one cluster. All of them run; [`Rows::done`] fails if one did.
#[derive(Debug)]
pub struct Rows {
    client: Client,
    /// The cluster's nodes, to delete what a failed row has created there.
    apis: Vec<Api>,
    only: Option<String>,
    failed: Vec<String>,
}

impl Rows {
    pub fn of(client: Client) -> Self {
        let only = std::env::var("BASALT_ROWS").ok().filter(|text| !text.is_empty());
        Self { client, apis: Vec::new(), only, failed: Vec::new() }
    }

    /// Like [`Rows::of`], but undoes what a failed row has changed in the cluster.
    pub fn on(client: Client, bed: &Testbed) -> Self {
        Self { apis: bed.nodes.iter().map(Node::api).collect(), ..Self::of(client) }
    }

    /// Runs the test of one feature.
    pub fn row(&mut self, feature: &str, test: impl FnOnce()) {
        if self.only.as_ref().is_some_and(|only| !feature.contains(only.as_str())) {
            return;
        }
        // `None` if there is no cluster yet, or one without a majority: then nothing can be restored.
        let before = Inventory::take(&self.apis).ok();
        let begun = std::time::Instant::now();
        let client = self.client;
        let done = catch_unwind(AssertUnwindSafe(move || {
            let _row = row(feature, client);
            test();
        }));
        let result = if done.is_ok() { "ok" } else { "FAILED" };
        println!("{client}: {feature} ... {result} ({:.1} s)", begun.elapsed().as_secs_f64());
        if done.is_err() {
            self.failed.push(feature.to_owned());
            before.iter().for_each(Inventory::restore);
        }
    }

    /// Ends the test, which fails if a row did.
    ///
    /// # Panics
    /// If a row failed.
    pub fn done(self) {
        assert!(self.failed.is_empty(), "with {}: {}", self.client, self.failed.join(", "));
    }
}

/// Directory of the results: `compat` in cargo's target directory.
///
/// # Errors
/// If this program was not built by cargo.
pub fn directory() -> Result<PathBuf> {
    Ok(host::target()?.join("compat"))
}

/// Each test has a file of its own for a cell: all of them must pass, and a test that runs again replaces its result.
fn write(results: &Path, test: &str, record: &Record) -> Result<()> {
    let directory = results.join(record.client.program());
    std::fs::create_dir_all(&directory).with_context(|| format!("create {}", directory.display()))?;
    let file = directory.join(format!("{}.{}.json", slug(&record.feature), slug(test)));
    // Outside the directories that are read, as the test may be killed before the file is complete.
    let mut new = tempfile::NamedTempFile::new_in(results).context("create a file for the result")?;
    serde_json::to_writer(&mut new, record)?;
    new.persist(&file).map(drop).with_context(|| format!("write {}", file.display()))
}

fn slug(feature: &str) -> String {
    let plain: String =
        feature.chars().map(|c| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { ' ' }).collect();
    plain.split_whitespace().collect::<Vec<_>>().join("-")
}

/// All results since the directory was last emptied.
///
/// # Errors
/// If a file cannot be read or parsed.
pub fn records(directory: &Path) -> Result<Vec<Record>> {
    let mut found = Vec::new();
    for client in Client::ALL {
        let Ok(entries) = std::fs::read_dir(directory.join(client.program())) else { continue };
        for entry in entries {
            let path = entry?.path();
            let bytes = std::fs::read(&path).with_context(|| format!("read {}", path.display()))?;
            found.push(serde_json::from_slice(&bytes).with_context(|| format!("parse {}", path.display()))?);
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_replaced_only_by_the_same_test() {
        let results = tempfile::tempdir().unwrap();
        let outcomes_after = |test, outcome| {
            write(results.path(), test, &Record { feature: "exec: pty".into(), client: Client::Lxc, outcome }).unwrap();
            records(results.path()).unwrap().iter().map(|record| record.outcome).collect::<Vec<_>>()
        };
        assert_eq!(outcomes_after("stock::one", Outcome::Fails), [Outcome::Fails]);
        assert!(outcomes_after("stock::two", Outcome::Works).contains(&Outcome::Fails));
        assert_eq!(outcomes_after("stock::one", Outcome::Works), [Outcome::Works; 2]);
    }

    #[test]
    fn a_failed_row_fails_the_test_at_its_end() {
        // The filter keeps the made-up row from running and from being recorded.
        let mut rows = Rows { only: Some("unit-test".into()), ..Rows::of(Client::Lxc) };
        rows.row("another feature", || panic!("not to be run"));
        assert!(rows.failed.is_empty());
        let failed = catch_unwind(|| Rows { failed: vec!["exec".into()], ..rows }.done());
        assert!(failed.is_err());
    }
}
