//! Adapters that implement the API's ports with drivers, pools, Raft and other members. An adapter only translates
//! calls and types; the API and the lower crates make the decisions.

pub mod backup_targets;
pub mod backups;
pub mod doctor;
pub mod files;
mod growth;
pub mod guest_ends;
pub mod guests;
pub mod images;
pub mod membership;
pub mod own_guests;
mod publish;
pub mod telemetry;
pub mod volumes;
