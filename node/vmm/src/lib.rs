//! `basalt-vmm`: the monitor of one microVM on KVM. Its threat model is in `node/vmm/README.md`.
//!
//! ```text
//!   as root, one thread    opens /dev/kvm, disks, taps, logs and sockets; then enters the sandbox       machine, jail
//!   control (4 threads)    one request for each connection to descriptor 3                              control, protocol
//!   main                   reboots, power-off, pauses for a full disk                                   machine::life
//!   CPU n/KVM              runs the guest; its port and memory accesses go to the devices               kvm, device::bus
//!   one for each device    takes requests from its virtio queues; the serial port has one, too          device
//! ```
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
