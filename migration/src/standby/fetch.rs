//! Fetches the next state of a volume for its standby copy, and chooses the format of that transfer.
//!
//! ```text
//!  ZFS     incremental stream --incompatible--> full stream into a new copy --incompatible--> files are compared
//!  others  changes since the last state, in any format
//! ```
//! ZFS applies an incremental stream only to a state that was received as a ZFS stream. Once files were compared, every
//! later state would need a comparison too. So the whole volume is resent instead, at most once a day and if there is
//! enough space. A resend does not help if the instance's snapshots do not form a chain, as after restoring an old
//! snapshot. Files are then compared until those snapshots are deleted. See [`NativeStreamFailure`].
//!
//! A state is the volume's content at one point in time. The epoch of a standby copy identifies the history that its
//! snapshots belong to: a new history begins with each change of owner, rebuild and restore. A full resend increments
//! the low bits of that epoch, so that the new copy replaces the existing one.

use std::collections::BTreeSet;
use std::time::Duration;

use basalt_model::{Epoch, InstanceId, PoolName, SnapshotId};
use basalt_pools::standby_copies::NativeStreamFailure;
use basalt_step::StepError;
use basalt_storage::{ErrorKind, FoundVolume, NewVolume, Progress, Store};
use basalt_transfer::volume::{self, Source};
use basalt_transfer::{Error, StreamFormat};

use super::rewind::with_rewind_recorder;
use crate::context::Context;

/// Mask of the low bits of a copy's epoch, which count the full resends.
const RESEND_MASK: u64 = 0xff;
/// Delay after an incompatible stream before the next attempt.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Whether two epochs of a copy differ only in their count of full resends.
pub(super) fn is_same_history(first: Epoch, second: Epoch) -> bool {
    first.0 | RESEND_MASK == second.0 | RESEND_MASK
}

/// An incoming state of a standby copy.
#[derive(Debug)]
pub(super) struct IncomingState<'a> {
    pub(super) source: &'a Source,
    pub(super) store_and_pool: (&'a Store, &'a PoolName),
    /// The standby copy, with the epoch that it has or will get.
    pub(super) new_volume: &'a NewVolume,
    /// The existing copy that this state updates.
    pub(super) existing_copy: Option<&'a FoundVolume>,
    /// The snapshots that the copy should have afterwards.
    pub(super) wanted_snapshots: &'a BTreeSet<SnapshotId>,
}

/// Returns the attempts to transfer ZFS streams, in order. Each is the epoch of the copy, and whether the existing copy
/// is updated incrementally. An incremental transfer is tried twice, because ZFS does not distinguish an incompatible
/// stream from a transient error.
fn stream_attempts(existing_epoch: Option<Epoch>, new_epoch: Epoch, may_resend: bool) -> Vec<(Epoch, bool)> {
    let mut attempts = vec![(existing_epoch.unwrap_or(new_epoch), existing_epoch.is_some()); 2];
    attempts.extend(
        existing_epoch
            .filter(|existing_epoch| may_resend && existing_epoch.0 & RESEND_MASK != RESEND_MASK)
            .map(|existing_epoch| (existing_epoch.next(), false)),
    );
    attempts
}

/// What was received as ZFS streams.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StreamKind {
    /// The changes that the copy was missing, or the whole volume if there was no copy yet.
    Changes,
    /// A full copy that replaces the existing one.
    Full,
}

impl IncomingState<'_> {
    /// Fetches the state. `last_failure` and the returned value record when ZFS streams last could not be applied, and
    /// whether files were then compared (`fell_back_to_comparing`) or the whole copy was resent.
    pub(super) async fn receive(
        &self,
        ctx: &Context,
        last_failure: Option<NativeStreamFailure>,
    ) -> Result<Option<NativeStreamFailure>, StepError> {
        let (store, pool) = self.store_and_pool;
        let epoch = self.new_volume.epoch;
        let refresh = self.existing_copy.is_some();
        let needs_linear_history =
            ctx.cluster.view().pools.get(pool).is_some_and(|pool| pool.kind.streams_need_linear_history());
        if !needs_linear_history || store.native_streams.is_none() {
            self.fetch(ctx, epoch, refresh, StreamFormat::Any).await?;
            return Ok(None);
        }
        let now = ctx.clock.now();
        let last_failure =
            last_failure.filter(|last_failure| last_failure.is_likely_to_recur(now, self.wanted_snapshots));
        if last_failure.as_ref().is_some_and(|last_failure| last_failure.fell_back_to_comparing) {
            self.fetch(ctx, epoch, refresh, StreamFormat::Changes).await?;
            return Ok(last_failure);
        }
        match self.fetch_zfs_streams(ctx, last_failure.is_none()).await? {
            Some(StreamKind::Changes) => Ok(last_failure),
            Some(StreamKind::Full) => Ok(Some(NativeStreamFailure {
                failed_at: now,
                fell_back_to_comparing: false,
                suspect_snapshots: BTreeSet::new(),
            })),
            None => {
                self.fetch(ctx, epoch, refresh, StreamFormat::Changes).await?;
                Ok(Some(NativeStreamFailure {
                    failed_at: now,
                    fell_back_to_comparing: true,
                    suspect_snapshots: self.wanted_snapshots.clone(),
                }))
            }
        }
    }

    /// Fetches the state as ZFS streams. Returns `None` if they cannot be applied. `may_resend` allows a full resend.
    async fn fetch_zfs_streams(&self, ctx: &Context, may_resend: bool) -> Result<Option<StreamKind>, StepError> {
        for (epoch, refresh) in
            stream_attempts(self.existing_copy.map(|copy| copy.epoch), self.new_volume.epoch, may_resend)
        {
            let stream_kind =
                if self.existing_copy.is_some() && !refresh { StreamKind::Full } else { StreamKind::Changes };
            if stream_kind == StreamKind::Full && !self.has_space_for_resend().await? {
                continue;
            }
            match self.fetch(ctx, epoch, refresh, StreamFormat::Native).await {
                Ok(()) => return Ok(Some(stream_kind)),
                Err(Error::IncompatibleStream) => tokio::time::sleep(RETRY_DELAY).await,
                // Other volumes have used up the space meanwhile.
                Err(Error::Store(error)) if stream_kind == StreamKind::Full && error.kind() == ErrorKind::NoSpace => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(None)
    }

    /// Runs one transfer. With `refresh`, it updates the existing copy. `Native` is the format of ZFS streams, and
    /// `Changes` compares files.
    async fn fetch(&self, ctx: &Context, epoch: Epoch, refresh: bool, format: StreamFormat) -> Result<(), Error> {
        let (store, pool) = self.store_and_pool;
        let new_volume = NewVolume { epoch, ..*self.new_volume };
        let store = match format {
            // Receiving a ZFS stream can roll the copy back to an earlier snapshot. The wrapped store records that.
            StreamFormat::Native => with_rewind_recorder(ctx, InstanceId(self.source.volume.0), store),
            StreamFormat::Any | StreamFormat::Changes => store.clone(),
        };
        let destination =
            volume::Destination { store: &store, pool, new_volume: &new_volume, is_refresh: refresh, format };
        volume::fetch(&ctx.transfer_context, self.source, destination, &Progress::new()).await.map(drop)
    }

    /// Whether the pool can hold a second copy, and then still has at least the copy's size free.
    async fn has_space_for_resend(&self) -> Result<bool, StepError> {
        let used_bytes = self.existing_copy.and_then(|copy| copy.bytes_used).unwrap_or(u64::MAX);
        let space = self.store_and_pool.0.volumes.space().await?;
        Ok(space.total.saturating_sub(space.used) / 2 > used_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_incremental_streams_are_followed_by_one_full_resend() {
        // `first` and `last` are the lowest and highest epoch of one history, and `next` begins the following one.
        let [first, after_resend, last, next] = [0x100, 0x101, 0x1ff, 0x200].map(Epoch);
        assert_eq!(stream_attempts(None, first, true), [(first, false); 2]);
        assert_eq!(stream_attempts(Some(first), first, true), [(first, true), (first, true), (after_resend, false)]);
        assert_eq!(stream_attempts(Some(first), first, false), [(first, true); 2]);
        assert_eq!(stream_attempts(Some(last), last, true), [(last, true); 2]);
        assert!(is_same_history(first, last) && !is_same_history(last, next));
    }
}
