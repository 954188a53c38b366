//! Storage of the Raft group: the log and the snapshot on disk, and the state machine to which the log is applied.

mod content;
pub(crate) mod latest;
pub(crate) mod log;
pub(crate) mod proposals;
mod queue;
pub(crate) mod recovery;
mod replay;
mod reserve;
pub(crate) mod restart;
mod segment;
pub(crate) mod snapshot;
mod spare;
pub(crate) mod state_machine;
mod watchers;
mod writer;

pub(crate) use log::Log;
pub(crate) use snapshot::{Snapshot, SnapshotFile};
pub(crate) use state_machine::StateMachine;
pub(crate) use watchers::Channels;

#[cfg(test)]
mod tests;
