//! Parses the key `raw.idmap`, which maps user and group IDs of the host into a container, and the lists of host IDs
//! that a project allows its instances to map.

use std::ops::RangeInclusive;

/// Maximum number of lines in `raw.idmap`. The kernel accepts at most one memory page of text as a container's ID map.
const MAX_LINES: usize = 50;

/// Whether an ID is a user ID or a group ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IdKind {
    User,
    Group,
}

/// A range of host user or group IDs that is mapped into a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HostIds {
    pub kind: IdKind,
    /// First ID on the host.
    pub first_host_id: u32,
    /// First ID in the container.
    pub first_guest_id: u32,
    pub count: u32,
}

impl HostIds {
    /// Whether the ranges of two lines overlap, on the host or in the container. Mappings must be one-to-one.
    fn conflicts(&self, other: &HostIds) -> bool {
        let overlaps = |own_start: u32, other_start: u32| {
            own_start < other_start + other.count && other_start < own_start + self.count
        };
        self.kind == other.kind
            && (overlaps(self.first_host_id, other.first_host_id)
                || overlaps(self.first_guest_id, other.first_guest_id))
    }
}

/// Parses `raw.idmap`: lines such as `both 1000 1000`, `uid 50-60 500-510` or `gid 50 500`, the host's IDs first.
pub fn parse_host_ids(text: &str) -> Result<Vec<HostIds>, String> {
    let lines: Vec<(&str, usize)> = text.lines().map(str::trim).zip(1..).filter(|(line, _)| !line.is_empty()).collect();
    if lines.len() > MAX_LINES {
        return Err(format!("has {} lines: the kernel accepts no more than {MAX_LINES}", lines.len()));
    }
    let mut mappings = Vec::<HostIds>::new();
    for (line, number) in lines {
        for ids in parse_line(line).map_err(|why| format!("line {number}: {why}"))? {
            if mappings.iter().any(|other| other.conflicts(&ids)) {
                return Err(format!("line {number}: an earlier line has some of these IDs"));
            }
            mappings.push(ids);
        }
    }
    Ok(mappings)
}

fn parse_line(line: &str) -> Result<Vec<HostIds>, String> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let (kinds, host, guest) = match words[..] {
        ["both", host, guest] => (&[IdKind::User, IdKind::Group][..], host, guest),
        ["uid", host, guest] => (&[IdKind::User][..], host, guest),
        ["gid", host, guest] => (&[IdKind::Group][..], host, guest),
        _ => return Err(format!("{line:?} is not of the form `both 1000 1000`, `uid 50-60 500-510` or `gid 50 500`")),
    };
    let host = parse_range(host)?;
    let guest = parse_range(guest)?;
    let count = host.end() - host.start() + 1;
    if guest.end() - guest.start() + 1 != count {
        return Err(format!("{line:?}: the two ranges differ in length"));
    }
    Ok(kinds
        .iter()
        .map(|kind| HostIds { kind: *kind, first_host_id: *host.start(), first_guest_id: *guest.start(), count })
        .collect())
}

/// Parses a list of IDs and ranges: `1000,2000-2010`.
pub fn parse_id_ranges(text: &str) -> Result<Vec<RangeInclusive<u32>>, String> {
    text.split(',').map(str::trim).map(parse_range).collect()
}

/// Parses `1000` or `1000-1010`. `u32::MAX` is refused because it means "no user".
fn parse_range(text: &str) -> Result<RangeInclusive<u32>, String> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.parse::<u32>(), last.parse::<u32>()) {
        (Ok(first), Ok(last)) if first <= last && last < u32::MAX => Ok(first..=last),
        _ => Err(format!("{text:?} is not a number or a range such as 1000-1010")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_map_users_and_groups() {
        let ids = |kind, host, guest, count| HostIds { kind, first_host_id: host, first_guest_id: guest, count };
        let found = parse_host_ids("both 1000 1000\n\nuid 50-60 500-510\r\n  gid 7  0\n").unwrap();
        let wanted = [
            ids(IdKind::User, 1000, 1000, 1),
            ids(IdKind::Group, 1000, 1000, 1),
            ids(IdKind::User, 50, 500, 11),
            ids(IdKind::Group, 7, 0, 1),
        ];
        assert_eq!(found, wanted);
    }

    #[test]
    fn what_the_kernel_would_refuse_is_refused_by_line() {
        for (bad, why) in [
            ("both 1000", "line 1: "),
            ("user 1 1", "line 1: "),
            ("uid 1 1\nuid 50-60 500-511", "line 2: "),
            ("uid 1000 5\nuid 1000 6", "line 2: an earlier line"),
            ("uid 5-9 1000-1004\nboth 20 1004", "line 2: an earlier line"),
            ("uid 9-5 1-5", "line 1: "),
            ("gid 4294967295 1", "line 1: "),
        ] {
            let error = parse_host_ids(bad).unwrap_err();
            assert!(error.starts_with(why), "{bad:?}: {error}");
        }
        assert!(parse_host_ids("uid 1000 5\ngid 1000 5").is_ok(), "users and groups are counted apart");
        let many: String = (0..51).map(|n| format!("uid {n} {n}\n")).collect();
        assert!(parse_host_ids(&many).unwrap_err().contains("51 lines"));
    }

    #[test]
    fn ranges_are_listed_with_commas() {
        assert_eq!(parse_id_ranges("1000, 2000-2010"), Ok(vec![1000..=1000, 2000..=2010]));
        for bad in ["", "1000,", "a", "2-1"] {
            assert!(parse_id_ranges(bad).is_err(), "{bad:?}");
        }
    }
}
