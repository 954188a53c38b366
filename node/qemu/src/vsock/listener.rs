//! Accepts vsock(7) connections from all guests whose vsock device is provided by the host kernel.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use nix::libc::VMADDR_CID_ANY;
use nix::sys::socket::{AddressFamily, Backlog, SockFlag, SockType, VsockAddr, bind, getpeername, listen, socket};
use rustix::net::{SocketFlags, accept_with};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::net::UnixStream;

/// A listening socket that all VMs of the host can reach, including those that Basalt does not manage.
#[derive(Debug)]
pub(crate) struct Listener(AsyncFd<OwnedFd>);

impl Listener {
    pub(crate) fn bind(port: u32) -> io::Result<Self> {
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let socket = socket(AddressFamily::Vsock, SockType::Stream, flags, None)?;
        bind(socket.as_raw_fd(), &VsockAddr::new(VMADDR_CID_ANY, port))?;
        listen(&socket, Backlog::MAXCONN)?;
        #[expect(deprecated, reason = "its replacement is unsafe; this descriptor is owned only here")]
        AsyncFd::with_interest(socket, Interest::READABLE).map(Listener)
    }

    /// Returns the next connection, and the guest's address on vsock(7).
    pub(crate) async fn accept(&self) -> io::Result<(UnixStream, u32)> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let connection = self.0.async_io(Interest::READABLE, |socket| Ok(accept_with(socket, flags)?)).await?;
        let guest_cid = getpeername::<VsockAddr>(connection.as_raw_fd())?.cid();
        // The vsock connection can be wrapped in a `UnixStream`, because reading, writing and closing are the same for
        // stream sockets of all families.
        Ok((UnixStream::from_std(connection.into())?, guest_cid))
    }
}
