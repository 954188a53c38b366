//! Volumes that members are receiving.

use std::fmt::Debug;
use std::time::Duration;

use async_trait::async_trait;
use basalt_model::{NodeId, VolumeId};

/// How far the transfer of a volume is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Transfer {
    /// Bytes of the volume that are there, whether they had to be sent or not.
    pub done: u64,
    /// 0 while unknown.
    pub total: u64,
    pub took: Duration,
}

/// Rounds in which the volume of a running guest is copied for its move.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Rounds {
    /// Number of rounds that have ended.
    pub count: u64,
    /// How long the last one took: about how long the last changes would take now.
    pub last: Duration,
}

/// Looks for transfers on all members.
#[async_trait]
pub trait Transfers: Debug + Send + Sync {
    /// Returns how far member `node` is with receiving a volume, or with sending the memory of its VM; `None` if it does
    /// neither, or cannot be asked.
    async fn to(&self, node: NodeId, volume: VolumeId) -> Option<Transfer>;

    /// Returns the rounds of a move to member `node`, also for a while after it has ended. `None` if there are none, or if the
    /// member cannot be asked.
    async fn rounds(&self, node: NodeId, volume: VolumeId) -> Option<Rounds>;
}
