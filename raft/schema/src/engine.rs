//! Engines that run guests, and their abilities.

use crate::kind::Kind;

/// Software that runs a guest. Virtual machines may have several engines, so this is not the same as [`Kind`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Engine {
    /// System containers by LXC.
    Lxc,
    /// Virtual machines by QEMU.
    Qemu,
    /// MicroVMs by `basalt-vmm`.
    Vmm,
}

impl Engine {
    /// All engines.
    pub const ALL: [Engine; 3] = [Engine::Lxc, Engine::Qemu, Engine::Vmm];

    /// Returns the engine's own name, as the API shows it.
    pub fn as_str(self) -> &'static str {
        match self {
            Engine::Lxc => "lxc",
            Engine::Qemu => "qemu",
            Engine::Vmm => "micro",
        }
    }

    /// Returns those abilities of the engine that not every engine has. Each driver's tests compare them with what the
    /// driver does.
    pub fn abilities(self) -> &'static [Ability] {
        match self {
            Engine::Lxc => &[Ability::Mounts, Ability::Interfaces],
            Engine::Qemu | Engine::Vmm => &[Ability::Drives],
        }
    }

    /// Returns the kind of instance that the engine runs.
    pub fn kind(self) -> Kind {
        match self {
            Engine::Lxc => Kind::Container,
            Engine::Qemu | Engine::Vmm => Kind::VirtualMachine,
        }
    }
}

/// A guest feature that only some engines support.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ability {
    /// Mounting single files of the host, and access to the host's network namespace.
    Mounts,
    /// Attaching block devices and disk images of the host as disks.
    Drives,
    /// Interfaces of the types macvlan, ipvlan, physical and routed.
    Interfaces,
}

impl Ability {
    /// All abilities.
    pub const ALL: [Ability; 3] = [Ability::Mounts, Ability::Drives, Ability::Interfaces];
}
