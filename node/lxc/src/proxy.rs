//! Proxy devices, which forward connections from addresses of the host into a guest, or the other way round.
//!
//! ```text
//!   agent: opens the listening sockets itself, so that it can report errors immediately
//!     '--sockets--> one process per proxy: accepts on one side, connects on the other, and ends with the guest
//!   <state directory>/lxc/<id>/proxies/<pid>   the `Record` by which a restarted agent finds the process
//! ```
//! The process outlives the agent. A guest that reboots itself gets a new init process, and the agent starts a new
//! proxy process when it next inspects the guest. The agent also starts a new process if the file of a Unix socket has
//! disappeared from the guest, which is common because a booting guest mounts file systems over existing directories.

mod listen;
// Forwards connections and datagrams from the sockets of a proxy.
mod pass;
mod record;
pub mod serve;

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use basalt_driver::Error;
use basalt_driver::host::hand_over;
use basalt_model::device::{self, Endpoint, Side};
use basalt_runtime::{CommandRunner, Invocation, block_in_place, fs};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::unix::pipe;

use crate::process::Process;
use record::{Record, read_records};

/// The first argument that makes `basaltd` serve a proxy.
pub const SUBCOMMAND: &str = "proxy";
/// Line that the process prints once it serves. Any other line is an error message.
const READY_LINE: &str = "ready";
/// How long a process may take to start and, once killed, to end.
const PROCESS_TIMEOUT: Duration = Duration::from_secs(10);

/// A proxy device, in the form in which it is stored with the container's configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Proxy {
    pub(crate) device: String,
    /// [`device::Proxy`] as JSON.
    #[serde(rename = "settings")]
    pub(crate) settings_json: String,
}

impl Proxy {
    pub(crate) fn new(proxy: &basalt_driver::Proxy) -> Result<Self, Error> {
        let settings = serde_json::to_string(&proxy.settings).map_err(|error| Error::Host(error.to_string()))?;
        Ok(Proxy { device: proxy.device.clone(), settings_json: settings })
    }

    fn parse_settings(&self) -> io::Result<device::Proxy> {
        Ok(serde_json::from_str(&self.settings_json)?)
    }

    /// Whether the proxy listens in the guest. Whether its address is free there cannot be checked in advance.
    pub(crate) fn listens_in_guest(&self) -> bool {
        self.parse_settings().is_ok_and(|settings| settings.listening_side == Side::Instance)
    }

    /// If the proxy listens on a Unix socket with a file, returns the side (host or guest) and the path of that file.
    fn socket_file(&self) -> Option<(Side, String)> {
        // Another release may have written settings that this release cannot parse. The socket's file is then left
        // behind, until the next proxy that listens on the same path removes it.
        let settings = self.parse_settings().ok()?;
        match settings.listen {
            Endpoint::Unix(path) if path.starts_with('/') => Some((settings.listening_side, path)),
            Endpoint::Unix(_) | Endpoint::Tcp(_) | Endpoint::Udp(_) => None,
        }
    }

    /// The device and inode of the socket's file in the guest whose init process is `init`. `None` if the guest has no
    /// such file.
    fn socket_inode_in_guest(&self, init: Process) -> Option<(u64, u64)> {
        let (side, path) = self.socket_file()?;
        (side == Side::Instance).then(|| listen::device_and_inode(init, &path)).flatten()
    }

    /// Opens the listening sockets on the host. Sockets in a guest are opened by [`Listener::spawn_forwarder`], once
    /// the guest runs.
    pub(crate) fn listen(&self) -> io::Result<Listener> {
        let settings = self.parse_settings()?;
        let (sockets, file) = match settings.listening_side {
            Side::Member => (listen::on_host(&settings)?, self.socket_file().map(|(_, path)| path)),
            Side::Instance => (Vec::new(), None),
        };
        Ok(Listener { proxy: self.clone(), side: settings.listening_side, sockets, host_socket_path: file })
    }

    /// Whether a process serves the proxy for the guest with this init. `directory` is the guest's runtime directory.
    pub(crate) fn is_served(&self, directory: &Path, init: Process) -> bool {
        let socket_inode = self.socket_inode_in_guest(init);
        // A proxy that listens on a socket file in the guest works only as long as that file exists.
        let has_file = socket_inode.is_some() || !matches!(self.socket_file(), Some((Side::Instance, _)));
        let serves_this_proxy = |record: &Record| {
            record.proxy == *self
                && record.init == init
                && record.is_process_alive()
                && record.socket_device_and_inode == socket_inode
        };
        has_file
            && read_records(directory).is_ok_and(|records| records.iter().any(|(_, record)| serves_this_proxy(record)))
    }

    /// Ends the process that serves the device, if there is one.
    pub(crate) async fn stop(&self, directory: &Path) -> io::Result<()> {
        for (path, record) in
            read_records(directory)?.into_iter().filter(|(_, record)| record.proxy.device == self.device)
        {
            record.kill_and_remove(&path).await?;
        }
        Ok(())
    }
}

/// Ends all proxies of a guest.
pub(crate) async fn stop_all(directory: &Path) -> io::Result<()> {
    for (path, record) in read_records(directory)? {
        record.kill_and_remove(&path).await?;
    }
    Ok(())
}

/// A proxy that no process serves yet. If it listens on the host, its sockets are already open.
#[derive(Debug)]
pub(crate) struct Listener {
    pub(crate) proxy: Proxy,
    pub(crate) side: Side,
    sockets: Vec<OwnedFd>,
    /// The file of the Unix socket on the host, which is removed when the `Listener` is dropped. `None` if there is no
    /// such file, or once a process serves the proxy.
    host_socket_path: Option<String>,
}

impl Listener {
    /// Starts the forwarding process. `directory` is the guest's runtime directory.
    pub(crate) async fn spawn_forwarder(
        mut self,
        runner: &dyn CommandRunner,
        directory: &Path,
        init: Process,
    ) -> io::Result<()> {
        if self.side == Side::Instance {
            self.sockets = listen::in_guest(init, self.proxy.parse_settings()?).await?;
        }
        let log = block_in_place(|| File::options().create(true).append(true).open(directory.join("proxy.log")))?;
        let (status_reader, status_writer) = io::pipe()?;
        // This path leads to the agent's running executable, even if an upgrade has replaced the file.
        let program = format!("/proc/{}/exe", std::process::id());
        let invocation = Invocation::new("setsid")
            .args(["--fork", &program, SUBCOMMAND, &directory.to_string_lossy(), &self.proxy.device])
            .args([serde_json::to_string(&init)?, self.proxy.settings_json.clone()])
            .directory("/");
        // The process receives the listening sockets over its standard input.
        let (sender, input) = UnixStream::pair()?;
        hand_over::send(sender, &self.sockets)?;
        let stdio = [input.into(), status_writer.into(), log.into()];
        let setsid_process = runner.attach(invocation, stdio).await.map_err(io::Error::other)?;
        setsid_process.wait().await.map_err(io::Error::other)?;
        let mut status_reader = BufReader::new(pipe::Receiver::from_owned_fd(status_reader.into())?).lines();
        match tokio::time::timeout(PROCESS_TIMEOUT, status_reader.next_line()).await??.as_deref() {
            Some(READY_LINE) => {
                self.host_socket_path = None;
                Ok(())
            }
            Some(message) => Err(io::Error::other(message.to_owned())),
            None => Err(io::Error::other(
                "its process exited immediately: see proxy.log in the instance's directory on the member",
            )),
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if let Some(file) = &self.host_socket_path {
            // If this fails, the next proxy on that path removes the file.
            let _ = fs::remove_file(file);
        }
    }
}

/// Parses the configuration of a proxy device. `pairs` need not include `type`.
#[cfg(test)]
pub(crate) fn settings_of(pairs: &[(&str, &str)]) -> device::Proxy {
    let properties = basalt_model::testing::map(&[&[("type", "proxy")][..], pairs].concat());
    match device::parse(&properties) {
        Ok(device::Device::Proxy(proxy)) => proxy,
        result => panic!("{result:?}"),
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::os::unix::fs::PermissionsExt;
    use std::os::unix::net::UnixListener;

    use basalt_runtime::HostRunner;

    use super::*;

    fn proxy(pairs: &[(&str, &str)]) -> Proxy {
        let settings = settings_of(&[&[("connect", "tcp:127.0.0.1:80")][..], pairs].concat());
        Proxy::new(&basalt_driver::Proxy { device: "web".into(), settings }).unwrap()
    }

    #[test]
    fn a_file_is_replaced_only_if_it_is_an_unused_socket() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("socket");
        let listen = format!("unix:{}", path.display());
        let ids = [nix::unistd::getuid().as_raw(), nix::unistd::getgid().as_raw()];
        let [uid, gid] = ids.map(|id| id.to_string());
        let file = [("uid", uid.as_str()), ("gid", gid.as_str()), ("mode", "0600")];
        let proxy = proxy(&[&[("listen", listen.as_str())][..], &file].concat());
        let listener = proxy.listen().unwrap();
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert!(proxy.listen().unwrap_err().to_string().starts_with("listen: unix:/"), "somebody listens");
        drop(listener);
        assert!(!path.exists());
        drop(UnixListener::bind(&path).unwrap());
        assert!(path.exists() && proxy.listen().is_ok(), "left by a process that was killed");
        std::fs::write(&path, "mine").unwrap();
        assert!(proxy.listen().is_err());
        listen::remove_on_host(path.to_str().unwrap()).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "mine");
    }

    #[test]
    fn the_error_names_the_port_that_is_in_use() {
        let [free, taken] = [0, 0].map(|port| TcpListener::bind(("127.0.0.1", port)).unwrap());
        let [one, other] = [&free, &taken].map(|socket| socket.local_addr().unwrap().port());
        let listen = format!("tcp:127.0.0.1:{one},{other}");
        let proxy = proxy(&[("listen", listen.as_str())]);
        drop(free);
        let error = proxy.listen().unwrap_err().to_string();
        assert!(error.starts_with(&format!("listen: tcp:127.0.0.1:{other}: ")), "{error}");
        drop(taken);
        assert_eq!(proxy.listen().unwrap().sockets.len(), 2);
    }

    #[test]
    fn a_proxy_does_not_work_without_its_file_in_the_guest() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("socket");
        let listen = format!("unix:{}", path.display());
        let proxy = proxy(&[("listen", listen.as_str()), ("bind", "instance")]);
        let me = Process::find(std::process::id()).unwrap();
        let _socket = UnixListener::bind(&path).unwrap();
        Record::new(me, me, proxy.clone()).unwrap().write(directory.path()).unwrap();
        assert!(proxy.is_served(directory.path(), me));
        std::fs::remove_file(&path).unwrap();
        assert!(!proxy.is_served(directory.path(), me));
        Record::new(me, me, proxy.clone()).unwrap().write(directory.path()).unwrap();
        assert!(
            !proxy.is_served(directory.path(), me),
            "a guest that boots may hide it before the process has noted it"
        );
    }

    #[tokio::test]
    async fn a_process_is_known_by_its_record() {
        let directory = tempfile::tempdir().unwrap();
        let web = proxy(&[("listen", "unix:@web")]);
        let other = proxy(&[("listen", "unix:@other")]);
        let init = Process::find(std::process::id()).unwrap();
        let next_init = Process::find(1).unwrap();
        let null = || OwnedFd::from(File::options().read(true).write(true).open("/dev/null").unwrap());
        let serving = HostRunner.attach(Invocation::new("sleep").arg("600"), [null(), null(), null()]).await.unwrap();
        let process = Process::find(serving.pid().unsigned_abs()).unwrap();
        assert!(!web.is_served(directory.path(), init));
        Record::new(process, init, web.clone()).unwrap().write(directory.path()).unwrap();
        std::fs::write(directory.path().join(record::RECORDS_DIRECTORY).join("1"), "{").unwrap();
        assert!(web.is_served(directory.path(), init));
        assert!(!web.is_served(directory.path(), next_init) && !other.is_served(directory.path(), init));
        // `other` has the same device name as `web`, so it stops the process of `web` despite its different settings.
        other.stop(directory.path()).await.unwrap();
        assert!(!process.is_alive() && !web.is_served(directory.path(), init));
        stop_all(directory.path()).await.unwrap();
        serving.wait().await.unwrap();
    }
}
