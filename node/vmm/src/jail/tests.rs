//! The test runs its own program again, as a filter is for good. The rest of the jail is tested with a real guest.

#![allow(clippy::disallowed_methods)]

use std::os::fd::AsFd;
use std::process::Command;

use super::*;

/// Names what the program should attempt: a role, and a forbidden action.
const ATTEMPT: &str = "BASALT_VMM_ATTEMPT";

#[test]
fn a_thread_cannot_leave_its_role() {
    if let Ok(attempt) = std::env::var(ATTEMPT) {
        vmm_sys_util::signal::register_signal_handler(nix::libc::SIGSYS, sys::handle_refused_syscall).unwrap();
        let roles = [
            Role::Control,
            Role::Processor,
            Role::Serial,
            Role::Disk,
            Role::Network,
            Role::Vsock,
            Role::Share,
            Role::SelfContained,
        ];
        let role = roles.into_iter().find(|role| attempt.starts_with(&format!("{role:?} "))).unwrap();
        let (socket, _) = std::os::unix::net::UnixStream::pair().unwrap();
        restrict_thread(role).unwrap();
        match attempt.split(' ').nth(1).unwrap() {
            "open" => drop(std::fs::File::open("/")),
            "network" => drop(std::net::UdpSocket::bind("127.0.0.1:0")),
            "ioctl" => drop(socket.set_nonblocking(true)),
            "discard" => drop(sys::discard_blocks(socket.as_fd(), 0, 0)),
            "random" => {
                // As later versions of glibc do in it.
                nix::sys::signal::SigSet::thread_get_mask().unwrap();
                assert_eq!(sys::fill_random(&mut [0; 16]), 16);
            }
            "thread-id" => assert!(nix::unistd::gettid().as_raw() > 0),
            _ => drop(nix::unistd::execv(c"/bin/true", &[c"true"])),
        }
        sys::exit_with_error("it was allowed");
    }
    let reported = |attempt: &str| {
        let mut again = Command::new(std::env::current_exe().unwrap());
        let output = again
            .args(["--exact", "jail::tests::a_thread_cannot_leave_its_role"])
            .env(ATTEMPT, attempt)
            .output()
            .unwrap();
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    for role in ["Control", "Processor", "Serial", "Disk", "Network", "Vsock", "Share", "SelfContained"] {
        for (attempt, call) in [
            ("open", 257),
            ("network", 41),
            ("ioctl", 16),
            ("exec", 59),
            ("discard", 16),
            ("random", 0),
            ("thread-id", 0),
        ] {
            let wanted = match (role, attempt) {
                ("Share", "open") | ("Disk", "discard") | (_, "random" | "thread-id") => "it was allowed\n".to_owned(),
                _ => format!("the monitor made system call {call}, which its thread may not make\n"),
            };
            assert_eq!(reported(&format!("{role} {attempt}")), wanted, "{role} {attempt}");
        }
    }
}
