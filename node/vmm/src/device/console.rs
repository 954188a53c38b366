//! The virtio console with named ports (VIRTIO 1.2, section 5.3). A guest OS starts its guest agent when it finds a
//! port with one of `PORT_NAMES`, and the guest agent writes to the port to signal that it runs.

use std::collections::VecDeque;
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use anyhow::{Result, ensure};

use super::queue::Queues;
use super::virtio::{Device, DeviceKind, Wait, little_endian_number};
use crate::jail::Role;

const PORT_NAMES: [&str; 2] = ["org.linuxcontainers.incus", "org.linuxcontainers.lxd"];
/// The feature bit `VIRTIO_CONSOLE_F_MULTIPORT`.
const MULTIPORT: u64 = 1 << 1;
const CONTROL_TO_GUEST_QUEUE: usize = 2;
const CONTROL_FROM_GUEST_QUEUE: usize = 3;
/// The queues on which the guest writes to the ports.
const OUTPUT_QUEUES: [usize; 2] = [1, 5];
// The events of control messages.
const DEVICE_READY: u16 = 0;
const DEVICE_ADD: u16 = 1;
const PORT_READY: u16 = 3;
const PORT_OPEN: u16 = 6;
const PORT_NAME: u16 = 7;
/// The `value` field of each control message to the guest. In `PORT_OPEN`, it means that the port is open.
const MESSAGE_VALUE: u16 = 1;
const VIRTIO_ID_CONSOLE: u16 = 3;
const PCI_CLASS_COMMUNICATION_OTHER: u16 = 0x0780;
/// The maximum number of control messages that wait for the guest. The initialization of the guest's driver causes six.
const MAX_PENDING_MESSAGES: usize = 64;

/// Whether the guest has written to a port, which shows that its guest agent has started.
#[derive(Debug, Default)]
pub(crate) struct AgentStartedFlag(AtomicBool);

impl AgentStartedFlag {
    pub(crate) fn has_started(&self) -> bool {
        self.0.load(SeqCst)
    }

    pub(crate) fn set_started(&self, has_started: bool) {
        self.0.store(has_started, SeqCst);
    }

    pub(crate) fn take_started(&self) -> bool {
        self.0.swap(false, SeqCst)
    }
}

pub(crate) struct Console {
    agent_started: Arc<AgentStartedFlag>,
    /// Messages for the guest: a port and an event.
    pending_messages: VecDeque<(u32, u16)>,
}

impl Console {
    pub(crate) fn new(agent_started: Arc<AgentStartedFlag>) -> Self {
        Console { agent_started, pending_messages: VecDeque::new() }
    }
}

impl Device for Console {
    fn kind(&self) -> DeviceKind {
        DeviceKind {
            name: "console",
            id: VIRTIO_ID_CONSOLE,
            class: PCI_CLASS_COMMUNICATION_OTHER,
            // One queue in each direction for each of the two ports, and for control messages.
            queue_count: 6,
            queue_size: 16,
            // The role selects the seccomp filter. This device needs nothing from the host.
            thread_role: Role::SelfContained,
        }
    }

    fn features(&self) -> u64 {
        MULTIPORT
    }

    /// Returns the configuration space: the columns and rows, which are zero, and the number of ports.
    fn config(&self) -> Vec<u8> {
        [0, PORT_NAMES.len() as u32].into_iter().flat_map(u32::to_le_bytes).collect()
    }

    fn reset(&mut self) {
        self.pending_messages.clear();
    }

    fn process_queues(&mut self, queues: &mut Queues<'_>) -> Result<Wait> {
        while let Some(mut chain) = queues.pop(CONTROL_FROM_GUEST_QUEUE)? {
            // A control message has the port (4 bytes), the event (2 bytes) and a value (2 bytes).
            let message: [u8; 8] = chain.readable.read_header()?;
            match (little_endian_number(&message[..4]) as u32, little_endian_number(&message[4..6]) as u16) {
                (_, DEVICE_READY) => {
                    self.pending_messages.extend((0..PORT_NAMES.len() as u32).map(|port| (port, DEVICE_ADD)))
                }
                (port, PORT_READY) => self.pending_messages.extend([(port, PORT_NAME), (port, PORT_OPEN)]),
                _ => {}
            }
            ensure!(
                self.pending_messages.len() <= MAX_PENDING_MESSAGES,
                "the driver does not read the replies to its messages"
            );
            queues.finish(CONTROL_FROM_GUEST_QUEUE, &chain)?;
        }
        while let Some(&(port, event)) = self.pending_messages.front()
            && let Some(mut chain) = queues.pop(CONTROL_TO_GUEST_QUEUE)?
        {
            let name = if event == PORT_NAME { PORT_NAMES.get(port as usize) } else { None };
            let name = name.map_or(&[][..], |name| name.as_bytes());
            let message = [&port.to_le_bytes()[..], &event.to_le_bytes(), &MESSAGE_VALUE.to_le_bytes(), name].concat();
            ensure!(chain.writable.write_all(&message).is_ok(), "a buffer is too small for a message");
            queues.finish(CONTROL_TO_GUEST_QUEUE, &chain)?;
            self.pending_messages.pop_front();
        }
        for output in OUTPUT_QUEUES {
            while let Some(chain) = queues.pop(output)? {
                self.agent_started.set_started(true);
                queues.finish(output, &chain)?;
            }
        }
        // The device waits for nothing but the guest's next notification.
        Ok(Wait::default())
    }

    fn save(&self) -> Result<Vec<u8>> {
        Ok(rmp_serde::to_vec(&self.pending_messages)?)
    }

    fn restore(&mut self, saved_state: &[u8]) -> Result<()> {
        self.pending_messages = rmp_serde::from_slice(saved_state)?;
        Ok(())
    }
}
