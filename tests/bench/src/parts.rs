//! The list of parts, and a run of some of them.

use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result, anyhow, ensure};
use basalt_tests::testbed;

use super::busy::Watch;
use super::{
    Report, acls, apparmor, backups, cluster, confinement, disk, earlier, engine, freeze, front, growth, layers, live,
    members, micro, moves, northbound, number, ovsdb, page, placement, plug, pools, raft, scale, setting, shared,
    snapshots, soak, span, streams, vms, web,
};

type Part = (&'static str, fn(&mut Report) -> Result<()>);

const PARTS: [Part; 31] = [
    ("raft", raft::measure),
    ("front", front::measure),
    ("engine", engine::measure),
    ("apparmor", apparmor::measure),
    ("cluster", cluster::measure),
    ("growth", growth::measure),
    ("members", members::measure),
    ("placement", placement::measure),
    ("scale", scale::measure),
    ("moves", moves::measure),
    ("earlier", earlier::measure),
    ("plug", plug::measure),
    ("span", span::measure),
    ("acls", acls::measure),
    ("confinement", confinement::measure),
    ("live", live::measure),
    ("files", live::files::measure),
    ("machines", vms::measure),
    ("transfer", vms::transfer::measure),
    ("micro", micro::measure),
    ("streams", streams::measure),
    ("backups", backups::measure),
    ("ovsdb", ovsdb::measure),
    ("northbound", northbound::measure),
    ("snapshots", snapshots::measure),
    ("pools", pools::measure),
    ("freeze", freeze::measure),
    ("layers", layers::measure),
    ("shared", shared::measure),
    ("web", web::measure),
    (SOAK, soak::measure),
];

/// It takes an hour, and so runs only when it is named.
const SOAK: &str = "soak";

/// Runs the parts in `only`, which are separated by commas, or the usual ones if it is empty. Prints their rows, and
/// writes them to the page.
///
/// # Errors
/// If a part is unknown; or, after all have run, if one has failed. A missed target is not an error.
pub fn run(only: &str) -> Result<()> {
    let parts = select(only)?;
    let setting = setting::describe(&command(only, &parts)?);
    println!("{setting}");
    let no_page = why_no_page();
    if let Some(why) = no_page {
        println!("{} is not written: {why}", page::PATH);
    }
    let watch = Arc::new(Watch::start());
    match watch.busy_since(Instant::now()) {
        Some(share) => println!("THE MACHINE IS BUSY: others use {:.0} % of a core; rows are marked", share * 100.0),
        None => println!("the host is idle; rows are marked if it becomes busy"),
    }
    let mut done = Vec::new();
    let mut durations = Vec::new();
    let mut failures = Vec::new();
    for part @ (name, _) in parts {
        let mut report = Report::new(watch.clone());
        let begun = Instant::now();
        let (remarks, outcome) = measure(part, &mut report);
        let duration = format!("{name} {} s", begun.elapsed().as_secs());
        println!("done: {duration}");
        durations.push(duration);
        // After each part, so that an interrupted run keeps what it has.
        let written = match no_page {
            None => page::write(Path::new(page::PATH), name, &format!("{setting}\n{remarks}"), &report.rows),
            Some(_) => Ok(()),
        };
        for error in [outcome, written].into_iter().filter_map(Result::err) {
            eprintln!("{name} failed: {error:#}");
            failures.push(format!("{name}: {error:#}"));
        }
        done.push((name, remarks, report));
    }
    println!("\nraw values");
    done.iter().flat_map(|(_, _, report)| &report.raw).for_each(|values| println!("  {values}"));
    for (name, remarks, report) in &done {
        println!("\n{name}: {remarks}");
        report.rows.iter().for_each(|row| println!("{row}"));
    }
    println!("\ndurations: {}", durations.join(", "));
    ensure!(failures.is_empty(), "these parts failed:\n{}", failures.join("\n"));
    Ok(())
}

fn select(only: &str) -> Result<Vec<Part>> {
    let named: Vec<&str> = only.split(',').map(str::trim).filter(|name| !name.is_empty()).collect();
    let known = PARTS.map(|(name, _)| name);
    for name in &named {
        ensure!(known.contains(name), "unknown part {name:?}; the parts are {}", known.join(", "));
    }
    let wanted = |name| if named.is_empty() { name != SOAK } else { named.contains(&name) };
    Ok(PARTS.into_iter().filter(|(name, _)| wanted(*name)).collect())
}

/// The command that repeats this run.
fn command(only: &str, parts: &[Part]) -> Result<String> {
    let names: Vec<&str> = parts.iter().map(|(name, _)| *name).collect();
    let mut command = String::from("make bench");
    if !only.is_empty() {
        command += &format!(" ONLY={}", names.join(","));
    }
    if names.contains(&SOAK) {
        command += &format!(" {}={}", soak::MINUTES, soak::minutes()?);
    }
    Ok(command)
}

fn why_no_page() -> Option<&'static str> {
    // Cargo puts the programs of one profile into one directory; of programs elsewhere, nothing is known.
    let ours = std::env::current_exe().ok();
    let together = testbed::programs().canonicalize().ok().as_deref() == ours.as_deref().and_then(Path::parent);
    if cfg!(debug_assertions) || !together {
        return Some("that takes a release build of the bench, with basaltd in the same directory");
    }
    (!Path::new(page::PATH).is_file()).then_some("the working directory is not the top of the repository")
}

/// Runs a part between two looks at the disk. Returns the remarks for its table, and how it ended.
fn measure((name, measure): Part, report: &mut Report) -> (String, Result<()>) {
    println!("\n{name}");
    let begun = Instant::now();
    let whole = std::panic::AssertUnwindSafe(|| {
        let before = disk::sync_time().context("the disk")?;
        measure(report)?;
        let after = disk::sync_time().context("the disk")?;
        report.remark(&format!(
            "A synced write took {} ms before the part and {} ms after.",
            number(before),
            number(after)
        ));
        Ok(())
    });
    let outcome = std::panic::catch_unwind(whole).unwrap_or_else(|_| Err(anyhow!("it panicked")));
    if outcome.is_err() {
        report.fail();
    }
    report.remark(&format!("The part ran for {} s.", begun.elapsed().as_secs()));
    (report.remarks.join(" "), outcome)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(only: &str) -> Vec<&'static str> {
        select(only).unwrap().into_iter().map(|(name, _)| name).collect()
    }

    #[test]
    fn parts_are_selected_by_a_list() {
        assert_eq!(names("soak, raft,raft"), ["raft", "soak"]);
        assert!(select("raft,rafts").unwrap_err().to_string().contains("\"rafts\""));
    }

    #[test]
    fn all_but_the_soak_run_by_default() {
        assert_eq!(names("").len(), PARTS.len() - 1);
        assert!(!names("").contains(&SOAK));
    }

    #[test]
    fn the_page_describes_each_part_and_has_a_place_for_it() {
        let page = include_str!("../../docs/bench.md");
        for (name, _) in PARTS {
            assert!(
                page.contains(&format!("| `{name}` |")) && page.contains(&format!("<!-- begin {name} -->")),
                "{name}"
            );
        }
    }
}
