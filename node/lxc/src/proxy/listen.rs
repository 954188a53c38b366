//! The sockets at which a `proxy` device listens, on the host or in the guest. A guest is identified by its init
//! process.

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

use crate::guest::{GuestNamespaces, run_on_own_thread};
use crate::process::Process;

/// The directory of this process's file descriptors. It is opened before the thread enters a guest, where the path
/// would lead elsewhere.
const OWN_FD_DIRECTORY: &str = "/proc/self/fd";

/// Opens the sockets of a proxy on the host, in the order of their port numbers in the configuration. If a socket
/// cannot be opened, the error names it.
pub(super) fn on_host(proxy: &Proxy) -> io::Result<Vec<OwnedFd>> {
    block_in_place(|| open_sockets(proxy, None, &File::open(OWN_FD_DIRECTORY)?))
}

/// Like [`on_host`], but opens the sockets in the guest whose init process is `init`.
pub(super) async fn in_guest(init: Process, proxy: Proxy) -> io::Result<Vec<OwnedFd>> {
    run_on_own_thread(move || {
        let fd_directory = File::open(OWN_FD_DIRECTORY)?;
        open_sockets(&proxy, Some(&enter_guest(init)?), &fd_directory)
    })
    .await
}

/// Moves this thread into the guest's network and mount namespaces.
fn enter_guest(init: Process) -> io::Result<GuestNamespaces> {
    let network = File::open(format!("/proc/{}/ns/net", init.pid))?;
    // Fails if the pid already belongs to another process.
    let guest = GuestNamespaces::open(init)?;
    setns(&network, CloneFlags::CLONE_NEWNET)?;
    unshare(CloneFlags::CLONE_FS)?;
    guest.enter_mount_namespace()?;
    Ok(guest)
}

fn open_sockets(proxy: &Proxy, guest: Option<&GuestNamespaces>, fd_directory: &File) -> io::Result<Vec<OwnedFd>> {
    let open_one = |endpoint: &Socket| {
        let result = match endpoint {
            Socket::Tcp(address) => TcpListener::bind(address).map(OwnedFd::from),
            Socket::Udp(address) => UdpSocket::bind(address).map(OwnedFd::from),
            Socket::Unix(path) => match path.strip_prefix('@') {
                Some(name) => SocketAddr::from_abstract_name(name)
                    .and_then(|address| UnixListener::bind_addr(&address))
                    .map(OwnedFd::from),
                None => bind_socket_file(path, proxy, guest, fd_directory).map(OwnedFd::from),
            },
        };
        result.map_err(|error| io::Error::new(error.kind(), format!("listen: {endpoint}: {error}")))
    };
    proxy.listen.sockets().iter().map(open_one).collect()
}

fn bind_socket_file(
    path: &str,
    proxy: &Proxy,
    guest: Option<&GuestNamespaces>,
    fd_directory: &File,
) -> io::Result<UnixListener> {
    let (uid, gid) = match guest {
        None => (proxy.uid, proxy.gid),
        Some(guest) => {
            let unmapped_id_error =
                |key: &str, id: u32| io::Error::other(format!("{key}: the container has no id {id}"));
            let uid = guest.uid_map.to_host(proxy.uid).ok_or_else(|| unmapped_id_error(UID.name(), proxy.uid))?;
            (uid, guest.gid_map.to_host(proxy.gid).ok_or_else(|| unmapped_id_error(GID.name(), proxy.gid))?)
        }
    };
    remove_stale_socket(path, guest)?;
    let listener = run_as_directory_owner(path, guest, || UnixListener::bind(path))?;
    // Verify the new file: a container that can write to the directory could have replaced it with a link. It could
    // also replace the directory with a mounted host directory, whose sockets must not be handed to the container.
    let file = File::from(rustix::fs::open(path, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?);
    let socket_metadata = file.metadata()?;
    if !socket_metadata.file_type().is_socket()
        || guest.is_some_and(|guest| !guest.uid_map.contains_host_id(socket_metadata.uid()))
    {
        return Err(io::Error::other("another process replaced the socket"));
    }
    // Change the owner and mode through `/proc/self/fd`, so that they apply to the file that was just verified.
    let name = file.as_raw_fd().to_string();
    chownat(fd_directory, &name, Some(Uid::from_raw(uid)), Some(Gid::from_raw(gid)), AtFlags::empty())?;
    chmodat(fd_directory, &name, Mode::from_raw_mode(proxy.mode), AtFlags::empty())?;
    Ok(listener)
}

/// Runs `work`, which modifies the directory of `path`. In a guest, it runs as that directory's owner.
fn run_as_directory_owner<T>(
    path: &str,
    guest: Option<&GuestNamespaces>,
    work: impl FnOnce() -> io::Result<T>,
) -> io::Result<T> {
    match guest.zip(Path::new(path).parent()) {
        Some((guest, directory)) => guest.run_as_directory_owner(directory, work),
        None => work(),
    }
}

/// Removes a socket file at which no process listens any more. If `guest` is given, this thread must already be in the
/// guest's namespaces.
fn remove_stale_socket(path: &str, guest: Option<&GuestNamespaces>) -> io::Result<()> {
    let is_socket = fs::symlink_metadata(path).is_ok_and(|metadata| metadata.file_type().is_socket());
    if is_socket && refuses_connections(path)? {
        ignore_missing(run_as_directory_owner(path, guest, || fs::remove_file(path)))
    } else {
        Ok(())
    }
}

/// Removes a stale socket file on the host.
pub(super) fn remove_on_host(path: &str) -> io::Result<()> {
    remove_stale_socket(path, None)
}

/// Removes a stale socket file in the guest whose init process is `init`.
pub(super) async fn remove_in_guest(init: Process, path: String) -> io::Result<()> {
    run_on_own_thread(move || remove_stale_socket(&path, Some(&enter_guest(init)?))).await
}

fn refuses_connections(path: &str) -> io::Result<bool> {
    // Non-blocking, so that a server with a full backlog cannot block this check.
    let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
    let client = socket(AddressFamily::Unix, SockType::Stream, flags, None)?;
    Ok(connect(client.as_raw_fd(), &UnixAddr::new(path)?) == Err(Errno::ECONNREFUSED))
}

/// Returns the device and inode of `path` in the guest whose init process is `init`; `None` if it does not exist.
pub(super) fn device_and_inode(init: Process, path: &str) -> Option<(u64, u64)> {
    block_in_place(|| {
        let flags = OFlags::PATH | OFlags::CLOEXEC;
        let root =
            rustix::fs::open(format!("/proc/{}/root", init.pid), flags | OFlags::DIRECTORY, Mode::empty()).ok()?;
        let file = openat2(&root, path, flags | OFlags::NOFOLLOW, Mode::empty(), ResolveFlags::IN_ROOT).ok()?;
        let metadata = File::from(file).metadata().ok()?;
        Some((metadata.dev(), metadata.ino()))
    })
}
