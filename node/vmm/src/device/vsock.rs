//! Streams of vsock(7) (VIRTIO 1.2, section 5.10), which are Unix sockets on the host: see [`crate::protocol::VSOCK_DIRECTORY`].
//!
//! A guest that resumes in another monitor is notified that all its connections were reset.

mod connection;
mod packet;

use std::collections::{BTreeMap, VecDeque};
use std::io::{ErrorKind, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;

use anyhow::{Result, ensure};
use nix::libc::POLLIN;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, accept_with, connect, socket_with};

use super::queue::{Chain, Queues};
use super::virtio::{Device, Kind, Wait};
use crate::jail::Role;
use connection::Connection;
use packet::{GUEST, HEADER, Header, Operation, Ports};

const TO_GUEST: usize = 0;
const FROM_GUEST: usize = 1;
/// The most connections that each side may begin, so that the guest cannot lock the host out.
const MAX_CONNECTIONS: usize = 256;
/// Limit on queued control packets for the guest. At the limit, packets from the guest are not processed.
const MAX_WAITING: usize = 1024;
/// The largest payload, and the longest line of a client, in bytes.
const MAX_PAYLOAD: usize = 64 << 10;
const MAX_LINE: usize = 32;
/// Connections that the host begins have ports from here on.
const FIRST_PORT: u32 = 1 << 30;
const FLAGS: SocketFlags = SocketFlags::NONBLOCK.union(SocketFlags::CLOEXEC);

pub(crate) struct Vsock {
    listener: UnixListener,
    /// Where the host listens for the guest.
    directory: PathBuf,
    /// Clients that have not named a port yet, with what they have sent.
    clients: Vec<(UnixStream, Vec<u8>)>,
    connections: BTreeMap<Ports, Connection>,
    /// Queued control packets for the guest, with their flags.
    waiting: VecDeque<(Ports, Operation, u32)>,
    /// How many connections the host has begun.
    begun: u32,
    buffer: Vec<u8>,
}

impl Vsock {
    pub(crate) fn new(listener: UnixListener, directory: PathBuf) -> Self {
        let (clients, connections, waiting) = Default::default();
        Vsock { listener, directory, clients, connections, waiting, begun: 0, buffer: vec![0; MAX_PAYLOAD] }
    }

    fn count(&self, is_of_host: bool) -> usize {
        self.connections.keys().filter(|ports| (ports.host >= FIRST_PORT) == is_of_host).count()
    }

    /// Accepts clients, and asks the guest for the ports that they name. Without a driver, they are turned away at once.
    fn accept(&mut self, has_driver: bool) {
        for client in std::iter::from_fn(|| accept_with(&self.listener, FLAGS).ok()).take(MAX_CONNECTIONS) {
            if has_driver && self.clients.len() + self.count(true) < MAX_CONNECTIONS {
                self.clients.push((client.into(), Vec::new()));
            }
        }
        for (mut client, mut line) in std::mem::take(&mut self.clients) {
            // Byte by byte: what follows the line is for the guest.
            let mut byte = [0];
            let has_more = loop {
                match client.read(&mut byte) {
                    Ok(1) if byte != *b"\n" && line.len() < MAX_LINE => line.extend(byte),
                    other => break other.is_err_and(|error| error.kind() == ErrorKind::WouldBlock),
                }
            };
            let named = str::from_utf8(&line).ok().and_then(|line| line.strip_prefix("CONNECT ")?.trim().parse().ok());
            if has_more {
                self.clients.push((client, line));
            } else if let Some(guest) = named
                && byte == *b"\n"
            {
                self.begun = self.begun.wrapping_add(1);
                let ports = Ports { host: FIRST_PORT + self.begun % FIRST_PORT, guest };
                self.connections.insert(ports, Connection::asking(client));
                self.waiting.push_back((ports, Operation::Request, 0));
            }
        }
    }

    fn connect(&self, port: u32) -> Option<UnixStream> {
        if port >= FIRST_PORT || self.count(false) >= MAX_CONNECTIONS {
            return None;
        }
        let socket = socket_with(AddressFamily::UNIX, SocketType::STREAM, FLAGS, None).ok()?;
        connect(&socket, &SocketAddrUnix::new(self.directory.join(format!("guest_{port}"))).ok()?).ok()?;
        Some(socket.into())
    }

    fn take(&mut self, chain: &mut Chain<'_>) -> Result<()> {
        let header = Header::parse(&chain.readable.header()?);
        let ports = header.ports;
        let length = header.length as usize;
        ensure!(
            length <= chain.readable.len().min(MAX_PAYLOAD),
            "a packet is shorter than its declared length, or too long"
        );
        chain.readable.read_exact(&mut self.buffer[..length])?;
        let answer = match (header.operation, self.connections.get_mut(&ports)) {
            (Some(_), Some(connection)) => connection.take(&header, &self.buffer[..length]),
            (Some(Operation::Request), None) => match self.connect(ports.host) {
                Some(stream) => {
                    self.connections.insert(ports, Connection::open(stream, &header));
                    Some(Operation::Response)
                }
                None => Some(Operation::Reset),
            },
            // Send no reset: the guest may still be reading data that arrived before the connection ended.
            (Some(Operation::Reset | Operation::CreditUpdate), None) => None,
            (Some(_), None) | (None, _) => Some(Operation::Reset),
        };
        if answer == Some(Operation::Reset) {
            self.connections.remove(&ports);
        }
        self.waiting.extend(answer.map(|operation| (ports, operation, 0)));
        Ok(())
    }

    fn send_waiting(&mut self, queues: &mut Queues<'_>) -> Result<()> {
        while let Some(&(ports, operation, flags)) = self.waiting.front()
            && let Some(mut chain) = receive_buffers(queues)?
        {
            let forwarded = self.connections.get_mut(&ports).map_or(0, Connection::report_forwarded);
            chain.writable.write_all(&packet::for_guest(ports, operation, 0, flags, forwarded))?;
            queues.finish(TO_GUEST, &chain)?;
            self.waiting.pop_front();
        }
        Ok(())
    }

    /// Sends what the host has written, round-robin, one packet per connection. Returns whether the guest has buffer
    /// space for more.
    fn send_data(&mut self, queues: &mut Queues<'_>) -> Result<bool> {
        let mut ready: VecDeque<_> = self.connections.iter_mut().collect();
        while let Some((ports, connection)) = ready.pop_front() {
            let Some(mut chain) = receive_buffers(queues)? else { return Ok(false) };
            let most = (chain.writable.len() - HEADER).min(MAX_PAYLOAD);
            match connection.read(&mut self.buffer[..most]) {
                0 => queues.put_back(TO_GUEST),
                count => {
                    let header =
                        packet::for_guest(*ports, Operation::Data, count as u32, 0, connection.report_forwarded());
                    chain.writable.write_all(&header).and_then(|()| chain.writable.write_all(&self.buffer[..count]))?;
                    queues.finish(TO_GUEST, &chain)?;
                    ready.push_back((ports, connection));
                }
            }
        }
        Ok(true)
    }
}

/// Takes buffers for one packet.
fn receive_buffers<'a>(queues: &mut Queues<'a>) -> Result<Option<Chain<'a>>> {
    let chain = queues.pop(TO_GUEST)?;
    ensure!(chain.as_ref().is_none_or(|chain| chain.writable.len() > HEADER), "a buffer is too small for a packet");
    Ok(chain)
}

impl Device for Vsock {
    fn kind(&self) -> Kind {
        Kind { name: "vsock", id: 19, class: 0x0780, queues: 3, queue_size: 128, role: Role::Vsock }
    }

    fn config(&self) -> Vec<u8> {
        GUEST.to_le_bytes().to_vec()
    }

    fn reset(&mut self) {
        (self.clients, self.connections, self.waiting) = Default::default();
    }

    fn work(&mut self, queues: &mut Queues<'_>) -> Result<Wait> {
        self.send_waiting(queues)?;
        self.accept(queues.features.is_some() && self.waiting.len() < MAX_WAITING);
        while self.waiting.len() < MAX_WAITING
            && let Some(mut chain) = queues.pop(FROM_GUEST)?
        {
            self.take(&mut chain)?;
            queues.finish(FROM_GUEST, &chain)?;
        }
        self.send_waiting(queues)?;
        // Send control packets first: data must not precede the response that opens its connection.
        let has_space = self.waiting.is_empty() && self.send_data(queues)?;
        let waiting = &mut self.waiting;
        self.connections.retain(|ports, connection| {
            connection.advance(|operation, flags| waiting.push_back((*ports, operation, flags)))
        });
        self.send_waiting(queues)?;

        let clients = self.clients.iter().map(|(client, _)| client.as_raw_fd()).chain([self.listener.as_raw_fd()]);
        let connections = self.connections.values().filter_map(|connection| connection.waits_for(has_space));
        Ok(Wait { files: clients.map(|file| (file, POLLIN)).chain(connections).collect(), ..Wait::default() })
    }

    fn save(&self) -> Result<Vec<u8>> {
        let known: Vec<&Ports> = self.connections.keys().chain(self.waiting.iter().map(|(ports, ..)| ports)).collect();
        Ok(rmp_serde::to_vec(&(self.begun, known))?)
    }

    fn restore(&mut self, saved: &[u8]) -> Result<()> {
        let (begun, known): (u32, Vec<Ports>) = rmp_serde::from_slice(saved)?;
        self.begun = begun;
        self.waiting = known.into_iter().map(|ports| (ports, Operation::Reset, 0)).collect();
        Ok(())
    }
}

#[cfg(test)]
mod tests;
