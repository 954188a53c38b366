//! The state machine: applies committed commands and publishes one view of the state per batch.
//!
//! Applying never waits for I/O. [`Snapshots::prepare`] writes snapshots from a clone that shares structure with the
//! live state, and openraft (the consensus engine) is notified only once the file exists.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use basalt_model::command::InstanceCommand;
use basalt_model::{Applied, ClusterState, Command, StateView, Version, invariant};
use futures_util::{Stream, StreamExt};
use openraft::OptionalSend;
use openraft::entry::EntryPayload;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use parking_lot::Mutex;
use tracing::error;

use super::snapshot::{self, Snapshot, SnapshotFile};
use super::watchers::{StateChannels, Watchers};
use crate::Error;
use crate::metrics::Metrics;
use crate::types::{Entry, LogId, Outcome, Request, SnapshotMeta, StoredMembership, TypeConfig};

/// The state as of one applied entry.
#[derive(Debug, Clone, Default)]
struct AppliedState {
    applied: Option<LogId>,
    membership: StoredMembership,
    state: Arc<ClusterState>,
    /// Index of the last entry that has raised the feature level since the start of this program, or 0.
    level_raised_at: u64,
}

impl AppliedState {
    fn meta(&self) -> SnapshotMeta {
        SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() }
    }
}

/// State that the state machine shares with [`Snapshots`].
#[derive(Debug)]
pub(crate) struct Shared {
    dir: PathBuf,
    metrics: Metrics,
    latest: Mutex<AppliedState>,
    /// Index of the last entry in the snapshot on disk.
    saved_index: Mutex<u64>,
    /// Whether the snapshot on disk is the one that the consensus engine will ask for next.
    is_prepared: AtomicBool,
    /// Serialises writers of the snapshot file.
    write_lock: tokio::sync::Mutex<()>,
}

/// The state machine that openraft drives.
#[derive(Debug)]
pub(crate) struct StateMachine {
    shared: Arc<Shared>,
    applied: Option<LogId>,
    membership: StoredMembership,
    state: ClusterState,
    /// The version of the last entry that may have changed the settings. The settings are everything in the state that
    /// commands for a single instance do not change. Some tasks watch only the settings.
    settings_version: Version,
    /// Whether the batch so far has only changed configurations of instances.
    has_only_spec_updates: bool,
    /// Index of the last entry that has raised the feature level since the start of this program, or 0.
    level_raised_at: u64,
    watchers: Watchers,
}

/// Writes snapshots while the state machine keeps applying.
#[derive(Debug, Clone)]
pub(crate) struct Snapshots(Arc<Shared>);

impl StateMachine {
    /// Loads the state from the snapshot in `dir`, or starts with an empty one, and publishes it.
    pub(crate) fn open(dir: PathBuf, channels: StateChannels, metrics: Metrics) -> Result<Self, Error> {
        snapshot::remove_unfinished(&dir)?;
        let (meta, state) = snapshot::load(&dir)?.unwrap_or_default();
        let saved_index = meta.last_log_id.as_ref().map_or(0, |id| id.index());
        let shared = Shared {
            dir,
            metrics,
            latest: Mutex::default(),
            saved_index: Mutex::new(saved_index),
            is_prepared: AtomicBool::new(false),
            write_lock: tokio::sync::Mutex::default(),
        };
        let mut state_machine = StateMachine {
            shared: Arc::new(shared),
            applied: meta.last_log_id,
            membership: meta.last_membership,
            state,
            settings_version: Version(saved_index),
            has_only_spec_updates: false,
            level_raised_at: 0,
            watchers: Watchers::new(channels),
        };
        state_machine.publish();
        Ok(state_machine)
    }

    pub(crate) fn snapshots(&self) -> Snapshots {
        Snapshots(Arc::clone(&self.shared))
    }

    pub(crate) fn applied(&self) -> Option<&LogId> {
        self.applied.as_ref()
    }

    fn apply_entry(&mut self, entry: Entry) -> io::Result<Outcome> {
        let index = entry.log_id.index();
        let answer = match entry.payload {
            EntryPayload::Blank => None,
            EntryPayload::Normal(request) => Some(self.apply_request(&request, index)?),
            EntryPayload::Membership(membership) => {
                self.settings_version = Version(index);
                self.membership = StoredMembership::new(Some(entry.log_id), membership);
                None
            }
        };
        self.has_only_spec_updates &= answer.is_some();
        self.applied = Some(entry.log_id);
        Ok(Outcome(answer))
    }

    fn apply_request(&mut self, request: &Request, index: u64) -> io::Result<Result<Applied, basalt_model::Rejected>> {
        // Skipping an unreadable command would make replicas diverge, so the member stops instead.
        let command = request.decode().map_err(io::Error::other)?;
        if !matches!(command, Command::Instance(_)) {
            self.settings_version = Version(index);
        }
        self.has_only_spec_updates &= matches!(command, Command::Instance(InstanceCommand::UpdateSpec { .. }));
        let previous_level = self.state.feature_level;
        let was_initialised = self.state.is_initialised();
        let answer = self.state.apply(&command).map(|()| Applied { version: Version(index) });
        if was_initialised && self.state.feature_level > previous_level {
            self.level_raised_at = index;
        }
        if let Some(id) = request.id() {
            self.watchers.channels.proposals.record_applied(id, index, &answer);
        }
        Ok(answer)
    }

    fn publish(&mut self) {
        self.store_view();
        let has_only_spec_updates = false;
        self.watchers.wake(self.settings_version, has_only_spec_updates);
    }

    /// Makes the state visible to readers without waking the tasks that wait for a change.
    fn store_view(&self) {
        let index = self.applied.as_ref().map_or(0, |id| id.index());
        let state = Arc::new(self.state.clone());
        if cfg!(debug_assertions) {
            let violations = invariant::check(&state);
            if !violations.is_empty() {
                error!(index, broken = ?violations, "THE REPLICATED STATE VIOLATES ITS INVARIANTS");
                if cfg!(test) {
                    panic!("invariants violated at {index}: {violations:?}");
                }
            }
        }
        let latest = AppliedState {
            applied: self.applied,
            membership: self.membership.clone(),
            state: Arc::clone(&state),
            level_raised_at: self.level_raised_at,
        };
        let previous_state = std::mem::replace(&mut *self.shared.latest.lock(), latest);
        debug_assert!(
            *self.watchers.channels.settings_version.borrow() != self.settings_version
                || has_same_settings(&previous_state.state, &state),
            "a command for an instance changed a setting at {index} without notifying watchers"
        );
        self.shared.metrics.applied_index.set(i64::try_from(index).unwrap_or(i64::MAX));
        self.watchers.store(StateView::new(Version(index), state));
    }
}

/// Whether two states agree in everything that is watched with [`Cluster::settings_changed_since`].
///
/// [`Cluster::settings_changed_since`]: basalt_model::Cluster::settings_changed_since
fn has_same_settings(old_state: &ClusterState, new_state: &ClusterState) -> bool {
    // Of the images, only the holders are compared, because a command for an instance can change the time at which an
    // image was last used.
    let image_holders =
        |state: &ClusterState| state.images.values().map(|i| (i.fingerprint.clone(), i.holders.clone())).collect();
    let old_holders: Vec<_> = image_holders(old_state);
    let new_holders: Vec<_> = image_holders(new_state);
    old_state.secrets == new_state.secrets
        && old_state.feature_level == new_state.feature_level
        && old_state.config == new_state.config
        && old_state.members == new_state.members
        && old_state.certificates == new_state.certificates
        && old_state.access == new_state.access
        && old_state.projects == new_state.projects
        && old_holders == new_holders
        && old_state.zones == new_state.zones
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = Snapshots;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut answers = Vec::new();
        self.has_only_spec_updates = true;
        while let Some(item) = entries.next().await {
            let (entry, responder) = item?;
            let outcome = self.apply_entry(entry)?;
            answers.extend(responder.map(|r| (r, outcome)));
            // A long batch must not hold up heartbeats, which share this thread.
            tokio::task::consume_budget().await;
        }
        // Store the view before answering, because a caller that has its answer must find the change in the view. Wake
        // the watchers last, because a dozen tasks would otherwise run before the task that responds to the client.
        self.store_view();
        for (responder, outcome) in answers {
            responder.send(outcome);
        }
        if let Some(applied) = &self.applied {
            // The log has been applied up to an entry of this leader. Proposals that were sent to an earlier leader and
            // still wait for their outcome are therefore reported as lost.
            self.watchers.channels.proposals.record_leader_reached(*applied.committed_leader_id());
        }
        self.watchers.wake(self.settings_version, self.has_only_spec_updates);
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Snapshots {
        self.snapshots()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, file: SnapshotFile) -> Result<(), io::Error> {
        let shared = Arc::clone(&self.shared);
        // Held until the state is published: a waiting writer would otherwise replace the snapshot by an older one.
        let _lock = shared.write_lock.lock().await;
        let dir = shared.dir.clone();
        let announced_meta = meta.clone();
        let install_task = basalt_runtime::spawn_blocking("raft-snapshot-install", move || {
            snapshot::install(&dir, &file, &announced_meta)
        });
        self.state = install_task.await.map_err(io::Error::other)??;
        // Any waiting proposal may have been among the entries that the snapshot replaces.
        self.watchers.channels.proposals.abandon_all();
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.settings_version = Version(self.applied.as_ref().map_or(0, |id| id.index()));
        *self.shared.saved_index.lock() = self.applied.as_ref().map_or(0, |id| id.index());
        self.publish();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        open_snapshot(&self.shared.dir).await
    }
}

/// Opens the snapshot on a blocking thread, because the consensus engine's runtime has only one thread.
async fn open_snapshot(directory: &Path) -> io::Result<Option<Snapshot>> {
    let directory = directory.to_owned();
    let result = basalt_runtime::spawn_blocking("raft-snapshot-open", move || snapshot::open(&directory)).await;
    let snapshot_file = result.map_err(io::Error::other)??;
    Ok(snapshot_file.map(|(meta, snapshot)| Snapshot { meta, snapshot }))
}

impl RaftSnapshotBuilder<TypeConfig> for Snapshots {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        // The snapshot is normally written in advance by `prepare`. A full disk is harmless in `prepare`, whereas a
        // failure here stops the consensus engine.
        let was_prepared = self.0.is_prepared.swap(false, Ordering::AcqRel);
        if !was_prepared || open_snapshot(&self.0.dir).await?.is_none() {
            self.write().await?;
        }
        open_snapshot(&self.0.dir).await?.ok_or_else(|| io::Error::other("the snapshot is gone"))
    }
}

impl Snapshots {
    fn latest(&self) -> AppliedState {
        self.0.latest.lock().clone()
    }

    /// Index of the last entry in the snapshot on disk.
    pub(crate) fn saved_index(&self) -> u64 {
        *self.0.saved_index.lock()
    }

    /// Number of entries applied since the snapshot on disk.
    pub(crate) fn unsaved_entries(&self) -> u64 {
        let applied_index = self.latest().applied.as_ref().map_or(0, |id| id.index());
        applied_index.saturating_sub(self.saved_index())
    }

    /// Whether the snapshot on disk is older than the last increase of the feature level, so that a restart would
    /// replay entries under the rules of an earlier level.
    pub(crate) fn predates_feature_level(&self) -> bool {
        self.latest().level_raised_at > self.saved_index()
    }

    /// Writes the snapshot that the consensus engine will ask for next.
    pub(crate) async fn prepare(&self) -> io::Result<()> {
        self.write().await?;
        self.0.is_prepared.store(true, Ordering::Release);
        Ok(())
    }

    /// Writes a snapshot of the current state.
    async fn write(&self) -> io::Result<()> {
        let _lock = self.0.write_lock.lock().await;
        let latest = self.latest();
        let dir = self.0.dir.clone();
        let index = latest.applied.as_ref().map_or(0, |id| id.index());
        let write_task = basalt_runtime::spawn_blocking("raft-snapshot", move || {
            snapshot::write(&dir, &latest.meta(), &latest.state).map(drop)
        });
        let result = write_task.await.map_err(io::Error::other).and_then(|result| result);
        match &result {
            Ok(()) => {
                let mut saved_index = self.0.saved_index.lock();
                *saved_index = index.max(*saved_index);
                self.0.metrics.snapshots.inc();
            }
            Err(_) => self.0.metrics.snapshot_failures.inc(),
        }
        result
    }
}

#[cfg(test)]
mod tests;
