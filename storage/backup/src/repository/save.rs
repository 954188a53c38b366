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

/// Bytes between those who read the volume and those who store it.
const BUFFER: usize = 1 << 20;
/// The longest time in seconds that a run may take: two weeks.
const LONGEST_RUN: u64 = 14 * 86_400;
/// What the names of parts begin with: of changes, of a description, and of an extent map.
pub(super) const CHANGES: char = 'c';
pub(super) const DESCRIPTION: char = 'd';
const EXTENT_MAP: char = 'e';

/// A volume state to back up.
#[derive(Debug, Clone)]
pub struct Source {
    /// The series that it belongs to.
    pub series: VolumeId,
    /// The name of the state.
    pub guid: Guid,
    /// When the volume was in this state.
    pub at: Timestamp,
    /// Its content. Nobody changes it. Unless the volume has [remembered](delta::remember) its files, all of them are read.
    pub state: State,
    /// What the volume belongs to, for whoever restores it.
    pub subject: Value,
}

/// A backup of which everything is stored but its manifest.
#[derive(Debug)]
pub struct Draft {
    series: VolumeId,
    manifest: Manifest,
}

impl Repository {
    /// Stores all of a state that the series does not have. `None` if this backup is complete already. `progress` counts the
    /// bytes that were stored, before they were compressed. A failed call removes what it has stored.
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
        let (base, [changes, description, extent_map]) = match all.last().filter(|_| !bases.is_empty()) {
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
        (manifest.changes, manifest.description, manifest.extent_map) = (changes, description, extent_map);
        Ok(Draft { series: source.series, manifest })
    }

    /// Makes a draft a backup, at once. The caller has made sure that it is still wanted: if somebody else has removed parts of
    /// it meanwhile, this is an error.
    pub async fn complete(&self, draft: Draft) -> Result<Saved, Error> {
        let series = draft.series;
        let guid = draft.manifest.saved.guid;
        let saved = self.commit(draft).await;
        // Without an answer, the manifest may still arrive.
        if saved.as_ref().is_err_and(|error| error.kind() != ErrorKind::Host) {
            self.remove_incomplete(series, guid).await;
        }
        saved
    }

    async fn commit(&self, Draft { series, manifest }: Draft) -> Result<Saved, Error> {
        let saved = manifest.saved;
        let all = self.saved(series).await?;
        let mut is_whole = saved.base.is_none_or(|base| chain(&all, base).is_ok());
        for (kind, parts) in [(CHANGES, manifest.changes), (DESCRIPTION, manifest.description)] {
            is_whole &= self.count(series, &manifest, kind).await? == parts.count as usize;
        }
        if !is_whole {
            let why = "the new backup, or one that it depends on, was removed by somebody else: create it again";
            return Err(Error::invalid(WHAT, why));
        }
        let name = saved.object(series);
        let object = self.key.seal(&name, manifest.encode()?).await?;
        self.store.put(&name, object).await?;
        if let Err(error) = self.forget_descriptions(series, saved.guid).await {
            // They only take space, until their backups go.
            tracing::warn!(%series, %error, "cannot remove descriptions that no backup needs any more");
        }
        Ok(saved)
    }

    /// Removes a draft that is not wanted any more.
    pub async fn abandon(&self, draft: Draft) -> Result<(), Error> {
        self.store.clear(&manifest::data(draft.series, draft.manifest.saved.guid)).await
    }

    /// Removes what killed runs have left of series that no run will come to again: data without a manifest, of states that
    /// nobody can be sending any more.
    pub async fn tidy(&self, now: Timestamp, is_over: impl Fn(VolumeId) -> bool) -> Result<(), Error> {
        let names = self.store.list(manifest::DATA).await?;
        let series: Vec<VolumeId> =
            names.iter().filter_map(|name| name.parse().ok()).filter(|id| is_over(*id)).collect();
        let is_old = move |guid: Guid| now.secs().saturating_sub(begun(guid)) > LONGEST_RUN;
        for series in series {
            self.sweep(series, is_old).await?;
        }
        self.remove_orphans(is_over, is_old).await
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
        let (mut changes, stored) = tokio::io::duplex(BUFFER);
        // Dropping the stream ends it.
        let sent = async move { delta::send_changes(Before::Nothing, &source.state, &mut changes).await };
        let name = stream(source.series, source.guid, CHANGES);
        let (stored, sent) = tokio::join!(self.store(&name, stored, progress), sent);
        let parts = stored?;
        sent.map(|()| (None, parts))
    }

    /// Returns the manifest of a backup on which others can build. If anything of it or below it is missing, they cannot: nobody
    /// could restore them either.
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

    /// Stores how the state differs from the base. The inner error says that the base may be the reason why that fails.
    async fn compare(
        &self,
        source: &Source,
        description: Parts,
        base: &Manifest,
        progress: &Progress,
    ) -> Result<Result<Parts, Error>, Error> {
        let [(mut changes, stored), (old, mut before), (new, mut now)] = [BUFFER; 3].map(tokio::io::duplex);
        let name = |guid, kind| stream(source.series, guid, kind);
        let (stored, loaded, reloaded, compared) = tokio::join!(
            async { self.store(&name(source.guid, CHANGES), stored, progress).await },
            async { self.load(&name(base.saved.guid, DESCRIPTION), base.description, old).await },
            // Read back, as a description need not fit into memory.
            async { self.load(&name(source.guid, DESCRIPTION), description, new).await },
            async move { delta::send_described_changes(&mut before, &source.state, &mut now, &mut changes).await },
        );
        // Whichever fails first takes the others along: the cause is what the place says.
        let parts = stored?;
        reloaded?;
        match loaded {
            Err(error) if error.kind() != ErrorKind::Invalid => Err(error),
            loaded => Ok(loaded.and(compared).map(|()| parts)),
        }
    }

    /// Stores the changes, the description and the extent map of a full backup, which trusts no cached checksum.
    async fn full(&self, source: &Source, progress: &Progress) -> Result<[Parts; 3], Error> {
        let [(mut data, changes), (mut out, description), (mut new_map, map)] = [BUFFER; 3].map(tokio::io::duplex);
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
        let [(mut out, description), (mut new_map, map), (loaded, mut old_map)] = [BUFFER; 3].map(tokio::io::duplex);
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

    /// Removes what killed runs have left: data that no manifest names. One with another name counts, too: a later release may
    /// have written it, or a program that copies files has renamed it.
    pub(super) async fn sweep(&self, series: VolumeId, is_over: impl Fn(Guid) -> bool) -> Result<(), Error> {
        let names = self.store.list(&manifest::all_data(series)).await?;
        let manifests = self.store.list(&manifest::directory(series)).await?;
        let is_named = |guid: &Guid| manifests.iter().any(|name| name.contains(&guid.to_string()));
        let there = names.iter().filter_map(|name| name.parse().ok());
        let left: Vec<Guid> = there.filter(|guid| is_over(*guid) && !is_named(guid)).collect();
        for guid in left {
            self.unmark(series, |marked| marked == guid).await?;
            self.store.clear(&manifest::data(series, guid)).await?;
        }
        Ok(())
    }

    /// Removes the descriptions that the newest backup has made useless: the next ones build on what that builds on, or on it.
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

/// What the names of all parts of a stream begin with.
fn stream(series: VolumeId, guid: Guid, kind: char) -> String {
    format!("{}/{kind}", manifest::data(series, guid))
}

/// The second in which a state was named: the ids of snapshots begin with the time.
fn begun(guid: Guid) -> u64 {
    guid.0.get_timestamp().map_or(0, |at| at.to_unix().0)
}
