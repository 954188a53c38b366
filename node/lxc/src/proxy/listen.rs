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

/// Like [`on_host`], in the guest with this init.
pub(super) async fn in_guest(init: Process, proxy: Proxy) -> io::Result<Vec<OwnedFd>> {
    on_thread(move || {
        let descriptors = File::open(DESCRIPTORS)?;
        open(&proxy, Some(&enter(init)?), &descriptors)
    })
    .await
}

/// Moves this thread into the guest's network and mount namespaces.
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
    // Verify the new file: a container that can write to the directory could have replaced it with a link. It could
    // also replace the directory with a mounted host directory, whose sockets must not be handed to the container.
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

/// Runs `work`, which modifies the directory of `path`. In a guest, it runs as that directory's owner.
fn in_directory<T>(path: &str, guest: Option<&Guest>, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    match guest.zip(Path::new(path).parent()) {
        Some((guest, directory)) => guest.as_owner(directory, work),
        None => work(),
    }
}

/// Removes a stale socket file, whose process was killed. With a `guest`, this thread must have entered it.
fn remove_unused(path: &str, guest: Option<&Guest>) -> io::Result<()> {
    let is_socket = fs::symlink_metadata(path).is_ok_and(|found| found.file_type().is_socket());
    if is_socket && refuses_connections(path)? {
        ignore_missing(in_directory(path, guest, || fs::remove_file(path)))
    } else {
        Ok(())
    }
}

/// Removes a stale socket file on the host.
pub(super) fn remove_on_host(path: &str) -> io::Result<()> {
    remove_unused(path, None)
}

/// Removes a stale socket file in the guest with this init.
pub(super) async fn remove_in_guest(init: Process, path: String) -> io::Result<()> {
    on_thread(move || remove_unused(&path, Some(&enter(init)?))).await
}

fn refuses_connections(path: &str) -> io::Result<bool> {
    // Non-blocking, so that a server with a full backlog cannot block this check.
    let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
    let client = socket(AddressFamily::Unix, SockType::Stream, flags, None)?;
    Ok(connect(client.as_raw_fd(), &UnixAddr::new(path)?) == Err(Errno::ECONNREFUSED))
}

/// Returns the device and inode of `path` in the guest with this init; `None` if it does not exist.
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
