//! Chooses which frozen (read-only) layers of a volume's qcow2 chains to merge.
//!
//! A chain lists its layers from the lowest to the top. The volume and each of its snapshots have a chain, and chains
//! share a layer through hard links to its file.
//!
//! A merge rewrites its layers. To bound that cost, a layer joins a merge only if the layers above it in that merge
//! have, together, at least half its size. Layers that could be merged, but are left unmerged by this rule, therefore
//! take at most twice the space of the lowest of them.

use std::collections::HashMap;
use std::io;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;

use uuid::Uuid;

use crate::{Chain, Layer};

/// At this chain length, the upper half is merged even if snapshots still use those layers, because each layer slows
/// down reads.
pub const MAX_LAYERS: usize = 32;

/// Allocated size and hard link count of a layer's file.
#[derive(Debug, Clone, Copy)]
struct Usage {
    bytes: u64,
    link_count: u64,
}

/// The chains of one volume: the current chain first, then the chains of its snapshots.
#[derive(Debug)]
pub struct VolumeChains {
    chains: Vec<Vec<Layer>>,
    usage: HashMap<Uuid, Usage>,
}

impl VolumeChains {
    /// Reads the size and link count of each layer of these chains. Performs blocking I/O.
    pub fn measure(chains: &[Chain]) -> io::Result<Self> {
        let mut usage = HashMap::new();
        for chain in chains {
            for layer in chain.layers() {
                let metadata = std::fs::metadata(chain.path(&layer))?;
                // `st_blocks` counts units of 512 bytes.
                usage.insert(layer.id, Usage { bytes: metadata.blocks() * 512, link_count: metadata.nlink() });
            }
        }
        Ok(VolumeChains { chains: chains.iter().map(Chain::layers).collect(), usage })
    }

    /// The space that these layers take.
    pub fn allocated_bytes(&self, layers: &[Layer]) -> u64 {
        layers.iter().filter_map(|layer| self.usage.get(&layer.id)).map(|usage| usage.bytes).sum()
    }

    /// Whether every chain that has one of the two layers has `upper` directly on `lower`, and no other volume links to
    /// their files. A merge then frees both files.
    fn are_inseparable(&self, lower: &Layer, upper: &Layer) -> bool {
        let count_chains_with = |layer: &Layer| self.chains.iter().filter(|chain| chain.contains(layer)).count() as u64;
        let pair_count =
            self.chains.iter().filter(|chain| chain.windows(2).any(|pair| pair == [*lower, *upper])).count();
        let is_private =
            |layer: &Layer| self.usage.get(&layer.id).is_some_and(|usage| usage.link_count == count_chains_with(layer));
        [lower, upper].into_iter().all(|layer| count_chains_with(layer) == pair_count as u64 && is_private(layer))
    }

    /// Extends a range of layers downwards, as long as the next lower layer is at most twice as large as the range, and
    /// `is_allowed` returns true for the index of that layer.
    fn extend_downwards(
        &self,
        chain: &[Layer],
        mut range: Range<usize>,
        is_allowed: impl Fn(usize) -> bool,
    ) -> Range<usize> {
        while let Some(lower_index) = range.start.checked_sub(1)
            && is_allowed(lower_index)
            && self.allocated_bytes(&chain[lower_index..=lower_index])
                <= 2 * self.allocated_bytes(&chain[range.clone()])
        {
            range.start = lower_index;
        }
        range
    }

    /// Returns the index of a chain and the range of its layers to merge next, if any.
    pub fn next_merge(&self) -> Option<(usize, Range<usize>)> {
        for (index, chain) in self.chains.iter().enumerate() {
            // The top layer of the current chain is still being written.
            let frozen_count = if index == 0 { chain.len() - 1 } else { chain.len() };
            for end in (2..=frozen_count).rev() {
                let range = self.extend_downwards(chain, end - 1..end, |lower_index| {
                    self.are_inseparable(&chain[lower_index], &chain[lower_index + 1])
                });
                if range.len() > 1 {
                    return Some((index, range));
                }
            }
        }
        let current_chain = self.chains.first().filter(|current_chain| current_chain.len() >= MAX_LAYERS)?;
        // Exclude the lowest layer, which is usually the image.
        Some((
            0,
            self.extend_downwards(current_chain, MAX_LAYERS / 2..current_chain.len() - 1, |lower_index| {
                lower_index > 0
            }),
        ))
    }
}
