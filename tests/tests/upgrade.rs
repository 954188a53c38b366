//! Compatibility with earlier releases. The stored state of every release opens. A cluster of the previous release can be
//! upgraded one member at a time while guests run, and its routes, fields, commands and flags still exist.
//!
//! To add a release, add it to the table below, make it `release::PREVIOUS`, and put these files in `upgrade/REVISION/`:
//!
//! | file | content |
//! |---|---|
//! | `state.tar.zst` | `basalt/`: `/var/lib/basalt` of a one-member cluster with everything stopped. From feature level 9 on also `backups/`, the backup target `nas` at `/mnt`, and `keys/` with its key. From level 10 on also `token`, the secret of an API token. All keys were made for this file |
//! | `expected/` | the responses of that cluster, one file for each GET |
//! | `openapi.json.zst` | its `/1.0/openapi.json`; only for the previous release |
//! | `commands.txt` | a line for each command: its name, its aliases after `|`, and its own flags; only for the previous release |

#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // runs commands as a user would; fails by panicking

mod access;
mod commands;
mod files;
mod layers;
mod objects;
mod rolling;
mod routes;
mod sample;
mod stored;
mod too_old;
mod writes;

use std::path::{Path, PathBuf};
use std::time::Duration;

use basalt_tests::api::Api;
use basalt_tests::{facility, release};
use serde_json::Value;

const SOON: Duration = Duration::from_secs(60);

/// Feature levels of the previous release and of this build.
const PREVIOUS_LEVEL: u64 = 10;
const CURRENT_LEVEL: u64 = 11;

/// A release whose stored state must open.
struct Release {
    revision: &'static str,
    /// Whether it has storage volumes and scheduled backups.
    has_volumes: bool,
    /// Containers in its stored state, and snapshots of them, each with its directory in the pool.
    containers: &'static [(&'static str, &'static str)],
    /// Those with `boot.autostart`.
    autostart: &'static [&'static str],
}

/// Defines a module for each release, with the tests that open its stored state.
macro_rules! releases {
    ($($module:ident: $release:expr,)*) => {
        $(mod $module {
            use super::{Release, files::Links, sample::Place, stored};

            pub(super) const RELEASE: Release = $release;

            #[test]
            #[ignore = "make deep"]
            fn stored_state_opens() {
                stored::opens(&RELEASE, Place::Original, Links::All);
            }

            #[test]
            fn stored_state_opens_in_another_directory() {
                stored::opens(&RELEASE, Place::Moved, Links::OneForEachTarget);
            }
        })*
    };
}

releases! {
    from_5699558: Release {
        revision: "5699558",
        has_volumes: false,
        containers: &[
            ("c1", "instances/01a28708-40a6-7629-bc3e-95714c6f7435"),
            ("c1/s1", "snapshots/01a28708-40a6-7629-bc3e-95714c6f7435/01a28708-4139-7521-98f4-1b08ed51a6fa"),
            ("c1/s2", "snapshots/01a28708-40a6-7629-bc3e-95714c6f7435/01a28708-416d-76b4-bbad-46df4560a1e6"),
            ("c2", "instances/01a28708-4182-748a-a86e-e8a1f97c2933"),
            ("c3", "instances/01a28708-41c0-70d2-a11e-20de2f4327b9"),
        ],
        autostart: &["c1"],
    },
    from_05a1929: Release {
        revision: "05a1929",
        has_volumes: true,
        containers: &[
            ("c1", "instances/01a2b4a4-1ce6-7300-b92d-4d4d584395b1"),
            ("c1/s1", "snapshots/01a2b4a4-1ce6-7300-b92d-4d4d584395b1/01a2b4a4-5b90-7557-9b00-98ba1817899b"),
            ("c2", "instances/01a2b4a4-ab07-7564-b05c-385f0ea3f122"),
        ],
        autostart: &[],
    },
    from_62dc527: Release {
        revision: "62dc527",
        has_volumes: true,
        containers: &[
            ("c1", "instances/01a2e7dc-7ac0-72ba-aa93-c1df761ca904"),
            ("c1/s1", "snapshots/01a2e7dc-7ac0-72ba-aa93-c1df761ca904/01a2e7dc-7c5e-76e6-8b04-cf09d96322cc"),
            ("c2", "instances/01a2e7dc-89b5-747e-bb44-eacf1cb239aa"),
        ],
        autostart: &[],
    },
}

/// Returns the path of a file that the repository keeps for a release.
fn release_file(revision: &str, name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/upgrade").join(revision).join(name)
}

/// The directory with the programs of the previous release; `None`, after the test was reported as skipped, if they cannot be had.
fn previous_programs() -> Option<PathBuf> {
    let skip = |error| facility::skip("upgrade", &format!("the programs of {}: {error:#}", release::PREVIOUS));
    release::programs(release::PREVIOUS).map_err(skip).ok()
}

/// Returns the cluster's feature level, which only the support bundle reports.
fn feature_level(api: &Api) -> anyhow::Result<u64> {
    let bundle = api.get("/1.0/support-bundle")?;
    let cluster: Value = serde_json::from_str(bundle["files"]["cluster.json"].as_str().unwrap())?;
    Ok(cluster["feature_level"].as_u64().unwrap())
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Run this before the other tests: without `BASALT_RELEASES` it builds the programs, which takes minutes and all cores.
#[test]
fn released_programs_are_available() {
    let Some(programs) = previous_programs() else { return };
    for program in ["basaltd", "basalt"] {
        let version = basalt_tests::host::run(&[text(&programs.join(program)), "--version"]).unwrap();
        assert!(version.starts_with(&format!("{program} 0.1.0")), "{version}");
    }
}
