//! The system calls that each thread may make. Any other call is blocked, and terminates the process.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use nix::libc::*;
use seccompiler::SeccompCmpOp::{Eq, MaskedEq};
use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCondition, SeccompFilter, SeccompRule, TargetArch,
};

/// What a thread does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// Serves the control socket, and loads, saves and migrates the guest.
    Control,
    /// Runs a vCPU.
    Processor,
    Serial,
    Disk,
    Network,
    Vsock,
    /// The 9P server.
    Share,
    /// A device that needs nothing of the host.
    SelfContained,
}

/// The calls that every thread may make: for memory, locks, time, and descriptors that are open already.
const COMMON_CALLS: &[c_long] = &[
    SYS_brk,
    SYS_munmap,
    SYS_mremap,
    SYS_madvise,
    SYS_futex,
    SYS_sched_yield,
    SYS_clock_gettime,
    SYS_clock_nanosleep,
    SYS_restart_syscall,
    SYS_rt_sigreturn,
    SYS_read,
    SYS_write,
    SYS_poll,
    SYS_close,
    SYS_getrandom,
    // Since 2.41, glibc blocks signals during a thread's first call of `getrandom`.
    SYS_rt_sigprocmask,
    // Rust's standard library records the main thread's ID on demand, for example when it first waits on a channel.
    SYS_gettid,
    SYS_exit_group,
];
const SOCKET_CALLS: &[c_long] = &[SYS_accept4, SYS_recvfrom, SYS_sendto];
const FILE_CALLS: &[c_long] = &[SYS_lseek, SYS_pread64, SYS_pwrite64, SYS_fdatasync, SYS_ftruncate];
/// Calls for the control socket, for interrupting the vCPU threads, and for returning from `main`.
const CONTROL_CALLS: &[c_long] = &[SYS_recvmsg, SYS_setsockopt, SYS_getpid, SYS_tgkill, SYS_sigaltstack];
const DIRECTORY_CALLS: &[c_long] =
    &[SYS_openat, SYS_statx, SYS_newfstatat, SYS_fstat, SYS_getdents64, SYS_readlink, SYS_pread64];

/// Selects the type and number of an ioctl(2) request, without the size and direction of its argument. The requests
/// below are given in that form: see `linux/kvm.h`, `linux/if_tun.h` and `linux/fs.h`.
const IOCTL_NUMBER_MASK: u64 = 0xffff;
const KVM_RUN: u64 = 0xae80;
const KVM_IRQ_LINE: u64 = 0xae61;
const KVM_SIGNAL_MSI: u64 = 0xaea5;
const TUN_SET_OFFLOAD: u64 = 0x54d0;
const BLKDISCARD: u64 = 0x1277;
/// The requests that get and set the dirty log, memory slots, interrupt chips, the clock, registers, MSRs, the local
/// APIC, CPUID, the run state, events, debug registers, the TSC frequency, XSAVE and XCRs, and notify the guest that it
/// was paused.
const KVM_STATE_IOCTLS: &[u64] = &[
    0xae42, 0xae46, 0xae62, 0xae63, 0xae7b, 0xae7c, 0xae81, 0xae82, 0xae83, 0xae84, 0xae88, 0xae89, 0xae8e, 0xae8f,
    0xae90, 0xae98, 0xae99, 0xae9f, 0xaea0, 0xaea1, 0xaea2, 0xaea3, 0xaea4, 0xaea5, 0xaea6, 0xaea7, 0xaead,
];

impl Role {
    fn allowed_calls(self) -> Vec<c_long> {
        match self {
            Role::Control => [SOCKET_CALLS, FILE_CALLS, CONTROL_CALLS].concat(),
            Role::Serial => [SOCKET_CALLS, FILE_CALLS].concat(),
            Role::Disk => [FILE_CALLS, &[SYS_fallocate]].concat(),
            Role::Vsock => [SOCKET_CALLS, &[SYS_connect, SYS_shutdown]].concat(),
            Role::Share => DIRECTORY_CALLS.to_vec(),
            Role::Processor | Role::Network | Role::SelfContained => Vec::new(),
        }
    }

    fn allowed_ioctls(self) -> Vec<u64> {
        match self {
            Role::Control => [KVM_STATE_IOCTLS, &[KVM_IRQ_LINE]].concat(),
            Role::Processor => vec![KVM_RUN, KVM_IRQ_LINE, KVM_SIGNAL_MSI],
            Role::Serial => vec![KVM_IRQ_LINE],
            Role::Network => vec![KVM_SIGNAL_MSI, TUN_SET_OFFLOAD],
            Role::Disk => vec![KVM_SIGNAL_MSI, BLKDISCARD],
            Role::Vsock | Role::Share | Role::SelfContained => vec![KVM_SIGNAL_MSI],
        }
    }
}

fn build_filter(role: Role) -> Result<BpfProgram> {
    // A rule compares the argument at an index, counted from 0, with a value. A call without rules is always allowed.
    let argument_rule = |argument_index, operator, value| -> Result<SeccompRule> {
        Ok(SeccompRule::new(vec![SeccompCondition::new(argument_index, SeccompCmpArgLen::Dword, operator, value)?])?)
    };
    let mut rules: BTreeMap<_, _> =
        COMMON_CALLS.iter().copied().chain(role.allowed_calls()).map(|call| (call, Vec::new())).collect();
    let requests =
        role.allowed_ioctls().into_iter().map(|request| argument_rule(1, MaskedEq(IOCTL_NUMBER_MASK), request));
    rules.insert(SYS_ioctl, requests.collect::<Result<_>>()?);
    // Executable mappings are forbidden.
    rules.insert(SYS_mmap, vec![argument_rule(2, MaskedEq(PROT_EXEC as u64), 0)?]);
    // In a debug build, Rust's standard library checks each descriptor with `F_GETFD` before closing it.
    rules.insert(SYS_fcntl, vec![argument_rule(1, Eq, F_GETFD as u64)?]);
    if role == Role::Vsock {
        rules.insert(SYS_socket, vec![argument_rule(0, Eq, AF_UNIX as u64)?]);
    }
    Ok(SeccompFilter::new(rules, SeccompAction::Trap, SeccompAction::Allow, TargetArch::x86_64)?.try_into()?)
}

/// Restricts the calling thread permanently.
pub(crate) fn restrict_thread(role: Role) -> Result<()> {
    build_filter(role).and_then(|filter| Ok(seccompiler::apply_filter(&filter)?)).context("set up seccomp")
}
