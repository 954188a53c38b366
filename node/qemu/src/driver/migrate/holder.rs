//! The channel holder ("holder" in this file): a process that keeps the multifd channels of a migration's source QEMU
//! open, even if `basaltd` (the agent) is killed.
//!
//! QEMU 10.0 does not always survive a write error on a channel. The other channel threads then exit without waking the
//! migration thread, which may be waiting for them while it holds QEMU's global lock: the VM stays paused forever.
//! So a failed migration closes only the main connection, and the holder discards what QEMU still writes to the
//! channels.

use std::fs::File;
use std::io::{self, ErrorKind, PipeWriter};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::thread;

use basalt_driver::host::hand_over;
use basalt_runtime::{CommandRunner, Invocation, block_in_place, spawn_blocking};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use rustix::net::{Shutdown, shutdown};

/// The first argument with which the agent starts itself as a holder.
pub const SUBCOMMAND: &str = "hold-channels";

/// The agent's handle on a holder, which begins to drain the channels when this is dropped.
#[derive(Debug)]
pub(super) struct ChannelHolder {
    /// A pipe to the holder, which starts to drain the channels when this end closes.
    _lifeline: PipeWriter,
    /// Receives the connections that the holder has accepted.
    reply_socket: UnixStream,
}

impl ChannelHolder {
    /// Starts a holder that accepts the main connection and the channels. If the agent accepted a channel itself and
    /// was killed before passing it to the holder, the channel would be closed.
    pub(super) async fn start(
        runner: &dyn CommandRunner,
        listener: UnixListener,
        channel_count: usize,
    ) -> io::Result<Self> {
        let (holder, holder_stdin) = ChannelHolder::new(listener)?;
        // Run the current executable, even if an upgrade has replaced its file.
        let program = format!("/proc/{}/exe", std::process::id());
        let invocation =
            Invocation::new("setsid").args(["--fork", &program, SUBCOMMAND, &channel_count.to_string()]).directory("/");
        let dev_null = block_in_place(|| File::options().write(true).open("/dev/null"))?;
        let stdio = [holder_stdin.into(), dev_null.try_clone()?.into(), dev_null.into()];
        let child = runner.attach(invocation, stdio).await.map_err(io::Error::other)?;
        child.wait().await.map_err(io::Error::other)?;
        Ok(holder)
    }

    /// Returns the handle, and the socket to use as the holder's standard input.
    fn new(listener: UnixListener) -> io::Result<(Self, UnixStream)> {
        let (lifeline_reader, lifeline) = io::pipe()?;
        let (reply_socket, holder_reply_socket) = UnixStream::pair()?;
        let (sender, holder_stdin) = UnixStream::pair()?;
        // `hand_over` passes file descriptors over a Unix socket.
        hand_over::send(sender, &[listener.into(), lifeline_reader.into(), holder_reply_socket.into()])?;
        Ok((ChannelHolder { _lifeline: lifeline, reply_socket }, holder_stdin))
    }

    /// Waits until QEMU has opened all connections, and returns them, the main one first. Empty if the holder has failed.
    pub(super) async fn receive_connections(&self) -> io::Result<Vec<OwnedFd>> {
        let reply_socket = self.reply_socket.try_clone()?;
        // The blocking call returns at the latest when `self` is dropped, because the holder then closes its end of the
        // socket.
        spawn_blocking("multifd connections", || hand_over::receive(reply_socket)).await.map_err(io::Error::other)?
    }
}

/// Runs the holder, until the agent has released the channels and QEMU has closed them.
pub fn run(arguments: &[String]) -> io::Result<()> {
    let channel_count = arguments.first().and_then(|number| number.parse().ok()).ok_or_else(usage_error)?;
    // The process name would be `exe` otherwise.
    rustix::thread::set_name(c"basalt-channels")?;
    hold_then_drain(hand_over::receive(io::stdin())?, channel_count)
}

fn usage_error() -> io::Error {
    io::Error::new(ErrorKind::InvalidInput, format!("{SUBCOMMAND}: only the agent starts this command"))
}

fn hold_then_drain(descriptors: Vec<OwnedFd>, channel_count: usize) -> io::Result<()> {
    let [listener, lifeline, reply_socket] = <[OwnedFd; 3]>::try_from(descriptors).map_err(|_| usage_error())?;
    let listener = UnixListener::from(listener);
    thread::scope(|scope| {
        let accept_thread = scope.spawn(|| {
            let streams = listener.incoming().map_while(Result::ok).take(channel_count + 1);
            let connections: Vec<OwnedFd> = streams.map(OwnedFd::from).collect();
            // Sending fails if the agent is gone. The channels must be drained in that case too.
            let _ = hand_over::send(reply_socket.into(), &connections);
            // Keep only the channels, and close the holder's copy of the main connection.
            connections.into_iter().skip(1).collect::<Vec<_>>()
        });
        // Block until the agent closes its end of the pipe, or is killed.
        drain(lifeline);
        // Refuse further connections; QEMU survives such a refusal. Unlike closing the listener, a shutdown does not
        // reset the connections in its backlog.
        shutdown(&listener, Shutdown::Read)?;
        for channel in accept_thread.join().unwrap_or_default() {
            scope.spawn(|| drain(channel));
        }
        Ok(())
    })
}

/// Discards input until its end. Reads can fail with `WouldBlock`, because the agent has set `O_NONBLOCK` on its copies
/// of the channels, and all copies of a descriptor share that flag.
fn drain(input: OwnedFd) {
    let mut input = File::from(input);
    while io::copy(&mut input, &mut io::sink()).is_err_and(|error| error.kind() == ErrorKind::WouldBlock) {
        // If polling fails, the next read reports the error.
        let _ = poll(&mut [PollFd::new(input.as_fd(), PollFlags::POLLIN)], PollTimeout::NONE);
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::path::Path;

    use super::*;

    const CHANNELS: usize = 3;

    fn start(path: &Path) -> (ChannelHolder, thread::JoinHandle<()>) {
        let (holder, input) = ChannelHolder::new(UnixListener::bind(path).unwrap()).unwrap();
        (holder, thread::spawn(move || hold_then_drain(hand_over::receive(input).unwrap(), CHANNELS).unwrap()))
    }

    /// Checks that the main connection is closed, and that the channels accept more than their buffers hold.
    fn only_the_main_connection_fails(mut qemu: Vec<UnixStream>) {
        assert_eq!(qemu.remove(0).read(&mut [0]).unwrap(), 0);
        for mut channel in qemu {
            channel.write_all(&vec![0; 8 << 20]).unwrap();
        }
    }

    #[tokio::test]
    async fn channels_are_drained_once_the_agent_is_gone() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("memory.sock");
        let (holder, process) = start(&path);
        let qemu: Vec<UnixStream> = (0..=CHANNELS).map(|_| UnixStream::connect(&path).unwrap()).collect();
        let ours: Vec<UnixStream> =
            holder.receive_connections().await.unwrap().into_iter().map(UnixStream::from).collect();
        assert_eq!(ours.len(), qemu.len());
        for (number, (mut theirs, mut ours)) in (0..).zip(qemu.iter().zip(ours)) {
            let mut read = [0];
            theirs.write_all(&[number]).unwrap();
            ours.read_exact(&mut read).unwrap();
            assert_eq!(read, [number]);
            ours.set_nonblocking(true).unwrap();
        }
        drop(holder);
        only_the_main_connection_fails(qemu);
        process.join().unwrap();
    }

    #[test]
    fn the_agent_may_be_gone_while_qemu_connects() {
        for connected in 0..=CHANNELS {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("memory.sock");
            let (holder, process) = start(&path);
            let qemu: Vec<UnixStream> = (0..connected).map(|_| UnixStream::connect(&path).unwrap()).collect();
            drop(holder);
            if connected > 0 {
                only_the_main_connection_fails(qemu);
            }
            process.join().unwrap();
            assert!(UnixStream::connect(&path).is_err());
        }
    }
}
