//! Shows the screen of a guest in a SPICE or VNC viewer. The viewer connects to a local socket, which this program
//! relays to the server.

use std::fs::DirBuilder;
use std::net::Ipv4Addr;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::process::Stdio;

use anyhow::{Context as _, Result, bail};
use basalt_client::{Screen, ScreenProtocol};
use tokio::net::{TcpListener, UnixListener};
use tokio::process::{Child, Command};

use crate::{output, terminal};

/// The viewers of one protocol.
struct Viewers {
    /// Programs in order of preference, each with the prefix of its address argument.
    programs: &'static [(&'static str, &'static str)],
    /// Address prefixes for a Unix socket and for a TCP port.
    unix_prefix: &'static str,
    tcp_prefix: &'static str,
    /// Message to print if no viewer is installed.
    install_advice: &'static str,
}

fn viewers(protocol: ScreenProtocol) -> Viewers {
    match protocol {
        ScreenProtocol::Spice => Viewers {
            programs: &[("remote-viewer", ""), ("spicy", "--uri=")],
            unix_prefix: "spice+unix://",
            tcp_prefix: "spice://",
            install_advice: "No viewer is installed (apt-get install virt-viewer). Open this address with another SPICE viewer:",
        },
        ScreenProtocol::Vnc => Viewers {
            // Other programs called `vncviewer` cannot connect to a Unix socket.
            programs: &[("xtigervncviewer", "")],
            unix_prefix: "",
            tcp_prefix: "vnc://",
            install_advice: "No viewer is installed (apt-get install tigervnc-viewer). Use --port, or open this socket with \
                     another VNC viewer:",
        },
    }
}

/// Serves the screen on a loopback port until the viewer disconnects, the guest stops, or another user takes over.
pub(super) async fn serve_on_port(screen: Screen, protocol: ScreenProtocol, port: u16) -> Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
    let listener = listener.with_context(|| format!("cannot listen on port {port}"))?;
    output::eprint_line("Open this address with a viewer:");
    output::print_line(format!("{}{}", viewers(protocol).tcp_prefix, listener.local_addr()?))?;
    tokio::select! {
        serve_result = Box::pin(screen.serve_port(&listener)) => Ok(serve_result?),
        signal_result = terminal::termination_signal() => signal_result,
    }
}

/// Shows the screen until the user closes the viewer, the guest stops, or another user takes over.
pub(super) async fn show(screen: Screen, protocol: ScreenProtocol) -> Result<()> {
    let Viewers { programs, unix_prefix, install_advice, .. } = viewers(protocol);
    let directory = PrivateDirectory::new()?;
    let socket = directory.0.join("screen");
    let listener = UnixListener::bind(&socket).with_context(|| format!("cannot listen on {}", socket.display()))?;
    let address = format!("{unix_prefix}{}", socket.display());
    let viewer = start_viewer(programs, &address)?;
    if viewer.is_none() {
        output::eprint_line(install_advice);
        output::print_line(&address)?;
    }
    let viewer_exit = async {
        let Some((program, mut viewer)) = viewer else { return std::future::pending().await };
        let status = viewer.wait().await?;
        if !status.success() {
            bail!("{program} failed: {status}");
        }
        Ok(())
    };
    tokio::select! {
        serve_result = Box::pin(screen.serve(&listener)) => Ok(serve_result?),
        exit_result = viewer_exit => exit_result,
        signal_result = terminal::termination_signal() => signal_result,
    }
}

/// Starts the first viewer that is installed, and returns its name and process. Dropping the `Child` kills it.
#[allow(clippy::disallowed_methods, reason = "a viewer runs on the user's desktop and is not a host command")]
fn start_viewer(programs: &[(&'static str, &str)], address: &str) -> Result<Option<(&'static str, Child)>> {
    for &(program, address_prefix) in programs {
        let mut command = Command::new(program);
        match command.arg(format!("{address_prefix}{address}")).stdin(Stdio::null()).kill_on_drop(true).spawn() {
            Ok(viewer) => return Ok(Some((program, viewer))),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => return Err(error).with_context(|| format!("cannot start {program}")),
        }
    }
    Ok(None)
}

/// A temporary directory that only this user can enter, removed on drop.
struct PrivateDirectory(PathBuf);

impl PrivateDirectory {
    fn new() -> Result<Self> {
        let timestamp = time::OffsetDateTime::now_utc().unix_timestamp_nanos();
        let path = std::env::temp_dir().join(format!("basalt-{}-{timestamp}", std::process::id()));
        DirBuilder::new().mode(0o700).create(&path).with_context(|| format!("cannot create {}", path.display()))?;
        Ok(Self(path))
    }
}

impl Drop for PrivateDirectory {
    fn drop(&mut self) {
        // An error is ignored, because a leftover temporary directory does no harm.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}
