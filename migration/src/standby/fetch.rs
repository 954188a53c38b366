//! How the next state of a copy comes.
//!
//! ```text
//!  ZFS     changes since the last state --do not fit--> everything, beside the copy --does not fit--> files are compared
//!  others  changes since the last state, in any form
//! ```
//! ZFS applies changes only to a state that was received as a ZFS stream: once files were compared, every later state
//! would need a comparison too. So everything is resent instead, at most once a day and if there is enough space. That
//! does not help if the instance's snapshots do not form a chain, as after restoring an old one: then files are
//! compared until those snapshots are deleted. See [`Unfit`].

use std::collections::BTreeSet;
use std::time::Duration;

use basalt_model::pool::PoolKind;
use basalt_model::{Epoch, InstanceId, PoolName, SnapshotId};
use basalt_pools::standby_copies::Unfit;
use basalt_step::StepError;
use basalt_storage::{ErrorKind, FoundVolume, NewVolume, Progress, Store};
use basalt_transfer::volume::{self, Source};
use basalt_transfer::{Error, StreamFormat};

use super::rewind::noted;
use crate::context::Context;

/// The last bits of a copy's epoch count how often everything was sent again.
const AGAIN: u64 = 0xff;
/// Time between a stream that did not fit and the next attempt.
const PAUSE: Duration = Duration::from_secs(1);

/// Whether two epochs of a copy differ only in that.
pub(super) fn is_same_history(one: Epoch, other: Epoch) -> bool {
    one.0 | AGAIN == other.0 | AGAIN
}

/// A state on its way.
#[derive(Debug)]
pub(super) struct Receiving<'a> {
    pub(super) source: &'a Source,
    pub(super) place: (&'a Store, &'a PoolName),
    /// The copy, with the epoch that it has or gets.
    pub(super) to: &'a NewVolume,
    /// The copy that this state follows.
    pub(super) found: Option<&'a FoundVolume>,
    /// The snapshots that it should have.
    pub(super) snapshots: &'a BTreeSet<SnapshotId>,
}

/// Returns the epochs for which ZFS streams are tried, in order, and whether they refresh the copy. An incremental
/// transfer is tried twice: ZFS does not distinguish an incompatible stream from a transient error.
fn streams(found: Option<Epoch>, to: Epoch, again: bool) -> Vec<(Epoch, bool)> {
    let mut streams = vec![(found.unwrap_or(to), found.is_some()); 2];
    streams.extend(found.filter(|found| again && found.0 & AGAIN != AGAIN).map(|found| (found.next(), false)));
    streams
}

/// What has come as streams.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Sent {
    /// What the copy was missing.
    Changes,
    /// A copy that takes the place of the present one.
    Again,
}

impl Receiving<'_> {
    /// Brings the state. Takes and returns the last time that streams did not fit.
    pub(super) async fn bring(&self, ctx: &Context, last: Option<Unfit>) -> Result<Option<Unfit>, StepError> {
        let (store, pool) = self.place;
        let epoch = self.to.epoch;
        let refresh = self.found.is_some();
        let is_zfs = ctx.cluster.view().pools.get(pool).is_some_and(|pool| pool.kind == PoolKind::Zfs);
        if !is_zfs || store.native.is_none() {
            self.fetch(ctx, epoch, refresh, StreamFormat::Any).await?;
            return Ok(None);
        }
        let since = ctx.clock.now();
        let last = last.filter(|last| last.lasts(since, self.snapshots));
        if last.as_ref().is_some_and(|last| last.is_compared) {
            self.fetch(ctx, epoch, refresh, StreamFormat::Changes).await?;
            return Ok(last);
        }
        match self.stream(ctx, last.is_none()).await? {
            Some(Sent::Changes) => Ok(last),
            Some(Sent::Again) => Ok(Some(Unfit { since, is_compared: false, snapshots: BTreeSet::new() })),
            None => {
                self.fetch(ctx, epoch, refresh, StreamFormat::Changes).await?;
                Ok(Some(Unfit { since, is_compared: true, snapshots: self.snapshots.clone() }))
            }
        }
    }

    /// Brings the state as streams, if they fit.
    async fn stream(&self, ctx: &Context, again: bool) -> Result<Option<Sent>, StepError> {
        for (epoch, refresh) in streams(self.found.map(|found| found.epoch), self.to.epoch, again) {
            let sent = if self.found.is_some() && !refresh { Sent::Again } else { Sent::Changes };
            if sent == Sent::Again && !self.has_space().await? {
                continue;
            }
            match self.fetch(ctx, epoch, refresh, StreamFormat::Native).await {
                Ok(()) => return Ok(Some(sent)),
                Err(Error::Unfit) => tokio::time::sleep(PAUSE).await,
                // Others have needed the space in the meantime.
                Err(Error::Store(error)) if sent == Sent::Again && error.kind() == ErrorKind::NoSpace => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(None)
    }

    async fn fetch(&self, ctx: &Context, epoch: Epoch, refresh: bool, way: StreamFormat) -> Result<(), Error> {
        let (store, pool) = self.place;
        let to = NewVolume { epoch, ..*self.to };
        let store = match way {
            StreamFormat::Native => noted(ctx, InstanceId(self.source.volume.0), store),
            StreamFormat::Any | StreamFormat::Changes => store.clone(),
        };
        volume::fetch(&ctx.transfers, self.source, (&store, pool), (&to, refresh, way), &Progress::new())
            .await
            .map(drop)
    }

    /// Whether the pool can hold the copy twice for a while, and then still has as much space left.
    async fn has_space(&self) -> Result<bool, StepError> {
        let used = self.found.and_then(|found| found.bytes_used).unwrap_or(u64::MAX);
        let space = self.place.0.volumes.space().await?;
        Ok(space.total.saturating_sub(space.used) / 2 > used)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_does_not_fit_comes_once_more_as_a_whole() {
        let [first, again, last, next] = [0x100, 0x101, 0x1ff, 0x200].map(Epoch);
        assert_eq!(streams(None, first, true), [(first, false); 2]);
        assert_eq!(streams(Some(first), first, true), [(first, true), (first, true), (again, false)]);
        assert_eq!(streams(Some(first), first, false), [(first, true); 2]);
        assert_eq!(streams(Some(last), last, true), [(last, true); 2]);
        assert!(is_same_history(first, last) && !is_same_history(last, next));
    }
}
