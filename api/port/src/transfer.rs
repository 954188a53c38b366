//! The port for the progress of volume transfers between members.

use std::fmt::Debug;
use std::time::Duration;

use async_trait::async_trait;
use basalt_model::{NodeId, VolumeId};

/// Progress of a volume transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Transfer {
    /// Bytes of the volume that the target has, including those that did not have to be sent.
    pub done_bytes: u64,
    /// Total bytes of the volume; 0 while unknown.
    pub total_bytes: u64,
    pub elapsed: Duration,
}

/// Precopy rounds of a running guest's volume during a migration. Each round sends the data that has changed since the
/// previous round.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Rounds {
    /// Number of rounds that have ended.
    pub count: u64,
    /// Duration of the last round, which approximates the duration of the final transfer.
    pub last_duration: Duration,
}

/// Queries the progress of transfers on any member.
#[async_trait]
pub trait Transfers: Debug + Send + Sync {
    /// Returns the progress of member `node` in receiving a volume or sending the memory of its VM; `None` if the
    /// member does neither, or is unreachable. A VM is identified by the id of its root volume.
    async fn progress(&self, node: NodeId, volume: VolumeId) -> Option<Transfer>;

    /// Returns the rounds of a move to member `node`. They remain available for a while after the move has ended.
    /// `None` if there are none, or if the member is unreachable.
    async fn rounds(&self, node: NodeId, volume: VolumeId) -> Option<Rounds>;
}
