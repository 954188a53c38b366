//! The virtio device for vsock(7) streams (VIRTIO 1.2, section 5.10). On the host, each stream is a connection of a
//! Unix socket in [`crate::protocol::VSOCK_DIRECTORY`]. A host client connects to the device's socket and sends the
//! line `CONNECT <port>`. A connection that the guest opens goes to the socket `guest_<port>`.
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
use super::virtio::{Device, DeviceKind, Wait};
use crate::jail::Role;
use connection::Connection;
use packet::{GUEST_CID, HEADER_BYTES, Header, Operation, Ports};

const TO_GUEST_QUEUE: usize = 0;
const FROM_GUEST_QUEUE: usize = 1;
/// The maximum number of connections that each side may open. They are counted separately, so that the guest cannot
/// lock the host out.
const MAX_CONNECTIONS: usize = 256;
/// Limit on queued control packets for the guest. At the limit, packets from the guest are not processed.
const MAX_PENDING_PACKETS: usize = 1024;
/// The largest payload of a packet, in bytes.
const MAX_PAYLOAD: usize = 64 << 10;
/// The longest `CONNECT` line of a host client, in bytes.
const MAX_LINE: usize = 32;
/// The first host port of connections that the host opens.
const FIRST_HOST_SIDE_PORT: u32 = 1 << 30;
/// The `flags` field of a packet header in which no flag is set.
const NO_FLAGS: u32 = 0;
const SOCKET_FLAGS: SocketFlags = SocketFlags::NONBLOCK.union(SocketFlags::CLOEXEC);

pub(crate) struct Vsock {
    listener: UnixListener,
    /// The directory of the sockets on which the host listens for the guest's connections.
    directory: PathBuf,
    /// Host clients that have not completed their `CONNECT` line, each with the bytes received so far.
    handshaking_clients: Vec<(UnixStream, Vec<u8>)>,
    connections: BTreeMap<Ports, Connection>,
    /// Queued control packets for the guest, with their flags.
    pending_packets: VecDeque<(Ports, Operation, u32)>,
    /// The number of connections that the host has opened.
    host_connection_count: u32,
    buffer: Vec<u8>,
}

impl Vsock {
    pub(crate) fn new(listener: UnixListener, directory: PathBuf) -> Self {
        let (handshaking_clients, connections, pending_packets) = Default::default();
        Vsock {
            listener,
            directory,
            handshaking_clients,
            connections,
            pending_packets,
            host_connection_count: 0,
            buffer: vec![0; MAX_PAYLOAD],
        }
    }

    fn count_connections(&self, is_opened_by_host: bool) -> usize {
        self.connections.keys().filter(|ports| (ports.host >= FIRST_HOST_SIDE_PORT) == is_opened_by_host).count()
    }

    /// Accepts host clients, and asks the guest to connect the ports that they request. New clients are disconnected at
    /// once unless the guest's driver is ready for new connections.
    fn accept_clients(&mut self, is_driver_ready: bool) {
        for client in std::iter::from_fn(|| accept_with(&self.listener, SOCKET_FLAGS).ok()).take(MAX_CONNECTIONS) {
            let is_opened_by_host = true;
            if is_driver_ready
                && self.handshaking_clients.len() + self.count_connections(is_opened_by_host) < MAX_CONNECTIONS
            {
                self.handshaking_clients.push((client.into(), Vec::new()));
            }
        }
        for (mut client, mut line) in std::mem::take(&mut self.handshaking_clients) {
            // Read one byte at a time, because the data after the line must stay in the socket for the guest.
            let mut byte = [0];
            let is_line_incomplete = loop {
                match client.read(&mut byte) {
                    Ok(1) if byte != *b"\n" && line.len() < MAX_LINE => line.extend(byte),
                    other => break other.is_err_and(|error| error.kind() == ErrorKind::WouldBlock),
                }
            };
            let requested_port =
                str::from_utf8(&line).ok().and_then(|line| line.strip_prefix("CONNECT ")?.trim().parse().ok());
            if is_line_incomplete {
                self.handshaking_clients.push((client, line));
            } else if let Some(guest_port) = requested_port
                && byte == *b"\n"
            {
                self.host_connection_count = self.host_connection_count.wrapping_add(1);
                let ports = Ports {
                    host: FIRST_HOST_SIDE_PORT + self.host_connection_count % FIRST_HOST_SIDE_PORT,
                    guest: guest_port,
                };
                self.connections.insert(ports, Connection::connecting(client));
                self.pending_packets.push_back((ports, Operation::Request, NO_FLAGS));
            }
        }
    }

    fn connect_to_host(&self, port: u32) -> Option<UnixStream> {
        let is_opened_by_host = false;
        if port >= FIRST_HOST_SIDE_PORT || self.count_connections(is_opened_by_host) >= MAX_CONNECTIONS {
            return None;
        }
        let socket = socket_with(AddressFamily::UNIX, SocketType::STREAM, SOCKET_FLAGS, None).ok()?;
        connect(&socket, &SocketAddrUnix::new(self.directory.join(format!("guest_{port}"))).ok()?).ok()?;
        Some(socket.into())
    }

    fn handle_guest_packet(&mut self, chain: &mut Chain<'_>) -> Result<()> {
        let header = Header::parse(&chain.readable.read_header()?);
        let ports = header.ports;
        let length = header.length as usize;
        ensure!(
            length <= chain.readable.len().min(MAX_PAYLOAD),
            "a packet is shorter than its declared length, or too long"
        );
        chain.readable.read_exact(&mut self.buffer[..length])?;
        let response = match (header.operation, self.connections.get_mut(&ports)) {
            (Some(_), Some(connection)) => connection.handle_packet(&header, &self.buffer[..length]),
            (Some(Operation::Request), None) => match self.connect_to_host(ports.host) {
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
        if response == Some(Operation::Reset) {
            self.connections.remove(&ports);
        }
        self.pending_packets.extend(response.map(|operation| (ports, operation, NO_FLAGS)));
        Ok(())
    }

    fn send_pending_packets(&mut self, queues: &mut Queues<'_>) -> Result<()> {
        while let Some(&(ports, operation, flags)) = self.pending_packets.front()
            && let Some(mut chain) = pop_packet_buffers(queues)?
        {
            // For flow control, each header tells the guest how many of its bytes the host has read (`fwd_cnt`).
            let forwarded_bytes = self.connections.get_mut(&ports).map_or(0, Connection::report_forwarded);
            let payload_length = 0;
            let header = packet::header_for_guest(ports, operation, payload_length, flags, forwarded_bytes);
            chain.writable.write_all(&header)?;
            queues.finish(TO_GUEST_QUEUE, &chain)?;
            self.pending_packets.pop_front();
        }
        Ok(())
    }

    /// Sends what the host has written, round-robin, one packet per connection. Returns whether the guest has buffer
    /// space for more.
    fn send_data(&mut self, queues: &mut Queues<'_>) -> Result<bool> {
        let mut ready_connections: VecDeque<_> = self.connections.iter_mut().collect();
        while let Some((ports, connection)) = ready_connections.pop_front() {
            let Some(mut chain) = pop_packet_buffers(queues)? else { return Ok(false) };
            let max_bytes = (chain.writable.len() - HEADER_BYTES).min(MAX_PAYLOAD);
            match connection.read(&mut self.buffer[..max_bytes]) {
                0 => queues.put_back(TO_GUEST_QUEUE),
                count => {
                    let header = packet::header_for_guest(
                        *ports,
                        Operation::Data,
                        count as u32,
                        NO_FLAGS,
                        connection.report_forwarded(),
                    );
                    chain.writable.write_all(&header).and_then(|()| chain.writable.write_all(&self.buffer[..count]))?;
                    queues.finish(TO_GUEST_QUEUE, &chain)?;
                    ready_connections.push_back((ports, connection));
                }
            }
        }
        Ok(true)
    }
}

/// Takes the descriptor chain for one packet from the guest's receive queue.
fn pop_packet_buffers<'a>(queues: &mut Queues<'a>) -> Result<Option<Chain<'a>>> {
    let chain = queues.pop(TO_GUEST_QUEUE)?;
    ensure!(
        chain.as_ref().is_none_or(|chain| chain.writable.len() > HEADER_BYTES),
        "a buffer is too small for a packet"
    );
    Ok(chain)
}

impl Device for Vsock {
    fn kind(&self) -> DeviceKind {
        // `id` is the virtio device ID, and `class` the PCI class. The third queue is the event queue, which is unused.
        DeviceKind { name: "vsock", id: 19, class: 0x0780, queue_count: 3, queue_size: 128, thread_role: Role::Vsock }
    }

    fn config(&self) -> Vec<u8> {
        GUEST_CID.to_le_bytes().to_vec()
    }

    fn reset(&mut self) {
        (self.handshaking_clients, self.connections, self.pending_packets) = Default::default();
    }

    fn process_queues(&mut self, queues: &mut Queues<'_>) -> Result<Wait> {
        self.send_pending_packets(queues)?;
        let has_negotiated_features = queues.features.is_some();
        self.accept_clients(has_negotiated_features && self.pending_packets.len() < MAX_PENDING_PACKETS);
        while self.pending_packets.len() < MAX_PENDING_PACKETS
            && let Some(mut chain) = queues.pop(FROM_GUEST_QUEUE)?
        {
            self.handle_guest_packet(&mut chain)?;
            queues.finish(FROM_GUEST_QUEUE, &chain)?;
        }
        self.send_pending_packets(queues)?;
        // Send control packets first: data must not precede the response that opens its connection.
        let has_space = self.pending_packets.is_empty() && self.send_data(queues)?;
        let pending_packets = &mut self.pending_packets;
        self.connections.retain(|ports, connection| {
            connection.flush_and_update(|operation, flags| pending_packets.push_back((*ports, operation, flags)))
        });
        self.send_pending_packets(queues)?;

        let clients =
            self.handshaking_clients.iter().map(|(client, _)| client.as_raw_fd()).chain([self.listener.as_raw_fd()]);
        let connections = self.connections.values().filter_map(|connection| connection.poll_events(has_space));
        Ok(Wait { poll_fds: clients.map(|fd| (fd, POLLIN)).chain(connections).collect(), ..Wait::default() })
    }

    fn save(&self) -> Result<Vec<u8>> {
        let open_ports: Vec<&Ports> =
            self.connections.keys().chain(self.pending_packets.iter().map(|(ports, ..)| ports)).collect();
        Ok(rmp_serde::to_vec(&(self.host_connection_count, open_ports))?)
    }

    fn restore(&mut self, saved_state: &[u8]) -> Result<()> {
        let (host_connection_count, open_ports): (u32, Vec<Ports>) = rmp_serde::from_slice(saved_state)?;
        self.host_connection_count = host_connection_count;
        self.pending_packets = open_ports.into_iter().map(|ports| (ports, Operation::Reset, NO_FLAGS)).collect();
        Ok(())
    }
}

#[cfg(test)]
mod tests;
