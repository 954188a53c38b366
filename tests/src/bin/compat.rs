//! Maintains the table of what works with which client: `compat write` updates it from the results of the tests,
//! `compat check` compares them.

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use basalt_tests::compat::table::{self, Table};
use basalt_tests::compat::{directory, records};

fn main() -> ExitCode {
    let done = match std::env::args().nth(1).as_deref() {
        Some("write") => write(),
        Some("check") => check(),
        _ => {
            eprintln!("usage: compat write|check");
            return ExitCode::from(2);
        }
    };
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("compat: {error:#}");
            ExitCode::FAILURE
        }
    }
}

const TREE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const PAGE: &str = "tests/docs/clients.md";

/// Whether a feature is a string literal in the sources of the tests.
fn declared(sources: &str) -> impl Fn(&str) -> bool {
    move |feature| sources.contains(&format!("\"{feature}\""))
}

/// The page with the table, the results of the tests, and their sources.
fn load() -> Result<(String, Table, String)> {
    let page = std::fs::read_to_string(Path::new(TREE).join(PAGE)).context(PAGE)?;
    let sources = table::sources(&Path::new(TREE).join("tests/tests"))?;
    let results = directory()?;
    let found = Table::of(&records(&results)?);
    // The table could never have these: their rows would count as rows without a test.
    let undeclared = found.undeclared(declared(&sources));
    ensure!(
        undeclared.is_empty(),
        "{undeclared:?} have results, but are no string literals in tests/tests; write each one out in its test, or remove {} \
         if the results are old",
        results.display()
    );
    Ok((page, found, sources))
}

fn write() -> Result<bool> {
    let (page, found, sources) = load()?;
    // A damaged table is not rebuilt, as the results may cover only a part of it.
    let table = Table::parse(&page).with_context(|| format!("restore the table in {PAGE} first"))?;
    let table = table.updated(&found, declared(&sources));
    std::fs::write(Path::new(TREE).join(PAGE), table::replace(&page, &table)?).context(PAGE)?;
    println!("compat: {} cells without a result were kept", table.not_run(&found));
    Ok(true)
}

fn check() -> Result<bool> {
    let (page, found, sources) = load()?;
    let table = Table::parse(&page).context(PAGE)?;
    println!("compat: {} cells without a result were not compared", table.not_run(&found));
    let faults = table.faults(&found, declared(&sources));
    for fault in &faults {
        eprintln!("compat: {fault}");
    }
    if !faults.is_empty() {
        eprintln!("compat: the table of clients differs from the test results; `make compat` updates it");
    }
    Ok(faults.is_empty())
}
