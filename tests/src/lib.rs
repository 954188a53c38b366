//! The harness: everything the suites in `tests/` share.
//!
//! ```text
//!   suites (tests/*.rs), demo, bench
//!        |            |
//!        v            v
//!    testbed ----> api (HTTP over a node's unix socket)      image (images of the tests)
//!    nodes, fabric, faults, clean-up                          load (writers that remember what was acknowledged)
//!        |                                                    census (what exists on the hosts)
//!        |                                                    compat (stock clients, and what works with them)
//!        |                                                    release (programs of the previous one)
//!        |                                                    imageserver, s3, incus (other servers)
//!        |                                                    migration (steps of moves and failovers)
//!        |                                                    vms (what hosts show of virtual machines)
//!        |                                                    web (the web console, and its npm packages)
//!        |                                                    monitor (microVMs without an agent)
//!        |
//!        v
//!    host, wait (programs of the host; conditions with deadlines)        vm (a VM with another kernel)
//! ```
//!
//! **Invariants.** A testbed touches nothing outside its namespaces, its directory and the cgroups of its instances. It
//! removes everything again: when it is dropped, when its test panics and, for a test process that was killed, when the
//! next testbed starts. Nothing here waits by sleeping until something is likely true; every wait is for a condition,
//! with a deadline ([`wait`]).
//!
//! **Failure.** Helpers return `anyhow::Error` with what was being done; suites unwrap them. A missing facility prints
//! `skipped: why` (see `facility`).

// The ban on host commands outside the command runner is for the product. The harness runs commands as a user would,
// blocking and without a supervisor.
#![allow(clippy::disallowed_methods)]

pub mod api;
pub mod census;
pub mod compat;
pub mod facility;
pub mod host;
pub mod image;
pub mod imageserver;
pub mod incus;
pub mod load;
pub mod migration;
pub mod monitor;
pub mod provider;
pub mod python;
pub mod radosgw;
pub mod release;
pub mod s3;
pub mod testbed;
pub mod vm;
pub mod vms;
pub mod wait;
pub mod web;

pub use basalt_facility::require;
