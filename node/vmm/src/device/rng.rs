//! Random bytes from the host (VIRTIO 1.2, section 5.4).

use std::io::Write;

use anyhow::Result;

use super::queue::Queues;
use super::virtio::{Device, Kind, Wait};
use crate::jail::Role;
use crate::sys;

/// The most bytes for one request.
const MAX_REQUEST_BYTES: usize = 4096;

pub(crate) struct Rng;

impl Device for Rng {
    fn kind(&self) -> Kind {
        Kind { name: "entropy source", id: 4, class: 0xff00, queues: 1, queue_size: 16, role: Role::Plain }
    }

    fn work(&mut self, queues: &mut Queues<'_>) -> Result<Wait> {
        while let Some(mut chain) = queues.pop(0)? {
            let mut bytes = vec![0; chain.writable.len().min(MAX_REQUEST_BYTES)];
            let count = sys::random(&mut bytes);
            chain.writable.write_all(&bytes[..count])?;
            queues.finish(0, &chain)?;
        }
        Ok(Wait::default())
    }
}
