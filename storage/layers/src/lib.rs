//! Disks that consist of qcow2 layers. Used by the pool, which decides when the layers change, and by the QEMU driver.
//!
//! ```text
//!   layers/list.json      the chain, lowest layer first; replaced atomically, and only by the pool
//!          <id>.raw       frozen: a hard link, which the image, snapshots and copies may have too
//!          <id>.qcow2     frozen
//!          <id>.qcow2     the top layer, which receives all writes. Snapshots have none
//! ```
//!
//! **Invariants.** A frozen layer, which is any layer below the top one, never changes. QEMU's programs are given the
//! whole chain with explicit formats, so they probe no format and follow no backing file name in a header. A new top
//! layer is added to `list.json` before QEMU opens it. This is safe because the new layer is empty, so reads through it
//! return the current content of the layer below, even while QEMU still writes to that layer.

mod chain;
// Runs `qemu-storage-daemon` to export a chain as a raw file, and to merge layers.
mod daemon;
// Chooses which frozen layers of a volume's chains to merge.
mod family;
// Layers as nodes of QEMU's block graph.
mod nodes;

use std::fmt::Debug;

use async_trait::async_trait;
use basalt_model::VolumeId;
use basalt_runtime::BoxError;

pub use chain::{Chain, Format, Layer};
pub use daemon::{Export, merge_into_top};
pub use family::{MAX_LAYERS, VolumeChains};
pub use nodes::{Cache, is_layer_node};

/// The instance driver whose running guests have layers open.
#[async_trait]
pub trait LayerSwitcher: Send + Sync + Debug {
    /// Switches the guest of a root volume to the layers that are currently in `list.json`. Idempotent. A guest that
    /// starts concurrently also gets these layers.
    async fn switch_to_listed_layers(&self, volume: VolumeId) -> Result<LayerSwitch, BoxError>;
}

/// The state of a volume's guest after [`LayerSwitcher::switch_to_listed_layers`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LayerSwitch {
    /// The guest uses the listed layers, or is not running.
    Current,
    /// The guest's memory was saved, and the guest cannot switch layers until it resumes. The listed top layer is
    /// flushed, and the guest will write to that layer again after it resumes.
    Suspended,
}
