//! Cancels the netlink subscriptions of a dnsmasq process.
//!
//! dnsmasq subscribes to all changes of addresses and routes, even if it serves only DNS on fixed addresses, and has no
//! option to disable this. The interface of each starting guest causes such changes, which would wake the name servers
//! of all projects.

use std::io;
use std::os::fd::AsRawFd;

use basalt_runtime::fs;
use nix::sys::socket::{NetlinkAddr, bind, getsockname};
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};

/// Removes the netlink sockets of a process from their multicast groups. They still get the answers to their requests.
pub(super) fn cancel(pid: i32) -> io::Result<()> {
    let process = pidfd_open(Pid::from_raw(pid).ok_or(io::ErrorKind::InvalidInput)?, PidfdFlags::empty())?;
    for entry in fs::read_dir(format!("/proc/{pid}/fd"))? {
        let Some(fd_number) = entry?.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        let descriptor = match pidfd_getfd(&process, fd_number, PidfdGetfdFlags::empty()) {
            // The descriptor was closed after the directory was read.
            Err(rustix::io::Errno::BADF) => continue,
            result => result?,
        };
        if let Ok(address) = getsockname::<NetlinkAddr>(descriptor.as_raw_fd()) {
            // Binding the socket again, with its own port id and an empty group mask, leaves the multicast groups.
            bind(descriptor.as_raw_fd(), &NetlinkAddr::new(address.pid(), 0))?;
        }
    }
    Ok(())
}
