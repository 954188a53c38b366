//! Requests to `basalt-vmm`, and its responses.
//!
//! A client connects, sends one [`Request`] as a line of JSON, and reads one line with a `Result<T, Failure>`. If a
//! request needs a file or a socket, the descriptor is passed with the first byte of the request (`SCM_RIGHTS`, see
//! unix(7)). A monitor keeps running while its client is upgraded, so requests and fields are only ever added.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The maximum numbers of virtual CPUs, disks and network interfaces of one VM.
pub const MAX_PROCESSORS: u32 = 128;
pub const MAX_DISKS: usize = 26;
pub const MAX_INTERFACES: usize = 16;
/// The maximum length of the kernel command line in bytes, which is the limit of Linux on x86-64.
pub const MAX_COMMAND_LINE: usize = 2047;
/// The longest request or answer in bytes.
pub const MAX_MESSAGE_BYTES: usize = 1 << 20;
/// The subdirectory of [`Config::runtime_directory`] with the Unix sockets that carry the guest's vsock(7) connections.
/// A connection that the guest opens goes to the socket `guest_<port>` there.
pub const VSOCK_DIRECTORY: &str = "vsock";
/// The socket in [`VSOCK_DIRECTORY`] for connections to the guest. A client sends `CONNECT <port>\n`, and reads
/// `OK <port>\n`.
pub const VSOCK_SOCKET: &str = "guest";

/// The configuration of a VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Config {
    /// The runtime directory, in which the monitor creates `console.sock`, `console.log`, `console.old` and the
    /// [`VSOCK_DIRECTORY`].
    #[serde(rename = "folder")]
    pub runtime_directory: PathBuf,
    /// The uid and gid that the monitor runs as.
    #[serde(rename = "user")]
    pub monitor_uid: u32,
    #[serde(rename = "processors")]
    pub vcpu_count: u32,
    /// Bytes, in whole MiB.
    #[serde(rename = "memory")]
    pub memory_bytes: u64,
    /// The VM generation ID. A guest whose memory was saved with a different one is notified.
    pub generation: [u8; 16],
    /// `None` selects the kernel that the boot loader on the first disk would start.
    pub kernel: Option<PathBuf>,
    pub initrd: Option<PathBuf>,
    /// More arguments for the kernel.
    #[serde(rename = "arguments")]
    pub kernel_arguments: String,
    pub disks: Vec<Disk>,
    pub interfaces: Vec<Interface>,
    /// The directory that the guest can read over 9P as `config`.
    #[serde(rename = "share")]
    pub shared_directory: PathBuf,
}

/// A raw file or a block device.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disk {
    pub name: String,
    /// At most 20 characters.
    pub serial: String,
    pub path: PathBuf,
    pub readonly: bool,
    /// Whether other VMs may also write to it.
    pub shared: bool,
    pub limits: Limits,
}

/// The I/O limits of a disk, per second. Each array has the limit for reading, then that for writing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Limits {
    #[serde(rename = "bytes")]
    pub bytes_per_second: [Option<u64>; 2],
    #[serde(rename = "requests")]
    pub requests_per_second: [Option<u64>; 2],
}

/// A network card.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interface {
    /// Name of the tap, which the monitor creates, and which disappears when the monitor exits.
    #[serde(rename = "tap")]
    pub tap_name: String,
    pub mac: [u8; 6],
    pub mtu: Option<u16>,
    /// Whether the guest may offload checksums and segmentation to the host.
    #[serde(rename = "offloads")]
    pub allows_offloads: bool,
}

/// A request to a monitor. The answer is `()`, unless stated otherwise.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Returns a [`Status`] at once, even while another request is in progress.
    Status,
    /// Returns the [`Processor`] that the guest sees.
    #[serde(rename = "Processor")]
    DescribeProcessor,
    /// Has no answer: the connection gets a line for each [`Notice`].
    Watch,
    /// Loads the kernel into an empty VM, which is a VM in [`Stage::Empty`].
    Boot,
    /// Restores an empty VM from the file that comes with the request. The monitor maps the file, so it must not change
    /// afterwards.
    Restore,
    /// Loads into an empty VM the state that another monitor sends to the socket that comes with the request.
    Receive,
    /// Lets the guest run. This also ends an outgoing migration, and with it the tracking of changed pages.
    Resume,
    /// Pauses the guest, and flushes its disks.
    Pause,
    PressPowerButton,
    /// Sends an announcement on each of the guest's interfaces, so that switches learn where its MAC addresses are.
    Announce,
    /// Asks the guest to use this many bytes of its memory.
    Balloon {
        #[serde(rename = "memory")]
        target_bytes: u64,
    },
    /// Applies these limits to a disk, and notifies the guest if the disk has grown.
    UpdateDisk {
        name: String,
        limits: Limits,
    },
    /// Pauses the guest, and saves it in the empty file that comes with the request, using at most `max_bytes` bytes.
    Save {
        #[serde(rename = "limit")]
        max_bytes: Option<u64>,
    },
    /// Starts tracking the changes to a disk.
    #[serde(rename = "Track")]
    TrackDiskChanges {
        name: String,
    },
    /// Returns the next changed ranges of a disk from the byte offset `start_offset` on, as offsets and lengths, and
    /// marks them as clean.
    #[serde(rename = "TakeChanges")]
    TakeDiskChanges {
        name: String,
        #[serde(rename = "from")]
        start_offset: u64,
    },
    /// Sends memory to the socket that comes with the request, while the guest runs: all pages if `sends_all_pages` is
    /// set, or else those that have changed. Returns a [`Round`].
    SendMemory {
        #[serde(rename = "all")]
        sends_all_pages: bool,
    },
    /// Halts the virtual CPUs for the given time, at most a second, while the guest's memory is being sent. Repeating
    /// the request throttles the guest.
    #[serde(rename = "Stall")]
    HaltProcessors {
        milliseconds: u16,
    },
    /// Pauses a guest whose memory is being sent.
    PauseToSend,
    /// Sends the remaining memory and the state of a paused guest to the socket, and waits until they have arrived.
    #[serde(rename = "SendRest")]
    SendFinalState,
    /// Aborts a migration: stops tracking changes, and resumes the guest.
    #[serde(rename = "Stay")]
    AbortMigration,
}

/// Why a request has failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// The error message.
    pub why: String,
    pub cause: Cause,
}

/// Causes that a client can do something about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// A disk of the host is full.
    #[serde(rename = "Full")]
    StorageFull,
    /// The saved guest does not fit into the `max_bytes` of a [`Request::Save`].
    #[serde(rename = "Limit")]
    LimitTooLow,
    #[serde(other)]
    Other,
}

/// The lifecycle stage of a VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Stage {
    /// It has no guest yet.
    #[default]
    Empty,
    /// Its kernel is loaded, and has never run.
    Loaded,
    Running,
    Paused,
}

/// The state of a VM.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Status {
    pub stage: Stage,
    /// The reason, if the monitor has paused the VM by itself.
    #[serde(rename = "problem")]
    pub pause_reason: Option<String>,
    /// Whether its kernel has reported a panic since it booted.
    pub has_panicked: bool,
    /// Bytes of memory that the guest has not given back by its balloon.
    #[serde(rename = "memory")]
    pub memory_after_balloon_bytes: u64,
    /// The traffic of each disk, by its name.
    #[serde(rename = "disks")]
    pub disk_counters: BTreeMap<String, Counters>,
}

/// Traffic of a disk: for reading, then for writing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Counters {
    pub bytes: [u64; 2],
    pub requests: [u64; 2],
}

/// An event that the monitor reports to its watchers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Notice {
    Paused,
    Panicked,
    /// The guest has rebooted. `had_agent_started` says whether its guest agent had started before the reboot.
    Rebooted {
        #[serde(rename = "agent_began")]
        had_agent_started: bool,
    },
}

/// The result of one pass over the memory of a running guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Round {
    /// The bytes that were sent.
    #[serde(rename = "sent")]
    pub sent_bytes: u64,
    /// The bytes that have changed meanwhile, and remain to be sent.
    #[serde(rename = "left")]
    pub remaining_bytes: u64,
}

/// What `basalt-vmm probe` prints.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Host {
    pub version: String,
    /// The processor of a guest that boots on this host.
    pub processor: Processor,
}

/// The processor features that a guest has detected, and relies on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Processor {
    pub vendor: String,
    /// Registers with a bit for each feature, by names such as `CPUID 7.0:ebx`.
    pub features: BTreeMap<String, u32>,
}

impl Processor {
    /// Returns why a guest that has seen this processor cannot resume on a host that offers the processor `host`.
    pub fn describe_missing_features(&self, host: &Processor) -> Option<String> {
        if self.vendor != host.vendor {
            return Some(format!(
                "its processor vendor is {:?}, but that of the guest is {:?}",
                host.vendor, self.vendor
            ));
        }
        self.features.iter().find_map(|(name, bits)| {
            let missing_bits = bits & !host.features.get(name).copied().unwrap_or(0);
            (missing_bits != 0)
                .then(|| format!("its processor is missing features that the guest has ({name}, {missing_bits:#x})"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guest_can_resume_only_on_a_host_with_all_its_cpu_features() {
        let cpu =
            |vendor: &str, bits| Processor { vendor: vendor.into(), features: [("CPUID 7.0:ebx".into(), bits)].into() };
        assert_eq!(cpu("a", 0b01).describe_missing_features(&cpu("a", 0b11)), None);
        assert!(cpu("a", 0b11).describe_missing_features(&cpu("a", 0b01)).unwrap().ends_with("(CPUID 7.0:ebx, 0x2)"));
        assert!(cpu("a", 0).describe_missing_features(&cpu("b", 0)).unwrap().contains("vendor is \"b\""));
    }
}
