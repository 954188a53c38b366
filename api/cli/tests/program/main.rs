//! The program `basalt` against a small test server: output, requests, exit codes, completion and terminal handling.

#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "a test may panic, and runs its own programs")]

mod cluster;
mod completion;
mod edit;
mod import_vm;
mod instances;
mod manpage;
mod output;
mod remotes;
mod server;
mod snapshots;
mod storage;
mod streams;
mod trust;
