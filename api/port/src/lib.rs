//! Ports between the API and the rest of a member: traits, the values that they pass, and the text forms of these
//! values.
//!
//! ```text
//!   basalt_api, basalt_service --call--> ports <--implement-- basaltd and its crates, or fakes in tests
//! ```
//!
//! **Invariants.** This crate contains no logic of the API or of the crates that implement the ports, so that the
//! compiler can build those crates and the API in parallel.
//!
//! **Failure.** Ports return a [`PortError`], whose text is shown to users.

pub mod backup_targets;
pub mod backups;
pub mod clock;
pub mod diagnostics;
pub mod doctor;
pub mod error;
pub mod files;
pub mod https;
pub mod image;
pub mod migration;
// The `metadata.yaml` and the templates of an instance.
pub mod parts;
pub mod peers;
// The counters of CPU, disk and network use, and the rates per second that are computed from them.
pub mod rates;
pub mod remote;
pub mod secret;
// The progress and speed of transfers, as text.
pub mod speed;
pub mod transfer;
pub mod volumes;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use async_trait::async_trait;
use basalt_model::ca_rotation::Authority;
use basalt_model::instance::ScreenProtocol;
use basalt_model::network::Network;
use basalt_model::{Fingerprint, InstanceId, Mac, MemberName, NetworkKey, NetworkName, NodeId, Timestamp, Version};
use basalt_types::acl::LogEntry;

pub use basalt_driver::{ExecRequest, GuestIo};
pub use error::PortError;

/// Process in a guest; dropping it kills the process.
#[async_trait]
pub trait GuestProcess: Send + Sync {
    /// Sends a signal by number.
    fn signal(&self, signal: i32) -> Result<(), PortError>;
    /// Resizes the process's terminal.
    fn resize(&self, columns: u16, rows: u16) -> Result<(), PortError>;
    /// Waits for the exit code (128+n for signal n, 127 not found, 126 not executable). Cancel-safe.
    async fn wait(&mut self) -> Result<i32, PortError>;
}

/// Access to guests on this member. The API calls it only on the instance's owner.
#[async_trait]
pub trait Guests: Send + Sync {
    async fn exec(&self, id: InstanceId, request: ExecRequest) -> Result<(GuestIo, Box<dyn GuestProcess>), PortError>;
    async fn console(&self, id: InstanceId) -> Result<(GuestIo, Box<dyn GuestProcess>), PortError>;
    async fn console_log(&self, id: InstanceId) -> Result<Vec<u8>, PortError>;
    /// Clears the stored console output.
    async fn clear_console_log(&self, id: InstanceId) -> Result<(), PortError>;
    async fn engine_log(&self, id: InstanceId) -> Result<Vec<u8>, PortError>;
    /// Returns the Unix socket on which the screen of a running guest is served in this protocol.
    async fn screen(&self, id: InstanceId, protocol: ScreenProtocol) -> Result<PathBuf, PortError>;
    /// Returns what the screen of a running guest shows, as a PNG image.
    async fn screenshot(&self, id: InstanceId) -> Result<Vec<u8>, PortError>;
}

/// Network interface of a running guest.
#[derive(Debug, Clone, Default, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct LiveInterface {
    pub name: String,
    /// Name of the interface's end on the host.
    #[serde(rename = "host_name")]
    pub host_interface_name: String,
    pub mac: Option<Mac>,
    pub mtu: u32,
    pub up: bool,
    /// Addresses with prefix lengths.
    pub addresses: Vec<(IpAddr, u8)>,
    pub bytes_received: u64,
    pub bytes_sent: u64,
    pub packets_received: u64,
    pub packets_sent: u64,
    pub errors_received: u64,
    pub errors_sent: u64,
    pub dropped_received: u64,
    pub dropped_sent: u64,
}

/// I/O between a guest and a block device of its host since the guest was started.
#[derive(Debug, Clone, Copy, Default, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct LiveDisk {
    pub read_bytes: u64,
    /// Number of completed read requests.
    #[serde(rename = "reads")]
    pub read_count: u64,
    pub written_bytes: u64,
    /// Number of completed write requests.
    #[serde(rename = "writes")]
    pub write_count: u64,
}

/// Measured components of a guest's downtime during a migration, in milliseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct Downtime {
    /// Duration of the guest's last shutdown.
    pub stop_ms: Option<u64>,
    /// Duration of the final transfer of the last migration, during which the guest was down.
    #[serde(rename = "changes_ms")]
    pub final_transfer_ms: Option<u64>,
    /// Duration of the guest's last start.
    pub start_ms: Option<u64>,
}

impl Downtime {
    /// Returns how long a shutdown and a start take together.
    pub fn restart_ms(self) -> Option<u64> {
        Some(self.stop_ms?.saturating_add(self.start_ms?))
    }

    /// Estimates the downtime of the next migration. The final transfer is included if an earlier migration has
    /// measured it.
    pub fn expected_ms(self) -> Option<u64> {
        Some(self.restart_ms()?.saturating_add(self.final_transfer_ms.unwrap_or_default()))
    }
}

/// Time that a CPU of a virtual machine has spent in one mode, according to the guest's kernel.
#[derive(Debug, Clone, Default, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct LiveCpuTime {
    pub cpu: u32,
    /// The mode, such as `user` or `steal`.
    pub mode: String,
    pub ns: u64,
}

/// Mounted file system in a virtual machine, with sizes in bytes.
#[derive(Debug, Clone, Default, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct LiveFileSystem {
    pub device: String,
    /// The file system's type, such as `ext4`.
    pub kind: String,
    pub path: String,
    #[serde(rename = "size")]
    pub size_bytes: u64,
    #[serde(rename = "free")]
    pub free_bytes: u64,
    /// Free space, excluding the blocks reserved for root.
    #[serde(rename = "available")]
    pub available_bytes: u64,
}

/// The latest measurements of a running guest. They are kept in memory and are not replicated. Sizes are in bytes.
#[derive(Debug, Clone, Default, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct LiveState {
    pub pid: u32,
    pub started_at: Timestamp,
    pub cpu_ns: u64,
    pub cpu_user_ns: u64,
    pub cpu_system_ns: u64,
    /// Time for which the virtual CPUs of a VM waited for a CPU of the host.
    pub steal_ns: u64,
    /// CPU times as reported by the guest; empty if it reports none.
    pub cpu_times: Vec<LiveCpuTime>,
    #[serde(rename = "memory")]
    pub memory_used_bytes: u64,
    pub memory_peak: u64,
    pub memory_total: u64,
    #[serde(rename = "swap")]
    pub swap_used_bytes: u64,
    /// Bytes of memory in each category of use. The keys are the kernel's names of the categories.
    #[serde(rename = "memory_parts")]
    pub memory_bytes_by_use: BTreeMap<String, u64>,
    /// Free and available memory in bytes, if the guest reports them.
    #[serde(rename = "memory_free")]
    pub memory_free_and_available: Option<(u64, u64)>,
    /// Number of processes; 0 if unknown.
    #[serde(rename = "processes")]
    pub process_count: u64,
    pub oom_kills: u64,
    /// CPUs that the guest may use; 0 if unknown.
    #[serde(rename = "cpus")]
    pub cpu_count: u32,
    /// Nanoseconds of CPU time per second that a quota allows, if there is one.
    pub cpu_quota_ns: Option<u64>,
    /// Bytes used on the root volume, and its limit (0 for none).
    pub disk_used: u64,
    pub disk_total: u64,
    /// I/O by block device of the host, or by disk of a virtual machine; empty if not counted.
    pub disks: BTreeMap<String, LiveDisk>,
    /// Mounted file systems; empty unless the guest reports them.
    pub file_systems: Vec<LiveFileSystem>,
    pub interfaces: Vec<LiveInterface>,
    pub downtime: Downtime,
    /// Averages of about the last 10 seconds; `None` before the second sample.
    pub rates: Option<rates::Rates>,
}

/// A subsystem that a member configures from the replicated state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostPart {
    Networks,
    /// The tunnels between members, which are updated whenever a member joins or is removed.
    Tunnels,
    /// Network zones (DNS), on members that serve them.
    Zones,
    /// Running guests.
    Guests,
    /// OVN's northbound database, which the leader writes.
    Northbound,
}

impl HostPart {
    /// Returns the name by which requests between members refer to this part.
    pub fn as_str(self) -> &'static str {
        match self {
            HostPart::Networks => "networks",
            HostPart::Tunnels => "tunnels",
            HostPart::Zones => "zones",
            HostPart::Guests => "guests",
            HostPart::Northbound => "northbound",
        }
    }

    /// Returns the part of that name.
    pub fn from_name(name: &str) -> Option<Self> {
        let parts = [HostPart::Networks, HostPart::Tunnels, HostPart::Zones, HostPart::Guests, HostPart::Northbound];
        parts.into_iter().find(|part| part.as_str() == name)
    }
}

/// Live state of guests, updated by events and a sampler.
#[async_trait]
pub trait Telemetry: Send + Sync {
    /// Returns the live states of running guests in the whole cluster: those of this member's guests from memory, and
    /// the others as last reported by their owners. Guests that are not running have no live state.
    async fn live_states(&self) -> BTreeMap<InstanceId, LiveState>;
    /// Returns live states of this member's own guests from memory, without asking other members.
    fn local_live_states(&self) -> BTreeMap<InstanceId, LiveState>;
    /// Measures one guest of this member now.
    async fn measure(&self, id: InstanceId) -> Option<LiveState>;
    /// Returns, for each instance, the members that report a standby copy, each with the copy's age in seconds.
    async fn standby_copies(&self) -> BTreeMap<InstanceId, Vec<(NodeId, u64)>>;
    /// Returns the bytes that guests have sent this month in the whole cluster, as far as members report them.
    async fn traffic(&self) -> Traffic;
    /// Returns the free and the total bytes of each storage pool on this member, by the pool's name.
    fn pool_space(&self) -> BTreeMap<String, (u64, u64)>;
    /// Returns the device number of each pool that is a directory. Pools with the same device number share their space.
    fn pool_device_numbers(&self) -> BTreeMap<String, u64> {
        BTreeMap::new()
    }
    /// Returns the load of a member, if known. Every member knows its own load; the leader knows all.
    fn load(&self, node: NodeId) -> Option<basalt_model::port::Load>;
    /// Returns the cumulative counters of resource use of this member's host.
    fn host_counters(&self) -> rates::Counters {
        rates::Counters::default()
    }
    /// Returns the DHCP leases that this member has given out for a network: MAC, address, host name.
    async fn leases(&self, network: &NetworkName) -> Vec<(Mac, IpAddr, String)>;
    /// Validates the `raw.dnsmasq` of a network that is not saved yet, by running this member's dnsmasq. If dnsmasq
    /// rejects the lines, the error is [`PortError::Invalid`] with its reason.
    async fn check_dnsmasq(&self, network: &Network) -> Result<(), PortError>;
    /// Returns the packets on this member that matched logged rules of an access control list, oldest first.
    async fn acl_log(&self, acl_number: u32) -> Result<Vec<LogEntry>, PortError>;
    /// Waits until this member has applied `version` of the replicated state to `part`. Returns the networks that it
    /// cannot set up, each with the reason. Fails with [`PortError::Unavailable`] if it cannot apply anything at the
    /// moment. For `HostPart::Guests`, it waits for the guests that this version has changed; their errors are in the
    /// instance reports.
    async fn await_applied(&self, part: HostPart, version: Version) -> Result<BTreeMap<NetworkKey, String>, PortError>;
}

/// Bytes that guests have sent, by project. The key is the project's creation time, which survives a rename.
pub type Traffic = BTreeMap<Timestamp, u64>;

/// Facts about this host for `GET /1.0` and `/1.0/resources`.
#[derive(Debug, Clone, Default)]
pub struct HostFacts {
    pub kernel: String,
    pub kernel_version: String,
    pub kernel_architecture: String,
    pub os_name: String,
    pub os_version: String,
    pub hostname: String,
    /// Engine versions by name (`lxc`, `qemu`).
    pub engine_versions: BTreeMap<String, String>,
    /// Storage driver versions by name (`zfs`).
    pub storage_driver_versions: BTreeMap<String, String>,
    /// Whether each feature of the kernel and the engines is available, by name.
    pub features: BTreeMap<String, bool>,
    /// Missing features of the host, each with a remedy.
    pub missing_facilities: Vec<String>,
    pub cpu_count: u32,
    pub memory_total: u64,
}

/// Settings of a new cluster or a new member.
#[derive(Debug, Clone)]
pub struct Bootstrap {
    pub name: MemberName,
    /// `host:port` of the public API.
    pub api_address: String,
}

/// A decoded join token. As in LXD and Incus, the token is JSON in base64.
#[derive(Debug, Clone)]
pub struct JoinTicket {
    pub name: MemberName,
    /// SHA-256 of the API certificate.
    pub fingerprint: Fingerprint,
    pub addresses: Vec<String>,
    /// `<token id>:<secret>`.
    pub secret: String,
}

/// Changes to cluster membership.
#[async_trait]
pub trait Membership: Send + Sync {
    /// Creates a cluster with this host as its only member.
    async fn bootstrap(&self, settings: Bootstrap) -> Result<(), PortError>;
    /// Joins the cluster that issued `ticket`.
    async fn join(&self, ticket: JoinTicket, settings: Bootstrap) -> Result<(), PortError>;
    /// Removes a member from the cluster, including its Raft membership. With `force`, its instances are removed from
    /// the cluster state.
    async fn remove(&self, node: NodeId, force: bool) -> Result<(), PortError>;
    /// Generates a CA that can replace the cluster's CA.
    fn new_authority(&self) -> Result<Authority, PortError>;
    /// Returns facts about this host.
    fn host_facts(&self) -> HostFacts;
}
