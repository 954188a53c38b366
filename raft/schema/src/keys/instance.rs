//! Keys of instances and profiles.
//!
//! Each entry has the constant, its type, the key, the accepted values, the default and the help. `live` means that a
//! change affects a running guest at once. `since` and `checked_since` are the feature levels from which the key is
//! known, and from which its values are checked. `only` restricts a key to one instance type. A `Family` is a set of
//! keys with a wildcard.
//!
//! Among the accepted values, `TEXT` and `text()` are not checked, `LINE` is text without line breaks, `SPAN` is a
//! period such as `3d`, and `TIMES` is a `SCHEDULE` that has at least one time and no `@startup`.

use uuid::Uuid;

use super::check::{
    ALLOWANCE, BOOL, CPU, Check, HOST_IDS, INTERVAL, LINE, LXC, MAC, MEMORY, MODULES, NODES, RLIMIT, SCHEDULE, SECCOMP,
    SIZE, SNAPSHOT_PATTERN, SPAN, SSH_KEY, SYSCALLS, SYSCTL, TEXT, TIMES, VARIABLE, number, one_of, text,
};
use super::parse::Span;
use super::{Config, Entry, Family, Key, OptionalKey, table};
use crate::hardware::NumaNodes;
use crate::id::BackupTargetName;
use crate::id_map::HostIds;
use crate::kind::Kind::{Container, VirtualMachine};
use crate::level::{LEVEL_9, LEVEL_10};
use crate::limit::{Allowance, Cpu, Memory};
use crate::schedule::Schedule;

table! {
    "instance", "Instances and profiles",
    "Set with `basalt config set INSTANCE` or in a profile. A profile may contain keys for both instance types: \
     each instance ignores the keys of the other type.";

    AGENT_NIC_CONFIG: Key<bool> = "agent.nic_config", BOOL, "false",
        "Whether the guest agent applies the configured device names and MTUs to the VM's interfaces, as in a \
         container.",
        since(LEVEL_9), only(VirtualMachine);
    BACKUPS_SCHEDULE: OptionalKey<Schedule> = "backups.schedule", TIMES, "the target's schedule",
        "When backups are sent to backups.target (@daily).", live, since(LEVEL_9);
    BACKUPS_TARGET: OptionalKey<BackupTargetName> = "backups.target", text(), "none",
        "Backup target that scheduled backups are sent to.", live, since(LEVEL_9);
    BOOT_AUTORESTART: Key<bool> = "boot.autorestart", BOOL, "false",
        "Restart the guest when it stops by itself, at most 10 times a minute.";
    BOOT_AUTOSTART: OptionalKey<bool> = "boot.autostart", BOOL, "last state",
        "Start the guest when its host has booted; unset restores the last state.";
    BOOT_AUTOSTART_DELAY: Key<u64> = "boot.autostart.delay", number(0, 3600), "0",
        "Seconds to wait after starting this guest before the next one.";
    BOOT_AUTOSTART_PRIORITY: Key<u64> = "boot.autostart.priority", number(0, 1_000_000), "0",
        "Guests with a higher number start first.";
    BOOT_HOST_SHUTDOWN_ACTION: Key<&'static str> = "boot.host_shutdown_action",
        one_of(&["stop", "force-stop", "stateful-stop"]), "stop",
        "Action on host shutdown: shut the guest down (stop), kill it immediately (force-stop), or save the \
         memory of a VM with migration.stateful and resume it after boot (stateful-stop).", live,
        since(LEVEL_9);
    BOOT_HOST_SHUTDOWN_TIMEOUT: Key<u64> = "boot.host_shutdown_timeout", number(0, 86_400), "30",
        "Seconds to wait for the guest to shut down on host shutdown or evacuation before it is killed.",
        live;
    BOOT_STOP_PRIORITY: Key<u64> = "boot.stop.priority", number(0, 1_000_000), "0",
        "On host shutdown, guests with a higher number stop first; ties stop in reverse start order.",
        live, since(LEVEL_9);
    CLOUD_INIT_NETWORK_CONFIG: OptionalKey<String> = "cloud-init.network-config", TEXT, "",
        "Network configuration for cloud-init; by default, DHCP on the first interface.";
    CLOUD_INIT_SSH_KEYS: Family = "cloud-init.ssh-keys.*", SSH_KEY, "",
        "SSH key for a user of the guest; cloud-init installs it.", since(LEVEL_9);
    CLOUD_INIT_USER_DATA: OptionalKey<String> = "cloud-init.user-data", TEXT, "", "User data for cloud-init.";
    CLOUD_INIT_VENDOR_DATA: OptionalKey<String> = "cloud-init.vendor-data", TEXT, "", "Vendor data for cloud-init.";
    CLUSTER_EVACUATE: Key<&'static str> = "cluster.evacuate",
        one_of(&["auto", "migrate", "stop", "force-stop"]), "auto",
        "Action when its member is evacuated: move to another one (migrate), stop in place (stop, force-stop), \
         or move if another member can accept it and stop otherwise (auto).", live;
    ENVIRONMENT: Family = "environment.*", VARIABLE, "",
        "Environment variables of the guest's init and of programs run in it.", checked_since(LEVEL_9);
    HARDWARE_NESTED: Key<bool> = "hardware.nested", BOOL, "false",
        "Whether the VM needs KVM to run nested VMs. It then runs only on members with nested virtualisation.",
        since(LEVEL_9), only(VirtualMachine);
    HARDWARE_VERSION: OptionalKey<String> = "hardware.version", TEXT, "",
        "Changing it gives the VM new virtual hardware at its next start. Otherwise the VM keeps the machine \
         type, CPU model and device slots that it was first started with.", since(LEVEL_9), only(VirtualMachine);
    HARDWARE_WATCHDOG: Key<bool> = "hardware.watchdog", BOOL, "false",
        "Whether the VM has a watchdog (i6300ESB), which restarts it when the guest stops responding. The guest \
         must enable it, for example with systemd's RuntimeWatchdogSec.", since(LEVEL_9), only(VirtualMachine);
    IMAGE: Family = "image.*", TEXT, "", "Properties of the image that the instance was made from.";
    LIMITS_CPU: OptionalKey<Cpu> = "limits.cpu", CPU, "all (virtual machines: 1)",
        "Number of CPUs (2) or a CPU set (0-3).", live;
    LIMITS_CPU_ALLOWANCE: OptionalKey<Allowance> = "limits.cpu.allowance", ALLOWANCE, "100%",
        "Share under contention (50%) or hard quota (25ms/100ms).", live;
    LIMITS_CPU_NODES: OptionalKey<NumaNodes> = "limits.cpu.nodes", NODES, "all",
        "NUMA nodes of the member that provide the VM's memory, and its CPUs unless limits.cpu is a set. With \
         balanced, the node on which other VMs have the least memory when it starts.", since(LEVEL_9),
        only(VirtualMachine);
    LIMITS_CPU_PRIORITY: Key<u64> = "limits.cpu.priority", number(0, 10), "10",
        "Among guests with the same CPU share, a higher number has priority.", live;
    LIMITS_DISK_PRIORITY: Key<u64> = "limits.disk.priority", number(0, 10), "5",
        "Among guests on the same disk of the host, a higher number has priority. Only for disks that use the \
         BFQ scheduler or io.cost.", live, since(LEVEL_9);
    LIMITS_HUGEPAGES_1GB: OptionalKey<u64> = "limits.hugepages.1GB", SIZE, "unlimited",
        "Limit on the guest's memory in 1GB huge pages.", live, since(LEVEL_9), only(Container);
    LIMITS_HUGEPAGES_1MB: OptionalKey<u64> = "limits.hugepages.1MB", SIZE, "unlimited",
        "Limit on the guest's memory in 1MB huge pages.", live, since(LEVEL_9), only(Container);
    LIMITS_HUGEPAGES_2MB: OptionalKey<u64> = "limits.hugepages.2MB", SIZE, "unlimited",
        "Limit on the guest's memory in 2MB huge pages.", live, since(LEVEL_9), only(Container);
    LIMITS_HUGEPAGES_64KB: OptionalKey<u64> = "limits.hugepages.64KB", SIZE, "unlimited",
        "Limit on the guest's memory in 64KB huge pages.", live, since(LEVEL_9), only(Container);
    LIMITS_KERNEL_AS: OptionalKey<String> = "limits.kernel.as", RLIMIT, "the host's",
        "Per-process limit: address space in bytes.", only(Container);
    LIMITS_KERNEL_CORE: OptionalKey<String> = "limits.kernel.core", RLIMIT, "the host's",
        "Per-process limit: core dump size in bytes.", only(Container);
    LIMITS_KERNEL_CPU: OptionalKey<String> = "limits.kernel.cpu", RLIMIT, "the host's",
        "Per-process limit: seconds of CPU time.", only(Container);
    LIMITS_KERNEL_DATA: OptionalKey<String> = "limits.kernel.data", RLIMIT, "the host's",
        "Per-process limit: data size in bytes.", only(Container);
    LIMITS_KERNEL_FSIZE: OptionalKey<String> = "limits.kernel.fsize", RLIMIT, "the host's",
        "Per-process limit: file size in bytes.", only(Container);
    LIMITS_KERNEL_LOCKS: OptionalKey<String> = "limits.kernel.locks", RLIMIT, "the host's",
        "Per-process limit: file locks.", only(Container);
    LIMITS_KERNEL_MEMLOCK: OptionalKey<String> = "limits.kernel.memlock", RLIMIT, "the host's",
        "Per-process limit: locked memory in bytes.", only(Container);
    LIMITS_KERNEL_NICE: OptionalKey<String> = "limits.kernel.nice", RLIMIT, "the host's",
        "Per-process limit: priority ceiling (20 minus the nice value).", only(Container);
    LIMITS_KERNEL_NOFILE: OptionalKey<String> = "limits.kernel.nofile", RLIMIT, "the host's",
        "Per-process limit: open files.", only(Container);
    LIMITS_KERNEL_NPROC: OptionalKey<String> = "limits.kernel.nproc", RLIMIT, "the host's",
        "Per-process limit: processes per user.", only(Container);
    LIMITS_KERNEL_RTPRIO: OptionalKey<String> = "limits.kernel.rtprio", RLIMIT, "the host's",
        "Per-process limit: real-time priority.", only(Container);
    LIMITS_KERNEL_SIGPENDING: OptionalKey<String> = "limits.kernel.sigpending", RLIMIT, "the host's",
        "Per-process limit: pending signals.", only(Container);
    LIMITS_MEMORY: OptionalKey<Memory> = "limits.memory", MEMORY, "all (virtual machines: 1GiB)",
        "Size (512MiB) or percentage of the host's memory (50%).", live;
    LIMITS_MEMORY_ENFORCE: Key<&'static str> = "limits.memory.enforce", one_of(&["hard", "soft"]), "hard",
        "Whether limits.memory is always enforced, or only while the host is low on memory.", live, only(Container);
    LIMITS_MEMORY_HUGEPAGES: Key<bool> = "limits.memory.hugepages", BOOL, "false",
        "Whether the VM's memory is backed by huge pages, which must be reserved on its member (vm.nr_hugepages).",
        since(LEVEL_9), only(VirtualMachine);
    LIMITS_MEMORY_MERGE: Key<bool> = "limits.memory.merge", BOOL, "false",
        "Whether the member merges identical pages across VMs (KSM). This costs CPU time and lets VMs infer each \
         other's memory contents.", since(LEVEL_9), only(VirtualMachine);
    LIMITS_MEMORY_SHARED: Key<bool> = "limits.memory.shared", BOOL, "true",
        "Whether the VM's memory is shareable even if it starts without a shared directory, so that the first directory can be \
         added while it runs. Otherwise the memory uses transparent huge pages, and free pages stay unallocated during a live migration.", since(LEVEL_10), only(VirtualMachine);
    LIMITS_MEMORY_SWAP: Key<bool> = "limits.memory.swap", BOOL, "true",
        "Whether the guest's memory may be swapped out.", only(Container);
    LIMITS_PROCESSES: OptionalKey<u64> = "limits.processes", number(1, 4_194_304), "unlimited",
        "Maximum number of processes in the guest.", live, only(Container);
    LINUX_KERNEL_MODULES: OptionalKey<Vec<String>> = "linux.kernel_modules", MODULES, "",
        "Kernel modules that the host loads for the guest.", live, since(LEVEL_9), only(Container);
    LINUX_SYSCTL: Family = "linux.sysctl.*", SYSCTL, "",
        "Kernel settings of the guest, such as linux.sysctl.net.ipv4.ip_forward.", checked_since(LEVEL_9),
        only(Container);
    MIGRATION_STATEFUL: Key<bool> = "migration.stateful", BOOL, "false",
        "Whether the VM's memory can be saved: on stop, in snapshots and on host shutdown. This rules out shared \
         directories, other writable disks, a TPM, host PCI or USB devices, disks on nvme and interfaces on usb.", live, since(LEVEL_9), only(VirtualMachine);
    RAW_APPARMOR: OptionalKey<String> = "raw.apparmor", TEXT, "",
        "Rules to add to the guest's AppArmor profile, one per line. The guest does not start on a host without AppArmor.",
        since(LEVEL_9), only(Container);
    RAW_IDMAP: OptionalKey<Vec<HostIds>> = "raw.idmap", HOST_IDS, "",
        "Users and groups of the host to map into the guest, for shared directories. Requires a storage pool \
         whose file system supports id-mapped mounts.", since(LEVEL_9), only(Container);
    RAW_LXC: OptionalKey<String> = "raw.lxc", LXC, "",
        "Lines to append to LXC's own configuration.", checked_since(LEVEL_9), only(Container);
    RAW_QEMU: OptionalKey<String> = "raw.qemu", TEXT, "",
        "Arguments to append to QEMU's command line.", since(LEVEL_9), only(VirtualMachine);
    RAW_SECCOMP: OptionalKey<String> = "raw.seccomp", SECCOMP, "",
        "Seccomp profile for the guest's system calls, used instead of all others.", since(LEVEL_9), only(Container);
    REPLICATION_FAILOVER: Key<bool> = "replication.failover", BOOL, "false",
        "Whether another member starts its standby copy when the instance's member is lost. A member that has lost \
         contact with the cluster stops the guest.", live, since(LEVEL_9);
    REPLICATION_INTERVAL: Key<u64> = "replication.interval", INTERVAL, "1m",
        "Interval between the starts of consecutive copies.", live, since(LEVEL_9);
    REPLICATION_TARGETS: Key<usize> = "replication.targets", number(0, 2), "0",
        "Number of other members that keep a copy of the root disk and the attached volumes, with their snapshots.", live, since(LEVEL_9);
    SECURITY_AGENT_METRICS: Key<bool> = "security.agent.metrics", BOOL, "true",
        "Whether the guest agent is queried for the VM's addresses, CPU time, memory and disks. Otherwise, the \
         member reports what is visible from the host.", live, since(LEVEL_9), only(VirtualMachine);
    SECURITY_CSM: Key<bool> = "security.csm", BOOL, "false",
        "Whether the VM uses a BIOS instead of UEFI, for guests that need one. Requires \
         security.secureboot=false.", since(LEVEL_9), only(VirtualMachine);
    SECURITY_DEVLXD: Key<bool> = "security.devlxd", BOOL, "true",
        "LXD's name for security.guestapi: if either is false, the guest has no API.", live, since(LEVEL_9);
    SECURITY_DEVLXD_IMAGES: Key<bool> = "security.devlxd.images", BOOL, "false",
        "LXD's name for security.guestapi.images: setting either is sufficient.", live, since(LEVEL_9),
        only(Container);
    SECURITY_GUESTAPI: Key<bool> = "security.guestapi", BOOL, "true",
        "Whether the guest can read its own configuration at /dev/lxd/sock and /dev/incus/sock.", live,
        since(LEVEL_9);
    SECURITY_GUESTAPI_IMAGES: Key<bool> = "security.guestapi.images", BOOL, "false",
        "Whether the guest can also download public or cached remote images through that API.", live,
        since(LEVEL_9), only(Container);
    SECURITY_IDMAP_BASE: OptionalKey<u32> = "security.idmap.base", number(65_536, 4_294_901_759), "chosen by Basalt",
        "First host ID of the guest's users and groups. The guest does not start while another running one uses part \
         of its range.", since(LEVEL_9), only(Container);
    SECURITY_IDMAP_ISOLATED: Key<bool> = "security.idmap.isolated", BOOL, "true",
        "Whether the guest has its own range of host IDs. If false, it shares one range with all other such \
         guests, on every member, so that files in shared directories have the same owners; security.idmap.base \
         and .size of profiles do not apply.", since(LEVEL_9), only(Container);
    SECURITY_IDMAP_SIZE: Key<u32> = "security.idmap.size", number(65_536, 1_000_000_000), "1000000",
        "Number of user and group IDs in the guest, starting at 0.", since(LEVEL_9), only(Container);
    SECURITY_IOMMU: Key<bool> = "security.iommu", BOOL, "false",
        "Whether the VM has an IOMMU (Intel VT-d), which lets it pass devices through to programs and nested VMs.",
        since(LEVEL_9), only(VirtualMachine);
    SECURITY_NESTING: Key<bool> = "security.nesting", BOOL, "false",
        "Whether containers can run inside the guest.", only(Container);
    SECURITY_PRIVILEGED: Key<bool> = "security.privileged", BOOL, "false",
        "Whether root in the guest is root on the host.", only(Container);
    SECURITY_PROTECTION_DELETE: Key<bool> = "security.protection.delete", BOOL, "false",
        "Refuse to delete the instance, or to replace its content.", live;
    SECURITY_PROTECTION_SHIFT: Key<bool> = "security.protection.shift", BOOL, "false",
        "Refuse to start the guest if that would change the owners of its files on disk, as in pools without id-mapped \
         mounts.", live, since(LEVEL_9), only(Container);
    SECURITY_SECUREBOOT: Key<bool> = "security.secureboot", BOOL, "true",
        "Whether the firmware boots only code signed with a trusted key. Changing this resets the VM's UEFI \
         variables.", since(LEVEL_9), only(VirtualMachine);
    SECURITY_SYSCALLS_ALLOW: OptionalKey<String> = "security.syscalls.allow", SYSCALLS, "all but those denied",
        "The only system calls that the guest may make, one per line; any other kills the process.",
        since(LEVEL_9), only(Container);
    SECURITY_SYSCALLS_DENY: OptionalKey<String> = "security.syscalls.deny", SYSCALLS, "",
        "System calls that the guest may not make, one per line. They kill the process or, with errno 38, fail \
         with that error number.", since(LEVEL_9), only(Container);
    SECURITY_SYSCALLS_DENY_COMPAT: Key<bool> = "security.syscalls.deny_compat", BOOL, "false",
        "On x86_64: whether 32-bit and x32 system calls kill the calling process.", since(LEVEL_9),
        only(Container);
    SECURITY_SYSCALLS_DENY_DEFAULT: Key<bool> = "security.syscalls.deny_default", BOOL, "true",
        "Whether system calls that act on the host's kernel fail, such as those that load modules.",
        since(LEVEL_9), only(Container);
    SMBIOS11: Family = "smbios11.*", TEXT, "",
        "SMBIOS type 11 strings for the guest, each as NAME=VALUE. Systemd reads credentials from them.",
        since(LEVEL_9), only(VirtualMachine);
    SNAPSHOTS_EXPIRY: OptionalKey<Span> = "snapshots.expiry", SPAN, "never",
        "When snapshots are deleted automatically (3d, 4w).", live;
    SNAPSHOTS_PATTERN: Key<String> = "snapshots.pattern", SNAPSHOT_PATTERN, "snap%d",
        "Name pattern for unnamed snapshots: %d is replaced by a number, {{ creation_date }} by the time in UTC.",
        live, checked_since(LEVEL_9);
    SNAPSHOTS_SCHEDULE: OptionalKey<Schedule> = "snapshots.schedule", SCHEDULE, "never",
        "When snapshots are taken automatically (@daily, or @startup for each start).", live;
    SNAPSHOTS_SCHEDULE_STOPPED: Key<bool> = "snapshots.schedule.stopped", BOOL, "false",
        "Whether scheduled snapshots are also taken while the instance is stopped.", live;
    USER: Family = "user.*", TEXT, "", "For your own use.", live;
    VM_CMDLINE: OptionalKey<String> = "vm.cmdline", LINE, "",
        "MicroVMs: arguments to append to the kernel's command line.", since(LEVEL_9), only(VirtualMachine);
    VM_ENGINE: Key<&'static str> = "vm.engine", one_of(&["qemu", "micro"]), "qemu",
        "Engine that runs the VM. With micro, it is a microVM: Linux without firmware, a display or hardware of \
         the member.",
        since(LEVEL_9), only(VirtualMachine);
    VM_INITRD: OptionalKey<String> = "vm.initrd", LINE, "",
        "MicroVMs: initial RAM disk for vm.kernel, in the file system of the member.", since(LEVEL_9), only(VirtualMachine);
    VM_KERNEL: OptionalKey<String> = "vm.kernel", LINE, "the one on the root disk",
        "MicroVMs: Linux kernel to boot (bzImage or ELF), in the file system of the member.", since(LEVEL_9),
        only(VirtualMachine);
    VOLATILE_APPLY_TEMPLATE: OptionalKey<&'static str> = "volatile.apply_template",
        one_of(&["create", "copy", "rename"]), "",
        "Applies the image's templates for this event at the next start, which removes the key.", live,
        checked_since(LEVEL_9);
    VOLATILE_BASE_IMAGE: OptionalKey<String> = "volatile.base_image", TEXT, "",
        "Fingerprint of the image that the instance was created from.", live;
    VOLATILE_CLOUD_INIT_INSTANCE_ID: OptionalKey<Uuid> = "volatile.cloud-init.instance-id", text(), "",
        "Instance ID for cloud-init, which runs again when it changes.", live;
    VOLATILE_CLOUD_INIT_SEED: OptionalKey<String> = "volatile.cloud-init.seed", TEXT, "",
        "Checksum of the cloud-init data and the interfaces. When it changes, the guest gets a new instance ID.",
        live;
    VOLATILE_EVACUATE_ORIGIN: OptionalKey<String> = "volatile.evacuate.origin", TEXT, "",
        "The member that the instance was evacuated from, and returns to.", live;
    VOLATILE_HWADDR: Family = "volatile.*.hwaddr", MAC, "",
        "Hardware address generated for an interface without hwaddr.", live, checked_since(LEVEL_9);
    VOLATILE_IDMAP_BASE: OptionalKey<u64> = "volatile.idmap.base", text(), "",
        "First host ID of the guest's users and groups.", live, only(Container);
    VOLATILE_IDMAP_SIZE: OptionalKey<u32> = "volatile.idmap.size", text(), "65536",
        "Number of host IDs in the range that starts at volatile.idmap.base.", live, only(Container);
    VOLATILE_LAST_STATE_MEMORY: OptionalKey<Uuid> = "volatile.last_state.memory", text(), "",
        "Identifies the saved memory that the VM resumes from at its next start.", live, only(VirtualMachine);
    VOLATILE_LAST_STATE_MEMORY_SIZE: OptionalKey<u64> = "volatile.last_state.memory_size", text(), "",
        "Bytes that the saved memory counts for in the disk quota of the project.", live, only(VirtualMachine);
    VOLATILE_LAST_STATE_POWER: OptionalKey<String> = "volatile.last_state.power", TEXT, "",
        "Power state of the instance (RUNNING, STOPPED); read-only.", live;
    VOLATILE_LAST_STATE_READY: Key<bool> = "volatile.last_state.ready", BOOL, "false",
        "Whether the guest has reported through its API that it is ready.", live, checked_since(LEVEL_9);
    VOLATILE_QUIESCED: OptionalKey<bool> = "volatile.quiesced", text(), "",
        "Snapshots: whether the file systems of the running VM were flushed and frozen.", live,
        only(VirtualMachine);
    VOLATILE_REFRESH_SOURCE: OptionalKey<String> = "volatile.refresh.source", TEXT, "",
        "Checksum of the configuration that the last refresh from another server has sent.", live;
    VOLATILE_UUID: OptionalKey<Uuid> = "volatile.uuid",
        text(), "", "UUID of the instance.", live;
    VOLATILE_UUID_GENERATION: OptionalKey<Uuid> = "volatile.uuid.generation", text(), "",
        "UUID that changes when the disk is restored or replaced.", live;
    VOLATILE_VERIFIES: OptionalKey<u64> = "volatile.verifies", text(), "",
        "ID of the member that uses the instance for a trial restore of a backup, and deletes it afterwards.", live;
    VOLATILE_VM_CPU: OptionalKey<String> = "volatile.vm.cpu", TEXT, "",
        "CPU with which the VM was last started: address width, features and vendor.", live, only(VirtualMachine);
    VOLATILE_VM_DEFINITION: OptionalKey<String> = "volatile.vm.definition", TEXT, "",
        "Pinned machine type, which not every QEMU release supports, and the hardware.version that it belongs \
         to.", live, only(VirtualMachine);
    VOLATILE_VM_MIGRATES_PAUSED: OptionalKey<bool> = "volatile.vm.migrates_paused", text(), "",
        "Whether the VM could be migrated without being resumed, when it was last paused.", live, only(VirtualMachine);
    VOLATILE_VOLUME_NOTES: OptionalKey<String> = "volatile.volume.notes", TEXT, "",
        "The description and user keys of the root volume, as `basalt storage volume` sets them.", live;
    VOLATILE_VSOCK_ID: OptionalKey<u64> = "volatile.vsock_id", text(), "",
        "The vsock address of the guest agent.", live, only(VirtualMachine);
    VOLATILE: Family = "volatile.*", TEXT, "", "Set by Basalt itself.", live;
}

/// Returns the key that stores the hardware address generated for an interface.
pub fn hwaddr_key(device: &str) -> String {
    VOLATILE_HWADDR.key_for(device)
}

/// Whether users may set `key`. Volatile keys belong to Basalt, except for the hardware addresses of interfaces and
/// `volatile.apply_template`.
pub fn is_editable(key: &str) -> bool {
    VOLATILE.wildcard_part(key).is_none()
        || VOLATILE_HWADDR.wildcard_part(key).is_some()
        || key == VOLATILE_APPLY_TEMPLATE.name()
}

/// Whether `key` describes the image of the root file system, and changes with it.
pub fn describes_image(key: &str) -> bool {
    key == VOLATILE_BASE_IMAGE.name() || IMAGE.wildcard_part(key).is_some()
}

/// Returns the value of `volatile.vm.definition` for a machine type that was pinned under this `hardware.version`.
pub fn vm_definition(machine_type: &str, version: Option<&str>) -> String {
    match version {
        None => machine_type.to_owned(),
        Some(version) => format!("{machine_type} {version}"),
    }
}

/// Whether the guest API is enabled.
pub fn has_guest_api(config: &Config) -> bool {
    SECURITY_GUESTAPI.of(config) && SECURITY_DEVLXD.of(config)
}

/// Whether the guest may download images through the guest API.
pub fn may_download_images_through_guest_api(config: &Config) -> bool {
    SECURITY_GUESTAPI_IMAGES.of(config) || SECURITY_DEVLXD_IMAGES.of(config)
}

/// Returns the key that stores the host's name for an interface.
pub fn host_interface_name_key(device: &str) -> String {
    VOLATILE.key_for(format_args!("{device}.host_name"))
}

/// Returns the key that stores a container's name for an interface.
pub fn guest_interface_name_key(device: &str) -> String {
    VOLATILE.key_for(format_args!("{device}.name"))
}

/// Returns the key that stores the former IPv4 address of an interface that was disconnected when its instance was
/// restored from a backup or snapshot. The interface gets that address back when it is reconnected.
pub fn last_ipv4_key(device: &str) -> String {
    VOLATILE.key_for(format_args!("{device}.last_state.ipv4"))
}

/// Returns the key in which LXD and Incus store the ID map that is applied to a container's files on disk.
pub fn last_idmap_key() -> String {
    VOLATILE.key_for("last_state.idmap")
}

/// Returns the keys that store the generated MAC address and names of an interface.
pub fn interface_keys(device: &str) -> [String; 3] {
    [hwaddr_key(device), host_interface_name_key(device), guest_interface_name_key(device)]
}

/// Limits on huge pages, by their size.
pub const LIMITS_HUGEPAGES: [OptionalKey<u64>; 4] =
    [LIMITS_HUGEPAGES_64KB, LIMITS_HUGEPAGES_1MB, LIMITS_HUGEPAGES_2MB, LIMITS_HUGEPAGES_1GB];

/// The family of all `limits.kernel.*` keys, which set per-process resource limits.
pub const LIMITS_KERNEL: Family = Family { entry: Entry::new("limits.kernel.*", Check::Text, "", "") };
