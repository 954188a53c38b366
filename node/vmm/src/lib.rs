//! `basalt-vmm`: the monitor of one microVM on KVM. Its threat model is in `node/vmm/README.md`.
//!
//! At startup, the process runs as root in a single thread. It opens `/dev/kvm`, disks, taps, logs and sockets (module
//! `machine`), and then enters its sandbox (`jail`). From then on it has these threads:
//!
//! - Four control threads serve the socket that is passed as file descriptor 3, one request per connection (`control`,
//!   `protocol`).
//! - The main thread handles reboots and power-off, and pauses the VM when a disk runs out of space (`machine::life`).
//! - One thread per virtual CPU, named `CPU n/KVM`, runs the guest, and passes its port I/O and MMIO accesses to the
//!   devices (`kvm`, `device::bus`).
//! - One thread per virtio device takes requests from the device's queues. The serial port also has a thread
//!   (`device`).
//!
//! **Invariants.** Nothing writes to guest memory while the VM is paused. All input from the guest or its disk is
//! validated before use. All `unsafe` code is in `sys`.
//!
//! **Failure.** The process exits with status 1, and prints the reason on its standard error. Status 0 means that the
//! guest has powered off. The monitor runs independently of the agent, and reboots its guest by itself.

pub mod protocol;

#[cfg(target_arch = "x86_64")]
mod boot;
#[cfg(target_arch = "x86_64")]
mod control;
#[cfg(target_arch = "x86_64")]
mod device;
#[cfg(target_arch = "x86_64")]
mod jail;
#[cfg(target_arch = "x86_64")]
mod kvm;
#[cfg(target_arch = "x86_64")]
mod layout;
#[cfg(target_arch = "x86_64")]
mod machine;
#[cfg(target_arch = "x86_64")]
mod memory;
#[cfg(target_arch = "x86_64")]
mod program;
#[cfg(target_arch = "x86_64")]
#[allow(unsafe_code)]
mod sys;

#[cfg(all(target_arch = "x86_64", feature = "fuzz"))]
pub use device::testing::fuzz;
#[cfg(target_arch = "x86_64")]
pub use program::main;

/// Says that there are no microVMs on this architecture.
#[cfg(not(target_arch = "x86_64"))]
pub fn main() -> std::process::ExitCode {
    eprintln!("microVMs need an x86-64 host");
    std::process::ExitCode::FAILURE
}
