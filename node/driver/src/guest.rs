//! The values that the agent exchanges with instance drivers: the desired configuration of a guest, and its observed
//! status and resource usage.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use basalt_model::cpu::Baseline;
use basalt_model::device::{self, DiskIo, DiskLimits, FileKind, Ipvlan, MountOptions, NicBus, Passthrough, Vlans};
use basalt_model::hardware::NumaNodes;
use basalt_model::id_map::HostIds;
use basalt_model::instance::Engine;
use basalt_model::reason::Problem;
use basalt_model::{Epoch, Generation, InstanceId, Mac, Timestamp};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::Error;

/// A contiguous mapping of guest ids 0..`size` to host ids from `base`, for both uids and gids.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IdMap {
    pub base: u32,
    pub size: u32,
}

/// The guest's root file system, as provided by storage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RootFs {
    /// The directory that becomes `/`.
    pub path: PathBuf,
    /// `None`: ids on disk are the guest's own (0 is root), and the mount must map them. `Some`: the files were shifted
    /// to this mapping on disk, because the file system does not support id-mapped mounts.
    pub on_disk_id_map: Option<IdMap>,
}

/// How an interface is attached to its network. The interface has an end on the host (a veth peer or a tap), unless the
/// variant says otherwise.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Attachment {
    /// The engine adds it to this Linux bridge.
    Bridge(String),
    /// Like `Bridge`, with the port's own VLANs. Containers only.
    BridgeWithVlans(String, Vlans),
    /// Open vSwitch's kernel datapath attaches the interface by name, each time it appears.
    KernelSwitch,
    /// A userspace switch.
    UserspaceSwitch(SwitchPort),
    /// Not attached: the host end is left to the host's administrator.
    Unattached,
    /// No host end: an ipvlan interface with these IP addresses, which shares a host interface and its MAC address.
    /// Containers only.
    Ipvlan(Ipvlan, Vec<IpAddr>),
    /// No host end: a macvlan interface on this host interface. Containers only.
    Macvlan(String),
    /// This interface of the host moves into the guest, and comes back when the guest ends. Containers only.
    Physical(String),
    /// The host routes to the interface, without a bridge. Containers only.
    Routed(Routed),
}

/// An interface that the host routes to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Routed {
    /// Host interface on which the host answers ARP and NDP requests for the addresses.
    pub parent: Option<String>,
    /// Addresses of the guest, each with whether the host is the default gateway for that address family.
    pub addresses: Vec<(IpAddr, bool)>,
}

/// A port of Open vSwitch with a userspace datapath. Such a switch does not notice when an interface is recreated under
/// the same name, as at each reboot from inside the guest, so whoever creates the interface must register it again. The
/// switch also reads packets as the guest wrote them, so the guest must fill in checksums instead of offloading them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SwitchPort {
    /// The socket of the switch's database.
    pub database_socket: PathBuf,
    pub bridge: String,
    /// Name of the logical port for the interface.
    pub logical_port: String,
    /// Keys of the interface's `external_ids` that must hold the port's name.
    pub external_id_keys: Vec<&'static str>,
}

/// A network interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Nic {
    /// Device name in the instance's configuration.
    pub device: String,
    /// Interface name inside the guest, e.g. `eth0`.
    pub name: String,
    /// Interface name on the host, at most 15 characters, unique on the host.
    pub host_interface_name: String,
    pub attachment: Attachment,
    pub mac: Mac,
    pub mtu: Option<u32>,
}

/// How a block device or disk image is presented to a virtual machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Medium {
    #[default]
    Disk,
    /// A disk that other VMs may also attach: the engine must not lock it.
    #[serde(rename = "Shared")]
    SharedDisk,
    /// A CD in a drive.
    Cd,
}

/// A disk of the guest other than its root disk.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Disk {
    pub device: String,
    pub source: PathBuf,
    /// The directory or file below `source` that the guest sees; empty for all of `source`. Guests may write there, so
    /// the engine follows no symbolic link in this path, and enters no other file system.
    pub subpath: PathBuf,
    /// Where the guest sees the directory or file, as an absolute path. `None`: `source` is a block device or disk image, and
    /// the guest sees a disk.
    pub path: Option<String>,
    pub readonly: bool,
    /// Used only if the guest sees a disk.
    pub medium: Medium,
    /// Used only if the guest sees a directory or file.
    pub options: MountOptions,
}

/// A device file for a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeviceFile {
    /// Device name in the instance's configuration.
    pub device: String,
    pub kind: FileKind,
    pub major: u32,
    pub minor: u32,
    /// Where the guest sees it, as an absolute path.
    pub path: String,
    /// Owner, as an ID inside the guest.
    pub uid: u32,
    pub gid: u32,
    pub mode: u32,
}

/// A proxy device that relays connections between the host and a container through a process. Proxy devices with
/// `nat=true` need no process: the agent handles them, and does not pass them to the driver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proxy {
    /// Device name in the instance's configuration.
    pub device: String,
    pub settings: device::Proxy,
}

/// Parsed limits; `None` is no limit.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Limits {
    /// Host CPUs the guest may run on, from `limits.cpu` (the agent turns a count into a set).
    pub cpu_set: Option<Vec<u32>>,
    /// Hard quota: run at most `.0` out of each `.1` microseconds, from `limits.cpu.allowance=20ms/100ms`.
    pub cpu_quota: Option<(u64, u64)>,
    /// Soft share in percent, from `limits.cpu.allowance=50%`.
    pub cpu_share_percent: Option<u32>,
    /// 0 to 10, from `limits.cpu.priority`: precedence among guests with the same share.
    pub cpu_priority: Option<u32>,
    /// 0 to 10, from `limits.disk.priority`.
    pub disk_priority: Option<u32>,
    pub memory_bytes: Option<u64>,
    /// Whether `memory_bytes` applies only while the host is short of memory.
    pub is_memory_limit_soft: bool,
    /// Whether memory must not be swapped out.
    pub no_swap: bool,
    pub processes: Option<u64>,
    /// Bytes in huge pages, by key: `limits.hugepages.2MB`.
    pub hugepages: BTreeMap<&'static str, u64>,
    /// I/O limits of a container, by major and minor number of the host's block device.
    pub disks: BTreeMap<(u32, u32), DiskLimits>,
    /// Limits per process by name (`nofile`), as numbers, `unlimited`, or `soft:hard`.
    pub rlimits: BTreeMap<String, String>,
    /// Settings of the guest's kernel (`net.ipv4.ip_forward`).
    pub sysctls: BTreeMap<String, String>,
}

/// System calls that a container may make. The rules are in the syntax of LXC's seccomp profiles, one per line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Syscalls {
    /// Allows all calls except the denied ones.
    Deny {
        /// Whether the default list is denied: the calls that act on the host's kernel.
        includes_default_list: bool,
        /// The rules for additional calls to deny.
        extra_rules: String,
    },
    /// Allows only the calls in these rules.
    Allow(String),
    /// `raw.seccomp`: a whole profile.
    Profile(String),
}

impl Default for Syscalls {
    fn default() -> Self {
        Syscalls::Deny { includes_default_list: true, extra_rules: String::new() }
    }
}

/// Low-level container settings that override Basalt's defaults.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LowLevelSettings {
    /// `raw.idmap`: host IDs that replace parts of [`Container::id_map`].
    pub host_ids: Vec<HostIds>,
    pub syscalls: Syscalls,
    /// Whether system calls of another architecture kill the process. Ignored with [`Syscalls::Profile`].
    pub denies_compat_syscalls: bool,
    /// `raw.apparmor`: more rules for the container's AppArmor profile.
    pub raw_apparmor: Option<String>,
    /// Modules that the host's kernel must have.
    pub kernel_modules: Vec<String>,
}

/// Settings that only containers have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Container {
    pub root: RootFs,
    /// `None` for a privileged container.
    pub id_map: Option<IdMap>,
    pub privileged: bool,
    pub nesting: bool,
    /// `environment.*`.
    pub environment: BTreeMap<String, String>,
    pub low_level: LowLevelSettings,
    /// `raw.lxc`: lines appended to the engine's config.
    pub raw_lxc: Option<String>,
}

/// Firmware that boots a virtual machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum FirmwareKind {
    /// UEFI that starts only signed systems.
    #[default]
    SecureUefi,
    /// UEFI that starts any system.
    Uefi,
    Bios,
}

/// Settings that only microVMs have.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MicroVmSettings {
    /// `vm.kernel`: a file of the host, in place of the kernel on the root disk.
    pub kernel: Option<PathBuf>,
    /// `vm.initrd`: the initial RAM disk for that kernel.
    pub initrd: Option<PathBuf>,
    /// `vm.cmdline`: more arguments for the kernel.
    pub kernel_arguments: String,
}

/// Settings that only virtual machines have.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Vm {
    /// Machine id shown to the firmware and the guest's operating system (SMBIOS type 1).
    pub uuid: Uuid,
    /// Changes when the disks are restored to an earlier state or copied, so that the guest generates new secrets
    /// (vmgenid).
    pub generation_id: Uuid,
    /// The root disk: a raw file or a block device.
    pub root_disk_path: PathBuf,
    /// A directory on the instance's own volume for VM state: firmware variables, certificates.
    pub state_directory: PathBuf,
    pub firmware: FirmwareKind,
    /// Whether its operating system is Windows, which gets Hyper-V enlightenments.
    pub is_windows: bool,
    /// Restricts the CPU model and features with which the VM boots.
    pub cpu_baseline: Box<Baseline>,
    /// `hardware.nested`: whether the VM needs KVM to run nested VMs.
    pub needs_nested_virtualization: bool,
    /// Whether the VM's memory is a private mapping on the host. Ignored if a device that is present at the VM's start
    /// needs a shared mapping.
    pub private_memory: bool,
    /// Number of virtual CPUs.
    pub vcpu_count: u32,
    /// Whether its memory is in huge pages of the host.
    pub huge_pages: bool,
    /// Whether it has a watchdog device, which resets the VM if its operating system arms the watchdog and then hangs.
    pub watchdog: bool,
    /// OEM strings for its operating system, by name (SMBIOS type 11).
    pub smbios_oem_strings: BTreeMap<String, String>,
    /// `limits.memory.merge`: whether the host may merge identical pages with those of other VMs (KSM).
    pub merges_memory: bool,
    /// `security.agent.metrics=false`: the guest agent's metrics are not requested.
    pub skips_agent_metrics: bool,
    /// The guest's address on vsock(7), unique on the host.
    pub vsock_id: u32,
    /// Rendered templates of the image, which the guest agent installs at each start.
    pub rendered_templates_directory: PathBuf,
    /// Disk limits, by device. The root disk is keyed as `root`, whatever its device name.
    pub disk_limits: BTreeMap<String, DiskLimits>,
    /// Non-default I/O settings of disks, by device. The root disk is keyed as `root`.
    pub disk_io: BTreeMap<String, DiskIo>,
    /// Bus of each interface that is not virtio, by device.
    pub nic_buses: BTreeMap<String, NicBus>,
    /// Whether the guest agent gives interfaces their [names](Nic::name).
    pub agent_renames_interfaces: bool,
    /// Name of the device that is the guest agent's CD, if any.
    pub agent_cd_device: Option<String>,
    /// Host hardware that is passed through, by device.
    pub passthrough: BTreeMap<String, Passthrough>,
    /// Whether it has an IOMMU of its own.
    pub iommu: bool,
    /// The NUMA nodes of the host that it is confined to.
    pub numa_nodes: Option<NumaNodes>,
    /// Name of the VM's TPM device, if it has one.
    pub tpm_device: Option<String>,
    /// Boot priorities by device, highest first. The root disk is keyed as `root`, and defaults to 0.
    pub boot_priorities: BTreeMap<String, u32>,
    /// `hardware.version`: the VM keeps the hardware of its first start until this changes.
    pub hardware_version: Option<String>,
    /// `raw.qemu`: extra arguments for the engine.
    pub raw_qemu: Option<String>,
    /// `Some` if it is a microVM.
    pub microvm: Option<Box<MicroVmSettings>>,
}

/// Settings of one kind of guest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Guest {
    Container(Container),
    Vm(Vm),
}

/// Everything a driver needs to create and start a guest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GuestSpec {
    pub id: InstanceId,
    pub epoch: Epoch,
    /// Generation of the configuration from which this spec was built.
    pub generation: Generation,
    /// The number of this start of the instance (`Run::start_number`). It is stored in the running guest's stamp.
    pub start_number: u64,
    pub hostname: String,
    pub project: String,
    pub architecture: String,
    /// Whether the guest can call its host's guest API: see [`crate::calls`].
    pub has_guest_api: bool,
    pub limits: Limits,
    pub nics: Vec<Nic>,
    pub disks: Vec<Disk>,
    /// Empty for virtual machines.
    pub device_files: Vec<DeviceFile>,
    /// Empty for virtual machines.
    pub proxies: Vec<Proxy>,
    /// Devices that this host cannot provide now, with the reasons; only for running containers. The container keeps
    /// these devices as they are. `InstanceDriver::prepare` applies the rest of this spec, and then returns an error.
    pub missing_devices: BTreeMap<String, String>,
    pub kind_settings: Guest,
}

impl GuestSpec {
    /// The engine that the configuration asks for.
    pub fn engine(&self) -> Engine {
        match &self.kind_settings {
            Guest::Container(_) => Engine::Lxc,
            Guest::Vm(vm) if vm.microvm.is_some() => Engine::Vmm,
            Guest::Vm(_) => Engine::Qemu,
        }
    }

    /// Returns the settings of a container; [`Error::Unsupported`] for a virtual machine.
    pub fn container(&self) -> Result<&Container, Error> {
        match &self.kind_settings {
            Guest::Container(container) => Ok(container),
            Guest::Vm(_) => Err(Error::Unsupported("this engine runs containers, not virtual machines".into())),
        }
    }

    /// Returns the settings of a virtual machine; [`Error::Unsupported`] for a container.
    pub fn vm(&self) -> Result<&Vm, Error> {
        match &self.kind_settings {
            Guest::Vm(vm) => Ok(vm),
            Guest::Container(_) => Err(Error::Unsupported("this engine runs virtual machines, not containers".into())),
        }
    }
}

/// Run state of a guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    Stopped,
    Running,
    Frozen,
}

/// Status of one guest, as found on the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GuestStatus {
    pub id: InstanceId,
    /// Epoch stamped on its runtime directory.
    pub epoch: Epoch,
    pub state: State,
    /// The number of the last start (`GuestSpec::start_number`), as stamped on the guest; 0 if there was none.
    pub start_number: u64,
    /// Generation that the runtime config was written from; 0 while it is only partly applied to a running guest.
    pub generation: Generation,
    /// Host pid of the guest's init while it runs.
    pub pid: Option<u32>,
    pub started_at: Option<Timestamp>,
    /// Whether a start of the guest has been recorded since the host last booted. If this is false for a stopped guest,
    /// the host's shutdown ended the guest. The record of a start can also be lost in a power failure.
    pub started_in_this_boot: bool,
    /// Reason for an abnormal state: the engine failed, the engine paused the guest by itself, or the running guest's
    /// operating system crashed.
    pub failure: Option<Problem>,
}

/// Source of information about a running guest's interfaces.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Links {
    /// The network namespace of this host process.
    Namespace(u32),
    /// The guest's own report, since the host does not see the interfaces.
    Reported {
        links: Vec<Link>,
        /// Number of processes; 0 if not reported.
        process_count: u64,
        /// Metrics from the guest agent, if it reports any.
        guest_metrics: Option<GuestMetrics>,
    },
}

/// Metrics that a guest agent measures inside its guest.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GuestMetrics {
    /// CPU time in nanoseconds, by CPU number and the kernel's name for the mode (`user`, `steal`).
    pub cpu_ns: BTreeMap<(u32, &'static str), u64>,
    /// The breakdown of memory usage in bytes, with the same keys as in [`Usage`].
    pub memory_breakdown: BTreeMap<String, u64>,
    /// Free and available memory, in bytes.
    pub memory_free_and_available: Option<(u64, u64)>,
    /// Disk traffic, by the name that the block device has inside the guest.
    pub disks: BTreeMap<String, DiskUsage>,
    pub file_systems: Vec<FileSystemUsage>,
}

/// A mounted file system of a guest. Sizes are in bytes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FileSystemUsage {
    pub device: String,
    /// File system type, such as `ext4`.
    pub kind: String,
    pub path: String,
    pub size: u64,
    pub free: u64,
    /// Free space without the blocks reserved for root.
    pub available: u64,
}

/// A network interface as reported by the guest.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Link {
    pub name: String,
    pub mac: Option<Mac>,
    pub mtu: u32,
    pub up: bool,
    /// The IP addresses, each with its prefix length.
    pub addresses: Vec<(IpAddr, u8)>,
    pub received: Traffic,
    pub sent: Traffic,
}

/// Traffic of an interface in one direction since it was created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Traffic {
    pub bytes: u64,
    pub packets: u64,
    pub errors: u64,
    pub dropped: u64,
}

/// Tells the agent that this instance may have changed, and must be inspected again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Event {
    pub id: InstanceId,
}

/// Result of checking the host for an engine.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Probe {
    /// The engine's version, if it can run guests here.
    pub version: Option<String>,
    /// Missing or degraded parts of the host, each with the remedy.
    pub missing_facilities: Vec<String>,
    /// Feature flags for `GET /1.0` (`lxc_features`, `kernel_features`).
    pub features: BTreeMap<String, bool>,
}

/// Current resource usage of a running guest.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Usage {
    /// CPU time in nanoseconds: total, then user and system separately (0 if the host does not report them).
    pub cpu_ns: u64,
    pub cpu_user_ns: u64,
    pub cpu_system_ns: u64,
    /// The time for which the virtual CPUs of a VM waited for a host CPU, in nanoseconds.
    pub steal_ns: u64,
    /// The memory in use, its peak, and the swap in use, in bytes.
    pub memory_used_bytes: u64,
    pub memory_peak: u64,
    pub swap_used_bytes: u64,
    /// The memory limit, or the host's memory.
    pub memory_total: u64,
    /// Breakdown of memory usage in bytes, under the kernel's names: `active_anon`, `active_file`, `inactive_anon`,
    /// `inactive_file`, `file`, `file_dirty`, `file_mapped`, `file_writeback`, `shmem`, `unevictable`.
    pub memory_breakdown: BTreeMap<String, u64>,
    /// Number of processes; 0 if the host cannot see them.
    pub process_count: u64,
    pub oom_kills: u64,
    /// Number of CPUs the guest may use; 0 if the host does not report it.
    pub cpu_count: u32,
    /// Disk traffic, by host block device (`sda`) or by disk of a virtual machine; empty if the host has no counters.
    pub disks: BTreeMap<String, DiskUsage>,
}

/// Disk traffic of a guest on one block device since its start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DiskUsage {
    pub read_bytes: u64,
    /// Number of completed read requests.
    pub reads: u64,
    pub written_bytes: u64,
    /// Number of completed write requests.
    pub writes: u64,
}
