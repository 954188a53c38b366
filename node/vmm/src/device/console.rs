//! Named ports (VIRTIO 1.2, section 5.3). Images start their agent when they find one, and it writes there that it runs.

use std::collections::VecDeque;
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use anyhow::{Result, ensure};

use super::queue::Queues;
use super::virtio::{Device, Kind, Wait, number};
use crate::jail::Role;

const NAMES: [&str; 2] = ["org.linuxcontainers.incus", "org.linuxcontainers.lxd"];
const MULTIPORT: u64 = 1 << 1;
const TO_GUEST: usize = 2;
const FROM_GUEST: usize = 3;
/// The queues on which the guest writes to the ports.
const OUTPUT: [usize; 2] = [1, 5];
const DEVICE_READY: u16 = 0;
const DEVICE_ADD: u16 = 1;
const PORT_READY: u16 = 3;
const PORT_OPEN: u16 = 6;
const PORT_NAME: u16 = 7;
/// The most messages that wait for the guest. A driver causes six.
const MAX_WAITING: usize = 64;

/// Whether the guest has written to a port.
#[derive(Debug, Default)]
pub(crate) struct AgentPorts(AtomicBool);

impl AgentPorts {
    pub(crate) fn began(&self) -> bool {
        self.0.load(SeqCst)
    }

    pub(crate) fn set_began(&self, began: bool) {
        self.0.store(began, SeqCst);
    }

    pub(crate) fn take_began(&self) -> bool {
        self.0.swap(false, SeqCst)
    }
}

pub(crate) struct Console {
    ports: Arc<AgentPorts>,
    /// Messages for the guest: a port and an event.
    waiting: VecDeque<(u32, u16)>,
}

impl Console {
    pub(crate) fn new(ports: Arc<AgentPorts>) -> Self {
        Console { ports, waiting: VecDeque::new() }
    }
}

impl Device for Console {
    fn kind(&self) -> Kind {
        Kind { name: "console", id: 3, class: 0x0780, queues: 6, queue_size: 16, role: Role::Plain }
    }

    fn features(&self) -> u64 {
        MULTIPORT
    }

    fn config(&self) -> Vec<u8> {
        [0, NAMES.len() as u32].into_iter().flat_map(u32::to_le_bytes).collect()
    }

    fn reset(&mut self) {
        self.waiting.clear();
    }

    fn work(&mut self, queues: &mut Queues<'_>) -> Result<Wait> {
        while let Some(mut chain) = queues.pop(FROM_GUEST)? {
            let message: [u8; 8] = chain.readable.header()?;
            match (number(&message[..4]) as u32, number(&message[4..6]) as u16) {
                (_, DEVICE_READY) => self.waiting.extend((0..NAMES.len() as u32).map(|port| (port, DEVICE_ADD))),
                (port, PORT_READY) => self.waiting.extend([(port, PORT_NAME), (port, PORT_OPEN)]),
                _ => {}
            }
            ensure!(self.waiting.len() <= MAX_WAITING, "the driver does not read the replies to its messages");
            queues.finish(FROM_GUEST, &chain)?;
        }
        while let Some(&(port, event)) = self.waiting.front()
            && let Some(mut chain) = queues.pop(TO_GUEST)?
        {
            let name = if event == PORT_NAME { NAMES.get(port as usize) } else { None };
            let name = name.map_or(&[][..], |name| name.as_bytes());
            let message = [&port.to_le_bytes()[..], &event.to_le_bytes(), &1u16.to_le_bytes(), name].concat();
            ensure!(chain.writable.write_all(&message).is_ok(), "a buffer is too small for a message");
            queues.finish(TO_GUEST, &chain)?;
            self.waiting.pop_front();
        }
        for output in OUTPUT {
            while let Some(chain) = queues.pop(output)? {
                self.ports.set_began(true);
                queues.finish(output, &chain)?;
            }
        }
        Ok(Wait::default())
    }

    fn save(&self) -> Result<Vec<u8>> {
        Ok(rmp_serde::to_vec(&self.waiting)?)
    }

    fn restore(&mut self, saved: &[u8]) -> Result<()> {
        self.waiting = rmp_serde::from_slice(saved)?;
        Ok(())
    }
}
