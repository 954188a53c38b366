//! Types of instances.

use serde::{Deserialize, Serialize};

/// Type of guest that the user asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// A system container (LXC).
    Container,
    /// A full virtual machine.
    VirtualMachine,
}

impl Kind {
    /// Returns the name that the API uses.
    pub fn as_str(self) -> &'static str {
        match self {
            Kind::Container => "container",
            Kind::VirtualMachine => "virtual-machine",
        }
    }

    /// Returns the plural name of the type, for messages.
    pub fn plural(self) -> &'static str {
        match self {
            Kind::Container => "containers",
            Kind::VirtualMachine => "virtual machines",
        }
    }
}
