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
//! **Invariants.** No state exists only in `basaltd`. A VM runs only after its setup is complete; if `basaltd` crashes
//! earlier, the VM never ran, and is removed. A monitor is not trusted, because its guest may have compromised it: the
//! size of its answers is limited, and it is never asked for a path or a descriptor.
//!
//! **Failure.** A failed start leaves a stopped guest, and the monitor's own messages in the error and in the log.

mod driver;
mod hardware;
mod monitor;
// The files of saved memory.
mod saved;

pub use driver::MicroDriver;
