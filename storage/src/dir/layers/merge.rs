//! Merges frozen (read-only) qcow2 layers, to free the space of deleted snapshots and to keep backing chains short.
//!
//! The volume and each of its snapshots have their own directory, with a file that lists the layers of their chain. A
//! merge writes a new layer, which then replaces the merged layers in each of these lists. Committing into a lower
//! layer would write less, but a running QEMU caches the metadata and length of that layer, and would read wrong data.
//!
//! **Failure.** The old and the new layers hold the same data, so a crash between the updates of two lists only wastes
//! space.

use std::path::Path;

use basalt_layers::{Chain, Format, Layer, MAX_LAYERS, VolumeChains, merge_into_top};
use basalt_model::VolumeId;
use basalt_runtime::error_chain;
use tokio::runtime::Handle;

use super::copy_file;
use crate::dir::DirStoreInner;
use crate::image::reserve;
use crate::{Error, Point};

impl DirStoreInner {
    /// Merges the layers of a volume as far as that is worthwhile. After a failure, the next call tries again.
    pub(in crate::dir) fn merge_layers(&self, id: VolumeId) {
        loop {
            match self.merge_once(id) {
                Ok(true) => {}
                Ok(false) => return,
                Err(error) => {
                    return tracing::warn!(volume = %id, error = error_chain(&error), "cannot merge disk layers");
                }
            }
        }
    }

    /// Merges layers only if the volume's chain has reached `MAX_LAYERS`. The guest may be paused during this call, and
    /// a merge would prolong the pause.
    pub(super) fn merge_if_chain_is_too_long(&self, id: VolumeId) -> Result<(), Error> {
        if self.read_chain(&self.volume_path(id))?.layers().len() >= MAX_LAYERS {
            self.merge_layers(id);
        }
        Ok(())
    }

    /// Performs the next worthwhile merge. Returns `false` if nothing was merged.
    fn merge_once(&self, id: VolumeId) -> Result<bool, Error> {
        if !self.read_stamp(id)?.is_some_and(|stamp| stamp.is_layered) {
            return Ok(false);
        }
        let io_error = |error| self.io_error("merge layers", error);
        let guard = self.chain_locks.lock(id);
        // Make a running guest use the layers in the volume's list, and remove the layer files that are not listed.
        self.switch_guest(id, &self.read_chain(&self.volume_path(id))?)?;
        let chains = self.read_chains(id)?;
        let measured_chains = VolumeChains::measure(&chains).map_err(io_error)?;
        // `range` selects the layers to merge, counted from the bottom of the chain.
        let Some((chain_index, range)) = measured_chains.next_merge() else { return Ok(false) };
        let directory = &chains[chain_index].directory;
        let layers = chains[chain_index].layers();
        let old_layers = &layers[..range.end];
        // Do not merge without enough free space: QEMU pauses a guest whose write fails because the pool is full.
        if reserve::bytes_above_reserve_blocking(&self.pool_directory).map_err(io_error)?
            < measured_chains.allocated_bytes(&old_layers[range.start..])
        {
            return Err(io_error(std::io::ErrorKind::StorageFull.into()));
        }
        let Some(source) = Chain::from_layers(directory, old_layers) else { return Ok(false) };
        let temp = self.temp_directory()?;
        let merged_layer =
            Layer::new(if range.start == 0 { Format::Raw } else { Format::Qcow2 }, source.top.virtual_size);
        let merge_chain = Chain { directory: temp.path.clone(), lower_layers: old_layers.to_vec(), top: merged_layer };
        if merged_layer.format == Format::Raw {
            // Open the layers as a single raw file, and copy that file.
            let writable = false;
            let export = self.export_chain(&source, writable)?;
            drop(guard);
            copy_file(&export.file, &merge_chain.path(&merged_layer), merged_layer.virtual_size).map_err(io_error)?;
        } else {
            old_layers
                .iter()
                .try_for_each(|layer| std::fs::hard_link(source.path(layer), merge_chain.path(layer)))
                .map_err(io_error)?;
            drop(guard);
            self.create_top_file(&merge_chain)?;
            Handle::current().block_on(merge_into_top(&*self.runner, &merge_chain, range.start)).map_err(io_error)?;
            std::fs::File::open(merge_chain.path(&merged_layer)).and_then(|file| file.sync_all()).map_err(io_error)?;
        }
        let result =
            self.replace_merged_layers(id, old_layers, range.start, merged_layer, &merge_chain.path(&merged_layer));
        drop(temp);
        self.remove_dropped_temp_directories();
        result
    }

    /// In each chain that begins with `old_layers`, replaces all but the lowest `keep_count` of those layers with
    /// `new_layer`, whose data is in `file`. Returns whether any chain was changed.
    fn replace_merged_layers(
        &self,
        id: VolumeId,
        old_layers: &[Layer],
        keep_count: usize,
        new_layer: Layer,
        file: &Path,
    ) -> Result<bool, Error> {
        let io_error = |error| self.io_error("merge layers", error);
        let _guard = self.chain_locks.lock(id);
        let mut has_replaced = false;
        for (index, chain) in self.read_chains(id)?.into_iter().enumerate() {
            let layers = chain.layers();
            let updated_layers = layers
                .strip_prefix(old_layers)
                .map(|upper_layers| [&old_layers[..keep_count], &[new_layer], upper_layers].concat());
            let Some(chain) = updated_layers.and_then(|layers| Chain::from_layers(&chain.directory, &layers)) else {
                continue;
            };
            std::fs::hard_link(file, chain.path(&new_layer)).and_then(|()| chain.write()).map_err(io_error)?;
            // The first chain is the volume's own, whose unlisted files `switch_guest` removes below.
            if index > 0 {
                chain.remove_unlisted().map_err(io_error)?;
            }
            has_replaced = true;
        }
        self.switch_guest(id, &self.read_chain(&self.volume_path(id))?).map(|_| has_replaced)
    }

    /// The chain of a volume, followed by those of its snapshots that have one.
    fn read_chains(&self, id: VolumeId) -> Result<Vec<Chain>, Error> {
        let snapshots = self.list_snapshot_stamps(id)?.into_iter().filter(|stamp| stamp.is_layered);
        let points = [Point::Now].into_iter().chain(snapshots.map(|stamp| Point::Snapshot(stamp.snapshot)));
        points.map(|point| self.read_chain(&self.find_state_directory(id, point)?.directory)).collect()
    }
}
