//! Matches the snapshots of a copy with those of its source.

use basalt_model::SnapshotId;
use basalt_model::snapshot::AnySnapshot;
use basalt_scheduler::snapshot_schedule;

/// What a refresh does to give a copy the snapshots of its source.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct SnapshotDifferences {
    /// Snapshots of the source that the refresh copies.
    pub(crate) missing_in_copy: Vec<SnapshotId>,
    /// Snapshots of the copy that the refresh deletes.
    pub(crate) obsolete_in_copy: Vec<SnapshotId>,
}

/// Whether two snapshots hold the same state under the same name. A copied snapshot keeps its creation time to the
/// microsecond, so the same name and time normally identify a copy. The exception is a schedule, which takes unrelated
/// snapshots of two volumes at exactly the same time. The id of a scheduled snapshot is derived from its own volume and
/// its time, and the id of a copy is not. Two snapshots that both have such an id are thus not copies of each other.
fn is_same_snapshot(first: &AnySnapshot, second: &AnySnapshot) -> bool {
    let is_scheduled =
        |snapshot: &AnySnapshot| snapshot.id == snapshot_schedule::snapshot_id(snapshot.volume, snapshot.created_at);
    first.name == second.name && first.created_at == second.created_at && !(is_scheduled(first) && is_scheduled(second))
}

/// Compares the snapshots of a copy with those of its source. With `exclude_older`, a snapshot of the source counts as
/// missing only if it is newer than the newest snapshot that both volumes have.
pub(crate) fn compare_with_source<'a>(
    source_snapshots: impl Iterator<Item = &'a AnySnapshot>,
    copy_snapshots: impl Iterator<Item = &'a AnySnapshot>,
    exclude_older: bool,
) -> SnapshotDifferences {
    let source_snapshots: Vec<&AnySnapshot> = source_snapshots.filter(|snapshot| snapshot.is_ready()).collect();
    let (common_snapshots, obsolete_snapshots): (Vec<&AnySnapshot>, Vec<&AnySnapshot>) =
        copy_snapshots.filter(|copy_snapshot| copy_snapshot.is_ready()).partition(|copy_snapshot| {
            source_snapshots.iter().any(|source_snapshot| is_same_snapshot(source_snapshot, copy_snapshot))
        });
    let newest_common_time =
        if exclude_older { common_snapshots.iter().map(|copy_snapshot| copy_snapshot.created_at).max() } else { None };
    let missing_snapshots = source_snapshots.iter().filter(|source_snapshot| {
        !common_snapshots.iter().any(|copy_snapshot| is_same_snapshot(source_snapshot, copy_snapshot))
            && newest_common_time.is_none_or(|newest_common_time| source_snapshot.created_at > newest_common_time)
    });
    SnapshotDifferences {
        missing_in_copy: missing_snapshots.map(|snapshot| snapshot.id).collect(),
        obsolete_in_copy: obsolete_snapshots.iter().map(|snapshot| snapshot.id).collect(),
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
            source.iter().map(|snapshot| snapshot as &AnySnapshot),
            copy.iter().map(|snapshot| snapshot as &AnySnapshot),
            exclude_older,
        )
    }

    #[test]
    fn a_copy_gets_exactly_the_snapshots_of_its_source() {
        let source = [snapshot(1, "first", 1), snapshot(1, "common", 2), snapshot(1, "retaken", 4)];
        let copy = [snapshot(2, "common", 2), snapshot(2, "retaken", 3), snapshot(2, "own", 5)];
        let obsolete = vec![copy[1].id, copy[2].id];
        let expected = SnapshotDifferences {
            missing_in_copy: vec![source[0].id, source[2].id],
            obsolete_in_copy: obsolete.clone(),
        };
        assert_eq!(compare(&source, &copy, false), expected);
        assert_eq!(
            compare(&source, &copy, true),
            SnapshotDifferences { missing_in_copy: vec![source[2].id], obsolete_in_copy: obsolete }
        );
    }

    #[test]
    fn one_schedule_takes_different_snapshots_of_two_volumes() {
        let scheduled = |volume| {
            let taken = snapshot(volume, "snap0", 60);
            [Snapshot { id: snapshot_schedule::snapshot_id(taken.volume, taken.created_at), ..taken }]
        };
        let source = scheduled(1);
        let own = scheduled(2);
        let expected = SnapshotDifferences { missing_in_copy: vec![source[0].id], obsolete_in_copy: vec![own[0].id] };
        assert_eq!(compare(&source, &own, false), expected);
        assert_eq!(compare(&source, &[snapshot(2, "snap0", 60)], false), SnapshotDifferences::default());
    }
}
