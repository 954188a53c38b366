//! A minimal volume transfer through memory, for tests. It uses the storage traits in the same way as transfers between
//! members.

use std::sync::Arc;

use basalt_model::{SnapshotId, VolumeId};

use crate::delta::{self, ReceiverContent, State};
use crate::{Attached, BuildStart, Error, NewVolume, Point, Progress, Selection, Store};

/// The full stream of one state of a volume: a snapshot, or the current content.
#[derive(Debug, Clone)]
pub struct SentState {
    /// The id of the snapshot that the receiver takes of this state. `None` for the volume's final content.
    snapshot: Option<SnapshotId>,
    /// Size of the volume's disk or ISO image in bytes.
    disk_size: Option<u64>,
    pub(super) stream: Vec<u8>,
}

/// Returns the streams of the selected snapshots, oldest first, and then the stream of `selection.content_point`: the
/// state that becomes the current content of the copy.
pub async fn send(store: &Store, from: VolumeId, selection: &Selection) -> Result<Vec<SentState>, Error> {
    let snapshots = selection.snapshots.iter().map(|(old_id, new_id)| (Point::Snapshot(*old_id), Some(*new_id)));
    let mut states = Vec::new();
    for (point, snapshot) in snapshots.chain([(selection.content_point, None)]) {
        let view = Arc::new(store.snapshots.view(from, point).await?);
        let state = State { view, is_live: point == Point::Now };
        let disk_size = delta::disk_size(state.clone()).await?;
        let mut stream = Vec::new();
        delta::send_changes(ReceiverContent::Nothing, &state, &mut stream).await?;
        states.push(SentState { snapshot, disk_size, stream });
    }
    Ok(states)
}

/// Builds a volume from the states that [`send`] has returned, and returns the paths at which it is attached.
pub async fn receive(store: &Store, to: &NewVolume, states: &[SentState]) -> Result<Attached, Error> {
    let mut build = match store.streams.build(to, None).await? {
        BuildStart::AlreadyComplete(attached) => return Ok(attached),
        BuildStart::New(build) => build,
    };
    for state in states {
        // Each stream is a full one, so the content of the previous state is discarded.
        let keeps_content = false;
        let destination = build.begin_state(keeps_content, state.disk_size).await?;
        delta::receive_changes("test pool", &destination, &mut state.stream.as_slice(), &Progress::new()).await?;
        if let Some(snapshot) = state.snapshot {
            let state_guid = snapshot.into();
            build.snapshot(snapshot, state_guid).await?;
        }
    }
    build.finish().await
}

/// Returns the states with the end of one stream missing.
pub(super) fn truncated(states: &[SentState], index: usize) -> Vec<SentState> {
    let mut states = states.to_vec();
    let stream = &mut states[index].stream;
    stream.truncate(stream.len() - 4);
    states
}
