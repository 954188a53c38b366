//! Virtual machines through QEMU: one process each, with a user and a control group of its own, which outlives the
//! agent.
//!
//! ```text
//!   agent --> QemuDriver --setsid--> qemu-system-x86_64 -S       not ours: own session, own cgroup
//!                 |  \---QMP-------> qmp.sock: state, pause, power button                               see `qmp`
//!                 |   \--bytes-----> console.sock: the first serial port; all of it in console.log too
//!                 |    \-SPICE, VNC-> screen.sock, vnc.sock: the screen, keyboard and mouse             see `driver::screen`
//!                 |--- STATE/qemu/<id>/   runtime.json, run.json, machine.json, sockets, logs
//!                 |--- cgroup files: limits, usage
//!                 '--- pidfd of the process: its end is the guest's end --> Event
//! ```
//!
//! **Invariants.** Nothing is known only to this process: a new driver finds every guest by its runtime directory, and its
//! process by pid and start time. QMP serves one client at a time, so no connection is kept open: each caller connects,
//! and waits for the one before. A VM runs (`cont`) only once everything it needs is in place; one that a crash
//! left before that point never ran, and is removed. `machine.json` lists the devices that a running VM can gain
//! and lose: see `driver::plug`. What a VM keeps from one start to the next is recorded on its own volume: see
//! `hardware::recorded`. Its memory can be saved there, too: see `driver::migrate::saved`. Hardware that it takes from the
//! host is claimed until the host has it back: see `passthrough`.
//!
//! **Failure.** A failed start leaves a stopped guest, and QEMU's own messages in the error and in the log.
//!
//! **Not here.** Disks, bridges and switch ports: the agent creates them before `start`. Code shared with microVMs is
//! in [`basalt_vm`].

mod accelerator;
mod driver;
mod expansion;
mod firmware;
mod hardware;
mod memory;
mod numa;
mod passthrough;
mod probe;
mod qmp;
mod screens;
mod tpm;
mod uefi_variables;
mod virtiofs;
mod vsock;

pub use driver::{QemuDriver, holder};
