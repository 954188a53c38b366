//! MicroVMs through `basalt-vmm`: one monitor each, with a user and a control group of its own, which outlives the agent.
//!
//! ```text
//!   agent --> MicroDriver --setsid--> basalt-vmm run                                          see `driver::start`
//!                 |  \---requests---> control.sock                                            see `monitor`
//!                 |   \--bytes------> console.sock, and vsock/guest to the agent in the guest
//!                 |--- STATE/micro/<id>/   runtime.json, run.json, machine.json, sockets, logs
//!                 '--- pidfd of the monitor: its end is the guest's end --> Event
//! ```
//!
//! **Invariants.** Nothing is known only to this process. A VM runs only once everything it needs is in place; one that a
//! crash left before that never ran, and is removed. A monitor is not trusted, as its guest may have taken it over: its answers
//! are bounded, and it is never asked for a path or a descriptor.
//!
//! **Failure.** A failed start leaves a stopped guest, and the monitor's own messages in the error and in the log.

mod driver;
mod hardware;
mod monitor;
mod saved;

pub use driver::MicroDriver;
