//! Storage of the Raft group: the log and the snapshot on disk, and the state machine to which the log is applied.

// The log's entries and vote in memory.
mod content;
// Reads the cluster state as of the last log entry, without locking the directory or changing a file.
pub(crate) mod latest;
pub(crate) mod log;
// Finds this member's proposals in the log if the leader's answer is lost.
pub(crate) mod proposals;
// The operations that wait for the writer thread.
mod queue;
// Truncates a damaged log.
pub(crate) mod recovery;
mod replay;
// The log's files (segments) are filled with zeros to reserve disk space. This module handles copy-on-write file
// systems, on which the zeros reserve nothing.
mod reserve;
// Restarts the Raft group with a single voter.
pub(crate) mod restart;
mod segment;
pub(crate) mod snapshot;
// The next segment of the log, which is allocated in advance.
mod spare;
pub(crate) mod state_machine;
// Wakes the tasks that wait for the state to change.
mod watchers;
mod writer;

pub(crate) use log::Log;
pub(crate) use snapshot::{Snapshot, SnapshotFile};
pub(crate) use state_machine::StateMachine;
pub(crate) use watchers::StateChannels;

#[cfg(test)]
mod tests;
