//! Keeps a client from deleting an original right after another server has received an incomplete copy of it.
//!
//! `lxc move` and `incus move` make the requests of a copy, and then delete the source. So the first deletion that follows
//! such a copy is refused, and the second one is carried out. The notes are in memory, like the operation of the copy: the
//! owner has the omission, and the member that the client talks to knows that it has to ask the owner.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use basalt_model::{ClusterState, VolumeId};
use tokio::time::Instant;

/// Time after a transfer in which a deletion counts as the end of a move. The other server may still be busy with the copy.
const MOVE_WINDOW: Duration = Duration::from_secs(600);

/// Transfers to other servers that this member has taken part in.
#[derive(Debug, Default)]
pub(crate) struct IncompleteCopies(Mutex<Notes>);

#[derive(Debug, Default)]
struct Notes {
    /// Volumes whose transfer a client has requested here.
    requested: BTreeSet<VolumeId>,
    omissions: BTreeMap<VolumeId, Omission>,
}

#[derive(Debug)]
struct Omission {
    what: String,
    /// `None` while the transfer runs: the target may report its end first.
    sent_at: Option<Instant>,
}

impl IncompleteCopies {
    fn notes(&self) -> MutexGuard<'_, Notes> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes that a client asks this member to send a volume, which may belong to another member.
    pub(crate) fn note_request(&self, state: &ClusterState, volume: VolumeId) {
        let mut notes = self.notes();
        notes.requested.retain(|id| state.volume(*id).is_some());
        notes.omissions.retain(|id, _| state.volume(*id).is_some());
        notes.requested.insert(volume);
    }

    pub(crate) fn note_omission(&self, volume: VolumeId, what: String) {
        self.notes().omissions.insert(volume, Omission { what, sent_at: None });
    }

    /// Notes the end of a transfer, and returns what it has left out.
    pub(crate) fn note_end(&self, volume: VolumeId) -> Option<String> {
        let mut notes = self.notes();
        let omission = notes.omissions.get_mut(&volume).filter(|omission| omission.sent_at.is_none())?;
        omission.sent_at = Some(Instant::now());
        Some(omission.what.clone())
    }

    pub(crate) fn was_requested(&self, volume: VolumeId) -> bool {
        self.notes().requested.contains(&volume)
    }

    pub(crate) fn take_recent(&self, volume: VolumeId) -> Option<String> {
        let omission = self.notes().omissions.remove(&volume)?;
        omission.sent_at.is_none_or(|at| at.elapsed() < MOVE_WINDOW).then_some(omission.what)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_omission_counts_during_its_transfer_and_shortly_afterwards() {
        let copies = IncompleteCopies::default();
        let volume = VolumeId(uuid::Uuid::nil());
        copies.note_omission(volume, "ACLs".into());
        tokio::time::advance(MOVE_WINDOW).await;
        assert_eq!(copies.take_recent(volume).as_deref(), Some("ACLs"));

        copies.note_omission(volume, "ACLs".into());
        assert_eq!(copies.note_end(volume).as_deref(), Some("ACLs"));
        tokio::time::advance(MOVE_WINDOW).await;
        assert_eq!(copies.note_end(volume), None, "a later transfer was complete");
        assert_eq!(copies.take_recent(volume), None);
    }
}
