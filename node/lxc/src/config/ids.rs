//! Lines of LXC's config for the users and groups of a container.

use basalt_driver::IdMap;
use basalt_model::id_map::{HostIds, IdKind};

/// The values of `lxc.idmap`: the container's own range, except where `raw.idmap` maps host ids into it. Sorted by
/// guest id, so that the first line shows where the container's root is mapped.
pub(super) fn id_map_values(container_range: IdMap, host_ids: &[HostIds]) -> Vec<String> {
    let values_for_kind = |(kind, letter): (IdKind, char)| {
        let host_ids = host_ids.iter().filter(|ids| ids.kind == kind).copied().collect();
        let ranges = split_around_host_ids(container_range, host_ids).into_iter();
        ranges.map(move |range| format!("{letter} {} {} {}", range.guest_start, range.host_start, range.count))
    };
    [(IdKind::User, 'u'), (IdKind::Group, 'g')].into_iter().flat_map(values_for_kind).collect()
}

/// A run of `count` consecutive ids, with its first id in the guest and on the host.
struct Range {
    guest_start: u32,
    host_start: u32,
    count: u32,
}

/// Returns the ranges of `host_ids`, which are the entries of `raw.idmap`, and the parts of the container's own range
/// that remain between them.
fn split_around_host_ids(container_range: IdMap, mut host_ids: Vec<HostIds>) -> Vec<Range> {
    host_ids.sort_by_key(|ids| ids.first_guest_id);
    let mut ranges = Vec::new();
    let mut next_guest_id = 0;
    for ids in host_ids {
        let end = ids.first_guest_id.min(container_range.size);
        if next_guest_id < end {
            ranges.push(Range {
                guest_start: next_guest_id,
                host_start: container_range.base + next_guest_id,
                count: end - next_guest_id,
            });
        }
        ranges.push(Range { guest_start: ids.first_guest_id, host_start: ids.first_host_id, count: ids.count });
        next_guest_id = ids.first_guest_id + ids.count;
    }
    if next_guest_id < container_range.size {
        ranges.push(Range {
            guest_start: next_guest_id,
            host_start: container_range.base + next_guest_id,
            count: container_range.size - next_guest_id,
        });
    }
    ranges
}

#[cfg(test)]
mod tests {
    use basalt_model::id_map::parse_host_ids;

    use super::*;

    #[test]
    fn raw_idmap_entries_split_the_container_range() {
        let map = |text: &str| id_map_values(IdMap { base: 1_000_000, size: 65_536 }, &parse_host_ids(text).unwrap());
        assert_eq!(map(""), ["u 0 1000000 65536", "g 0 1000000 65536"]);
        let lines = [
            "u 0 1000000 1000",
            "u 1000 1000 1",
            "u 1001 1001001 64535",
            "g 0 50 2",
            "g 2 1000002 998",
            "g 1000 1000 1",
            "g 1001 1001001 64535",
        ];
        assert_eq!(map("both 1000 1000\ngid 50-51 0-1"), lines);
        let beyond = ["u 0 1000000 65535", "u 65535 7 3", "u 70000 20 1", "g 0 1000000 65536"];
        assert_eq!(map("uid 20 70000\nuid 7-9 65535-65537"), beyond);
    }
}
