//! The rights that requests require. Each route declares one [`Need`], and each role grants a set of them.

/// A right that a route requires. The order of the variants matters: a role grants all needs up to its highest one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Need {
    /// Public routes, and those that any authenticated identity may use.
    Nothing,
    /// Reading lists, objects, state and events, without secrets.
    View,
    /// Starting and stopping instances.
    StartAndStop,
    /// Access to the consoles of instances.
    Console,
    /// Access to the data of guests: running programs, files, logs and exports.
    GuestData,
    /// Creating and restoring snapshots and backups.
    SnapshotsAndBackups,
    /// Rebuilding instances.
    Rebuild,
    /// All other changes in a project.
    Edit,
    /// Managing restricted projects, and the groups and identities within them.
    ManageTenants,
    /// Reading objects that belong to no project.
    ViewCluster,
    /// Changing objects that belong to no project.
    EditCluster,
}

impl Need {
    /// The needs that a role can grant.
    pub const ALL: [Need; 10] = [
        Need::View,
        Need::StartAndStop,
        Need::Console,
        Need::GuestData,
        Need::SnapshotsAndBackups,
        Need::Rebuild,
        Need::Edit,
        Need::ManageTenants,
        Need::ViewCluster,
        Need::EditCluster,
    ];

    pub fn as_str(self) -> &'static str {
        match self {
            Need::Nothing => "nothing",
            Need::View => "view",
            Need::StartAndStop => "power",
            Need::Console => "console",
            Need::GuestData => "guest",
            Need::SnapshotsAndBackups => "protect",
            Need::Rebuild => "recover",
            Need::Edit => "edit",
            Need::ManageTenants => "tenancy",
            Need::ViewCluster => "inspect",
            Need::EditCluster => "cluster",
        }
    }
}

/// A set of needs, as a bit mask with one bit for each variant of [`Need`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Needs(u16);

impl Needs {
    /// Returns `last` and the needs that are declared before it.
    pub(crate) fn up_to(last: Need) -> Self {
        Need::ALL.into_iter().filter(|need| *need <= last).collect()
    }

    pub fn has(self, need: Need) -> bool {
        need == Need::Nothing || self.0 & 1 << need as u16 != 0
    }

    pub fn iter(self) -> impl Iterator<Item = Need> {
        Need::ALL.into_iter().filter(move |need| self.has(*need))
    }
}

impl FromIterator<Need> for Needs {
    fn from_iter<I: IntoIterator<Item = Need>>(needs: I) -> Self {
        Needs(needs.into_iter().fold(0, |bits, need| bits | 1 << need as u16))
    }
}

impl std::ops::BitOr for Needs {
    type Output = Needs;

    fn bitor(self, other: Needs) -> Needs {
        Needs(self.0 | other.0)
    }
}

impl std::ops::BitAnd for Needs {
    type Output = Needs;

    fn bitand(self, other: Needs) -> Needs {
        Needs(self.0 & other.0)
    }
}
