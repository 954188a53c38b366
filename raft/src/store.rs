//! Storage of the Raft group: the log and the snapshot on disk, and the state machine to which the log is applied.

// The log's entries and vote in memory.
mod content;
// Reads the state at the end of a log, without a lock.
pub(crate) mod latest;
pub(crate) mod log;
// Finds this member's proposals in the log if the leader's answer is lost.
pub(crate) mod proposals;
mod queue;
pub(crate) mod recovery;
mod replay;
// Handles file systems on which zero-filled segments do not reserve space.
mod reserve;
// Restarts the group with one voter.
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
pub(crate) use watchers::Channels;

#[cfg(test)]
mod tests;
