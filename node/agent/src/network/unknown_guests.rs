//! Protects unknown guests: guests that run on this host but are missing from the cluster's state, because the state
//! was lost or restored from a backup. `basalt recover` adds them to the state again.
//!
//! Bridges and firewall tables are built from the state, so any update would remove the filters of these guests. The
//! host's networking therefore stays as it is until the guests are recovered or have stopped. Until then, the API also
//! refuses to change networks.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use basalt_driver::State;
use basalt_model::{Epoch, InstanceId, Version};
use basalt_step::StepError;
use tokio::sync::Mutex;

use crate::Context;

/// Interval at which the engines are asked whether unknown guests still run.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Caches the engines' last list of unknown guests. An empty list stays valid until the cluster's state is recovered by
/// force, as after the loss of the quorum: nothing else makes a guest unknown while the agent runs.
#[derive(Debug, Default)]
pub(crate) struct UnknownGuests {
    listing: Mutex<Option<Listing>>,
    are_passes_suspended: AtomicBool,
}

#[derive(Debug)]
struct Listing {
    listed_at: Instant,
    /// The version of the cluster's state at `listed_at`.
    version: Version,
    /// Whether all engines have answered.
    is_complete: bool,
    /// The guests that were running at `listed_at` and have been unknown at every check since.
    guests: Vec<(InstanceId, Epoch)>,
}

impl Listing {
    async fn read(ctx: &Context) -> Self {
        let version = ctx.cluster.view().version;
        let mut listing = Listing { listed_at: Instant::now(), version, is_complete: true, guests: Vec::new() };
        for driver in ctx.drivers.all() {
            let Ok(guests) = driver.list().await else {
                listing.is_complete = false;
                continue;
            };
            let running_guests = guests.iter().filter(|guest| guest.state != State::Stopped);
            listing.guests.extend(running_guests.map(|guest| (guest.id, guest.epoch)));
        }
        listing
    }

    fn is_outdated(&self, version: Version) -> bool {
        let has_no_unknown_guests = self.is_complete && self.guests.is_empty();
        version.may_be_recovered_since(self.version)
            || !has_no_unknown_guests && self.listed_at.elapsed() >= CHECK_INTERVAL
    }
}

impl UnknownGuests {
    /// Whether unknown guests prevented the latest pass over the networks.
    pub(crate) fn are_passes_suspended(&self) -> bool {
        self.are_passes_suspended.load(Ordering::Relaxed)
    }

    /// Checks for unknown guests, records the result, and returns whether a pass over the networks may begin.
    pub(crate) async fn check_and_allow_pass(&self, ctx: &Context) -> bool {
        let is_allowed = self.require_none_running(ctx).await.is_ok();
        self.are_passes_suspended.store(!is_allowed, Ordering::Relaxed);
        is_allowed
    }

    /// Refuses a change of the host's networking while unknown guests run.
    pub(crate) async fn require_none_running(&self, ctx: &Context) -> Result<(), StepError> {
        let mut cached_listing = self.listing.lock().await;
        let listing = match cached_listing.take() {
            Some(listing) if !listing.is_outdated(ctx.cluster.view().version) => listing,
            Some(_) | None => Listing::read(ctx).await,
        };
        let guests = &mut cached_listing.insert(listing).guests;
        let view = ctx.cluster.view();
        // If an instance is missing from the state but its data may be removed, the cluster has deleted the instance.
        // Its guest is a leftover, and does not count as unknown.
        guests.retain(|(id, epoch)| {
            !view.instances.contains_key(id) && !view.may_remove_volume_data((*id).into(), *epoch)
        });
        if guests.is_empty() {
            return Ok(());
        }
        Err(StepError::Busy(format!(
            "the member runs {} guest(s) that the cluster does not know, and this would remove their network \
             filters: run `basalt recover`, or reboot the member",
            guests.len()
        )))
    }
}
