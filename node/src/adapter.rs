//! Adapters that implement the API's ports with drivers, pools, Raft and other members. An adapter only translates
//! calls and types; the API and the lower crates make the decisions.

pub mod backup_targets;
pub mod backups;
pub mod doctor;
pub mod files;
// Lets a volume that is restored from a backup exceed the size recorded in the backup, within its project's quota.
mod growth;
// Publishes events for guests that stop or are deleted without an API request.
pub mod guest_ends;
pub mod guests;
pub mod images;
pub mod membership;
// Makes the API show the actual state of this member's guests while the member has no quorum and cannot report it.
pub mod own_guests;
// Creates images of instances.
mod publish;
pub mod telemetry;
pub mod volumes;
