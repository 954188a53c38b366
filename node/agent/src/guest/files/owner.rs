//! Owner ids of a guest's files, as seen by the guest and by the host.

use std::io;

use rustix::io::Errno;

/// Id that a guest sees for an owner outside its id map.
const NOBODY: u32 = 65_534;

/// A range of ids: `inside..inside + count` in the guest are `outside..outside + count` on the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct IdRange {
    inside: u32,
    outside: u32,
    count: u32,
}

/// Map of a guest's user ids or group ids.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Ids(Vec<IdRange>);

impl Ids {
    /// Returns a map in which guest and host ids are the same.
    pub(super) fn same() -> Self {
        Ids(vec![IdRange { inside: 0, outside: 0, count: u32::MAX }])
    }

    /// Maps the guest's ids from 0 to `count` host ids from `base`.
    pub(super) fn range(base: u32, count: u32) -> Self {
        Ids(vec![IdRange { inside: 0, outside: base, count }])
    }

    /// Reads `/proc/PID/uid_map` or `gid_map`.
    pub(super) fn parse(text: &str) -> io::Result<Self> {
        let bad = || io::Error::new(io::ErrorKind::InvalidData, "cannot parse a kernel ID map");
        let run = |line: &str| {
            let mut numbers = line.split_ascii_whitespace().map(str::parse);
            match (numbers.next(), numbers.next(), numbers.next()) {
                (Some(Ok(inside)), Some(Ok(outside)), Some(Ok(count))) => Ok(IdRange { inside, outside, count }),
                _ => Err(bad()),
            }
        };
        text.lines().map(run).collect::<Result<_, _>>().map(Ids)
    }

    /// Converts a host id to the guest's; `None` if it is not in the map.
    pub(super) fn inside(&self, outside: u32) -> Option<u32> {
        let run = self.0.iter().find(|run| outside >= run.outside && outside - run.outside < run.count)?;
        run.inside.checked_add(outside - run.outside)
    }

    /// Converts a guest id to the host's.
    pub(super) fn outside(&self, inside: u32) -> io::Result<u32> {
        let run = self.0.iter().find(|run| inside >= run.inside && inside - run.inside < run.count);
        let id = run.and_then(|run| run.outside.checked_add(inside - run.inside));
        id.ok_or_else(|| Errno::INVAL.into())
    }

    /// Returns the id that the guest sees as the owner.
    pub(super) fn shown(&self, outside: u32) -> u32 {
        self.inside(outside).unwrap_or(NOBODY)
    }
}

/// Maps of user ids and group ids.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Owners {
    pub(super) uids: Ids,
    pub(super) gids: Ids,
}

impl Owners {
    /// Whether both owners of a file are in the guest's maps: then the guest's root may do anything to the file.
    pub(super) fn know(&self, uid: u32, gid: u32) -> bool {
        self.uids.inside(uid).is_some() && self.gids.inside(gid).is_some()
    }

    /// Returns the host's user and group id of the guest's root.
    pub(super) fn root(&self) -> io::Result<(u32, u32)> {
        Ok((self.uids.outside(0)?, self.gids.outside(0)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_go_both_ways() {
        let ids = Ids::parse("         0    1000000      1000\n      1000 1000 1\n      1001    1001001      64535\n")
            .unwrap();
        for (inside, outside) in [(0, 1_000_000), (999, 1_000_999), (1000, 1000), (1001, 1_001_001)] {
            assert_eq!(ids.outside(inside).unwrap(), outside);
            assert_eq!(ids.inside(outside), Some(inside));
        }
        assert_eq!((ids.inside(0), ids.shown(0), ids.shown(1_001_000)), (None, NOBODY, NOBODY));
        assert!(ids.outside(65_536).is_err());
        assert_eq!(Ids::same().outside(77).unwrap(), 77);
        assert_eq!(Ids::range(1_000_000, 65_536).inside(1_065_536), None);
        assert!(Ids::parse("0 x 1").is_err());
    }
}
