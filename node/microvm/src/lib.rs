//! The driver for microVMs. Each runs in one monitor process, `basalt-vmm`, with its own user and control group, which
//! outlives `basaltd` (the agent).
//!
//! ```text
//!   agent --> MicroDriver --setsid--> basalt-vmm run                                          see `driver::start`
//!                 |  \---requests---> control.sock                                            see `monitor`
//!                 |   \--bytes------> console.sock, and vsock/guest to the agent in the guest
//!                 |--- STATE/micro/<id>/   runtime.json, run.json, machine.json, sockets, logs
//!                 '--- pidfd of the monitor: signals that the guest has ended --> Event
//! ```
//!
//! `STATE` is the agent's state directory.
//!
//! **Invariants.** No state exists only in the memory of `basaltd`. A VM runs only after its setup is complete. If
//! `basaltd` crashes during the setup, the guest has not run yet, and the restarted agent removes it. A monitor is
//! not trusted, because its guest may have compromised it: the size of its answers is limited, and the driver never
//! takes a path or a file descriptor from it.
//!
//! **Failure.** After a failed start, the guest is stopped. The monitor's own messages are included in the error and
//! in the log.

mod driver;
mod hardware;
mod monitor;
// The files of saved memory.
mod saved;

pub use driver::MicroDriver;
