//! Plans a transfer on the sender: which states (snapshots or the current content) are sent, on which base, and in
//! which format.
//!
//! The base is content that the receiver already has, so that only the changes to it are sent. It is either a common
//! snapshot, or the receiver's current files, of which the receiver then sends a description with checksums. A native
//! format is the stream format of a file system, such as that of `zfs send`.

use std::collections::BTreeSet;
use std::sync::Arc;

use basalt_model::{SnapshotId, VolumeId};
use basalt_runtime::error_chain;
use basalt_storage::delta::{self, State};
use basalt_storage::{Error, NativeStreams, Point, StateGuid, Store};

use super::{SnapshotPolicy, VolumeExport};
use crate::request::{Base, Offer, Request};

/// A state to be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct StateToSend {
    pub(super) point: Point,
    /// The id of the snapshot that the receiver makes of this state. `None` for the last state.
    pub(super) snapshot: Option<SnapshotId>,
    /// Identifies the content of the state, and is the same in every copy of the volume.
    pub(super) guid: StateGuid,
}

#[derive(Debug)]
pub(super) struct Plan {
    /// The file system's own stream format, if it is used. `None` for changes between directory trees, which every pool
    /// can apply.
    pub(super) native_streams: Option<Arc<dyn NativeStreams>>,
    /// The base snapshot, whose state the receiver also has.
    pub(super) base_snapshot: Option<(SnapshotId, StateGuid)>,
    /// The files of the base snapshot, if trees are compared.
    pub(super) base_tree: Option<State>,
    /// Whether the receiver sends a description of its files, with checksums.
    pub(super) compares_with_description: bool,
    /// Oldest first.
    pub(super) states: Vec<StateToSend>,
    /// Estimated number of bytes to process. 0 if unknown.
    estimated_bytes: u64,
}

impl Plan {
    /// `frozen_snapshot` is a snapshot of the current content, and `needs_description` is the result of
    /// [`needs_receiver_description`].
    pub(super) async fn make(
        store: &Store,
        request: &Request,
        frozen_snapshot: Option<SnapshotId>,
        needs_description: bool,
    ) -> Result<Self, Error> {
        let volume = request.source_volume;
        let snapshots = store.snapshots.guids(volume).await?;
        let mut states = Vec::new();
        for (source_id, target_id) in &request.snapshots {
            states.push(state_of_snapshot(&snapshots, *source_id, Some(*target_id))?);
        }
        states.push(match request.content_snapshot.or(frozen_snapshot) {
            Some(point) => state_of_snapshot(&snapshots, point, None)?,
            // `request.last_state_snapshot` is the snapshot id that the receiver has chosen for the last state.
            None => StateToSend { point: Point::Now, snapshot: None, guid: request.last_state_snapshot.into() },
        });
        let receiver_guids: BTreeSet<StateGuid> = request.receiver_states.iter().copied().collect();
        // The index of each state in `snapshots`, which is ordered oldest first. `None` for the current content.
        let positions: Vec<Option<usize>> = states.iter().map(|state| position_of(&snapshots, state.point)).collect();
        let first_position = positions[0].unwrap_or(snapshots.len());
        let is_common = |(_, guid): &(SnapshotId, StateGuid)| receiver_guids.contains(guid);
        // The base is the newest common snapshot before the first requested state, or else any common snapshot.
        let older_base = snapshots[..first_position].iter().rfind(|state| is_common(state));
        let base_snapshot = if needs_description {
            None
        } else {
            older_base.or_else(|| snapshots.iter().rfind(|state| is_common(state))).copied()
        };
        // A native stream can only lead from an older state to a newer one.
        let is_forward = positions.windows(2).all(|pair| pair[0] < pair[1]) && positions.iter().all(Option::is_some);
        let can_stream = is_forward && !needs_description && (older_base.is_some() || receiver_guids.is_empty());
        let native = if can_stream { common_native_format(store, request) } else { None };
        let base_tree = match base_snapshot {
            Some((snapshot, _)) if native.is_none() => {
                Some(open_state(store, volume, Point::Snapshot(snapshot)).await?)
            }
            Some(_) | None => None,
        };
        let bytes = match (&native, &base_snapshot) {
            (None, _) => {
                let last_point = states.last().map_or(Point::Now, |state| state.point);
                let (bytes_per_state, _) = delta::measure(open_state(store, volume, last_point).await?).await?;
                bytes_per_state * states.len() as u64
            }
            // The size of an incremental stream is unknown until it is sent.
            (Some(_), Some(_)) => 0,
            (Some(_), None) => {
                store.volumes.find(volume).await?.and_then(|found_volume| found_volume.bytes_used).unwrap_or_default()
            }
        };
        Ok(Plan {
            native_streams: native,
            base_snapshot,
            base_tree,
            compares_with_description: needs_description,
            states,
            estimated_bytes: bytes,
        })
    }

    /// Returns the summary of the plan that is sent to the receiver.
    /// `keeps_snapshot` says whether the sender keeps the last state as the base of the next precopy round.
    pub(super) fn offer(&self, source: VolumeId, keeps_snapshot: bool) -> Offer {
        let base = match (self.base_snapshot, self.compares_with_description) {
            (Some((_, guid)), _) => Base::Known(guid),
            (None, true) => Base::Described,
            (None, false) => Base::Nothing,
        };
        let format = self.native_streams.as_ref().map(|native| native.format().to_owned());
        Offer {
            source_volume: source,
            native_format: format,
            base,
            state_count: self.states.len() as u64,
            estimated_bytes: self.estimated_bytes,
            keeps_last_state: keeps_snapshot,
        }
    }
}

/// The best native format of a pool that the receiver can read.
pub(crate) fn common_native_format(store: &Store, request: &Request) -> Option<Arc<dyn NativeStreams>> {
    let native = store.native_streams.clone()?;
    native
        .with_newer_format()
        .into_iter()
        .chain([native])
        .find(|native| request.native_formats.iter().any(|format| format == native.format()))
}

/// Whether the receiver has to describe its files by checksums. That is the case if the two ends have no state in
/// common. It is also preferred in pools where a snapshot is a full copy: both ends cache the checksums of their
/// volumes, so a description is faster than reading a snapshot.
pub(super) async fn needs_receiver_description(export: &VolumeExport, request: &Request) -> Result<bool, Error> {
    // `Freeze` says whether the sender takes a snapshot of the current content. With `Never` it takes none, and with
    // `Taken` the snapshot exists already. Both are used in pools where a snapshot is a full copy.
    if !request.can_describe_content
        || request.receiver_states.is_empty()
        || matches!(export.snapshot_policy, SnapshotPolicy::Never | SnapshotPolicy::Taken(_))
    {
        return Ok(request.can_describe_content);
    }
    let receiver_guids: BTreeSet<StateGuid> = request.receiver_states.iter().copied().collect();
    let local_snapshots = export.store.snapshots.guids(request.source_volume).await?;
    Ok(!local_snapshots.iter().any(|(_, guid)| receiver_guids.contains(guid)))
}

/// Updates the checksum cache of a volume, so that the next comparison only reads what has changed.
pub(crate) async fn update_checksums(store: &Store, volume: VolumeId) {
    match open_state(store, volume, Point::Now).await {
        Ok(state) => store_checksums(state).await,
        // The next operation on the volume reports the error.
        Err(error) => tracing::debug!(%volume, error = error_chain(&error), "cannot inspect a volume"),
    }
}

/// Updates the checksum cache for `state`, which must be the current content of a volume.
pub(crate) async fn store_checksums(state: State) {
    if let Err(error) = delta::cache_checksums(state).await {
        tracing::info!(error = error_chain(&error), "cannot store the checksums of a volume: reading it in full");
    }
}

/// Opens a snapshot or the current content of a volume for reading.
pub(crate) async fn open_state(store: &Store, volume: VolumeId, point: Point) -> Result<State, Error> {
    let view = store.snapshots.view(volume, point).await?;
    Ok(State { view: Arc::new(view), is_live: point == Point::Now })
}

fn state_of_snapshot(
    snapshots: &[(SnapshotId, StateGuid)],
    source_id: SnapshotId,
    target_id: Option<SnapshotId>,
) -> Result<StateToSend, Error> {
    let entry = snapshots.iter().find(|(snapshot, _)| *snapshot == source_id);
    let (_, guid) = entry.ok_or_else(|| Error::NotFound { object: format!("snapshot {source_id}") })?;
    Ok(StateToSend { point: Point::Snapshot(source_id), snapshot: target_id, guid: *guid })
}

fn position_of(snapshots: &[(SnapshotId, StateGuid)], point: Point) -> Option<usize> {
    match point {
        Point::Now => None,
        Point::Snapshot(snapshot) => snapshots.iter().position(|(id, _)| *id == snapshot),
    }
}
