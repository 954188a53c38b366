//! The sockets at which a proxy listens, on the host or in the guest.

use std::fs::File;
use std::io;
use std::net::{TcpListener, UdpSocket};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::os::unix::net::{SocketAddr, UnixListener};
use std::path::Path;

use basalt_model::device::{Proxy, Socket};
use basalt_model::keys::proxy::{GID, UID};
use basalt_runtime::{block_in_place, fs, ignore_missing};
use nix::errno::Errno;
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, UnixAddr, connect, socket};
use rustix::fs::{AtFlags, Gid, Mode, OFlags, ResolveFlags, Uid, chmodat, chownat, openat2};

use crate::guest::{Guest, on_thread};
use crate::process::Process;

/// Where this process finds its open files, also when it sees the paths of a guest.
const DESCRIPTORS: &str = "/proc/self/fd";

/// Opens the sockets of a proxy on the host, in the order of their ports. If one cannot be opened, the error names it.
pub(super) fn on_host(proxy: &Proxy) -> io::Result<Vec<OwnedFd>> {
    block_in_place(|| open(proxy, None, &File::open(DESCRIPTORS)?))
}

/// Does the same in the guest with this init.
pub(super) async fn in_guest(init: Process, proxy: Proxy) -> io::Result<Vec<OwnedFd>> {
    on_thread(move || {
        let descriptors = File::open(DESCRIPTORS)?;
        open(&proxy, Some(&enter(init)?), &descriptors)
    })
    .await
}

/// Takes this thread into the network of a guest, and to its files.
fn enter(init: Process) -> io::Result<Guest> {
    let network = File::open(format!("/proc/{}/ns/net", init.pid))?;
    // Fails if the pid already belongs to another process.
    let guest = Guest::open(init)?;
    setns(&network, CloneFlags::CLONE_NEWNET)?;
    unshare(CloneFlags::CLONE_FS)?;
    guest.enter()?;
    Ok(guest)
}

fn open(proxy: &Proxy, guest: Option<&Guest>, descriptors: &File) -> io::Result<Vec<OwnedFd>> {
    let one = |at: &Socket| {
        let opened = match at {
            Socket::Tcp(address) => TcpListener::bind(address).map(OwnedFd::from),
            Socket::Udp(address) => UdpSocket::bind(address).map(OwnedFd::from),
            Socket::Unix(path) => match path.strip_prefix('@') {
                Some(name) => SocketAddr::from_abstract_name(name)
                    .and_then(|address| UnixListener::bind_addr(&address))
                    .map(OwnedFd::from),
                None => open_file(path, proxy, guest, descriptors).map(OwnedFd::from),
            },
        };
        opened.map_err(|error| io::Error::new(error.kind(), format!("listen: {at}: {error}")))
    };
    proxy.listen.sockets().iter().map(one).collect()
}

fn open_file(path: &str, proxy: &Proxy, guest: Option<&Guest>, descriptors: &File) -> io::Result<UnixListener> {
    let (uid, gid) = match guest {
        None => (proxy.uid, proxy.gid),
        Some(guest) => {
            let lacks = |key: &str, id: u32| io::Error::other(format!("{key}: the container has no id {id}"));
            let uid = guest.users.of(proxy.uid).ok_or_else(|| lacks(UID.name(), proxy.uid))?;
            (uid, guest.groups.of(proxy.gid).ok_or_else(|| lacks(GID.name(), proxy.gid))?)
        }
    };
    remove_unused(path, guest)?;
    let listener = in_directory(path, guest, || UnixListener::bind(path))?;
    // The container may be able to write to the directory, and put a link to another file in its place meanwhile. Inside,
    // it may also replace the directory by one of the host that it sees: a socket there must not become its own.
    let file = File::from(rustix::fs::open(path, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?);
    let found = file.metadata()?;
    if !found.file_type().is_socket() || guest.is_some_and(|guest| !guest.users.has(found.uid())) {
        return Err(io::Error::other("another process replaced the socket"));
    }
    let name = file.as_raw_fd().to_string();
    chownat(descriptors, &name, Some(Uid::from_raw(uid)), Some(Gid::from_raw(gid)), AtFlags::empty())?;
    chmodat(descriptors, &name, Mode::from_raw_mode(proxy.mode), AtFlags::empty())?;
    Ok(listener)
}

/// Changes the directory of `path`: that of a guest only with the rights of whoever owns it there.
fn in_directory<T>(path: &str, guest: Option<&Guest>, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    match guest.zip(Path::new(path).parent()) {
        Some((guest, directory)) => guest.as_owner(directory, work),
        None => work(),
    }
}

/// Removes a socket on which nobody listens any more: its process was killed. With a `guest`, this thread is in it.
fn remove_unused(path: &str, guest: Option<&Guest>) -> io::Result<()> {
    let is_socket = fs::symlink_metadata(path).is_ok_and(|found| found.file_type().is_socket());
    if is_socket && refuses(path)? {
        ignore_missing(in_directory(path, guest, || fs::remove_file(path)))
    } else {
        Ok(())
    }
}

/// Removes the file of such a socket on the host.
pub(super) fn remove_on_host(path: &str) -> io::Result<()> {
    remove_unused(path, None)
}

/// Removes the file of such a socket in the guest with this init.
pub(super) async fn remove_in_guest(init: Process, path: String) -> io::Result<()> {
    on_thread(move || remove_unused(&path, Some(&enter(init)?))).await
}

fn refuses(path: &str) -> io::Result<bool> {
    // A server that is too busy to accept must not hold us.
    let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
    let client = socket(AddressFamily::Unix, SockType::Stream, flags, None)?;
    Ok(connect(client.as_raw_fd(), &UnixAddr::new(path)?) == Err(Errno::ECONNREFUSED))
}

/// Device and inode of what the guest with this init has at `path`. `None` if that is nothing.
pub(super) fn identity(init: Process, path: &str) -> Option<(u64, u64)> {
    block_in_place(|| {
        let flags = OFlags::PATH | OFlags::CLOEXEC;
        let root =
            rustix::fs::open(format!("/proc/{}/root", init.pid), flags | OFlags::DIRECTORY, Mode::empty()).ok()?;
        let found = openat2(&root, path, flags | OFlags::NOFOLLOW, Mode::empty(), ResolveFlags::IN_ROOT).ok()?;
        let found = File::from(found).metadata().ok()?;
        Some((found.dev(), found.ino()))
    })
}
