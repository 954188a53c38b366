//! Builds a volume from the states (snapshots and current content) that a sender transfers, which may take several
//! sessions. A refresh updates an existing volume instead of creating one.
//!
//! In each session, the receiver sends a `Request`, and the sender answers with an `Offer`, followed by the states. The
//! states arrive as native streams, such as those of `zfs send`, or as changes between directory trees. The first state
//! can be sent as changes from a base. The base is either a snapshot that both ends have, or existing content that the
//! receiver describes to the sender by checksums. A `StateGuid` identifies the content of a snapshot on all members.
//!
//! The pool receives the states into a build, a volume under construction. `Attached` is a usable volume.

mod check;
mod describe;

use basalt_model::SnapshotId;
use basalt_storage::{Attached, Build, BuildStart, NativeBuild, NewVolume, Point, Progress, StateGuid, delta};
use uuid::Uuid;

use super::{DestinationVolume, StreamFormat};
use crate::error::Error;
use crate::export::{open_state, update_checksums};
use crate::frame::invalid_frame_error;
use crate::pipe::{Input, Output};
use crate::request::{Base, FetchOptions, Offer, Request, Response, StateHeader};
use check::check;
use describe::{ContentToDescribe, describe};

/// The build that receives the volume.
enum Builder {
    /// Nothing has been received yet.
    Nothing,
    /// Changes between directory trees.
    Files(Box<dyn Build>),
    /// The file system's own streams.
    Native(Box<dyn NativeBuild>),
    /// The volume was already complete.
    Complete(Attached),
}

/// The content on which a refresh is based.
#[derive(Clone, Copy)]
enum RefreshBase {
    Snapshot(SnapshotId),
    /// The volume's current content.
    CurrentContent,
}

pub(super) struct IncomingVolume<'a> {
    /// The volume to create or refresh (`new_volume`), its pool (`store`), and the record of temporary snapshots
    /// (`temporary_snapshots`).
    target: DestinationVolume<'a>,
    options: &'a FetchOptions,
    /// The snapshots to receive: the id at the sender, and the id here.
    snapshots: Vec<(SnapshotId, SnapshotId)>,
    /// How many of `snapshots` have been received.
    received_count: usize,
    /// Snapshots of the volume that is refreshed.
    existing_snapshots: Vec<(SnapshotId, StateGuid)>,
    /// The snapshots of an existing replica, such as a standby copy, that the new volume replaces.
    replaced_states: Vec<StateGuid>,
    builder: Builder,
    refresh_base: Option<RefreshBase>,
    /// Whether the received content differs from the base.
    is_changed: bool,
    accepts_native: bool,
    /// Whether the current session uses native streams.
    is_native: bool,
    /// Whether the checksums of the volume that is refreshed are up to date.
    has_fresh_checksums: bool,
    /// Temporary snapshots of the volume, which are removed at the end.
    temporary_snapshots: Vec<SnapshotId>,
    /// The snapshot of the last state, if it is kept as the base for the next precopy round of a move.
    round_snapshot: Option<SnapshotId>,
}

impl<'a> IncomingVolume<'a> {
    pub(super) async fn new(target: DestinationVolume<'a>, options: &'a FetchOptions) -> Result<Self, Error> {
        let existing_snapshots =
            if target.is_refresh { target.store.snapshots.guids(target.new_volume.id).await? } else { Vec::new() };
        let replaced_states = states_to_replace(target).await?;
        // An earlier run may have received some of the snapshots before it crashed.
        let is_missing =
            |(_, local_id): &&(SnapshotId, SnapshotId)| !existing_snapshots.iter().any(|(id, _)| id == local_id);
        let snapshots = options.selection.snapshots.iter().filter(is_missing).copied().collect();
        Ok(IncomingVolume {
            target,
            options,
            snapshots,
            received_count: 0,
            existing_snapshots,
            replaced_states,
            builder: Builder::Nothing,
            refresh_base: None,
            is_changed: false,
            accepts_native: target.store.native_streams.is_some() && target.format != StreamFormat::Changes,
            is_native: false,
            has_fresh_checksums: false,
            temporary_snapshots: Vec::new(),
            round_snapshot: None,
        })
    }

    /// Receives what is missing, in one session.
    pub(super) async fn receive(
        &mut self,
        input: &mut Input,
        output: &mut Output,
        progress: &Progress,
    ) -> Result<(), Error> {
        let partial_content = self.resume().await?;
        let request = self.build_request(partial_content.is_some()).await?;
        output.write_message(&request).await?;
        // The receiver has content that it can describe by checksums, and offers no known state (`receiver_states`) as
        // the base.
        if request.can_describe_content && partial_content.is_none() && request.receiver_states.is_empty() {
            // The sender will ask for a description. Both ends update their checksums in parallel.
            self.refresh_checksums().await;
        }
        let offer = match input.read_message().await? {
            Response::Offer(offer) => offer,
            Response::Refused(refusal) => return Err(Error::Refused(refusal)),
        };
        check(&offer, &request)?;
        // A move without `target_epoch` is a precopy round. If the sender keeps the last state as the base for the next
        // round, this member keeps it too, as a snapshot with the id `request.last_state_snapshot`.
        self.round_snapshot = (offer.keeps_last_state && self.is_move() && self.options.target_epoch.is_none())
            .then_some(request.last_state_snapshot);
        self.is_native = offer.native_format.is_some();
        if !self.is_native && self.target.format == StreamFormat::Native {
            return Err(Error::IncompatibleStream);
        }
        let content_to_describe = match partial_content {
            Some(partial_content) => partial_content,
            None => self.prepare(&offer).await?,
        };
        if let Builder::Complete(_) = self.builder {
            return Ok(());
        }
        let (done_bytes, _total_bytes) = progress.done_and_total();
        progress.set_total(done_bytes + offer.estimated_bytes);
        let send_description = async {
            let result = describe(content_to_describe, output).await;
            if result.is_err() {
                output.abort();
            }
            result
        };
        let (describe_result, receive_result) =
            tokio::join!(send_description, self.receive_states(&offer, request.last_state_snapshot, input, progress));
        describe_result.and(receive_result)
    }

    /// Describes the content that an earlier session has received, if the transfer can resume from it.
    async fn resume(&mut self) -> Result<Option<ContentToDescribe>, Error> {
        match &mut self.builder {
            Builder::Files(build) => {
                self.is_changed = true;
                let keeps_content = true;
                let new_disk_size = None;
                let attached = build.begin_state(keeps_content, new_disk_size).await?;
                Ok(Some(ContentToDescribe::describe_to_file(&attached, self.target.temporary_snapshots).await?))
            }
            Builder::Nothing | Builder::Native(_) | Builder::Complete(_) => {
                self.start_over();
                Ok(None)
            }
        }
    }

    /// Discards everything received so far, so that it is requested again.
    pub(super) fn start_over(&mut self) {
        self.builder = Builder::Nothing;
        self.received_count = 0;
        self.refresh_base = None;
        self.is_changed = false;
        self.is_native = false;
    }

    /// Brings the checksums of the volume that is refreshed up to date.
    async fn refresh_checksums(&mut self) {
        if !std::mem::replace(&mut self.has_fresh_checksums, true) {
            update_checksums(self.target.store, self.target.new_volume.id).await;
        }
    }

    /// Whether the volume is being moved here, as opposed to copied. Only a moved volume keeps its id.
    fn is_move(&self) -> bool {
        self.options.source_volume == self.target.new_volume.id
    }

    /// Whether a snapshot holds the last state of a precopy round. Such snapshots need not be recorded as temporary:
    /// the last round removes them, and an aborted move removes the whole volume.
    fn is_round_snapshot(&self, snapshot: SnapshotId) -> bool {
        self.is_move() && !self.options.selection.snapshots.iter().any(|(_, requested_id)| *requested_id == snapshot)
    }

    async fn build_request(&mut self, is_resumed: bool) -> Result<Request, Error> {
        let native = if self.accepts_native && !is_resumed { self.target.store.native_streams.as_ref() } else { None };
        let formats =
            native.into_iter().flat_map(|native| native.with_newer_format().into_iter().chain([native.clone()]));
        let formats: Vec<String> = formats.map(|native| native.format().to_owned()).collect();
        let last_snapshot = if formats.is_empty() || self.is_move() {
            SnapshotId(Uuid::new_v4())
        } else {
            self.new_temporary_snapshot().await?
        };
        let FetchOptions { source_volume: source, epoch, target_epoch, selection, rate_limit: rate } = self.options;
        // In a move, offer only the snapshots of earlier precopy rounds as a base: the volume differs less from them
        // than from user snapshots.
        let is_base = |snapshot| !is_resumed && (!self.is_move() || self.is_round_snapshot(snapshot));
        let base_guids =
            self.existing_snapshots.iter().filter(|(snapshot, _)| is_base(*snapshot)).map(|(_, guid)| *guid).collect();
        Ok(Request {
            source_volume: *source,
            epoch: *epoch,
            target_epoch: *target_epoch,
            destination_volume: self.target.new_volume.id,
            content_snapshot: match selection.content_point {
                Point::Now => None,
                Point::Snapshot(snapshot) => Some(snapshot),
            },
            snapshots: self.snapshots[self.received_count..].to_vec(),
            receiver_states: base_guids,
            replaced_states: self.replaced_states.clone(),
            can_describe_content: is_resumed || self.target.is_refresh && self.target.format != StreamFormat::Native,
            native_formats: formats,
            last_state_snapshot: last_snapshot,
            rate_limit: *rate,
        })
    }

    /// Records a temporary snapshot of the volume, and returns its id.
    async fn new_temporary_snapshot(&mut self) -> Result<SnapshotId, Error> {
        let snapshot = self.target.temporary_snapshots.record_new(self.target.new_volume.id).await?;
        self.temporary_snapshots.push(snapshot);
        Ok(snapshot)
    }

    /// Starts the build, and returns the content that must be described to the sender.
    async fn prepare(&mut self, offer: &Offer) -> Result<ContentToDescribe, Error> {
        let DestinationVolume { store, new_volume: to, .. } = self.target;
        // An interrupted in-place refresh loses the volume. It is therefore allowed only if the volume has no snapshots
        // and gets none for the next precopy round, because those snapshots would be left without their volume.
        let to = &NewVolume {
            may_refresh_in_place: to.may_refresh_in_place
                && self.existing_snapshots.is_empty()
                && self.round_snapshot.is_none(),
            ..*to
        };
        self.refresh_base = match offer.base {
            Base::Nothing => None,
            Base::Described => Some(RefreshBase::CurrentContent),
            Base::Known(guid) => {
                let base_snapshot = self
                    .existing_snapshots
                    .iter()
                    .rfind(|(_, existing_guid)| *existing_guid == guid)
                    .map(|(snapshot, _)| *snapshot);
                Some(RefreshBase::Snapshot(
                    base_snapshot.ok_or_else(|| invalid_frame_error("is based on a state that does not exist here"))?,
                ))
            }
        };
        let mut base = match self.refresh_base {
            Some(RefreshBase::Snapshot(snapshot)) => Some(snapshot),
            Some(RefreshBase::CurrentContent) | None => None,
        };
        if offer.native_format.is_some()
            && let Some(native) = &store.native_streams
        {
            self.builder = Builder::Native(native.build(to, base).await?);
            return Ok(ContentToDescribe::Nothing);
        }
        let mut content_to_describe = ContentToDescribe::Nothing;
        if let Some(RefreshBase::CurrentContent) = self.refresh_base {
            self.refresh_checksums().await;
            // Only a pool without cheap snapshots returns a build here. In other pools, a temporary snapshot of the
            // current content is taken below, and serves as the base.
            if let Some(mut build) = store.streams.begin_refresh(to).await? {
                if to.may_refresh_in_place {
                    let keeps_content = true;
                    let new_disk_size = None;
                    let attached = build.begin_state(keeps_content, new_disk_size).await?;
                    self.builder = Builder::Files(build);
                    return ContentToDescribe::describe_to_file(&attached, self.target.temporary_snapshots).await;
                }
                self.builder = Builder::Files(build);
                return Ok(ContentToDescribe::State(open_state(store, to.id, Point::Now).await?));
            }
            let current_snapshot = self.new_temporary_snapshot().await?;
            store.snapshots.take(to.id, current_snapshot).await?;
            content_to_describe =
                ContentToDescribe::State(open_state(store, to.id, Point::Snapshot(current_snapshot)).await?);
            base = Some(current_snapshot);
        }
        self.builder = match store.streams.build(to, base).await? {
            BuildStart::AlreadyComplete(attached) => Builder::Complete(attached),
            BuildStart::New(build) => Builder::Files(build),
        };
        Ok(content_to_describe)
    }

    /// Receives the offered states. With native streams, the final state becomes the snapshot `last_snapshot`.
    async fn receive_states(
        &mut self,
        offer: &Offer,
        last_snapshot: SnapshotId,
        input: &mut Input,
        progress: &Progress,
    ) -> Result<(), Error> {
        for number in 0..offer.state_count {
            let header: StateHeader = input.read_message().await?;
            let expected_snapshot = self.snapshots.get(self.received_count).map(|(_, local_id)| *local_id);
            // The section is the part of the stream that holds the data of this state.
            let mut section = input.section();
            match &mut self.builder {
                Builder::Native(build) => {
                    let snapshot = expected_snapshot.unwrap_or(last_snapshot);
                    if header.snapshot != Some(snapshot) {
                        return Err(invalid_frame_error("contains a state that was not requested").into());
                    }
                    build.receive(snapshot, header.guid, &mut section, progress).await?;
                    section.finish().await?;
                }
                Builder::Files(build) => {
                    if header.snapshot != expected_snapshot {
                        return Err(invalid_frame_error("contains a state that was not requested").into());
                    }
                    if !section.is_empty().await? {
                        let starts_empty = number == 0 && offer.base == Base::Nothing;
                        let keeps_content = !starts_empty;
                        let attached = build.begin_state(keeps_content, header.disk_size).await?;
                        delta::receive_changes(self.target.error_context, &attached, &mut section, progress).await?;
                        self.is_changed = true;
                    }
                    // Finish the section before taking the snapshot. If the session is lost here, the next session
                    // requests this snapshot again, so it must not exist yet.
                    section.finish().await?;
                    if let Some(snapshot) = expected_snapshot.or(self.round_snapshot) {
                        build.snapshot(snapshot, header.guid).await?;
                    }
                }
                Builder::Nothing | Builder::Complete(_) => return Err(invalid_frame_error("comes too early").into()),
            }
            self.received_count += usize::from(expected_snapshot.is_some());
        }
        Ok(())
    }

    /// Whether the current session uses native streams.
    pub(super) fn is_native(&self) -> bool {
        self.is_native
    }

    /// Falls back from native streams to changes between trees, if the caller accepts those.
    pub(super) fn fall_back_to_changes(&mut self) -> Result<(), Error> {
        if self.target.format == StreamFormat::Native {
            return Err(Error::IncompatibleStream);
        }
        self.accepts_native = false;
        self.start_over();
        Ok(())
    }

    /// Installs the received content as the volume.
    pub(super) async fn finish(&mut self) -> Result<Attached, Error> {
        let attached = self.install().await?;
        let DestinationVolume { store, new_volume: to, .. } = self.target;
        if self.is_move() && store.native_streams.is_some() {
            for snapshot in store.snapshots.list(to.id).await? {
                if self.is_round_snapshot(snapshot) && self.round_snapshot != Some(snapshot) {
                    store.snapshots.remove(to.id, snapshot).await?;
                }
            }
        }
        Ok(attached)
    }

    async fn install(&mut self) -> Result<Attached, Error> {
        let DestinationVolume { store, new_volume: to, .. } = self.target;
        match std::mem::replace(&mut self.builder, Builder::Nothing) {
            Builder::Complete(attached) => Ok(attached),
            Builder::Native(build) => Ok(build.finish().await?),
            Builder::Files(build) => {
                let is_unchanged = !self.is_changed && self.snapshots.is_empty() && self.round_snapshot.is_none();
                if is_unchanged
                    && equals_refresh_base(self.target, self.refresh_base).await.unwrap_or(false)
                    && let Some(attached) = store.volumes.open(to.id).await?
                {
                    return Ok(attached);
                }
                Ok(build.finish().await?)
            }
            Builder::Nothing => Err(invalid_frame_error("has brought nothing").into()),
        }
    }

    /// Drops the build and the temporary snapshots, after success or failure.
    pub(super) async fn clean_up(&mut self) {
        self.builder = Builder::Nothing;
        for snapshot in std::mem::take(&mut self.temporary_snapshots) {
            self.target
                .temporary_snapshots
                .remove_snapshot(self.target.store, self.target.new_volume.id, snapshot)
                .await;
        }
    }
}

/// Returns the snapshots of an existing replica, if the transfer replaces that replica instead of refreshing it.
async fn states_to_replace(target: DestinationVolume<'_>) -> Result<Vec<StateGuid>, basalt_storage::Error> {
    let DestinationVolume { store, new_volume: to, is_refresh: refresh, .. } = target;
    if refresh || !to.is_replica || store.volumes.find(to.id).await?.is_none_or(|volume| !volume.is_complete) {
        return Ok(Vec::new());
    }
    Ok(store.snapshots.guids(to.id).await?.into_iter().map(|(_, guid)| guid).collect())
}

/// Whether the volume's current content still equals the base of its refresh.
async fn equals_refresh_base(
    target: DestinationVolume<'_>,
    base: Option<RefreshBase>,
) -> Result<bool, basalt_storage::Error> {
    let DestinationVolume { store, new_volume: to, .. } = target;
    match base {
        None => Ok(false),
        Some(RefreshBase::CurrentContent) => Ok(true),
        Some(RefreshBase::Snapshot(snapshot)) => {
            let base_state = open_state(store, to.id, Point::Snapshot(snapshot)).await?;
            delta::is_same(base_state, open_state(store, to.id, Point::Now).await?).await
        }
    }
}
