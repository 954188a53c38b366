//! Matches the snapshots of a copy with those of its source.

use basalt_model::SnapshotId;
use basalt_model::snapshot::AnySnapshot;
use basalt_scheduler::snapshot_schedule;

/// What a refresh does to give a copy the snapshots of its source.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct SnapshotDifferences {
    /// Snapshots of the source that the refresh copies.
    pub(crate) missing: Vec<SnapshotId>,
    /// Snapshots of the copy that the refresh deletes.
    pub(crate) obsolete: Vec<SnapshotId>,
}

/// Whether two snapshots hold the same state under the same name. Copies keep the time of a snapshot, to the microsecond.
/// Only schedules take snapshots of two volumes at the same time, and the ids of these show which volume they were taken of.
fn is_same_snapshot(one: &AnySnapshot, other: &AnySnapshot) -> bool {
    let is_scheduled = |found: &AnySnapshot| found.id == snapshot_schedule::snapshot_id(found.volume, found.created_at);
    one.name == other.name && one.created_at == other.created_at && !(is_scheduled(one) && is_scheduled(other))
}

/// Compares the snapshots of two volumes. With `exclude_older`, those older than the newest common one are not missing.
pub(crate) fn compare_with_source<'a>(
    source: impl Iterator<Item = &'a AnySnapshot>,
    copy: impl Iterator<Item = &'a AnySnapshot>,
    exclude_older: bool,
) -> SnapshotDifferences {
    let source: Vec<&AnySnapshot> = source.filter(|snapshot| snapshot.is_ready()).collect();
    let (common, obsolete): (Vec<&AnySnapshot>, Vec<&AnySnapshot>) = copy
        .filter(|in_copy| in_copy.is_ready())
        .partition(|in_copy| source.iter().any(|in_source| is_same_snapshot(in_source, in_copy)));
    let newest = if exclude_older { common.iter().map(|in_copy| in_copy.created_at).max() } else { None };
    let missing = source.iter().filter(|in_source| {
        !common.iter().any(|in_copy| is_same_snapshot(in_source, in_copy))
            && newest.is_none_or(|newest| in_source.created_at > newest)
    });
    SnapshotDifferences {
        missing: missing.map(|snapshot| snapshot.id).collect(),
        obsolete: obsolete.iter().map(|snapshot| snapshot.id).collect(),
    }
}

#[cfg(test)]
mod tests {
    use basalt_model::snapshot::{Snapshot, Stage, VolumeSpec};
    use basalt_model::{SnapshotName, Timestamp, VolumeId};
    use uuid::Uuid;

    use super::*;

    fn snapshot(volume: u128, name: &str, at: u64) -> Snapshot<VolumeSpec> {
        Snapshot {
            id: SnapshotId(Uuid::now_v7()),
            volume: VolumeId(Uuid::from_u128(volume)),
            name: SnapshotName::new(name).unwrap(),
            spec: VolumeSpec::default(),
            created_at: Timestamp(at),
            expires_at: Timestamp::NEVER,
            stage: Stage::Ready,
            size: 0,
        }
    }

    fn compare(
        source: &[Snapshot<VolumeSpec>],
        copy: &[Snapshot<VolumeSpec>],
        exclude_older: bool,
    ) -> SnapshotDifferences {
        compare_with_source(
            source.iter().map(|one| one as &AnySnapshot),
            copy.iter().map(|one| one as &AnySnapshot),
            exclude_older,
        )
    }

    #[test]
    fn a_copy_gets_exactly_the_snapshots_of_its_source() {
        let source = [snapshot(1, "first", 1), snapshot(1, "common", 2), snapshot(1, "retaken", 4)];
        let copy = [snapshot(2, "common", 2), snapshot(2, "retaken", 3), snapshot(2, "own", 5)];
        let obsolete = vec![copy[1].id, copy[2].id];
        let expected = SnapshotDifferences { missing: vec![source[0].id, source[2].id], obsolete: obsolete.clone() };
        assert_eq!(compare(&source, &copy, false), expected);
        assert_eq!(compare(&source, &copy, true), SnapshotDifferences { missing: vec![source[2].id], obsolete });
    }

    #[test]
    fn one_schedule_takes_different_snapshots_of_two_volumes() {
        let scheduled = |volume| {
            let taken = snapshot(volume, "snap0", 60);
            [Snapshot { id: snapshot_schedule::snapshot_id(taken.volume, taken.created_at), ..taken }]
        };
        let source = scheduled(1);
        let own = scheduled(2);
        let expected = SnapshotDifferences { missing: vec![source[0].id], obsolete: vec![own[0].id] };
        assert_eq!(compare(&source, &own, false), expected);
        assert_eq!(compare(&source, &[snapshot(2, "snap0", 60)], false), SnapshotDifferences::default());
    }
}
