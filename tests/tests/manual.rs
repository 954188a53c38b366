//! Runs the commands of the manual. `tests/docs/manual.md` describes the scripts of the pages, and lists what is not run.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // runs commands as a user would; fails by panicking

mod images;
mod page;
mod plan;
mod session;

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Instant;

use basalt_tests::{facility, require, testbed};
use parking_lot::Mutex;

use plan::{Feature, Plan};

/// How many pages run at the same time, each on its own testbed. A page waits for about half of its time.
const PARALLEL_PAGES: usize = 4;
/// The exit code of `basalt` for a command line that it does not understand.
const USAGE_ERROR: i32 = 2;
const TUTORIAL: &str = "node/docs/tutorial.md";

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Runs the selected pages. With `BASALT_ROWS=access,audit`, only those whose path contains one of these texts.
fn run(is_selected: impl Fn(&Plan) -> bool) {
    let only = std::env::var("BASALT_ROWS").unwrap_or_default();
    let mut plans = plan::all(&repository()).unwrap();
    plans.retain(|plan| !plan.steps.is_empty() && is_selected(plan));
    plans.retain(|plan| only.split(',').any(|text| plan.page.contains(text)));
    let images = images::Catalog::build(plans.iter().any(|plan| plan.needs(Feature::Vm))).unwrap();
    let queue = Mutex::new(plans.iter());
    let next = || queue.lock().next();
    let failed = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..PARALLEL_PAGES {
            scope.spawn(|| {
                while let Some(plan) = next() {
                    let begun = Instant::now();
                    let result = session::run(plan, &images);
                    let seconds = begun.elapsed().as_secs_f64();
                    match result {
                        Ok(()) => println!("{} ... ok ({seconds:.1} s)", plan.page),
                        Err(error) => {
                            println!("{} ... FAILED ({seconds:.1} s)\n{error:#}", plan.page);
                            failed.lock().push(plan.page.as_str());
                        }
                    }
                }
            });
        }
    });
    let failed = failed.into_inner();
    assert!(failed.is_empty(), "commands fail in {}", failed.join(", "));
}

#[test]
#[ignore = "make deep"]
fn pages_about_containers_and_clusters_work() {
    require!(facility::containers());
    run(|plan| !plan.needs(Feature::Vm));
}

#[test]
#[ignore = "make deep"]
fn pages_about_vms_work() {
    require!(facility::machines());
    run(|plan| plan.needs(Feature::Vm) && plan.page != TUTORIAL);
}

#[test]
#[ignore = "make deep"]
fn the_tutorial_works_with_containers_and_a_vm() {
    require!(facility::live_migration());
    run(|plan| plan.page == TUTORIAL);
}

#[test]
fn every_command_is_run_or_listed() {
    let plans = plan::all(&repository()).unwrap();
    let mut forgotten = Vec::new();
    for plan in &plans {
        forgotten.extend(plan.forgotten.iter().map(|command| format!("{}: {command}", plan.page)));
    }
    assert!(forgotten.is_empty(), "run or list these, as tests/docs/manual.md describes:\n{}", forgotten.join("\n"));
    assert!(plans.iter().any(|plan| plan.page == TUTORIAL && !plan.steps.is_empty()));
}

#[test]
fn the_client_understands_the_commands_that_are_not_run() {
    require!(facility::testbed());
    let empty = tempfile::tempdir().unwrap();
    // Without a network, a configuration and an agent, the client can do no more than to parse its arguments.
    let parse = |line: &str| -> Output {
        let mut client = Command::new("unshare");
        client.arg("--net").arg(testbed::basalt()).args(line.split_whitespace().skip(1));
        client.env("BASALT_SOCKET", empty.path().join("socket")).env("BASALT_CONF", empty.path());
        client.current_dir(empty.path()).output().unwrap()
    };
    assert_eq!(parse("basalt start web --no-such-option").status.code(), Some(USAGE_ERROR));
    let mut parsed = 0;
    for plan in plan::all(&repository()).unwrap() {
        for line in plan.listed.iter().flat_map(|command| page::client_calls(command)) {
            let output = parse(line);
            let error = String::from_utf8_lossy(&output.stderr);
            assert!(error.contains("cannot connect to unix:"), "{}: {line}: {error}", plan.page);
            parsed += 1;
        }
    }
    assert!(parsed > 0);
}
