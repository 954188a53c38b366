//! The QMP commands in use, with their arguments and answers.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A command: its fields are its arguments.
pub(crate) trait Command: Serialize + Sync {
    const NAME: &'static str;
    type Answer: DeserializeOwned;
}

/// An answer without content.
#[derive(Debug, Deserialize)]
pub(crate) struct EmptyResponse {}

/// Declares a struct for each command, from lines of the form `Type { arguments } = "qmp-name" -> Answer;`.
macro_rules! commands {
    ($($(#[$doc:meta])* $type:ident { $($(#[$attribute:meta])* $field:ident: $field_type:ty),* } = $name:literal -> $answer:ty;)*) => {$(
        $(#[$doc])*
        #[derive(Debug, Serialize)]
        #[serde(rename_all = "kebab-case")]
        pub(crate) struct $type {
            $($(#[$attribute])* pub(crate) $field: $field_type,)*
        }

        impl Command for $type {
            const NAME: &'static str = $name;
            type Answer = $answer;
        }
    )*};
}

commands! {
    /// Ends the negotiation at the start of each connection.
    Capabilities {} = "qmp_capabilities" -> EmptyResponse;
    QueryStatus {} = "query-status" -> Status;
    /// Lets the virtual CPUs run.
    Cont {} = "cont" -> EmptyResponse;
    /// Pauses the virtual CPUs.
    Stop {} = "stop" -> EmptyResponse;
    /// Presses the power button.
    Powerdown {} = "system_powerdown" -> EmptyResponse;
    /// Sets the guest's memory to `value` bytes, through the balloon.
    Balloon { value: u64 } = "balloon" -> EmptyResponse;
    /// How much memory the guest has now.
    QueryBalloon {} = "query-balloon" -> BalloonInfo;
    /// Reads at most `size` bytes that the guest has written to a serial port's ring buffer since the last call.
    RingbufRead { device: &'static str, size: u32 } = "ringbuf-read" -> String;
    /// Asks the guest to release a device.
    DeviceDel { id: String } = "device_del" -> EmptyResponse;
    /// Plugs in a device. The arguments are those of `-device`.
    DeviceAdd { #[serde(flatten)] device: Value } = "device_add" -> EmptyResponse;
    ChardevAdd { id: String, backend: Value } = "chardev-add" -> Value;
    /// Removes a character device. Refused while a guest device uses it.
    ChardevRemove { id: String } = "chardev-remove" -> EmptyResponse;
    /// Adds a network backend. The arguments are those of `-netdev`.
    NetdevAdd { #[serde(flatten)] netdev: Value } = "netdev_add" -> EmptyResponse;
    NetdevDel { id: String } = "netdev_del" -> EmptyResponse;
    /// Adds a block node. The arguments are those of `-blockdev`.
    BlockdevAdd { #[serde(flatten)] node: Value } = "blockdev-add" -> EmptyResponse;
    BlockdevDel { node_name: String } = "blockdev-del" -> EmptyResponse;
    /// Activates all disks after a migration, or deactivates them. QEMU 10.0 or later.
    BlockdevSetActive { active: bool } = "blockdev-set-active" -> EmptyResponse;
    /// Puts `overlay` in the place of `node`, which is flushed and becomes its backing node.
    BlockdevSnapshot { node: String, overlay: String } = "blockdev-snapshot" -> EmptyResponse;
    /// Gives a node these options; omitted ones are reset.
    BlockdevReopen { options: [Value; 1] } = "blockdev-reopen" -> EmptyResponse;
    QueryNamedBlockNodes { flat: bool } = "query-named-block-nodes" -> Vec<BlockNode>;
    /// Notifies the guest that a disk has grown to `size` bytes.
    BlockResize { node_name: String, size: u64 } = "block_resize" -> EmptyResponse;
    /// Limits what the guest may read from a disk, and write to it.
    BlockSetIoThrottle { id: String, #[serde(flatten)] limits: Value } = "block_set_io_throttle" -> EmptyResponse;
    /// Lists the objects at a path of the QEMU Object Model (QOM).
    QomList { path: &'static str } = "qom-list" -> Vec<QomObject>;
    /// Receives the file descriptor that is sent with the command, for a later command on the same connection.
    Getfd { fdname: &'static str } = "getfd" -> EmptyResponse;
    /// Receives the file descriptor that is sent with the command. QEMU can then open it as `/dev/fdset/ID`.
    AddFd {} = "add-fd" -> FdSet;
    /// Removes a descriptor set. Files that QEMU has opened from it stay open.
    RemoveFd { fdset_id: i64 } = "remove-fd" -> EmptyResponse;
    /// Writes what the screen shows to a file.
    Screendump { filename: String, format: &'static str } = "screendump" -> EmptyResponse;
    QomGet { path: &'static str, property: &'static str } = "qom-get" -> String;
    QomSet { path: String, property: &'static str, value: Value } = "qom-set" -> EmptyResponse;
    QueryBlock {} = "query-block" -> Vec<BlockInfo>;
    /// Takes a CD out of its drive, which must be open.
    BlockdevRemoveMedium { id: String } = "blockdev-remove-medium" -> EmptyResponse;
    /// Returns the I/O counters of the VM's disks.
    QueryBlockstats {} = "query-blockstats" -> Vec<BlockStats>;
    QueryKvm {} = "query-kvm" -> Kvm;
    /// The slots for processors, in no particular order.
    QueryHotpluggableCpus {} = "query-hotpluggable-cpus" -> Vec<ProcessorSlot>;
    /// Lists the devices that add memory to the boot memory.
    QueryMemoryDevices {} = "query-memory-devices" -> Vec<MemoryDevice>;
    /// Starts to track which blocks of a disk change.
    BlockDirtyBitmapAdd { node: String, name: &'static str } = "block-dirty-bitmap-add" -> EmptyResponse;
    BlockDirtyBitmapRemove { node: String, name: &'static str } = "block-dirty-bitmap-remove" -> EmptyResponse;
    /// Copies blocks from one disk to another, in the background.
    BlockdevBackup { #[serde(flatten)] job: Value } = "blockdev-backup" -> EmptyResponse;
    /// Runs all actions atomically, between two writes of the guest.
    Transaction { actions: Value } = "transaction" -> EmptyResponse;
    /// Limits a block job to `speed` bytes per second; 0 is no limit.
    BlockJobSetSpeed { device: String, speed: u64 } = "block-job-set-speed" -> EmptyResponse;
    QueryJobs {} = "query-jobs" -> Vec<Job>;
    JobCancel { id: String } = "job-cancel" -> EmptyResponse;
    /// Forgets a job that has ended.
    JobDismiss { id: String } = "job-dismiss" -> EmptyResponse;
    /// Serves disks on a socket.
    NbdServerStart { addr: Value } = "nbd-server-start" -> EmptyResponse;
    NbdServerStop {} = "nbd-server-stop" -> EmptyResponse;
    BlockExportAdd { #[serde(flatten)] export: Value } = "block-export-add" -> EmptyResponse;
    MigrateSetCapabilities { capabilities: Value } = "migrate-set-capabilities" -> EmptyResponse;
    MigrateSetParameters { #[serde(flatten)] parameters: Value } = "migrate-set-parameters" -> EmptyResponse;
    /// Begins to send the VM's memory.
    Migrate { uri: String } = "migrate" -> EmptyResponse;
    /// Begins to receive the memory of a VM.
    MigrateIncoming { uri: String } = "migrate-incoming" -> EmptyResponse;
    /// Continues a migration that waits in `state`, and sends the remaining memory of the paused VM.
    MigrateContinue { state: &'static str } = "migrate-continue" -> EmptyResponse;
    MigrateCancel {} = "migrate_cancel" -> EmptyResponse;
    QueryMigrate {} = "query-migrate" -> Migration;
    /// Announces the new location of the VM's interfaces to switches. `rounds` holds the number of announcements and
    /// the delays between them.
    AnnounceSelf { #[serde(flatten)] rounds: Value } = "announce-self" -> EmptyResponse;
}

#[derive(Debug, Deserialize)]
pub(crate) struct QomObject {
    pub(crate) name: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct FdSet {
    pub(crate) fdset_id: i64,
}

/// A disk, or a drive for CDs.
#[derive(Debug, Deserialize)]
pub(crate) struct BlockInfo {
    /// QEMU's id or path of the device.
    qdev: Option<String>,
    /// `None` if the device has no tray.
    tray_open: Option<bool>,
    /// `None` if a drive is empty.
    inserted: Option<Value>,
}

impl BlockInfo {
    /// Returns the drive's id, if the guest has opened its tray and a CD is still in it.
    pub(crate) fn drive_if_ejected(self) -> Option<String> {
        if self.tray_open == Some(true) && self.inserted.is_some() { self.qdev } else { None }
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct BlockStats {
    /// Name or path of the device that has the disk.
    pub(crate) qdev: String,
    pub(crate) stats: BlockTraffic,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct BlockTraffic {
    pub(crate) rd_bytes: u64,
    pub(crate) rd_operations: u64,
    pub(crate) wr_bytes: u64,
    pub(crate) wr_operations: u64,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Kvm {
    /// Whether the VM runs with KVM, rather than in software emulation.
    pub(crate) enabled: bool,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct ProcessorSlot {
    #[serde(rename = "type")]
    pub(crate) driver: String,
    /// The slot's position in the CPU topology, as arguments of `device_add`.
    pub(crate) props: Value,
    /// The path of the processor in the slot; `None` if the slot is empty.
    pub(crate) qom_path: Option<String>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct MemoryDevice {
    pub(crate) data: MemoryDeviceData,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub(crate) struct MemoryDeviceData {
    pub(crate) id: Option<String>,
    /// The memory that the guest has taken from the device, in bytes.
    pub(crate) size: u64,
    /// The memory that the guest was asked to take, in bytes. `size` reaches this value only if the guest cooperates.
    pub(crate) requested_size: u64,
}

/// A node of the block graph.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct BlockNode {
    pub(crate) node_name: String,
}

/// A background job of QEMU.
#[derive(Debug, Deserialize)]
pub(crate) struct Job {
    pub(crate) id: String,
    pub(crate) status: String,
    /// Why it has failed.
    pub(crate) error: Option<String>,
}

/// Status of a migration.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub(crate) struct Migration {
    /// `None` if no migration was started.
    pub(crate) status: Option<String>,
    pub(crate) ram: Option<Ram>,
    /// Estimated downtime for the remaining memory, in milliseconds.
    pub(crate) expected_downtime: Option<u64>,
    /// By how much QEMU slows the VM down, in percent, because it writes faster than its memory can be sent.
    pub(crate) cpu_throttle_percentage: Option<u64>,
    /// Why it has failed.
    pub(crate) error_desc: Option<String>,
    /// What keeps the VM from being moved.
    pub(crate) blocked_reasons: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub(crate) struct Ram {
    /// Number of dirty bitmap syncs, each of which finds the pages that have changed.
    pub(crate) dirty_sync_count: u64,
    /// Number of pages that were sent in full.
    pub(crate) normal: u64,
    /// Number of zero pages, whose content need not be sent.
    pub(crate) duplicate: u64,
    pub(crate) page_size: u64,
    /// The memory that remains to be sent, in bytes.
    pub(crate) remaining: u64,
}

#[derive(Debug, Deserialize)]
pub(crate) struct BalloonInfo {
    /// The guest's current memory, in bytes.
    pub(crate) actual: u64,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Status {
    pub(crate) status: RunState,
}

/// State of the virtual CPUs, as far as it matters here.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum RunState {
    Running,
    /// The virtual CPUs have never run.
    Prelaunch,
    /// Paused by this driver.
    Paused,
    /// The VM waits for its memory from another host.
    Inmigrate,
    /// Paused until the rest of its memory is sent to another host.
    FinishMigrate,
    /// Paused, and another host has its memory.
    Postmigrate,
    /// Paused by QEMU: the host's disk failed or is full.
    IoError,
    /// Paused by QEMU: the guest's system crashed.
    GuestPanicked,
    /// Paused by QEMU for another reason.
    #[serde(other)]
    Halted,
}

impl RunState {
    /// Why QEMU paused the VM by itself.
    pub(crate) fn pause_reason(self) -> Option<&'static str> {
        match self {
            RunState::Running
            | RunState::Prelaunch
            | RunState::Paused
            | RunState::Inmigrate
            | RunState::FinishMigrate
            | RunState::Postmigrate => None,
            RunState::IoError => Some(
                "the VM was paused after a disk error, for example because the storage pool is full: free some \
                 space, then start the VM to resume it",
            ),
            RunState::GuestPanicked => Some("the guest's OS crashed (panic): see its console log"),
            RunState::Halted => Some("QEMU stopped the VM after an error; see its log"),
        }
    }
}
