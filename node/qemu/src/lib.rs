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
//! `STATE` is the agent's state directory, and `STATE/qemu/<id>` is the VM's runtime directory. `runtime.json` holds
//! the VM's stamp, and `run.json` describes its last start.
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
//! - A host device that is passed through stays reserved for its VM until it has been returned to the host: see
//!   `passthrough`.
//!
//! **Failure.** After a failed start, the guest is stopped, and QEMU's own messages are in the error and in the log.
//!
//! **Not here.** Disks, bridges and switch ports: the agent creates them before `start`. Code shared with microVMs is
//! in [`basalt_vm`].

// Chooses between KVM and emulation.
mod accelerator;
mod driver;
// Asks QEMU which features a CPU model has on this host.
mod expansion;
mod firmware;
mod hardware;
// Files of saved memory.
mod memory;
mod numa;
mod passthrough;
// Checks the host for everything that VMs need.
mod probe;
mod qmp;
// The protocols in which QEMU serves the screen of a VM.
mod screens;
mod tpm;
mod uefi_variables;
mod virtiofs;
mod vsock;

// `holder` is the helper process that keeps the multifd connections of a migrating VM open if `basaltd` is killed.
pub use driver::{QemuDriver, holder};
