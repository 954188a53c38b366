//! The virtio transport of 9P, which gives the guest read-only access to one host directory under the mount tag
//! `config`. The guest starts the guest agent from that directory.

mod server;

use std::io::{Read, Write};
use std::path::PathBuf;

use anyhow::{Result, ensure};

use super::queue::Queues;
use super::virtio::{Device, DeviceKind, Wait};
use crate::jail::Role;
use server::Server;

/// The feature bit which says that the device's configuration has a mount tag.
const MOUNT_TAG_FEATURE: u64 = 1;
const MOUNT_TAG: &str = "config";
/// The maximum number of bytes read from a request. Only write requests are longer, and they are refused.
const MAX_REQUEST_BYTES: usize = 8192;

pub(crate) struct Share(Server);

impl Share {
    pub(crate) fn new(directory: PathBuf) -> Self {
        Share(Server::new(directory))
    }
}

impl Device for Share {
    fn kind(&self) -> DeviceKind {
        DeviceKind {
            name: "shared directory",
            // The VIRTIO device id of the 9P transport.
            id: 9,
            // The PCI class and subclass that the guest sees.
            class: 0x0002,
            queue_count: 1,
            queue_size: 128,
            thread_role: Role::Share,
        }
    }

    fn features(&self) -> u64 {
        MOUNT_TAG_FEATURE
    }

    fn config(&self) -> Vec<u8> {
        [&(MOUNT_TAG.len() as u16).to_le_bytes(), MOUNT_TAG.as_bytes()].concat()
    }

    fn reset(&mut self) {
        // A fid is the number by which a 9P client refers to a file.
        self.0.fids.clear();
    }

    fn process_queues(&mut self, queues: &mut Queues<'_>) -> Result<Wait> {
        // The device has a single queue, with index 0. Each descriptor chain in it is one request.
        while let Some(mut chain) = queues.pop(0)? {
            // The header has seven bytes: the message's size in four, its type, and the tag that pairs a reply with its
            // request.
            let [_, _, _, _, message_type, tag_low, tag_high] = chain.readable.read_header()?;
            let mut body = vec![0; chain.readable.len().min(MAX_REQUEST_BYTES)];
            chain.readable.read_exact(&mut body)?;
            let (message_type, body) = self.0.respond(message_type, &body);
            let header = [&(7 + body.len() as u32).to_le_bytes()[..], &[message_type, tag_low, tag_high]].concat();
            let write_result = chain.writable.write_all(&header).and_then(|()| chain.writable.write_all(&body));
            ensure!(write_result.is_ok(), "a request has no space for its answer");
            queues.finish(0, &chain)?;
        }
        // The device waits for nothing except the guest's next request.
        Ok(Wait::default())
    }

    fn save(&self) -> Result<Vec<u8>> {
        Ok(rmp_serde::to_vec(&self.0.fids)?)
    }

    fn restore(&mut self, saved_state: &[u8]) -> Result<()> {
        self.0.fids = rmp_serde::from_slice(saved_state)?;
        Ok(())
    }
}
