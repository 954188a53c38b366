//! Plans a transfer: the base that the states are compared with, and their format.

use std::collections::BTreeSet;
use std::sync::Arc;

use basalt_model::{SnapshotId, VolumeId};
use basalt_runtime::chain;
use basalt_storage::delta::{self, State};
use basalt_storage::{Error, Guid, Native, Point, Store};

use super::{Freeze, VolumeExport};
use crate::request::{Base, Offer, Request};

/// A state to be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct StateToSend {
    pub(super) point: Point,
    /// The snapshot that it becomes at the receiver; `None` for the last state.
    pub(super) snapshot: Option<SnapshotId>,
    pub(super) guid: Guid,
}

#[derive(Debug)]
pub(super) struct Plan {
    /// `None` for changes between trees, which every pool can apply.
    pub(super) native: Option<Arc<dyn Native>>,
    /// The base snapshot, whose state the receiver also has.
    pub(super) base_snapshot: Option<(SnapshotId, Guid)>,
    /// The files of the base snapshot, if trees are compared.
    pub(super) base_tree: Option<State>,
    /// Whether the receiver describes what it has.
    pub(super) is_described: bool,
    /// Oldest first.
    pub(super) states: Vec<StateToSend>,
    bytes: u64,
}

impl Plan {
    /// `frozen` is a snapshot of the present state, and `describes` is the result of [`is_described`].
    pub(super) async fn make(
        store: &Store,
        request: &Request,
        frozen: Option<SnapshotId>,
        describes: bool,
    ) -> Result<Self, Error> {
        let volume = request.source;
        let snapshots = store.snapshots.guids(volume).await?;
        let mut states = Vec::new();
        for (old, new) in &request.snapshots {
            states.push(state_of_snapshot(&snapshots, *old, Some(*new))?);
        }
        states.push(match request.point.or(frozen) {
            Some(point) => state_of_snapshot(&snapshots, point, None)?,
            None => StateToSend { point: Point::Now, snapshot: None, guid: request.last.into() },
        });
        let have: BTreeSet<Guid> = request.have.iter().copied().collect();
        let positions: Vec<Option<usize>> = states.iter().map(|state| position_of(&snapshots, state.point)).collect();
        let first = positions[0].unwrap_or(snapshots.len());
        let is_common = |(_, guid): &(SnapshotId, Guid)| have.contains(guid);
        // The nearest state before the first one that is wanted, or else any.
        let older = snapshots[..first].iter().rfind(|state| is_common(state));
        let known =
            if describes { None } else { older.or_else(|| snapshots.iter().rfind(|state| is_common(state))).copied() };
        // A native stream can only lead from an older state to a newer one.
        let is_forward = positions.windows(2).all(|pair| pair[0] < pair[1]) && positions.iter().all(Option::is_some);
        let can_stream = is_forward && !describes && (older.is_some() || have.is_empty());
        let native = if can_stream { common_native_format(store, request) } else { None };
        let before = match known {
            Some((snapshot, _)) if native.is_none() => {
                Some(open_state(store, volume, Point::Snapshot(snapshot)).await?)
            }
            Some(_) | None => None,
        };
        let bytes = match (&native, &known) {
            (None, _) => {
                let last = states.last().map_or(Point::Now, |state| state.point);
                delta::measure(open_state(store, volume, last).await?).await?.0 * states.len() as u64
            }
            // The size of an incremental stream is unknown until it is sent.
            (Some(_), Some(_)) => 0,
            (Some(_), None) => store.volumes.find(volume).await?.and_then(|found| found.bytes_used).unwrap_or_default(),
        };
        Ok(Plan { native, base_snapshot: known, base_tree: before, is_described: describes, states, bytes })
    }

    pub(super) fn offer(&self, source: VolumeId, keeps: bool) -> Offer {
        let base = match (self.base_snapshot, self.is_described) {
            (Some((_, guid)), _) => Base::Known(guid),
            (None, true) => Base::Described,
            (None, false) => Base::Nothing,
        };
        let format = self.native.as_ref().map(|native| native.format().to_owned());
        Offer { source, format, base, states: self.states.len() as u64, bytes: self.bytes, keeps }
    }
}

/// The best native format of a pool that the receiver can read.
pub(crate) fn common_native_format(store: &Store, request: &Request) -> Option<Arc<dyn Native>> {
    let native = store.native.clone()?;
    native
        .with_newer_format()
        .into_iter()
        .chain([native])
        .find(|native| request.formats.iter().any(|format| format == native.format()))
}

/// Whether the receiver has to describe what it has: there is no state that both have. Where a snapshot is a copy, that is
/// faster than reading one, too, because both ends keep the checksums of their volumes.
pub(super) async fn is_described(export: &VolumeExport, request: &Request) -> Result<bool, Error> {
    if !request.describes || request.have.is_empty() || matches!(export.freeze, Freeze::Never | Freeze::Taken(_)) {
        return Ok(request.describes);
    }
    let have: BTreeSet<Guid> = request.have.iter().copied().collect();
    let taken = export.store.snapshots.guids(request.source).await?;
    Ok(!taken.iter().any(|(_, guid)| have.contains(guid)))
}

/// Keeps the checksums of a volume, so that the next comparison only reads what has changed.
pub(crate) async fn update_checksums(store: &Store, volume: VolumeId) {
    match open_state(store, volume, Point::Now).await {
        Ok(state) => store_checksums(state).await,
        // The next operation on the volume reports the error.
        Err(error) => tracing::debug!(%volume, error = chain(&error), "cannot inspect a volume"),
    }
}

/// Keeps the checksums of a present state beside its files.
pub(crate) async fn store_checksums(state: State) {
    if let Err(error) = delta::cache_checksums(state).await {
        tracing::info!(error = chain(&error), "cannot store the checksums of a volume: reading it in full");
    }
}

/// A state of a volume, for reading.
pub(crate) async fn open_state(store: &Store, volume: VolumeId, point: Point) -> Result<State, Error> {
    let view = store.snapshots.view(volume, point).await?;
    Ok(State { view: Arc::new(view), is_live: point == Point::Now })
}

fn state_of_snapshot(
    snapshots: &[(SnapshotId, Guid)],
    from: SnapshotId,
    to: Option<SnapshotId>,
) -> Result<StateToSend, Error> {
    let found = snapshots.iter().find(|(snapshot, _)| *snapshot == from);
    let (_, guid) = found.ok_or_else(|| Error::NotFound { what: format!("snapshot {from}") })?;
    Ok(StateToSend { point: Point::Snapshot(from), snapshot: to, guid: *guid })
}

fn position_of(snapshots: &[(SnapshotId, Guid)], point: Point) -> Option<usize> {
    match point {
        Point::Now => None,
        Point::Snapshot(snapshot) => snapshots.iter().position(|(found, _)| *found == snapshot),
    }
}
