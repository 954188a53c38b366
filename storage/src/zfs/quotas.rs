//! Size limits and space reservations of ZFS volumes.
//!
//! ```text
//!   the size applies to          limited by           space reserved by
//!   files                        refquota             refreservation
//!   files and their snapshots    quota                reservation
//!   a disk                       the disk's length    refreservation (of the zvol, if the disk is a zvol)
//! ```
//! A volume's `Accounting` says whether its snapshots count towards its size, and whether its space is reserved. The
//! limit is set when the volume is created. The space is reserved once the volume has its content. If the volume
//! replaces another volume or older content, the old reservation is released first, so that the pool does not need
//! space for both.

use std::collections::BTreeMap;

use super::names::{self, Dataset};
use super::parse::Properties;
use super::{ZfsStore, argv};
use crate::{Accounting, Attached, Error, NewVolume};

/// Properties that limit a dataset: with its snapshots, and without them.
pub(super) const LIMIT_PROPERTIES: [&str; 2] = ["quota", "refquota"];
/// Properties that reserve space for a dataset, in the same order as [`LIMIT_PROPERTIES`].
pub(super) const RESERVATION_PROPERTIES: [&str; 2] = ["reservation", "refreservation"];
/// The part of `used` that is reserved but not written.
pub(super) const UNWRITTEN_PROPERTY: &str = "usedbyrefreservation";

/// The values of `LIMIT_PROPERTIES` and `RESERVATION_PROPERTIES` in bytes, in the same order. 0 means not set.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Quotas {
    limits: [u64; 2],
    reserved: [u64; 2],
}

/// The name of a property, and its new value in bytes.
type Change = (&'static str, u64);

impl Quotas {
    pub(super) fn read(properties: &Properties) -> Self {
        let read_values = |names: [&str; 2]| names.map(|name| properties.number(name).unwrap_or(0));
        Quotas { limits: read_values(LIMIT_PROPERTIES), reserved: read_values(RESERVATION_PROPERTIES) }
    }

    /// Returns the quotas of a file system volume.
    pub(super) fn of_files(size: Option<u64>, accounting: Accounting) -> Self {
        let size = size.unwrap_or(0);
        let limits = if accounting.counts_snapshots { [size, 0] } else { [0, size] };
        Quotas { limits, reserved: if accounting.reserves_space { limits } else { [0; 2] } }
    }

    /// Returns the quotas of a volume whose disk is a file.
    pub(super) fn of_disk(size: u64, accounting: Accounting) -> Self {
        Quotas { limits: [0; 2], reserved: [0, if accounting.reserves_space { size } else { 0 }] }
    }

    /// Returns the size limit, whichever property sets it.
    pub(super) fn size(self) -> Option<u64> {
        self.limits.into_iter().find(|bytes| *bytes > 0)
    }

    /// The limits, as names and values of the properties for a new dataset.
    pub(super) fn limit_properties(self) -> Vec<(&'static str, String)> {
        let nonzero_limits = LIMIT_PROPERTIES.into_iter().zip(self.limits).filter(|(_, bytes)| *bytes > 0);
        nonzero_limits.map(|(name, bytes)| (name, bytes.to_string())).collect()
    }

    /// Returns the changes that lead to `to`, in three steps: shrink reservations, change limits, grow reservations.
    /// ZFS refuses a reservation above a limit. A limit is removed only after its replacement is set.
    fn changes(self, to: Self) -> [Vec<Change>; 3] {
        let differences = |names: [&'static str; 2], from: [u64; 2], to: [u64; 2]| {
            names.into_iter().zip(from).zip(to).filter(|((_, from), to)| from != to)
        };
        let (lowered_reservations, raised_reservations): (Vec<_>, Vec<_>) =
            differences(RESERVATION_PROPERTIES, self.reserved, to.reserved).partition(|((_, from), to)| to < from);
        let mut limits: Vec<_> = differences(LIMIT_PROPERTIES, self.limits, to.limits).collect();
        // Sort the removals of limits last.
        limits.sort_by_key(|(_, to)| *to == 0);
        [lowered_reservations, limits, raised_reservations]
            .map(|step| step.into_iter().map(|((name, _), to)| (name, to)).collect())
    }
}

impl ZfsStore {
    /// Reserves space for a mounted new volume, if its accounting settings ask for that.
    pub(super) async fn reserve_space(&self, volume: &NewVolume, dataset: &Dataset) -> Result<(), Error> {
        if volume.size_accounting.reserves_space {
            self.apply_quotas(dataset, Quotas::default(), volume.size, volume.size_accounting).await
        } else {
            Ok(())
        }
    }

    /// Applies the quotas for `size` to a mounted volume whose current quotas are `current_quotas`.
    pub(super) async fn apply_quotas(
        &self,
        dataset: &Dataset,
        current_quotas: Quotas,
        size: Option<u64>,
        accounting: Accounting,
    ) -> Result<(), Error> {
        let new_quotas = match self.attach(dataset).await? {
            Attached::Directory(_) => Quotas::of_files(size, accounting),
            // A disk inside the mounted dataset is a file. Any other disk is a zvol.
            Attached::Device { disk, size, .. } if disk.starts_with(&dataset.mount_point) => {
                Quotas::of_disk(size, accounting)
            }
            Attached::Device { .. } => return self.reserve_zvol(dataset, accounting.reserves_space).await,
        };
        self.set_quotas(&dataset.name, current_quotas, new_quotas).await
    }

    /// Changes the quotas of a dataset.
    pub(super) async fn set_quotas(&self, dataset: &str, from: Quotas, to: Quotas) -> Result<(), Error> {
        let [lowered_reservations, limits, raised_reservations] = from.changes(to);
        self.change_quotas(dataset, lowered_reservations).await?;
        let limit_result = self.change_quotas(dataset, limits).await;
        // Reserve even if the limit was refused: the volume keeps its old limit, and must not lose its reservation.
        let reserve_result = self.change_quotas(dataset, raised_reservations).await;
        limit_result.and(reserve_result)
    }

    async fn change_quotas(&self, dataset: &str, changes: Vec<Change>) -> Result<(), Error> {
        for (name, bytes) in changes {
            let value = if bytes == 0 { "none".to_owned() } else { bytes.to_string() };
            let step = if RESERVATION_PROPERTIES.contains(&name) { "reserve space" } else { "resize volume" };
            match self.zfs.try_run(argv::set(dataset, (name, &value))).await {
                Err(error) if error.stderr().contains("less than current used") => {
                    let counted_data = if name == LIMIT_PROPERTIES[0] {
                        "the content and its snapshots take"
                    } else {
                        "the content takes"
                    };
                    return Err(Error::invalid("size", format!("must be at least what {counted_data}")));
                }
                result => result.map_err(|error| self.zfs.command_error(step, error))?,
            }
        }
        Ok(())
    }

    /// Reserves the full size of a zvol, or removes its reservation.
    async fn reserve_zvol(&self, dataset: &Dataset, should_reserve: bool) -> Result<(), Error> {
        let disk = names::zvol_of(&dataset.name);
        let properties = self.zfs.get(&disk, &RESERVATION_PROPERTIES).await?;
        if properties.is_some_and(|properties| Quotas::read(&properties) != Quotas::default()) == should_reserve {
            return Ok(());
        }
        let value = if should_reserve { "auto" } else { "none" };
        self.zfs.run("reserve space", argv::set(&disk, ("refreservation", value))).await
    }

    /// Bytes that are reserved for the zvol of a volume, if it has one, and not written yet.
    pub(super) async fn unwritten_zvol_bytes(&self, dataset: &Dataset) -> Result<u64, Error> {
        if !self.has_zvol(dataset).await? {
            return Ok(0);
        }
        let properties = self.zfs.get(&names::zvol_of(&dataset.name), &[UNWRITTEN_PROPERTY]).await?;
        Ok(properties.and_then(|properties| properties.number(UNWRITTEN_PROPERTY)).unwrap_or(0))
    }

    /// Releases the reservations of a dataset that has been replaced or deleted.
    pub(super) async fn release_reservations(&self, dataset: &str) -> Result<(), Error> {
        let datasets = self.zfs.get_all(dataset, &RESERVATION_PROPERTIES).await?;
        self.transfer_reservations(&datasets, None).await
    }

    /// Releases the reservations of `datasets`, and transfers them to `successor` if there is one.
    pub(super) async fn transfer_reservations(
        &self,
        datasets: &BTreeMap<String, Properties>,
        successor: Option<&Dataset>,
    ) -> Result<(), Error> {
        for (old_name, properties) in datasets {
            for (name, bytes) in RESERVATION_PROPERTIES.into_iter().zip(Quotas::read(properties).reserved) {
                if bytes == 0 {
                    continue;
                }
                self.zfs.run("release space", argv::set(old_name, (name, "none"))).await?;
                let Some(successor) = successor else { continue };
                let (new_name, value) = if names::is_zvol(old_name) {
                    (names::zvol_of(&successor.name), "auto".to_owned())
                } else {
                    (successor.name.clone(), bytes.to_string())
                };
                self.zfs.run("reserve space", argv::set(&new_name, (name, &value))).await?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use basalt_runtime::{Answer, ScriptedRunner};

    use super::*;
    use crate::ErrorKind;
    use crate::zfs::Flavour;
    use crate::zfs::names::Names;
    use crate::zfs::run::Zfs;

    // Accounting with reserved space, for a size that includes snapshots and for a size that covers only the files.
    const SNAPSHOTS: Accounting = Accounting { counts_snapshots: true, reserves_space: true };
    const FILES: Accounting = Accounting { counts_snapshots: false, reserves_space: true };

    #[test]
    fn each_step_is_one_that_zfs_accepts() {
        let accounting =
            [SNAPSHOTS, FILES].into_iter().flat_map(|all| [all, Accounting { reserves_space: false, ..all }]);
        let all: Vec<Quotas> = accounting
            .flat_map(|accounting| [None, Some(1), Some(2)].map(|size| Quotas::of_files(size, accounting)))
            .collect();
        for (from, to) in all.iter().flat_map(|from| all.iter().map(move |to| (*from, *to))) {
            let mut now = from;
            for (name, bytes) in from.changes(to).concat() {
                let index_in = |names: [&str; 2]| names.iter().position(|other| *other == name);
                match (index_in(LIMIT_PROPERTIES), index_in(RESERVATION_PROPERTIES)) {
                    (Some(at), _) => now.limits[at] = bytes,
                    (None, at) => now.reserved[at.unwrap()] = bytes,
                }
                let fits = |at: usize| now.limits[at] == 0 || now.reserved[at] <= now.limits[at];
                assert!(fits(0) && fits(1), "{from:?} {to:?}: {now:?}");
                let is_limited = |quotas: Quotas| quotas.limits != [0; 2];
                assert!(is_limited(now) || !is_limited(from) || !is_limited(to), "{from:?} {to:?}: {now:?}");
            }
            assert_eq!(now, to);
        }
    }

    /// Returns a store whose `zfs set` fails with the message `why` for the assignment `refused`, and succeeds for all
    /// others.
    fn store(refused: &str, why: &str) -> (ZfsStore, Arc<ScriptedRunner>) {
        let runner = Arc::new(ScriptedRunner::new());
        runner.on_prefix(&["zfs", "set", refused], Answer::fail(1, why));
        runner.on_prefix(&["zfs", "set"], Answer::ok(""));
        let names = Names { root_dataset: "p".into(), mount_directory: "/nonexistent".into() };
        let zfs = Zfs {
            flavour: Flavour::Kernel,
            runner: runner.clone(),
            dataset_names: names,
            error_context: "pool p".into(),
        };
        (ZfsStore::new(zfs, None), runner)
    }

    #[tokio::test]
    async fn a_refused_limit_leaves_the_old_one_and_what_is_reserved() {
        let (store, runner) = store("quota=7", "size is less than current used or reserved space");
        let from = Quotas::of_files(Some(7), FILES);
        let to = Quotas::of_files(Some(7), SNAPSHOTS);
        let refused = store.set_quotas("v", from, to).await.unwrap_err();
        assert_eq!(refused.to_string(), "size: must be at least what the content and its snapshots take");
        let set: Vec<String> = runner.argvs().into_iter().map(|argv| argv[2].clone()).collect();
        assert_eq!(set, ["refreservation=none", "quota=7", "reservation=7"]);
    }

    #[tokio::test]
    async fn a_pool_without_space_is_full() {
        let (store, _) = store("refreservation=7", "size is greater than available space");
        let full = store.set_quotas("v", Quotas::default(), Quotas::of_disk(7, FILES)).await.unwrap_err();
        assert_eq!(
            (full.kind(), full.to_string().as_str()),
            (ErrorKind::NoSpace, "pool p: no space left (reserve space)")
        );
    }
}
