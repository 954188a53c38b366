//! A volume that is arriving, across all sessions that this takes.

mod check;
mod describe;

use basalt_model::SnapshotId;
use basalt_storage::{Attached, Build, Built, Guid, NativeBuild, NewVolume, Point, Progress, delta};
use uuid::Uuid;

use super::{StreamFormat, Target};
use crate::error::Error;
use crate::export::{remember, state};
use crate::frame::bad;
use crate::pipe::{Input, Output};
use crate::request::{Answer, Base, FetchOptions, Head, Offer, Request};
use check::check;
use describe::{Described, describe};

/// What the volume is built with.
enum Making {
    /// Nothing has come yet.
    Nothing,
    /// Changes between trees.
    Files(Box<dyn Build>),
    Native(Box<dyn NativeBuild>),
    /// It was complete already.
    Complete(Attached),
}

/// Content that a refresh begins with.
#[derive(Clone, Copy)]
enum Begin {
    Snapshot(SnapshotId),
    Present,
}

pub(super) struct IncomingVolume<'a> {
    target: Target<'a>,
    options: &'a FetchOptions,
    /// Expected snapshots, and how many have been received.
    snapshots: Vec<(SnapshotId, SnapshotId)>,
    arrived: usize,
    /// Snapshots of the volume that is refreshed.
    taken: Vec<(SnapshotId, Guid)>,
    /// States of the copy whose place it takes.
    replaces: Vec<Guid>,
    making: Making,
    begin: Option<Begin>,
    /// Whether anything differs from that.
    is_changed: bool,
    takes_native: bool,
    /// Whether the present session uses native streams.
    is_native: bool,
    /// Whether the checksums of the volume that is refreshed are up to date.
    is_remembered: bool,
    /// Snapshots of the volume that go in the end.
    temporary: Vec<SnapshotId>,
    /// The snapshot of the last state, if it stays for the next round of a move.
    kept: Option<SnapshotId>,
}

impl<'a> IncomingVolume<'a> {
    pub(super) async fn new(target: Target<'a>, options: &'a FetchOptions) -> Result<Self, Error> {
        let taken = if target.refresh { target.store.snapshots.guids(target.to.id).await? } else { Vec::new() };
        let replaces = replaced(target).await?;
        // After a crash, an earlier run may have done it all.
        let is_missing = |(_, new): &&(SnapshotId, SnapshotId)| !taken.iter().any(|(taken, _)| taken == new);
        let snapshots = options.selection.snapshots.iter().filter(is_missing).copied().collect();
        Ok(IncomingVolume {
            target,
            options,
            snapshots,
            arrived: 0,
            taken,
            replaces,
            making: Making::Nothing,
            begin: None,
            is_changed: false,
            takes_native: target.store.native.is_some() && target.way != StreamFormat::Changes,
            is_native: false,
            is_remembered: false,
            temporary: Vec::new(),
            kept: None,
        })
    }

    /// Receives what is missing, in one session.
    pub(super) async fn receive(
        &mut self,
        input: &mut Input,
        output: &mut Output,
        progress: &Progress,
    ) -> Result<(), Error> {
        let resumed = self.resume().await?;
        let request = self.request(resumed.is_some()).await?;
        output.message(&request).await?;
        if request.describes && resumed.is_none() && request.have.is_empty() {
            // The sender will ask for a description, and does the same meanwhile.
            self.remember().await;
        }
        let offer = match input.message().await? {
            Answer::Offer(offer) => offer,
            Answer::Refused(refusal) => return Err(Error::Refused(refusal)),
        };
        check(&offer, &request)?;
        self.kept = (offer.keeps && self.is_move() && self.options.target_epoch.is_none()).then_some(request.last);
        self.is_native = offer.format.is_some();
        if !self.is_native && self.target.way == StreamFormat::Native {
            return Err(Error::Unfit);
        }
        let described = match resumed {
            Some(resumed) => resumed,
            None => self.prepare(&offer).await?,
        };
        if let Making::Complete(_) = self.making {
            return Ok(());
        }
        progress.set_total(progress.get().0 + offer.bytes);
        let describe = async {
            let described = describe(described, output).await;
            if described.is_err() {
                output.abort();
            }
            described
        };
        let (described, received) = tokio::join!(describe, self.states(&offer, request.last, input, progress));
        described.and(received)
    }

    /// Describes what an earlier session has brought.
    async fn resume(&mut self) -> Result<Option<Described>, Error> {
        match &mut self.making {
            Making::Files(build) => {
                self.is_changed = true;
                let into = build.state(true, None).await?;
                Ok(Some(Described::before_it_changes(&into, self.target.scratch).await?))
            }
            Making::Nothing | Making::Native(_) | Making::Complete(_) => {
                self.start_over();
                Ok(None)
            }
        }
    }

    /// Drops what has come. It is asked for once more.
    pub(super) fn start_over(&mut self) {
        self.making = Making::Nothing;
        (self.arrived, self.begin, self.is_changed, self.is_native) = (0, None, false, false);
    }

    /// Brings the checksums of the volume that is refreshed up to date.
    async fn remember(&mut self) {
        if !std::mem::replace(&mut self.is_remembered, true) {
            remember(self.target.store, self.target.to.id).await;
        }
    }

    /// Whether the volume is being moved here: only then does it keep its id.
    fn is_move(&self) -> bool {
        self.options.source == self.target.to.id
    }

    /// Whether a snapshot holds the last state of a round of a move. These need no note: the last round removes them, and an
    /// aborted move the whole volume.
    fn is_of_round(&self, snapshot: SnapshotId) -> bool {
        self.is_move() && !self.options.selection.snapshots.iter().any(|(_, wanted)| *wanted == snapshot)
    }

    async fn request(&mut self, is_resumed: bool) -> Result<Request, Error> {
        let native = self.target.store.native.as_ref().filter(|_| self.takes_native && !is_resumed);
        let formats = native.into_iter().flat_map(|native| native.newer().into_iter().chain([native.clone()]));
        let formats: Vec<String> = formats.map(|native| native.format().to_owned()).collect();
        let last =
            if formats.is_empty() || self.is_move() { SnapshotId(Uuid::new_v4()) } else { self.temporary().await? };
        let FetchOptions { source, epoch, target_epoch, selection, rate } = self.options;
        // A volume that is copied once more while its guest runs differs little from the last copy, and more from snapshots.
        let is_base = |snapshot| !is_resumed && (!self.is_move() || self.is_of_round(snapshot));
        let have = self.taken.iter().filter(|(snapshot, _)| is_base(*snapshot)).map(|(_, guid)| *guid).collect();
        Ok(Request {
            source: *source,
            epoch: *epoch,
            target_epoch: *target_epoch,
            to: self.target.to.id,
            point: match selection.point {
                Point::Now => None,
                Point::Snapshot(snapshot) => Some(snapshot),
            },
            snapshots: self.snapshots[self.arrived..].to_vec(),
            have,
            replaces: self.replaces.clone(),
            describes: is_resumed || self.target.refresh && self.target.way != StreamFormat::Native,
            formats,
            last,
            rate: *rate,
        })
    }

    /// Notes a snapshot of the volume that goes in the end.
    async fn temporary(&mut self) -> Result<SnapshotId, Error> {
        let snapshot = self.target.scratch.begin(self.target.to.id).await?;
        self.temporary.push(snapshot);
        Ok(snapshot)
    }

    /// Begins to build the volume; returns what the sender needs a description of.
    async fn prepare(&mut self, offer: &Offer) -> Result<Described, Error> {
        let Target { store, to, .. } = self.target;
        // An interrupted change in place would leave snapshots without their volume.
        let to = &NewVolume { idle: to.idle && self.taken.is_empty() && self.kept.is_none(), ..*to };
        self.begin = match offer.base {
            Base::Nothing => None,
            Base::Described => Some(Begin::Present),
            Base::Known(guid) => {
                let known = self.taken.iter().rfind(|(_, taken)| *taken == guid).map(|(snapshot, _)| *snapshot);
                Some(Begin::Snapshot(known.ok_or_else(|| bad("is based on a state that does not exist here"))?))
            }
        };
        let mut base = match self.begin {
            Some(Begin::Snapshot(snapshot)) => Some(snapshot),
            Some(Begin::Present) | None => None,
        };
        if let Some(native) = store.native.as_ref().filter(|_| offer.format.is_some()) {
            self.making = Making::Native(native.build(to, base).await?);
            return Ok(Described::Nothing);
        }
        let mut described = Described::Nothing;
        if let Some(Begin::Present) = self.begin {
            self.remember().await;
            if let Some(mut build) = store.streams.renew(to).await? {
                if to.idle {
                    let present = build.state(true, None).await?;
                    self.making = Making::Files(build);
                    return Described::before_it_changes(&present, self.target.scratch).await;
                }
                self.making = Making::Files(build);
                return Ok(Described::State(state(store, to.id, Point::Now).await?));
            }
            let present = self.temporary().await?;
            store.snapshots.take(to.id, present).await?;
            described = Described::State(state(store, to.id, Point::Snapshot(present)).await?);
            base = Some(present);
        }
        self.making = match store.streams.build(to, base).await? {
            Built::Already(attached) => Making::Complete(attached),
            Built::New(build) => Making::Files(build),
        };
        Ok(described)
    }

    async fn states(
        &mut self,
        offer: &Offer,
        last: SnapshotId,
        input: &mut Input,
        progress: &Progress,
    ) -> Result<(), Error> {
        for number in 0..offer.states {
            let head: Head = input.message().await?;
            let wanted = self.snapshots.get(self.arrived).map(|(_, new)| *new);
            let mut section = input.section();
            match &mut self.making {
                Making::Native(build) => {
                    let snapshot = wanted.unwrap_or(last);
                    if head.snapshot != Some(snapshot) {
                        return Err(bad("contains a state that was not requested").into());
                    }
                    build.receive(snapshot, head.guid, &mut section, progress).await?;
                    section.finish().await?;
                }
                Making::Files(build) => {
                    if head.snapshot != wanted {
                        return Err(bad("contains a state that was not requested").into());
                    }
                    if !section.is_empty().await? {
                        let is_first = number == 0 && offer.base == Base::Nothing;
                        let into = build.state(!is_first, head.disk).await?;
                        delta::receive_changes(self.target.place, &into, &mut section, progress).await?;
                        self.is_changed = true;
                    }
                    // First: if the session is lost here, the snapshot is asked for once more.
                    section.finish().await?;
                    if let Some(snapshot) = wanted.or(self.kept) {
                        build.snapshot(snapshot, head.guid).await?;
                    }
                }
                Making::Nothing | Making::Complete(_) => return Err(bad("comes too early").into()),
            }
            self.arrived += usize::from(wanted.is_some());
        }
        Ok(())
    }

    /// Whether the present session uses native streams.
    pub(super) fn is_native(&self) -> bool {
        self.is_native
    }

    /// From now on, asks for changes between trees, if they will do.
    pub(super) fn compare_instead(&mut self) -> Result<(), Error> {
        if self.target.way == StreamFormat::Native {
            return Err(Error::Unfit);
        }
        self.takes_native = false;
        self.start_over();
        Ok(())
    }

    /// Makes what has arrived the volume.
    pub(super) async fn finish(&mut self) -> Result<Attached, Error> {
        let attached = self.install().await?;
        let Target { store, to, .. } = self.target;
        if self.is_move() && store.native.is_some() {
            for snapshot in store.snapshots.list(to.id).await? {
                if self.is_of_round(snapshot) && self.kept != Some(snapshot) {
                    store.snapshots.remove(to.id, snapshot).await?;
                }
            }
        }
        Ok(attached)
    }

    async fn install(&mut self) -> Result<Attached, Error> {
        let Target { store, to, .. } = self.target;
        match std::mem::replace(&mut self.making, Making::Nothing) {
            Making::Complete(attached) => Ok(attached),
            Making::Native(build) => Ok(build.finish().await?),
            Making::Files(build) => {
                let begin = self.begin.filter(|_| !self.is_changed && self.snapshots.is_empty() && self.kept.is_none());
                if is_present(self.target, begin).await.unwrap_or(false)
                    && let Some(attached) = store.volumes.open(to.id).await?
                {
                    return Ok(attached);
                }
                Ok(build.finish().await?)
            }
            Making::Nothing => Err(bad("has brought nothing").into()),
        }
    }

    /// Gives back what the volume does not need, whether it was made or not.
    pub(super) async fn clean_up(&mut self) {
        self.making = Making::Nothing;
        for snapshot in std::mem::take(&mut self.temporary) {
            self.target.scratch.end(self.target.store, self.target.to.id, snapshot).await;
        }
    }
}

/// Returns the states of the existing copy, if all of it will be resent.
async fn replaced(target: Target<'_>) -> Result<Vec<Guid>, basalt_storage::Error> {
    let Target { store, to, refresh, .. } = target;
    if refresh || !to.follows || store.volumes.find(to.id).await?.is_none_or(|found| !found.complete) {
        return Ok(Vec::new());
    }
    Ok(store.snapshots.guids(to.id).await?.into_iter().map(|(_, guid)| guid).collect())
}

/// Whether a volume has the content already that its refresh began with, and has not changed.
async fn is_present(target: Target<'_>, begin: Option<Begin>) -> Result<bool, basalt_storage::Error> {
    let Target { store, to, .. } = target;
    match begin {
        None => Ok(false),
        Some(Begin::Present) => Ok(true),
        Some(Begin::Snapshot(snapshot)) => {
            let before = state(store, to.id, Point::Snapshot(snapshot)).await?;
            delta::is_same(before, state(store, to.id, Point::Now).await?).await
        }
    }
}
