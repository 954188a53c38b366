//! Compatibility with earlier releases: the stored state of a release opens, its cluster can be upgraded one member at
//! a time while containers run, and its routes, fields, commands and flags still exist.
//!
//! To add a release, add it to the table below, and put these files in `upgrade/REVISION/`:
//!
//! | file | content |
//! |---|---|
//! | `state.tar.zst` | `basalt/`: `/var/lib/basalt` of a one-member cluster with everything stopped. From feature level 9 on also `backups/`, the backup target `nas` at `/mnt`, and `keys/` with its key. All keys were made for this file |
//! | `expected/` | the responses of that cluster, one file for each GET |
//! | `openapi.json.zst` | its `/1.0/openapi.json` |
//! | `commands.txt` | a line for each command: its name, its aliases after `|`, and its own flags |

#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // runs commands as a user would; fails by panicking

mod commands;
mod files;
mod objects;
mod rolling;
mod routes;
mod sample;
mod stored;

use std::path::{Path, PathBuf};
use std::time::Duration;

use basalt_tests::{facility, release};

const SOON: Duration = Duration::from_secs(60);

/// A release that stays supported.
struct Release {
    revision: &'static str,
    /// Whether it has storage volumes, scheduled backups and moves of running containers.
    has_volumes: bool,
    /// Flags of every command.
    global_flags: &'static [&'static str],
    /// Containers in its stored state, and snapshots of them, each with its directory in the pool.
    containers: &'static [(&'static str, &'static str)],
    /// Those with `boot.autostart`.
    autostart: &'static [&'static str],
}

/// Defines `RELEASES`, and for each release a module with the tests that need agents of their own. An attribute
/// before a release applies to the upgrade of its cluster, the most expensive of them.
macro_rules! releases {
    ($($(#[$tier:meta])? $module:ident: $release:expr,)*) => {
        const RELEASES: &[Release] = &[$($module::RELEASE),*];

        $(mod $module {
            use super::{Release, files::Links, rolling, sample::Place, stored};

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

            #[test]
            $(#[$tier])?
            fn a_cluster_is_upgraded_while_containers_run() {
                rolling::upgrade(&RELEASE);
            }
        })*
    };
}

releases! {
    #[ignore = "make deep"]
    from_5699558: Release {
        revision: "5699558",
        has_volumes: false,
        global_flags: &["--help", "--project", "--quiet", "--remote", "-h", "-q"],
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
        global_flags: &["--debug", "--help", "--project", "--quiet", "--remote", "-h", "-q"],
        containers: &[
            ("c1", "instances/01a2b4a4-1ce6-7300-b92d-4d4d584395b1"),
            ("c1/s1", "snapshots/01a2b4a4-1ce6-7300-b92d-4d4d584395b1/01a2b4a4-5b90-7557-9b00-98ba1817899b"),
            ("c2", "instances/01a2b4a4-ab07-7564-b05c-385f0ea3f122"),
        ],
        autostart: &[],
    },
}

impl Release {
    /// One of its files in the repository.
    fn file(&self, name: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/upgrade").join(self.revision).join(name)
    }

    /// The directory with its programs; `None`, after the test was reported as skipped, if they cannot be had.
    fn programs(&self) -> Option<PathBuf> {
        let skip = |error| facility::skip("upgrade", &format!("the programs of {}: {error:#}", self.revision));
        release::programs(self.revision).map_err(skip).ok()
    }
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Run this before the other tests: without `BASALT_RELEASES` it builds the programs, which takes minutes and all cores.
#[test]
fn released_programs_are_available() {
    for programs in RELEASES.iter().filter_map(Release::programs) {
        for program in ["basaltd", "basalt"] {
            let version = basalt_tests::host::run(&[text(&programs.join(program)), "--version"]).unwrap();
            assert!(version.starts_with("basalt"), "{version}");
        }
    }
}
