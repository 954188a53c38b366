//! The virtio entropy device, which gives the guest random bytes from the host (VIRTIO 1.2, section 5.4).

use std::io::Write;

use anyhow::Result;

use super::queue::Queues;
use super::virtio::{Device, DeviceKind, Wait};
use crate::jail::Role;
use crate::sys;

/// The maximum number of bytes for one request.
const MAX_REQUEST_BYTES: usize = 4096;
/// The index of the device's only virtqueue.
const REQUEST_QUEUE: usize = 0;

pub(crate) struct Rng;

impl Device for Rng {
    fn kind(&self) -> DeviceKind {
        DeviceKind {
            name: "entropy source",
            // The virtio device id of an entropy source, and the PCI class for devices that fit no defined class.
            id: 4,
            class: 0xff00,
            queue_count: 1,
            queue_size: 16,
            // Selects the thread's seccomp filter: this device needs no files or sockets of the host.
            thread_role: Role::SelfContained,
        }
    }

    fn process_queues(&mut self, queues: &mut Queues<'_>) -> Result<Wait> {
        while let Some(mut chain) = queues.pop(REQUEST_QUEUE)? {
            let mut bytes = vec![0; chain.writable.len().min(MAX_REQUEST_BYTES)];
            let count = sys::fill_random(&mut bytes);
            chain.writable.write_all(&bytes[..count])?;
            queues.finish(REQUEST_QUEUE, &chain)?;
        }
        // The device waits only for the guest's next request, and not for a descriptor or a timeout.
        Ok(Wait::default())
    }
}
