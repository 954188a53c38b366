//! The process that serves one proxy device: `PROGRAM proxy DIRECTORY DEVICE INIT SETTINGS`. `INIT` is the guest's init
//! process and `SETTINGS` the parsed device, both as JSON. The process writes a record that identifies it to
//! `DIRECTORY`, and receives its listening sockets on stdin.
//!
//! A proxy that listens on the host connects to an address in the guest, so the process enters the guest's network
//! namespace. A process in that namespace keeps the guest's interfaces alive, so it must exit as soon as the guest
//! does. The process has at most the rights of the guest's root, so an attacker who takes it over gains nothing on the
//! host.
//!
//! A proxy that listens in the guest connects to an address on the host. The process then runs as `nobody` or, because
//! Unix socket servers check the user of their peer, as the user that the device names.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use basalt_driver::host::hand_over;
use basalt_model::device::{Endpoint, Proxy, Side};
use basalt_model::keys::proxy::{SECURITY_GID, SECURITY_UID};
use nix::errno::Errno;
use nix::sched::{CloneFlags, setns};
use nix::unistd::{Gid, Uid, setgid, setgroups, setuid};

use super::record::Record;
use super::{READY_LINE, pass};
use crate::process::{PidFd, Process};

/// ID of the user `nobody` and its group.
const NOBODY: u32 = 65_534;

/// Serves a proxy until its guest ends. Call it before there are other threads: they would stay outside the guest.
///
/// # Errors
/// The arguments are wrong, or the guest cannot be entered.
pub fn run(arguments: &[String]) -> io::Result<()> {
    let [directory, device, init, settings] = arguments else {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "proxy: only the agent starts this command"));
    };
    // The agent starts this process through a link named `exe`. That name would tell nothing in `ss` and `ps`.
    rustix::thread::set_name(c"basalt-proxy")?;
    let (guest, proxy) = match enter_and_drop_privileges(Path::new(directory), device, init, settings) {
        Ok(guest_and_proxy) => guest_and_proxy,
        Err(error) => {
            writeln!(io::stdout(), "{error}")?;
            return Err(error);
        }
    };
    let sockets = hand_over::receive(io::stdin())?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    // The write fails if the agent has stopped waiting for this process. The process then exits, and the agent starts
    // a new one after its restart.
    writeln!(io::stdout(), "{READY_LINE}")?;
    runtime.block_on(async {
        tokio::select! {
            result = guest.wait_for_exit() => result,
            result = pass::forward_all(sockets, &proxy) => result,
        }
    })
}

/// Enters the guest if the proxy connects there, and drops all rights that it does not need.
fn enter_and_drop_privileges(directory: &Path, device: &str, init: &str, settings: &str) -> io::Result<(PidFd, Proxy)> {
    let init: Process = serde_json::from_str(init)?;
    let proxy: Proxy = serde_json::from_str(settings)?;
    let open_namespace = |name: &str| File::open(format!("/proc/{}/ns/{name}", init.pid));
    let network_namespace = open_namespace("net")?;
    let mount_namespace = open_namespace("mnt")?;
    let user_namespace = open_namespace("user")?;
    let own_user_namespace = File::open("/proc/self/ns/user")?;
    // The pid may have been reused. Only if the init is still alive are the namespaces opened above certainly the
    // guest's.
    let guest = init.open()?.ok_or_else(|| io::Error::other("the guest has ended"))?;
    let own_process =
        Process::find(std::process::id()).ok_or_else(|| io::Error::other("/proc does not belong to this host"))?;
    let recorded_proxy = super::Proxy { device: device.to_owned(), settings_json: settings.to_owned() };
    // The record in the directory identifies this process, the init and the proxy that it serves.
    Record::new(own_process, init, recorded_proxy)?.write(directory)?;

    let connects_in_guest = proxy.listening_side == Side::Member;
    if connects_in_guest {
        setns(&network_namespace, CloneFlags::CLONE_NEWNET)?;
    }
    if connects_in_guest && matches!(&proxy.connect, Endpoint::Unix(path) if path.starts_with('/')) {
        setns(&mount_namespace, CloneFlags::CLONE_NEWNS)?;
    }
    setgroups(&[])?;
    let enters_user_namespace =
        connects_in_guest && user_namespace.metadata()?.ino() != own_user_namespace.metadata()?.ino();
    if enters_user_namespace {
        setns(&user_namespace, CloneFlags::CLONE_NEWUSER)?;
    }
    // The default user is root in the guest's user namespace, and also for a Unix socket, whose server may accept only
    // root. In all other cases it is `nobody`, because root would be the host's root.
    let default_id = if enters_user_namespace || matches!(proxy.connect, Endpoint::Unix(_)) { 0 } else { NOBODY };
    let uid = proxy.connect_uid_gid.0.unwrap_or(default_id);
    let gid = proxy.connect_uid_gid.1.unwrap_or(default_id);
    let set_id_error =
        |key: &str, id: u32, error: Errno| io::Error::other(format!("{key}: cannot become {id}: {error}"));
    setgid(Gid::from_raw(gid)).map_err(|error| set_id_error(SECURITY_GID.name(), gid, error))?;
    setuid(Uid::from_raw(uid)).map_err(|error| set_id_error(SECURITY_UID.name(), uid, error))?;
    Ok((guest, proxy))
}
