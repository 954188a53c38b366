//! Backups of instances and storage volumes: backup files, and scheduled backups in a backup target.
//!
//! ```text
//!   archive      export and import of files in the format of LXD and Incus
//!   sender --> targets --> repository --> store: dir | s3 | a directory on another member
//! ```
//!
//! **Invariants.** A backup is complete, or it does not exist. Files and stored objects are untrusted input.
//!
//! **Failure.** Every call may be repeated after a crash; the next run removes what an interrupted one has left.
//!
//! **Out of scope.** The schedule: see `basalt_controller::backup_schedule`. `node/docs/backup-format.md` describes the
//! repository.

pub mod archive;
// Reads the files inside a backup.
pub mod browse;
// Removes the instances and volumes that an interrupted restore has left.
pub mod leftovers;
pub mod metrics;
pub mod repository;
pub mod sender;
pub mod store;
pub mod targets;
