//! The live table of instances, and the history of resource usage.
//!
//! ```text
//!   replicated state, samples of all members --> table   --> listeners of /1.0/instance-watch
//!   samples of this member --------------------> history --> rings in memory, one file per object
//! ```
//!
//! A sample is a measurement of resource usage, a ring is a ring buffer of samples, and an object is an instance, a
//! member or a pool. A listener is a client that receives the changes of the table.
//!
//! **Invariants.** Nothing here changes the replicated state. The table does no work without a listener. The memory
//! used for a listener and the size of a history file do not grow with time.
//!
//! **Failure.** A listener that has lost its connection receives the whole table again when it reconnects. Samples that
//! cannot be read or written appear as a gap in the history.

pub mod history;
pub mod table;
