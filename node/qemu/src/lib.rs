//! The driver for virtual machines. Each VM is one QEMU process with its own user and control group, which outlives
//! `basaltd` (the agent).
//!
//! ```text
//!   agent --> QemuDriver --setsid--> qemu-system-x86_64 -S       detached: own session, own cgroup
//!                 |  \---QMP-------> qmp.sock: state, pause, power button                               see `qmp`
//!                 |   \--bytes-----> console.sock: the first serial port, also logged to console.log
//!                 |    \-SPICE, VNC-> screen.sock, vnc.sock: the screen, keyboard and mouse             see `driver::screen`
//!                 |--- STATE/qemu/<id>/   runtime.json, run.json, machine.json, sockets, logs
//!                 |--- cgroup files: limits, usage
//!                 '--- pidfd of the process: signals that the guest has ended --> Event
//! ```
//!
//! **Invariants.**
//! - No state exists only in `basaltd`: after a restart, the driver finds every guest by its runtime directory, and its
//!   process by pid and start time.
//! - QMP serves one client at a time, so no connection is kept open: each caller connects, and waits for its turn.
//! - A VM runs (`cont`) only after its setup is complete. If `basaltd` crashes earlier, the VM never ran, and is
//!   removed.
//! - `machine.json` lists the hot-pluggable devices of a running VM: see `driver::plug`.
//! - The hardware that a VM keeps from one start to the next is recorded on its own volume: see `hardware::recorded`.
//!   Its memory can be saved there, too: see `driver::migrate::saved`.
//! - A host device that is passed through stays reserved for its VM until the host has it back: see `passthrough`.
//!
//! **Failure.** A failed start leaves a stopped guest, and QEMU's own messages in the error and in the log.
//!
//! **Not here.** Disks, bridges and switch ports: the agent creates them before `start`. Code shared with microVMs is
//! in [`basalt_vm`].

mod accelerator;
mod driver;
// Asks QEMU which features a CPU model has on this host.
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
