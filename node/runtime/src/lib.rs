//! Supervised tasks, shutdown, backoff, and the only code that starts host commands.
//!
//! - A [`Shutdown`] has a cancellation token, which asks tasks to stop, and a [`Gate`], which waits until they have
//!   stopped. Each running task holds a named [`Guard`] of the gate.
//! - A [`Supervisor`] starts tasks under a [`Shutdown`], and reacts to a task's panic or error as its [`OnPanic`] says.
//! - A [`CommandRunner`] runs host commands: [`HostRunner`] as real processes, and [`ScriptedRunner`] by returning the
//!   [`Answer`]s that a test has prepared.
//!
//! Invariants: `tokio::spawn` and process creation appear in this crate only; a panic in a task is always caught,
//! logged once with the task's name, and handled as its [`OnPanic`] says; a child process never outlives its deadline
//! or the future that runs it (unless it became a daemon in a session of its own).
//!
//! On failure: if a task with [`OnPanic::Fatal`] fails, all tasks are asked to stop; the program then waits for them
//! and exits. Guests are not children of this program, and keep running.
//!
//! This crate knows nothing about virtualisation, and has no global state.
// `.clippy.toml` forbids spawning tasks and processes directly, so that all other crates do it through this one.
#![allow(clippy::disallowed_methods)]

mod backoff;
pub mod clock;
mod command;
// Lets blocking code read an async stream.
pub mod feed;
pub mod fs;
// Counts running work, so that a shutdown can wait for it.
mod gate;
pub mod host_info;
mod idle_cache;
// The open files and ignored signals that this program was started with.
pub mod inherited;
mod keyed_locks;
pub mod metrics;
mod shutdown;
mod supervisor;
mod task;

pub use backoff::Backoff;
pub use command::{
    AttachedCommand, CommandOutput, CommandRunner, ExecError, HostRunner, Invocation, StreamingCommand,
    scripted::{Answer, ScriptedRunner},
};
pub use fs::{ignore_missing, replace_file};
pub use gate::{Gate, Guard};
pub use idle_cache::IdleCache;
pub use keyed_locks::KeyedLocks;
pub use shutdown::Shutdown;
pub use supervisor::{OnPanic, Supervisor};
pub use task::{Panicked, Task, block_in_place, spawn, spawn_blocking};

/// Any error that a supervised task may end with.
pub type BoxError = Box<dyn std::error::Error + Send + Sync + 'static>;

/// Formats an error with all its sources, for the log: `outer: inner: innermost`.
pub fn error_chain(error: &(dyn std::error::Error + 'static)) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text.push_str(": ");
        text.push_str(&cause.to_string());
        source = cause.source();
    }
    text
}
