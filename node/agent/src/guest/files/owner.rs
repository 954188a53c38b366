//! Converts the uids and gids of a guest's files between the guest's and the host's values.

use std::io;

use rustix::io::Errno;

/// Id that a guest sees for a file whose uid or gid is outside the guest's id map.
const NOBODY: u32 = 65_534;

/// A range of ids: `count` ids from `guest_start` in the guest are those from `host_start` on the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct IdRange {
    guest_start: u32,
    host_start: u32,
    count: u32,
}

/// Map of a guest's user ids or group ids.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct IdMapping(Vec<IdRange>);

impl IdMapping {
    /// Returns a map in which guest and host ids are the same.
    pub(super) fn identity() -> Self {
        IdMapping(vec![IdRange { guest_start: 0, host_start: 0, count: u32::MAX }])
    }

    /// Maps `count` ids, starting at 0 in the guest and at `base` on the host.
    pub(super) fn from_range(base: u32, count: u32) -> Self {
        IdMapping(vec![IdRange { guest_start: 0, host_start: base, count }])
    }

    /// Reads `/proc/PID/uid_map` or `gid_map`.
    pub(super) fn parse(text: &str) -> io::Result<Self> {
        let parse_error = || io::Error::new(io::ErrorKind::InvalidData, "cannot parse a kernel ID map");
        let parse_range = |line: &str| {
            let mut numbers = line.split_ascii_whitespace().map(str::parse);
            match (numbers.next(), numbers.next(), numbers.next()) {
                (Some(Ok(guest_start)), Some(Ok(host_start)), Some(Ok(count))) => {
                    Ok(IdRange { guest_start, host_start, count })
                }
                _ => Err(parse_error()),
            }
        };
        text.lines().map(parse_range).collect::<Result<_, _>>().map(IdMapping)
    }

    /// Converts a host id to the guest's; `None` if it is not in the map.
    pub(super) fn to_guest(&self, host_id: u32) -> Option<u32> {
        let range =
            self.0.iter().find(|range| host_id >= range.host_start && host_id - range.host_start < range.count)?;
        range.guest_start.checked_add(host_id - range.host_start)
    }

    /// Converts a guest id to the host's.
    pub(super) fn to_host(&self, guest_id: u32) -> io::Result<u32> {
        let range =
            self.0.iter().find(|range| guest_id >= range.guest_start && guest_id - range.guest_start < range.count);
        let id = range.and_then(|range| range.host_start.checked_add(guest_id - range.guest_start));
        id.ok_or_else(|| Errno::INVAL.into())
    }

    /// Converts a host id to the guest's, or to `NOBODY` if it is not in the map.
    pub(super) fn to_guest_or_nobody(&self, host_id: u32) -> u32 {
        self.to_guest(host_id).unwrap_or(NOBODY)
    }
}

/// Maps of user ids and group ids.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct OwnerMappings {
    pub(super) uids: IdMapping,
    pub(super) gids: IdMapping,
}

impl OwnerMappings {
    /// Whether a file's uid and gid are both in the guest's maps: then the guest's root may do anything to the file.
    pub(super) fn are_mapped(&self, uid: u32, gid: u32) -> bool {
        self.uids.to_guest(uid).is_some() && self.gids.to_guest(gid).is_some()
    }

    /// Returns the host's user and group id of the guest's root.
    pub(super) fn host_ids_of_root(&self) -> io::Result<(u32, u32)> {
        Ok((self.uids.to_host(0)?, self.gids.to_host(0)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_converted_in_both_directions() {
        let ids =
            IdMapping::parse("         0    1000000      1000\n      1000 1000 1\n      1001    1001001      64535\n")
                .unwrap();
        for (inside, outside) in [(0, 1_000_000), (999, 1_000_999), (1000, 1000), (1001, 1_001_001)] {
            assert_eq!(ids.to_host(inside).unwrap(), outside);
            assert_eq!(ids.to_guest(outside), Some(inside));
        }
        assert_eq!(
            (ids.to_guest(0), ids.to_guest_or_nobody(0), ids.to_guest_or_nobody(1_001_000)),
            (None, NOBODY, NOBODY)
        );
        assert!(ids.to_host(65_536).is_err());
        assert_eq!(IdMapping::identity().to_host(77).unwrap(), 77);
        assert_eq!(IdMapping::from_range(1_000_000, 65_536).to_guest(1_065_536), None);
        assert!(IdMapping::parse("0 x 1").is_err());
    }
}
