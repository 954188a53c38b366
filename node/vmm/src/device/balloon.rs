//! The memory balloon (VIRTIO 1.2, section 5.5): the guest gives the requested amount of memory back to the host, and
//! also reports its free pages, which the host then discards.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use anyhow::{Context, Result};

use super::queue::Queues;
use super::virtio::{Device, DeviceKind, Wait};
use crate::jail::Role;
use crate::layout::PAGE_BYTES;
use crate::sys;

/// The feature bit `VIRTIO_BALLOON_F_PAGE_REPORTING`.
const FREE_PAGE_REPORTING: u64 = 1 << 5;
const VIRTIO_ID_BALLOON: u16 = 5;
/// The PCI class and subclass of a device that fits no defined class.
const PCI_CLASS_OTHER: u16 = 0xff00;
/// An inflate request is a list of 32-bit page frame numbers.
const PAGE_NUMBER_BYTES: usize = 4;
const INFLATE_QUEUE: usize = 0;
const DEFLATE_QUEUE: usize = 1;
const REPORT_QUEUE: usize = 2;
/// The maximum number of pages in one request. Linux sends 256.
const MAX_PAGES: usize = 4096;

/// The requested and the actual size of the balloon, in pages.
#[derive(Debug, Default)]
pub(crate) struct BalloonSize {
    requested_pages: AtomicU32,
    actual_pages: AtomicU32,
}

impl BalloonSize {
    /// Sets the requested size. Returns whether it has changed.
    pub(crate) fn set_requested(&self, bytes: u64) -> bool {
        let pages = u32::try_from(bytes / PAGE_BYTES).unwrap_or(u32::MAX);
        self.requested_pages.swap(pages, SeqCst) != pages
    }

    pub(crate) fn actual_bytes(&self) -> u64 {
        u64::from(self.actual_pages.load(SeqCst)) * PAGE_BYTES
    }
}

pub(crate) struct Balloon(Arc<BalloonSize>);

impl Balloon {
    pub(crate) fn new(size: Arc<BalloonSize>) -> Self {
        Balloon(size)
    }
}

impl Device for Balloon {
    fn kind(&self) -> DeviceKind {
        DeviceKind {
            name: "balloon",
            id: VIRTIO_ID_BALLOON,
            class: PCI_CLASS_OTHER,
            queue_count: 3,
            queue_size: 64,
            // Selects the seccomp filter for a device that uses no files or sockets of the host.
            thread_role: Role::SelfContained,
        }
    }

    fn features(&self) -> u64 {
        FREE_PAGE_REPORTING
    }

    fn config(&self) -> Vec<u8> {
        [&self.0.requested_pages, &self.0.actual_pages]
            .iter()
            .flat_map(|pages| pages.load(SeqCst).to_le_bytes())
            .collect()
    }

    fn write_config(&mut self, offset: u64, value: u64) {
        // The driver writes the actual size, the second field of the configuration space.
        if offset == 4 {
            self.0.actual_pages.store(value as u32, SeqCst);
        }
    }

    fn reset(&mut self) {
        self.0.actual_pages.store(0, SeqCst);
    }

    fn process_queues(&mut self, queues: &mut Queues<'_>) -> Result<Wait> {
        let memory = queues.memory;
        let discard = |address: u64, length| {
            sys::discard_guest_pages(memory, address, length)
                .with_context(|| format!("{address:#x} is not a page of the memory"))
        };
        while let Some(mut chain) = queues.pop(INFLATE_QUEUE)? {
            for _ in 0..MAX_PAGES.min(chain.readable.len() / PAGE_NUMBER_BYTES) {
                let page_number = u32::from_le_bytes(chain.readable.read_header()?);
                discard(u64::from(page_number) * PAGE_BYTES, PAGE_BYTES as usize)?;
            }
            queues.finish(INFLATE_QUEUE, &chain)?;
        }
        // A deflate request needs no work: the host's kernel allocates a page again when the guest touches it.
        while let Some(chain) = queues.pop(DEFLATE_QUEUE)? {
            queues.finish(DEFLATE_QUEUE, &chain)?;
        }
        while let Some(chain) = queues.pop(REPORT_QUEUE)? {
            chain.writable.parts().try_for_each(|(address, length)| discard(address, length))?;
            queues.finish(REPORT_QUEUE, &chain)?;
        }
        // The device waits for nothing but the guest's next notification.
        Ok(Wait::default())
    }

    fn save(&self) -> Result<Vec<u8>> {
        Ok(rmp_serde::to_vec(&(self.0.requested_pages.load(SeqCst), self.0.actual_pages.load(SeqCst)))?)
    }

    fn restore(&mut self, saved_state: &[u8]) -> Result<()> {
        let (requested_pages, actual_pages) = rmp_serde::from_slice(saved_state)?;
        self.0.requested_pages.store(requested_pages, SeqCst);
        self.0.actual_pages.store(actual_pages, SeqCst);
        Ok(())
    }
}
