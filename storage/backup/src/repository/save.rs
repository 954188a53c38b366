//! Makes a backup: compares the state with the description of an earlier one, and stores what has changed.

use basalt_model::{Timestamp, VolumeId};
use basalt_storage::delta::{self, Before, State};
use basalt_storage::{Error, ErrorKind, Guid, Progress};
use serde_json::Value;

use super::Repository;
use super::chain::{bases, chain};
use super::manifest::{self, Manifest, Saved};
use super::parts::Parts;
use crate::store::WHAT;

/// Size of the buffers between reading the volume and storing it, in bytes.
const BUFFER_SIZE: usize = 1 << 20;
/// The longest time in seconds that a run may take: two weeks.
const MAX_RUN_SECS: u64 = 14 * 86_400;
/// Prefixes of the part names of the changes, the description and the extent map.
pub(super) const CHANGES: char = 'c';
pub(super) const DESCRIPTION: char = 'd';
const EXTENT_MAP: char = 'e';

/// A volume state to back up.
#[derive(Debug, Clone)]
pub struct Source {
    /// The series that it belongs to.
    pub series: VolumeId,
    /// Identifies the volume's state.
    pub guid: Guid,
    /// When the volume was in this state.
    pub at: Timestamp,
    /// The content, which must not change. All files are read unless their checksums are [cached](delta::remember).
    pub state: State,
    /// Description of the instance or storage volume, for the restore.
    pub subject: Value,
}

/// A backup of which everything is stored but its manifest.
#[derive(Debug)]
pub struct Draft {
    series: VolumeId,
    manifest: Manifest,
}

impl Repository {
    /// Stores the data of a state that the series does not have. Returns `None` if this backup is already complete.
    /// `progress` counts the stored bytes before compression. A failed call removes what it has stored.
    pub async fn save(&self, source: &Source, progress: &Progress) -> Result<Option<Draft>, Error> {
        self.store.begin_transfer();
        self.sweep(source.series, |_| true).await?;
        let all = self.saved(source.series).await?;
        if all.iter().any(|saved| saved.guid == source.guid) {
            return Ok(None);
        }
        let draft = self.draft(source, &all, progress).await;
        if draft.is_err() {
            self.remove_incomplete(source.series, source.guid).await;
        }
        draft.map(Some)
    }

    /// Removes the data of a backup unless it is complete. If that fails, the next run removes it.
    pub async fn remove_incomplete(&self, series: VolumeId, guid: Guid) {
        if let Err(error) = self.sweep(series, |found| found == guid).await {
            tracing::warn!(%series, error = basalt_runtime::chain(&error), "cannot remove the data of a failed backup");
        }
    }

    async fn draft(&self, source: &Source, all: &[Saved], progress: &Progress) -> Result<Draft, Error> {
        let bases = bases(all, &self.damaged(source.series, all).await?, source.at);
        let previous = if bases.is_empty() { None } else { all.last() };
        let (base, [changes, description, extent_map]) = match previous {
            None => (None, Box::pin(self.full(source, progress)).await?),
            Some(previous) => {
                let (description, extent_map) = Box::pin(self.describe(source, previous, progress)).await?;
                let (base, changes) = Box::pin(self.changes(source, description, all, &bases, progress)).await?;
                (base, [changes, description, extent_map])
            }
        };
        let bytes = changes.stored + description.stored + extent_map.stored;
        let saved = Saved { at: source.at, guid: source.guid, base, bytes };
        let mut manifest = Manifest::new(saved, source.subject.clone());
        manifest.disk = delta::disk_size(source.state.clone()).await?;
        manifest.changes = changes;
        manifest.description = description;
        manifest.extent_map = extent_map;
        Ok(Draft { series: source.series, manifest })
    }

    /// Commits a draft atomically, by writing its manifest. The caller has checked that the backup is still wanted.
    /// Fails if parts of it were removed meanwhile.
    pub async fn complete(&self, draft: Draft) -> Result<Saved, Error> {
        let series = draft.series;
        let guid = draft.manifest.saved.guid;
        let saved = self.commit(draft).await;
        // Keep the data if the store did not answer: the manifest may still have been written.
        if saved.as_ref().is_err_and(|error| error.kind() != ErrorKind::Host) {
            self.remove_incomplete(series, guid).await;
        }
        saved
    }

    async fn commit(&self, Draft { series, manifest }: Draft) -> Result<Saved, Error> {
        let saved = manifest.saved;
        let all = self.saved(series).await?;
        let mut is_intact = saved.base.is_none_or(|base| chain(&all, base).is_ok());
        for (kind, parts) in [(CHANGES, manifest.changes), (DESCRIPTION, manifest.description)] {
            is_intact &= self.count(series, &manifest, kind).await? == parts.count as usize;
        }
        if !is_intact {
            let why = "the new backup, or one that it depends on, was removed by somebody else: create it again";
            return Err(Error::invalid(WHAT, why));
        }
        let name = saved.object(series);
        let object = self.key.seal(&name, manifest.encode()?).await?;
        self.store.put(&name, object).await?;
        if let Err(error) = self.forget_descriptions(series, saved.guid).await {
            // They only take up space until their backups are removed.
            tracing::warn!(%series, %error, "cannot remove descriptions that no backup needs any more");
        }
        Ok(saved)
    }

    /// Removes a draft that is not wanted any more.
    pub async fn abandon(&self, draft: Draft) -> Result<(), Error> {
        self.store.clear(&manifest::data(draft.series, draft.manifest.saved.guid)).await
    }

    /// Removes the leftovers of killed runs from series that get no more backups: data without a manifest, which is too
    /// old to belong to a running backup.
    pub async fn tidy(&self, now: Timestamp, is_finished: impl Fn(VolumeId) -> bool) -> Result<(), Error> {
        let names = self.store.list(manifest::DATA).await?;
        let series: Vec<VolumeId> =
            names.iter().filter_map(|name| name.parse().ok()).filter(|id| is_finished(*id)).collect();
        let is_old = move |guid: Guid| now.secs().saturating_sub(creation_time(guid)) > MAX_RUN_SECS;
        for series in series {
            self.sweep(series, is_old).await?;
        }
        self.remove_orphans(is_finished, is_old).await
    }

    /// Stores what has changed since the best base that can be used; without one, everything.
    async fn changes(
        &self,
        source: &Source,
        description: Parts,
        all: &[Saved],
        bases: &[&Saved],
        progress: &Progress,
    ) -> Result<(Option<Guid>, Parts), Error> {
        for base in bases {
            let failed = match self.base(source.series, all, base.guid).await {
                Ok(found) => match self.compare(source, description, &found, progress).await? {
                    Ok(changes) => return Ok((Some(base.guid), changes)),
                    Err(error) => error,
                },
                Err(error) if error.kind() == ErrorKind::Invalid => error,
                Err(error) => return Err(error),
            };
            let error = basalt_runtime::chain(&failed);
            tracing::warn!(series = %source.series, base = %base.guid, error, "no new backup can be based on this one");
            self.remove_streams(source.series, source.guid, &[CHANGES]).await?;
        }
        let (mut changes, stored) = tokio::io::duplex(BUFFER_SIZE);
        // Dropping the stream ends it.
        let sent = async move { delta::send_changes(Before::Nothing, &source.state, &mut changes).await };
        let name = stream(source.series, source.guid, CHANGES);
        let (stored, sent) = tokio::join!(self.store(&name, stored, progress), sent);
        let parts = stored?;
        sent.map(|()| (None, parts))
    }

    /// Returns the manifest of a backup that can serve as a base. Fails if any part of its chain is missing, because a
    /// backup based on it could not be restored.
    async fn base(&self, series: VolumeId, all: &[Saved], guid: Guid) -> Result<Manifest, Error> {
        let mut last = None;
        for saved in chain(all, guid)? {
            let manifest = self.manifest(series, &saved).await?;
            if self.count(series, &manifest, CHANGES).await? != manifest.changes.count as usize {
                self.mark_damaged(series, saved.guid).await;
                return Err(Error::invalid(WHAT, format!("parts of backup {} are missing", saved.guid)));
            }
            last = Some(manifest);
        }
        match last {
            Some(base) if self.is_described(series, &base).await? => Ok(base),
            Some(_) | None => Err(Error::invalid(WHAT, format!("backup {guid} no longer has a description"))),
        }
    }

    /// Stores the differences between the state and the base. The inner error is a failure that the base may have
    /// caused.
    async fn compare(
        &self,
        source: &Source,
        description: Parts,
        base: &Manifest,
        progress: &Progress,
    ) -> Result<Result<Parts, Error>, Error> {
        let [(mut changes, stored), (old, mut before), (new, mut now)] = [BUFFER_SIZE; 3].map(tokio::io::duplex);
        let name = |guid, kind| stream(source.series, guid, kind);
        let (stored, loaded, reloaded, compared) = tokio::join!(
            async { self.store(&name(source.guid, CHANGES), stored, progress).await },
            async { self.load(&name(base.saved.guid, DESCRIPTION), base.description, old).await },
            // Read back, as a description need not fit into memory.
            async { self.load(&name(source.guid, DESCRIPTION), description, new).await },
            async move { delta::send_described_changes(&mut before, &source.state, &mut now, &mut changes).await },
        );
        // The first failure also fails the other futures, so the store's error is reported as the cause.
        let parts = stored?;
        reloaded?;
        match loaded {
            Err(error) if error.kind() != ErrorKind::Invalid => Err(error),
            loaded => Ok(loaded.and(compared).map(|()| parts)),
        }
    }

    /// Stores the changes, the description and the extent map of a full backup, which trusts no cached checksum.
    async fn full(&self, source: &Source, progress: &Progress) -> Result<[Parts; 3], Error> {
        let [(mut data, changes), (mut out, description), (mut new_map, map)] = [BUFFER_SIZE; 3].map(tokio::io::duplex);
        let name = |kind| stream(source.series, source.guid, kind);
        let (changes, description, map, sent) = tokio::join!(
            async { self.store(&name(CHANGES), changes, progress).await },
            async { self.store(&name(DESCRIPTION), description, progress).await },
            async { self.store(&name(EXTENT_MAP), map, progress).await },
            async move { delta::describe_and_send(source.state.clone(), &mut data, &mut new_map, &mut out).await },
        );
        let parts = [changes?, description?, map?];
        sent.map(|()| parts)
    }

    /// Stores the description and the extent map.
    async fn describe(&self, source: &Source, previous: &Saved, progress: &Progress) -> Result<(Parts, Parts), Error> {
        let [(mut out, description), (mut new_map, map), (loaded, mut old_map)] =
            [BUFFER_SIZE; 3].map(tokio::io::duplex);
        let name = |guid, kind| stream(source.series, guid, kind);
        let load = async move {
            let parts = self.manifest(source.series, previous).await?.extent_map;
            self.load(&name(previous.guid, EXTENT_MAP), parts, loaded).await
        };
        let (description, map, loaded, described) = tokio::join!(
            async { self.store(&name(source.guid, DESCRIPTION), description, progress).await },
            async { self.store(&name(source.guid, EXTENT_MAP), map, progress).await },
            load,
            async move { delta::describe_since(source.state.clone(), &mut old_map, &mut new_map, &mut out).await },
        );
        if let Err(error) = loaded {
            tracing::info!(series = %source.series, %error, "cannot use the extent map of the previous backup");
        }
        let parts = (description?, map?);
        described.map(|()| parts)
    }

    /// Whether the description of a backup is still there.
    pub(super) async fn is_described(&self, series: VolumeId, manifest: &Manifest) -> Result<bool, Error> {
        let found = self.count(series, manifest, DESCRIPTION).await?;
        Ok(found == manifest.description.count as usize && found > 0)
    }

    /// Counts the parts of a backup that are there.
    async fn count(&self, series: VolumeId, manifest: &Manifest, kind: char) -> Result<usize, Error> {
        let there = self.store.list(&manifest::data(series, manifest.saved.guid)).await?;
        Ok(there.iter().filter(|name| name.starts_with(kind)).count())
    }

    /// Removes the leftovers of killed runs: data that no manifest names. A manifest with an unparsable name counts,
    /// too: a later release may have written it, or a file copying tool may have renamed it.
    pub(super) async fn sweep(&self, series: VolumeId, is_finished: impl Fn(Guid) -> bool) -> Result<(), Error> {
        let names = self.store.list(&manifest::all_data(series)).await?;
        let manifests = self.store.list(&manifest::directory(series)).await?;
        let is_named = |guid: &Guid| manifests.iter().any(|name| name.contains(&guid.to_string()));
        let there = names.iter().filter_map(|name| name.parse().ok());
        let left: Vec<Guid> = there.filter(|guid| is_finished(*guid) && !is_named(guid)).collect();
        for guid in left {
            self.unmark(series, |marked| marked == guid).await?;
            self.store.clear(&manifest::data(series, guid)).await?;
        }
        Ok(())
    }

    /// Removes the descriptions that the newest backup has made useless: later backups are based only on it or on its
    /// bases.
    async fn forget_descriptions(&self, series: VolumeId, newest: Guid) -> Result<(), Error> {
        let all = self.saved(series).await?;
        let of = |guid| chain(&all, guid).unwrap_or_default();
        let needed = of(newest);
        let before = all.iter().rfind(|saved| saved.guid != newest).map(|saved| of(saved.guid)).unwrap_or_default();
        // Without its description, a backup that differs from it would pass the next trial restore.
        let damaged = self.damaged(series, &all).await?;
        for saved in before.iter().filter(|saved| !needed.contains(saved) && !damaged.contains(&saved.guid)) {
            self.remove_streams(series, saved.guid, &[DESCRIPTION, EXTENT_MAP]).await?;
        }
        Ok(())
    }

    async fn remove_streams(&self, series: VolumeId, guid: Guid, kinds: &[char]) -> Result<(), Error> {
        let directory = manifest::data(series, guid);
        for name in self.store.list(&directory).await?.iter().filter(|name| name.starts_with(kinds)) {
            self.store.remove(&format!("{directory}/{name}")).await?;
        }
        Ok(())
    }
}

/// Returns the common prefix of the names of a stream's parts.
fn stream(series: VolumeId, guid: Guid, kind: char) -> String {
    format!("{}/{kind}", manifest::data(series, guid))
}

/// Returns the Unix time at which a state's id was created: the ids of snapshots begin with a timestamp.
fn creation_time(guid: Guid) -> u64 {
    guid.0.get_timestamp().map_or(0, |at| at.to_unix().0)
}
