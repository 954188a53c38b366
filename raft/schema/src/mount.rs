//! Per-mount options of mount(8), which do not affect other mounts of the same file system.

/// A mount option. Options that would lift a restriction of the host are not supported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MountFlag {
    NoAtime,
    NoDev,
    NoDirAtime,
    NoExec,
    NoSuid,
    RelAtime,
    ReadOnly,
    StrictAtime,
}

impl MountFlag {
    /// Whether the option restricts what the guest may do.
    pub fn restricts(self) -> bool {
        matches!(self, MountFlag::NoDev | MountFlag::NoExec | MountFlag::NoSuid | MountFlag::ReadOnly)
    }

    /// All options, in the order of their names.
    pub const ALL: [MountFlag; 8] = [
        MountFlag::NoAtime,
        MountFlag::NoDev,
        MountFlag::NoDirAtime,
        MountFlag::NoExec,
        MountFlag::NoSuid,
        MountFlag::RelAtime,
        MountFlag::ReadOnly,
        MountFlag::StrictAtime,
    ];

    /// Returns the name in mount(8).
    pub fn as_str(self) -> &'static str {
        match self {
            MountFlag::NoAtime => "noatime",
            MountFlag::NoDev => "nodev",
            MountFlag::NoDirAtime => "nodiratime",
            MountFlag::NoExec => "noexec",
            MountFlag::NoSuid => "nosuid",
            MountFlag::RelAtime => "relatime",
            MountFlag::ReadOnly => "ro",
            MountFlag::StrictAtime => "strictatime",
        }
    }
}

/// Parses a list such as `noexec,nosuid`. Returns each option once, sorted.
pub fn parse_flags(text: &str) -> Result<Vec<MountFlag>, String> {
    let parse_flag = |word: &str| {
        let flag = MountFlag::ALL.into_iter().find(|flag| flag.as_str() == word);
        flag.ok_or_else(|| format!("{word:?} is not one of {}", MountFlag::ALL.map(MountFlag::as_str).join(", ")))
    };
    let mut flags = text.split(',').map(|word| parse_flag(word.trim())).collect::<Result<Vec<_>, _>>()?;
    flags.sort_unstable();
    flags.dedup();
    Ok(flags)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_options_of_a_single_mount_are_accepted() {
        let flags = [MountFlag::NoExec, MountFlag::NoSuid];
        assert_eq!(parse_flags("nosuid, noexec,nosuid").unwrap(), flags);
        for bad in ["", "noexec,", "exec", "uid=1000", "noexec nosuid", "bind"] {
            assert!(parse_flags(bad).is_err(), "{bad:?}");
        }
    }
}
