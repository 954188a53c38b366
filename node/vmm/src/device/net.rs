//! A network card on a tap (VIRTIO 1.2, section 5.1).

use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::os::fd::AsRawFd;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use nix::libc::{POLLIN, TUN_F_CSUM, TUN_F_TSO4, TUN_F_TSO6};

use super::queue::Queues;
use super::virtio::{Device, DeviceKind, Wait};
use crate::jail::Role;
use crate::protocol::Interface;
use crate::sys;

// Feature bits of VIRTIO (`VIRTIO_NET_F_*`). TSO is TCP segmentation offload.
const HOST_CHECKSUM: u64 = 1 << 0;
const GUEST_CHECKSUM: u64 = 1 << 1;
const HAS_MTU: u64 = 1 << 3;
const HAS_MAC: u64 = 1 << 5;
const GUEST_TSO4: u64 = 1 << 7;
const GUEST_TSO6: u64 = 1 << 8;
const HOST_TSO: u64 = 1 << 11 | 1 << 12;
const HAS_STATUS: u64 = 1 << 16;

const RECEIVE_QUEUE: usize = 0;
const TRANSMIT_QUEUE: usize = 1;
/// Size of the virtio-net header.
const HEADER_BYTES: usize = 12;
/// The virtio-net header, an Ethernet header with two VLAN tags (22 bytes), and the largest IP packet.
const MAX_FRAME_BYTES: usize = HEADER_BYTES + 22 + 65_535;

/// The host's side of a card.
pub(crate) struct Tap {
    pub(super) file: File,
    pub(super) config: Interface,
}

impl Tap {
    pub(crate) fn open(config: &Interface) -> Result<Self> {
        let file = sys::open_tap(&config.tap_name, HEADER_BYTES as i32)
            .with_context(|| format!("create tap {}", config.tap_name))?;
        Ok(Tap { file, config: config.clone() })
    }

    /// Broadcasts a reverse ARP request (RFC 903) from the guest's MAC address, so that switches learn its location.
    pub(crate) fn announce(&self) {
        let mac = &self.config.mac[..];
        // The EtherType of RARP, then Ethernet and IPv4 with their address lengths, and the operation "request
        // reverse".
        let request = [0x80, 0x35, 0, 1, 0x08, 0, 6, 4, 0, 3];
        // The virtio-net header, the Ethernet destination and source, the request, the sender's MAC and IP address, the
        // queried MAC address, and zeros for its IP address and for padding.
        let frame = [&[0; HEADER_BYTES][..], &[0xff; 6], mac, &request, mac, &[0; 4], mac, &[0; 22]].concat();
        // The write fails while the tap is down.
        let _ = (&self.file).write(&frame);
    }
}

pub(crate) struct Net {
    tap: Arc<Tap>,
    buffer: Vec<u8>,
    /// The flags last set on the tap (`TUN_F_*`).
    offload_flags: u32,
    /// The MAC address that the guest's driver has read, if it differs from the card's. This happens when a copy of a
    /// VM resumes from saved memory, and still uses the address of the original VM. Its link then stays down until the
    /// guest's driver resets the card.
    stale_mac: Option<[u8; 6]>,
}

impl Net {
    pub(crate) fn new(tap: Arc<Tap>) -> Self {
        Net { tap, buffer: vec![0; MAX_FRAME_BYTES], offload_flags: 0, stale_mac: None }
    }

    fn apply_offloads(&mut self, features: u64) -> Result<()> {
        let feature_flags = [(GUEST_CHECKSUM, TUN_F_CSUM), (GUEST_TSO4, TUN_F_TSO4), (GUEST_TSO6, TUN_F_TSO6)];
        let accepted_flags =
            feature_flags.iter().filter(|(feature, _)| features & GUEST_CHECKSUM != 0 && features & feature != 0);
        let offloads = accepted_flags.fold(0, |flags, (_, flag)| flags | flag);
        if std::mem::replace(&mut self.offload_flags, offloads) != offloads {
            sys::set_offloads(&self.tap.file, offloads).context("set its tap offloads")?;
        }
        Ok(())
    }

    fn transmit(&mut self, queues: &mut Queues<'_>) -> Result<()> {
        while let Some(mut chain) = queues.pop(TRANSMIT_QUEUE)? {
            let length = chain.readable.len();
            ensure!(length >= HEADER_BYTES, "a packet is shorter than its header");
            if self.stale_mac.is_none()
                && let Some(frame) = self.buffer.get_mut(..length)
            {
                chain.readable.read_exact(frame)?;
                // A failed write only drops the packet. It fails if the packet is invalid or the tap is down.
                let _ = (&self.tap.file).write(frame);
            }
            queues.finish(TRANSMIT_QUEUE, &chain)?;
        }
        Ok(())
    }

    /// Moves packets from the tap to the guest. Returns whether the tap should be polled for more. It is not polled
    /// while the guest has no free receive buffers; packets then wait in the tap.
    fn receive(&mut self, queues: &mut Queues<'_>) -> Result<bool> {
        while self.stale_mac.is_none()
            && let Some(mut chain) = queues.pop(RECEIVE_QUEUE)?
        {
            let length = match (&self.tap.file).read(&mut self.buffer) {
                Ok(length) if length >= HEADER_BYTES => length,
                other => {
                    queues.put_back(RECEIVE_QUEUE);
                    // Poll only after `WouldBlock`: a deleted tap is always readable, and the thread would spin.
                    return Ok(other.is_err_and(|error| error.kind() == ErrorKind::WouldBlock));
                }
            };
            if length > chain.writable.len().min(MAX_FRAME_BYTES) {
                // Drop the packet and return, so that a flood of oversized packets cannot keep the VM from halting.
                queues.put_back(RECEIVE_QUEUE);
                return Ok(true);
            }
            // Set the header's field `num_buffers` to 1, because the packet is in a single descriptor chain.
            self.buffer[HEADER_BYTES - 2..HEADER_BYTES].copy_from_slice(&1u16.to_le_bytes());
            chain.writable.write_all(&self.buffer[..length])?;
            queues.finish(RECEIVE_QUEUE, &chain)?;
        }
        Ok(false)
    }
}

impl Device for Net {
    fn kind(&self) -> DeviceKind {
        // The queue is small because Linux allocates 68 KiB for each descriptor of the receive queue.
        DeviceKind {
            name: "network card",
            // The VIRTIO device id of a network card, and the PCI class of an Ethernet controller.
            id: 1,
            class: 0x0200,
            queue_count: 2,
            queue_size: 128,
            thread_role: Role::Network,
        }
    }

    fn features(&self) -> u64 {
        let offloads = if self.tap.config.allows_offloads {
            HOST_CHECKSUM | GUEST_CHECKSUM | GUEST_TSO4 | GUEST_TSO6 | HOST_TSO
        } else {
            0
        };
        HAS_MAC | HAS_STATUS | offloads | self.tap.config.mtu.map_or(0, |_| HAS_MTU)
    }

    fn config(&self) -> Vec<u8> {
        // The link status (1 for up), the number of queue pairs, and the MTU.
        let u16_fields = [self.stale_mac.is_none().into(), 1, self.tap.config.mtu.unwrap_or(0)];
        self.tap.config.mac.into_iter().chain(u16_fields.into_iter().flat_map(u16::to_le_bytes)).collect()
    }

    fn reset(&mut self) {
        self.stale_mac = None;
    }

    fn process_queues(&mut self, queues: &mut Queues<'_>) -> Result<Wait> {
        self.apply_offloads(queues.features.unwrap_or(0))?;
        self.transmit(queues)?;
        let poll_fds = self.receive(queues)?.then(|| (self.tap.file.as_raw_fd(), POLLIN)).into_iter().collect();
        Ok(Wait { poll_fds, ..Wait::default() })
    }

    fn save(&self) -> Result<Vec<u8>> {
        Ok(self.stale_mac.unwrap_or(self.tap.config.mac).to_vec())
    }

    fn restore(&mut self, saved_state: &[u8]) -> Result<()> {
        self.stale_mac = Some(saved_state.try_into()?).filter(|saved_mac| *saved_mac != self.tap.config.mac);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
