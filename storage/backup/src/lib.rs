//! Backups of instances and storage volumes: backup files, and scheduled backups in a backup target.
//!
//! ```text
//!   archive      export and import of files in the format of LXD and Incus
//!
//!   Scheduled backups, from the top layer to the bottom:
//!   sender       sends the backups of this member's instances and volumes
//!   targets      opens backup targets
//!   repository   stores backups as encrypted objects
//!   store        reads and writes objects in a local directory, on S3, or in a directory on another member
//! ```
//!
//! **Invariants.** A backup is complete, or it does not exist. Files and stored objects are untrusted input.
//!
//! **Failure.** Every call may be repeated after a crash; the next backup removes the data that an interrupted backup
//! has left.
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
