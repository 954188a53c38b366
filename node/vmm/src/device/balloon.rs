//! The memory balloon (VIRTIO 1.2, section 5.5): the guest returns the requested amount, and reports its free pages.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use anyhow::{Context, Result};

use super::queue::Queues;
use super::virtio::{Device, Kind, Wait};
use crate::jail::Role;
use crate::layout::PAGE;
use crate::sys;

const FREE_PAGE_REPORTING: u64 = 1 << 5;
const INFLATE: usize = 0;
const DEFLATE: usize = 1;
const REPORT: usize = 2;
/// The most pages that one request names. Linux names 256.
const MAX_PAGES: usize = 4096;

/// The requested and the actual size of the balloon, in pages.
#[derive(Debug, Default)]
pub(crate) struct BalloonSize {
    wanted: AtomicU32,
    actual: AtomicU32,
}

impl BalloonSize {
    /// Sets the requested size. Returns whether it has changed.
    pub(crate) fn ask_for(&self, bytes: u64) -> bool {
        let pages = u32::try_from(bytes / PAGE).unwrap_or(u32::MAX);
        self.wanted.swap(pages, SeqCst) != pages
    }

    /// In bytes.
    pub(crate) fn actual(&self) -> u64 {
        u64::from(self.actual.load(SeqCst)) * PAGE
    }
}

pub(crate) struct Balloon(Arc<BalloonSize>);

impl Balloon {
    pub(crate) fn new(size: Arc<BalloonSize>) -> Self {
        Balloon(size)
    }
}

impl Device for Balloon {
    fn kind(&self) -> Kind {
        Kind { name: "balloon", id: 5, class: 0xff00, queues: 3, queue_size: 64, role: Role::Plain }
    }

    fn features(&self) -> u64 {
        FREE_PAGE_REPORTING
    }

    fn config(&self) -> Vec<u8> {
        [&self.0.wanted, &self.0.actual].iter().flat_map(|pages| pages.load(SeqCst).to_le_bytes()).collect()
    }

    fn configure(&mut self, offset: u64, value: u64) {
        if offset == 4 {
            self.0.actual.store(value as u32, SeqCst);
        }
    }

    fn reset(&mut self) {
        self.0.actual.store(0, SeqCst);
    }

    fn work(&mut self, queues: &mut Queues<'_>) -> Result<Wait> {
        let memory = queues.memory;
        let discard = |address: u64, length| {
            sys::discard(memory, address, length).with_context(|| format!("{address:#x} is not a page of the memory"))
        };
        while let Some(mut chain) = queues.pop(INFLATE)? {
            for _ in 0..MAX_PAGES.min(chain.readable.len() / 4) {
                discard(u64::from(u32::from_le_bytes(chain.readable.header()?)) * PAGE, PAGE as usize)?;
            }
            queues.finish(INFLATE, &chain)?;
        }
        // The host provides these pages again as they are used.
        while let Some(chain) = queues.pop(DEFLATE)? {
            queues.finish(DEFLATE, &chain)?;
        }
        while let Some(chain) = queues.pop(REPORT)? {
            chain.writable.parts().try_for_each(|(address, length)| discard(address, length))?;
            queues.finish(REPORT, &chain)?;
        }
        Ok(Wait::default())
    }

    fn save(&self) -> Result<Vec<u8>> {
        Ok(rmp_serde::to_vec(&(self.0.wanted.load(SeqCst), self.0.actual.load(SeqCst)))?)
    }

    fn restore(&mut self, saved: &[u8]) -> Result<()> {
        let (wanted, actual) = rmp_serde::from_slice(saved)?;
        self.0.wanted.store(wanted, SeqCst);
        self.0.actual.store(actual, SeqCst);
        Ok(())
    }
}
