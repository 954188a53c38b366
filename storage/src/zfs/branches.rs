//! Manages the datasets of a volume, and deleted datasets that clones of other volumes still need.
//!
//! A branch is a former dataset of a volume that is kept for its snapshots, after a restore to an older snapshot. The
//! next branch is a dataset that is about to replace the volume's current dataset. A hidden snapshot is one that users
//! no longer see, and that is kept for its clones or as a backup base: the snapshot against which the next incremental
//! backup is computed.
//!
//! `EPOCH`, `GUID` and `BASE` are ZFS user properties. `EPOCH` holds the epoch of a volume or branch, `GUID` identifies
//! the content of a snapshot that was copied from another snapshot, and `BASE` marks a backup base.

use std::collections::{BTreeMap, BTreeSet};

use basalt_model::{SnapshotId, VolumeId};
use tokio::sync::MutexGuard;

use super::names::{self, BASE, Dataset, EPOCH, GUID};
use super::parse::{self, Properties};
use super::run::is_missing;
use super::{ZfsStore, argv};
use crate::{Error, StateGuid};

/// A snapshot that a user has taken.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct UserSnapshot {
    pub(super) id: SnapshotId,
    pub(super) dataset: String,
    /// Creation time, as a transaction number of the pool.
    pub(super) creation_transaction: u64,
    /// Bytes that only this snapshot references.
    pub(super) used_bytes: u64,
    /// Whether this is the newest snapshot of the volume's current dataset.
    pub(super) is_newest: bool,
    /// Whether the snapshot includes a zvol.
    pub(super) has_zvol: bool,
    /// Whether the snapshot is kept as a [backup base](super::bases) when it is removed.
    pub(super) is_backup_base: bool,
    pub(super) guid: StateGuid,
}

impl UserSnapshot {
    pub(super) fn name(&self) -> String {
        names::user_snapshot(&self.dataset, self.id)
    }
}

/// Marks a volume while it is changed in several steps. Unless `finish` is called, the next call for the volume
/// completes or reverts the change. After a crash, that happens when the pool is opened.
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

    /// Like [`begin_change`](Self::begin_change), for a change that replaces the volume's dataset with another one.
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
        // Wait for an exchange of datasets that is still running. This function is also called when a user reads the
        // volume's files, which can happen at any time and must not revert a change in progress.
        let _guard = self.exchange_lock.lock().await;
        if !is_unfinished() {
            return Ok(());
        }
        let has_volume = self.zfs.exists(&self.dataset_names.volume(id).name).await?;
        let has_next_branch = self.zfs.exists(&self.dataset_names.next_branch(id).name).await?;
        match (has_volume, has_next_branch) {
            // The old volume was moved away, and the new one has not taken its place yet.
            (false, true) => self.install_next_branch(id).await?,
            (true, true) => self.remove(&self.dataset_names.next_branch(id)).await?,
            (true | false, false) => {}
        }
        if has_volume || has_next_branch {
            self.unfinished_volumes.lock().remove(&id);
        }
        Ok(())
    }

    /// Turns the next branch into the volume.
    pub(super) async fn install_next_branch(&self, id: VolumeId) -> Result<(), Error> {
        self.move_into_place(&self.dataset_names.next_branch(id), &self.dataset_names.volume(id)).await
    }

    /// Gives an unmounted dataset the name and the mount point of `target`, which must not exist.
    pub(super) async fn move_into_place(&self, dataset: &Dataset, target: &Dataset) -> Result<(), Error> {
        let mount_point = names::path_text(&target.mount_point);
        self.zfs.run("name mount point", argv::set(&dataset.name, ("mountpoint", &mount_point))).await?;
        // zfs-fuse may have mounted the dataset when its mount point was set.
        self.zfs.unmount_keeping_mount_point(&dataset.name).await?;
        self.zfs.rename("put volume into place", &dataset.name, &target.name).await
    }

    /// Completes the restores that an earlier agent process left unfinished. Only call this while no restore is
    /// running.
    pub(super) async fn complete_interrupted_restores(&self) -> Result<(), Error> {
        for (id, number) in self.all_branches().await? {
            match number {
                None => {
                    self.unfinished_volumes.lock().insert(id);
                    self.recover_unfinished_change(id).await?;
                }
                // Free the data that the branch holds beyond its snapshots. A failure only wastes space, so it does not
                // keep the pool from opening.
                Some(number) => {
                    if let Err(error) = self.shrink_branch(id, &self.dataset_names.branch(id, number)).await {
                        tracing::warn!(volume = %id, %error, "cannot remove the volume's old content");
                    }
                }
            }
        }
        Ok(())
    }

    /// The volume id and the number of each branch, newest first. The next branch has no number.
    async fn all_branches(&self) -> Result<Vec<(VolumeId, Option<u64>)>, Error> {
        let directory = self.dataset_names.directory("branches");
        let datasets = self.zfs.get_children(&directory, &["used"]).await?;
        let mut branches: Vec<_> =
            parse::children(&datasets, &directory).filter_map(|(name, _)| names::parse_branch(name)).collect();
        branches.sort_by_key(|(_, number)| std::cmp::Reverse(number.unwrap_or(u64::MAX)));
        Ok(branches)
    }

    /// Branches of a volume, newest first: each may be a clone of an earlier one.
    pub(super) async fn list_branches(&self, id: VolumeId) -> Result<Vec<Dataset>, Error> {
        let volume_branches = self.all_branches().await?.into_iter().filter(|branch| branch.0 == id);
        let to_dataset = |(_, number): (VolumeId, Option<u64>)| match number {
            Some(number) => self.dataset_names.branch(id, number),
            None => self.dataset_names.next_branch(id),
        };
        Ok(volume_branches.map(to_dataset).collect())
    }

    /// A branch number that is higher than all others of the volume.
    pub(super) async fn unused_branch_number(&self, id: VolumeId) -> Result<u64, Error> {
        let volume_branches = self.all_branches().await?.into_iter().filter(|branch| branch.0 == id);
        Ok(volume_branches.filter_map(|(_, number)| number).max().map_or(1, |number| number + 1))
    }

    /// All snapshots that users have taken of a volume, oldest first.
    pub(super) async fn user_snapshots(&self, id: VolumeId) -> Result<Vec<UserSnapshot>, Error> {
        const PROPERTIES: [&str; 5] = ["createtxg", "used", EPOCH, GUID, BASE];
        let volume = self.dataset_names.volume(id).name;
        let mut datasets = self.zfs.get_all(&volume, &PROPERTIES).await?;
        let creation_txg = |properties: &Properties| properties.number("createtxg").unwrap_or(0);
        let newest_txg = datasets
            .iter()
            .filter(|(name, _)| name.contains('@'))
            .map(|(_, properties)| creation_txg(properties))
            .max();
        datasets.extend(self.zfs.get_all(&self.dataset_names.directory("branches"), &PROPERTIES).await?);
        let branch_prefix = format!("{}/{id}.", self.dataset_names.directory("branches"));
        let epoch_of = |dataset: &str| datasets.get(dataset).and_then(|properties| properties.local_value(EPOCH));
        let mut snapshots: Vec<_> = datasets
            .iter()
            .filter_map(|(name, properties)| {
                let dataset = name.split('@').next()?.to_owned();
                let is_on_volume = name.starts_with(&format!("{volume}@"));
                let is_newest = is_on_volume && Some(creation_txg(properties)) == newest_txg;
                // The same snapshot of the volume's zvol, if it has one.
                let disk = datasets.get(&names::zvol_of(name));
                let used_bytes: u64 = [Some(properties), disk]
                    .into_iter()
                    .flatten()
                    .filter_map(|properties| properties.number("used"))
                    .sum();
                // Branches with another epoch belong to a volume that replaces this one, or was replaced by it.
                let belongs_to_volume =
                    is_on_volume || (name.starts_with(&branch_prefix) && epoch_of(&dataset) == epoch_of(&volume));
                let id = names::parse_user_snapshot(name)?;
                if names::is_zvol(name) {
                    return None;
                }
                let guid: StateGuid =
                    properties.local_value(GUID).and_then(|guid| guid.parse().ok()).unwrap_or(id.into());
                belongs_to_volume.then_some(UserSnapshot {
                    id,
                    dataset,
                    creation_transaction: creation_txg(properties),
                    used_bytes,
                    is_newest,
                    has_zvol: disk.is_some(),
                    is_backup_base: is_on_volume && properties.local_value(BASE).is_some(),
                    guid,
                })
            })
            .collect();
        snapshots.sort_by_key(|snapshot| (snapshot.creation_transaction, snapshot.id));
        Ok(snapshots)
    }

    pub(super) async fn find_snapshot(&self, id: VolumeId, snapshot: SnapshotId) -> Result<UserSnapshot, Error> {
        let user_snapshot = self.user_snapshots(id).await?.into_iter().find(|candidate| candidate.id == snapshot);
        user_snapshot.ok_or_else(|| {
            Error::not_found(format!("snapshot {snapshot} of volume {id} in {}", self.zfs.error_context))
        })
    }

    /// Removes the volume's dataset and its branches. Datasets that clones of other volumes need are moved to
    /// `deleted`, for a later garbage collection. Returns whether any dataset was moved.
    pub(super) async fn remove_datasets(&self, id: VolumeId) -> Result<bool, Error> {
        let volume = self.dataset_names.volume(id);
        let mut has_deferred = false;
        self.zfs.unmount(&volume).await?;
        let branches = self.list_branches(id).await?;
        let (next_branches, old_branches): (Vec<_>, Vec<_>) =
            branches.into_iter().partition(|branch| *branch == self.dataset_names.next_branch(id));
        for dataset in &next_branches {
            self.zfs.unmount(dataset).await?;
        }
        for dataset in next_branches.iter().chain([&volume]).chain(&old_branches) {
            has_deferred |= self.destroy_or_defer(dataset).await?;
        }
        Ok(has_deferred)
    }

    /// Destroys one dataset, or moves it to `deleted` if it has clones. Returns whether it was moved.
    async fn destroy_or_defer(&self, dataset: &Dataset) -> Result<bool, Error> {
        match self.zfs.try_destroy(&dataset.name).await {
            Ok(()) => Ok(false),
            Err(error) if is_missing(&error) => Ok(false),
            Err(error) if has_clones(error.stderr()) => {
                self.release_reservations(&dataset.name).await?;
                self.zfs
                    .rename("move volume to deleted", &dataset.name, &self.dataset_names.new_name_for_deleted_dataset())
                    .await?;
                Ok(true)
            }
            Err(error) => Err(self.zfs.command_error("destroy", error)),
        }
    }

    /// Removes everything that was kept only for clones that have since been destroyed: deleted images and volumes,
    /// branches without snapshots, and hidden snapshots. Also removes branches for which no volume with the same epoch
    /// exists. Those are left by a failed copy or by a replaced volume.
    pub(super) async fn collect_garbage(&self) -> Result<(), Error> {
        let _guard = self.origins_lock.write().await;
        loop {
            let mut datasets = self.zfs.get_all(&self.dataset_names.root_dataset, &["origin", EPOCH, BASE]).await?;
            // Ignore zvols, which are cloned and destroyed together with their volumes.
            datasets.retain(|name, _| !names::is_zvol(name));
            let garbage = Garbage::find(&datasets, &self.dataset_names.root_dataset);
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
    fn find(all_datasets: &BTreeMap<String, Properties>, root: &str) -> Self {
        let origins: BTreeSet<&str> = all_datasets.values().filter_map(|properties| properties.get("origin")).collect();
        let cloned_datasets: BTreeSet<&str> = origins.iter().filter_map(|origin| origin.split('@').next()).collect();
        let datasets_with_snapshots: BTreeSet<&str> = all_datasets
            .keys()
            .filter(|name| names::parse_user_snapshot(name).is_some())
            .filter_map(|name| name.split('@').next())
            .collect();
        // While a volume is restored or replaced, the next branch counts as the volume too. Branches with another epoch
        // belong to a volume that was replaced or was never completed.
        let epoch_of = |name: &str| all_datasets.get(name).map(|properties| properties.local_value(EPOCH));
        let has_volume = |branch: &str, id: VolumeId| {
            [format!("{root}/instances/{id}"), format!("{root}/branches/{id}.next")]
                .iter()
                .any(|name| all_datasets.contains_key(name) && epoch_of(name) == epoch_of(branch))
        };
        let deleted_directory = format!("{root}/deleted");
        let branches_directory = format!("{root}/branches");
        let deleted_datasets =
            parse::children(all_datasets, &deleted_directory).map(|(name, _)| format!("{deleted_directory}/{name}"));
        let branches = parse::children(all_datasets, &branches_directory)
            // The next branch of a restore in progress must not be removed.
            .filter_map(|(name, _)| Some((format!("{branches_directory}/{name}"), names::parse_branch(name)?)))
            .filter(|(name, (id, number))| {
                number.is_some() && !(has_volume(name, *id) && datasets_with_snapshots.contains(name.as_str()))
            })
            .map(|(name, _)| name);
        let datasets: Vec<_> =
            deleted_datasets.chain(branches).filter(|name| !cloned_datasets.contains(name.as_str())).collect();
        let is_unused_snapshot = |name: &&String| {
            let parent_dataset = name.split('@').next().unwrap_or(name);
            let is_of_deleted_dataset = parent_dataset.starts_with(&format!("{deleted_directory}/"))
                && !name.ends_with(&names::image_snapshot(""));
            let is_cloned = origins.contains(name.as_str());
            let is_in_garbage = datasets.iter().any(|dataset| dataset == parent_dataset);
            let is_base =
                name.starts_with(&format!("{root}/instances/")) && all_datasets[*name].local_value(BASE).is_some();
            name.contains('@')
                && (names::is_hidden(name) || is_of_deleted_dataset)
                && !is_cloned
                && !is_in_garbage
                && !is_base
        };
        let snapshots = all_datasets.keys().filter(is_unused_snapshot).cloned().collect();
        Garbage { datasets, snapshots }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: &str = "00000000-0000-0000-0000-00000000000a";
    const B: &str = "00000000-0000-0000-0000-00000000000b";
    const C: &str = "00000000-0000-0000-0000-00000000000c";

    /// Returns the garbage among datasets and snapshots in the pool `p`, each given by its name and its origin.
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
