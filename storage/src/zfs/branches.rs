//! The datasets of a volume, and removed datasets that clones of other volumes still need.
//!
//! A branch is a former dataset of a volume that is kept for its snapshots. The next branch is a dataset that is about to
//! replace the volume's current one.

use std::collections::{BTreeMap, BTreeSet};

use basalt_model::{SnapshotId, VolumeId};
use tokio::sync::MutexGuard;

use super::names::{self, BASE, Dataset, EPOCH, GUID};
use super::parse::{self, Properties};
use super::run::is_missing;
use super::{ZfsStore, argv};
use crate::{Error, Guid};

/// A snapshot that a user has taken.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct UserSnapshot {
    pub(super) id: SnapshotId,
    pub(super) dataset: String,
    /// Creation time, as a transaction number of the pool.
    pub(super) transaction: u64,
    pub(super) used: u64,
    /// Whether this is the newest snapshot of the volume's current dataset.
    pub(super) is_newest: bool,
    /// Whether the snapshot includes a zvol.
    pub(super) has_zvol: bool,
    /// Whether the snapshot is kept as a [backup base](super::bases) when it is removed.
    pub(super) is_base: bool,
    pub(super) guid: Guid,
}

impl UserSnapshot {
    pub(super) fn name(&self) -> String {
        names::user_snapshot(&self.dataset, self.id)
    }
}

/// Marks a volume while it is changed in several steps. Unless the change is reported as finished, the next call for
/// the volume cleans up after it; after a crash, opening the pool does.
pub(super) struct UnfinishedChange<'a> {
    store: &'a ZfsStore,
    id: VolumeId,
    /// Held while the volume's dataset is exchanged for another one.
    _guard: Option<MutexGuard<'a, ()>>,
}

impl UnfinishedChange<'_> {
    pub(super) fn finish(self) {
        self.store.unfinished_volumes.lock().remove(&self.id);
    }
}

impl ZfsStore {
    pub(super) fn begin_change(&self, id: VolumeId) -> UnfinishedChange<'_> {
        self.unfinished_volumes.lock().insert(id);
        UnfinishedChange { store: self, id, _guard: None }
    }

    /// Like [`begin_change`](Self::begin_change), for a change that makes another dataset the volume.
    pub(super) async fn begin_exchange(&self, id: VolumeId) -> UnfinishedChange<'_> {
        let lock = self.exchange_lock.lock().await;
        UnfinishedChange { _guard: Some(lock), ..self.begin_change(id) }
    }

    /// Completes or reverts a change that an earlier call has left unfinished.
    pub(super) async fn recover_unfinished_change(&self, id: VolumeId) -> Result<(), Error> {
        let is_unfinished = || self.unfinished_volumes.lock().contains(&id);
        if !is_unfinished() {
            return Ok(());
        }
        // Wait for a running exchange: users may read files at any time, which must not revert a change in progress.
        let _guard = self.exchange_lock.lock().await;
        if !is_unfinished() {
            return Ok(());
        }
        let has_volume = self.zfs.exists(&self.names.volume(id).name).await?;
        let next = self.zfs.exists(&self.names.next_branch(id).name).await?;
        match (has_volume, next) {
            // The old volume was moved away, and the new one has not taken its place yet.
            (false, true) => self.install_next_branch(id).await?,
            (true, true) => self.remove(&self.names.next_branch(id)).await?,
            (true | false, false) => {}
        }
        if has_volume || next {
            self.unfinished_volumes.lock().remove(&id);
        }
        Ok(())
    }

    /// Turns the next branch into the volume.
    pub(super) async fn install_next_branch(&self, id: VolumeId) -> Result<(), Error> {
        self.move_into_place(&self.names.next_branch(id), &self.names.volume(id)).await
    }

    /// Gives an unmounted dataset the name and the mount point of `target`, which must not exist.
    pub(super) async fn move_into_place(&self, dataset: &Dataset, target: &Dataset) -> Result<(), Error> {
        let mount = names::path_text(&target.mount);
        self.zfs.run("name mount point", argv::set(&dataset.name, ("mountpoint", &mount))).await?;
        // zfs-fuse may have mounted it.
        self.zfs.unmount_only(&dataset.name).await?;
        self.zfs.rename("put volume into place", &dataset.name, &target.name).await
    }

    /// Completes the restores of an earlier run. Only call this while no restore is running.
    pub(super) async fn recover_restores(&self) -> Result<(), Error> {
        for (id, number) in self.all_branches().await? {
            match number {
                None => {
                    self.unfinished_volumes.lock().insert(id);
                    self.recover_unfinished_change(id).await?;
                }
                // A failure only wastes space, so it does not keep the pool from opening.
                Some(number) => {
                    if let Err(error) = self.shrink_branch(id, &self.names.branch(id, number)).await {
                        tracing::warn!(volume = %id, %error, "cannot remove the volume's old content");
                    }
                }
            }
        }
        Ok(())
    }

    /// Volume and number of each branch, newest first: one that is about to become the volume has no number.
    async fn all_branches(&self) -> Result<Vec<(VolumeId, Option<u64>)>, Error> {
        let directory = self.names.directory("branches");
        let all = self.zfs.get_children(&directory, &["used"]).await?;
        let mut all: Vec<_> =
            parse::children(&all, &directory).filter_map(|found| names::parse_branch(found.0)).collect();
        all.sort_by_key(|(_, number)| std::cmp::Reverse(number.unwrap_or(u64::MAX)));
        Ok(all)
    }

    /// Branches of a volume, newest first: each may be a clone of an earlier one.
    pub(super) async fn list_branches(&self, id: VolumeId) -> Result<Vec<Dataset>, Error> {
        let own = self.all_branches().await?.into_iter().filter(|branch| branch.0 == id);
        let dataset = |(_, number): (VolumeId, Option<u64>)| match number {
            Some(number) => self.names.branch(id, number),
            None => self.names.next_branch(id),
        };
        Ok(own.map(dataset).collect())
    }

    /// A branch number that is higher than all others of the volume.
    pub(super) async fn unused_branch_number(&self, id: VolumeId) -> Result<u64, Error> {
        let own = self.all_branches().await?.into_iter().filter(|branch| branch.0 == id);
        Ok(own.filter_map(|(_, number)| number).max().map_or(1, |number| number + 1))
    }

    /// All snapshots that users have taken of a volume, oldest first.
    pub(super) async fn user_snapshots(&self, id: VolumeId) -> Result<Vec<UserSnapshot>, Error> {
        const PROPERTIES: [&str; 5] = ["createtxg", "used", EPOCH, GUID, BASE];
        let volume = self.names.volume(id).name;
        let mut all = self.zfs.get_all(&volume, &PROPERTIES).await?;
        let at = |properties: &Properties| properties.number("createtxg").unwrap_or(0);
        let last = all.iter().filter(|(name, _)| name.contains('@')).map(|(_, properties)| at(properties)).max();
        all.extend(self.zfs.get_all(&self.names.directory("branches"), &PROPERTIES).await?);
        let branch = format!("{}/{id}.", self.names.directory("branches"));
        let epoch = |dataset: &str| all.get(dataset).and_then(|properties| properties.local(EPOCH));
        let mut snapshots: Vec<_> = all
            .iter()
            .filter_map(|(name, properties)| {
                let dataset = name.split('@').next()?.to_owned();
                let is_on_volume = name.starts_with(&format!("{volume}@"));
                let newest = is_on_volume && Some(at(properties)) == last;
                let disk = all.get(&names::disk(name));
                let used: u64 = [Some(properties), disk]
                    .into_iter()
                    .flatten()
                    .filter_map(|properties| properties.number("used"))
                    .sum();
                // Branches with another epoch belong to a volume that replaces this one, or was replaced by it.
                let valid = is_on_volume || (name.starts_with(&branch) && epoch(&dataset) == epoch(&volume));
                let id = names::parse_user_snapshot(name)?;
                if names::is_disk(name) {
                    return None;
                }
                let guid: Guid = properties.local(GUID).and_then(|guid| guid.parse().ok()).unwrap_or(id.into());
                valid.then_some(UserSnapshot {
                    id,
                    dataset,
                    transaction: at(properties),
                    used,
                    is_newest: newest,
                    has_zvol: disk.is_some(),
                    is_base: is_on_volume && properties.local(BASE).is_some(),
                    guid,
                })
            })
            .collect();
        snapshots.sort_by_key(|snapshots| (snapshots.transaction, snapshots.id));
        Ok(snapshots)
    }

    pub(super) async fn find_snapshot(&self, id: VolumeId, snapshot: SnapshotId) -> Result<UserSnapshot, Error> {
        let found = self.user_snapshots(id).await?.into_iter().find(|taken| taken.id == snapshot);
        found.ok_or_else(|| {
            Error::not_found(format!("snapshot {snapshot} of volume {id} in {}", self.zfs.error_context))
        })
    }

    /// Removes the volume's dataset and its branches. Those that clones of other volumes need are moved to `deleted`;
    /// returns whether there were any, for a sweep to remove later.
    pub(super) async fn remove_datasets(&self, id: VolumeId) -> Result<bool, Error> {
        let volume = self.names.volume(id);
        let mut has_deferred = false;
        self.zfs.unmount(&volume).await?;
        let branches = self.list_branches(id).await?;
        let (next, old): (Vec<_>, Vec<_>) =
            branches.into_iter().partition(|branch| *branch == self.names.next_branch(id));
        for dataset in &next {
            self.zfs.unmount(dataset).await?;
        }
        for dataset in next.iter().chain([&volume]).chain(&old) {
            has_deferred |= self.destroy_or_defer(dataset).await?;
        }
        Ok(has_deferred)
    }

    /// Destroys one dataset, or moves it to `deleted` if it has clones.
    async fn destroy_or_defer(&self, dataset: &Dataset) -> Result<bool, Error> {
        match self.zfs.try_destroy(&dataset.name).await {
            Ok(()) => Ok(false),
            Err(error) if is_missing(&error) => Ok(false),
            Err(error) if has_clones(error.stderr()) => {
                self.release_reservations(&dataset.name).await?;
                self.zfs.rename("move volume to deleted", &dataset.name, &self.names.new_deleted()).await?;
                Ok(true)
            }
            Err(error) => Err(self.zfs.command_error("destroy", error)),
        }
    }

    /// Removes everything that was only needed by clones which no longer exist: deleted images and volumes, branches
    /// without snapshots, hidden snapshots. Branches without a volume of their epoch are removed too: a copy that
    /// failed has left them, or a volume that was replaced.
    pub(super) async fn collect_garbage(&self) -> Result<(), Error> {
        let _writing = self.origins_lock.write().await;
        loop {
            let mut all = self.zfs.get_all(&self.names.root, &["origin", EPOCH, BASE]).await?;
            // Ignore zvols, which are cloned and destroyed together with their volumes.
            all.retain(|name, _| !names::is_disk(name));
            let garbage = Garbage::find(&all, &self.names.root);
            if garbage.datasets.is_empty() && garbage.snapshots.is_empty() {
                return Ok(());
            }
            for snapshot in &garbage.snapshots {
                self.zfs.destroy("destroy hidden snapshot", snapshot).await?;
            }
            for dataset in &garbage.datasets {
                self.zfs.destroy("destroy deleted dataset", dataset).await?;
            }
        }
    }
}

/// Whether `zfs destroy` refused because of clones; the messages for file systems and for snapshots differ.
pub(super) fn has_clones(stderr: &str) -> bool {
    stderr.contains("dependent clones") || stderr.contains("snapshot is cloned")
}

/// Datasets and snapshots that nothing needs any more.
#[derive(Debug, PartialEq, Eq)]
struct Garbage {
    datasets: Vec<String>,
    snapshots: Vec<String>,
}

impl Garbage {
    fn find(all: &BTreeMap<String, Properties>, root: &str) -> Self {
        let origins: BTreeSet<&str> = all.values().filter_map(|found| found.get("origin")).collect();
        let cloned: BTreeSet<&str> = origins.iter().filter_map(|origin| origin.split('@').next()).collect();
        let with_snapshots: BTreeSet<&str> = all
            .keys()
            .filter(|name| names::parse_user_snapshot(name).is_some())
            .filter_map(|name| name.split('@').next())
            .collect();
        // While a volume is restored or replaced, the next branch counts as the volume too. Branches with another epoch
        // belong to a volume that was replaced or was never completed.
        let epoch = |name: &str| all.get(name).map(|found| found.local(EPOCH));
        let has_volume = |branch: &str, id: VolumeId| {
            [format!("{root}/instances/{id}"), format!("{root}/branches/{id}.next")]
                .iter()
                .any(|name| all.contains_key(name) && epoch(name) == epoch(branch))
        };
        let deleted = format!("{root}/deleted");
        let branches = format!("{root}/branches");
        let aside = parse::children(all, &deleted).map(|(name, _)| format!("{deleted}/{name}"));
        let branches = parse::children(all, &branches)
            // The next branch of a restore in progress must not be swept.
            .filter_map(|(name, _)| Some((format!("{branches}/{name}"), names::parse_branch(name)?)))
            .filter(|(name, (id, number))| {
                number.is_some() && !(has_volume(name, *id) && with_snapshots.contains(name.as_str()))
            })
            .map(|(name, _)| name);
        let datasets: Vec<_> = aside.chain(branches).filter(|name| !cloned.contains(name.as_str())).collect();
        let hidden = |name: &&String| {
            let parent_dataset = name.split('@').next().unwrap_or(name);
            let aside =
                parent_dataset.starts_with(&format!("{deleted}/")) && !name.ends_with(&names::image_snapshot(""));
            let cloned = origins.contains(name.as_str());
            let is_in_garbage = datasets.iter().any(|dataset| dataset == parent_dataset);
            let is_base = name.starts_with(&format!("{root}/instances/")) && all[*name].local(BASE).is_some();
            name.contains('@') && (names::is_hidden(name) || aside) && !cloned && !is_in_garbage && !is_base
        };
        let snapshots = all.keys().filter(hidden).cloned().collect();
        Garbage { datasets, snapshots }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: &str = "00000000-0000-0000-0000-00000000000a";
    const B: &str = "00000000-0000-0000-0000-00000000000b";
    const C: &str = "00000000-0000-0000-0000-00000000000c";

    fn garbage(datasets: &[(&str, &str)]) -> Vec<String> {
        let line = |(name, origin): &(&str, &str)| format!("{name}\torigin\t{origin}\t-\n");
        let text: String = datasets.iter().map(line).collect();
        let text = text.replace("SNAP", &format!("snap-{C}")).replace('A', A).replace('B', B);
        let found = Garbage::find(&parse::properties(&text).unwrap(), "p");
        found.datasets.into_iter().chain(found.snapshots).map(|name| name.replace(A, "A").replace(C, "c")).collect()
    }

    #[test]
    fn datasets_with_clones_stay() {
        let all = [
            ("p/deleted/f", "-"),
            ("p/deleted/f@readonly", "-"),
            ("p/deleted/x", "p/deleted/f@readonly"),
            ("p/deleted/x@SNAP", "-"),
            ("p/deleted/x@kept-1", "-"),
            ("p/instances/B", "p/deleted/x@kept-1"),
        ];
        assert_eq!(garbage(&all), ["p/deleted/x@snap-c"]);
        assert_eq!(garbage(&all[..5]), ["p/deleted/x"], "and its snapshots with it; the image in the next round");
        assert_eq!(garbage(&all[..2]), ["p/deleted/f"]);
    }

    #[test]
    fn branches_go_with_the_epoch_of_their_volume() {
        let line = |(name, epoch): (&str, &str)| format!("{name}\tbasalt:epoch\t{epoch}\tlocal\n");
        let found = |next: &[(&str, &str)]| {
            let old = ("p/instances/A", "1");
            let branches = [("p/branches/A.1", "1"), ("p/branches/A.2", "2")];
            let text: String = [old].iter().chain(&branches).chain(next).copied().map(line).collect();
            let snapshots = ["p/branches/A.1@SNAP", "p/branches/A.2@SNAP"].map(|name| line((name, "-")));
            let text = (text + &snapshots.concat()).replace("SNAP", &format!("snap-{C}")).replace('A', A);
            Garbage::find(&parse::properties(&text).unwrap(), "p").datasets
        };
        assert!(found(&[("p/branches/A.next", "2")]).is_empty(), "it is about to replace the volume");
        assert_eq!(found(&[]), [format!("p/branches/{A}.2")], "it never came");
    }

    #[test]
    fn branches_stay_for_their_snapshots_and_clones() {
        let branch = [("p/instances/A", "p/branches/A.1@SNAP"), ("p/branches/A.1", "-"), ("p/branches/A.1@SNAP", "-")];
        assert!(garbage(&branch).is_empty());
        assert!(garbage(&[("p/instances/A", "-"), branch[1], branch[2]]).is_empty(), "a snapshot is reason enough");
        assert_eq!(garbage(&[("p/instances/A", "-"), branch[1]]), ["p/branches/A.1"]);
        assert_eq!(garbage(&branch[1..]), ["p/branches/A.1"], "its volume never came");
        let restoring = [branch[1], branch[2], ("p/branches/A.next", "p/branches/B.1@SNAP")];
        assert!(garbage(&restoring).is_empty(), "its volume is about to come");
        let hidden = [("p/instances/A", "-"), ("p/instances/A@kept-1", "-"), ("p/instances/A@SNAP", "-")];
        assert_eq!(garbage(&hidden), ["p/instances/A@kept-1"]);
        assert!(garbage(&[hidden[0], hidden[1], ("p/views/v", "p/instances/A@kept-1")]).is_empty());
    }
}
