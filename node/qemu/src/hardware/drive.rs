//! Disks and CDs of virtual machines: inspects their files, and builds their block nodes and devices for QEMU.
//!
//! A remote disk has no file or block device on the host: QEMU accesses it with its built-in client of the storage.

use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use basalt_driver::{Disk, Error, Medium, RemoteDisk, Vm};
use basalt_layers::{Cache, Chain};
use basalt_model::device::{DiskBus, DiskCache, DiskIo, DiskLimits, non_raw_image_error};
use basalt_runtime::{block_in_place, fs};
use basalt_vm::agent::cd;
use basalt_vm::disk;
use nix::fcntl::OFlag;
use nix::sys::statfs::{EXT4_SUPER_MAGIC, XFS_SUPER_MAGIC, statfs};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// Longer names are replaced by their hash: guests see only a short name of a disk.
const MAX_NAME_LENGTH: usize = 25;
/// Name of the root disk.
pub(super) const ROOT: &str = "root";
/// Name of the block node of a remote root disk.
pub(crate) const REMOTE_NODE: &str = "remote";

/// A file or block device that a guest sees as a disk or CD.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Drive {
    /// Name of the device in the instance's configuration.
    pub(crate) name: String,
    pub(crate) path: PathBuf,
    pub(crate) readonly: bool,
    /// Whether `path` is a block device.
    #[serde(rename = "block")]
    pub(crate) is_block_device: bool,
    /// Whether to bypass the host's page cache, where the file system supports that well.
    #[serde(rename = "direct")]
    pub(crate) uses_direct_io: bool,
    /// In bytes.
    pub(crate) size: u64,
    #[serde(default)]
    pub(crate) medium: Medium,
    #[serde(default)]
    pub(crate) limits: DiskLimits,
    #[serde(default)]
    pub(crate) io: DiskIo,
}

impl Drive {
    /// Returns the root disk at `path`: a file, a block device, a directory of qcow2 layers, or a file that describes a
    /// remote disk.
    pub(crate) fn inspect_root(path: &Path) -> Result<Self, Error> {
        let with_virtual_size = |drive: Drive| {
            let size = drive
                .read_layers()?
                .map(|chain| chain.top.virtual_size)
                .or(drive.read_remote()?.map(|remote| remote.size));
            Ok(Drive { size: size.unwrap_or(drive.size), ..drive })
        };
        let readonly = false;
        let drive = Drive::inspect_path(ROOT, path, readonly).and_then(with_virtual_size);
        drive.map_err(|error| Error::Host(format!("root disk {}: {error}", path.display())))
    }

    /// Returns the current layers of the disk; `None` if it is not layered.
    pub(crate) fn read_layers(&self) -> io::Result<Option<Chain>> {
        fs::is_dir(&self.path).then(|| Chain::read(&self.path)).transpose()
    }

    /// Returns the description of the root disk, if it is remote. No other disk is treated as remote: users choose the
    /// paths of those disks, and could thereby supply a description of their own.
    pub(crate) fn read_remote(&self) -> io::Result<Option<RemoteDisk>> {
        if self.name == ROOT { RemoteDisk::read(&self.path) } else { Ok(None) }
    }

    /// Returns the block nodes of a remote disk: that of the protocol, and the raw node above it.
    pub(crate) fn remote_nodes(&self, remote: &RemoteDisk) -> [Value; 2] {
        let mut node = remote.block_node_options.clone();
        node["node-name"] = REMOTE_NODE.into();
        [node, self.raw_node_over(REMOTE_NODE.into())]
    }

    pub(crate) fn cache(&self) -> Cache {
        Cache { is_direct: self.uses_direct_io, no_flush: self.io.cache == DiskCache::Unsafe }
    }

    /// Flushes the data that QEMU has written to the host's disk. Does blocking I/O.
    pub(crate) fn sync(&self) -> io::Result<()> {
        File::open(self.read_layers()?.map_or_else(|| self.path.clone(), |chain| chain.path(&chain.top)))?.sync_all()
    }

    /// Returns a disk other than the root disk. `revision` is the version of the VM's hardware layout.
    pub(crate) fn from_disk(disk: &Disk, revision: u32) -> Result<Self, Error> {
        let device = &disk.device;
        if fs::is_dir(&disk.source) {
            let reason = "path is missing: it specifies where the VM mounts the directory";
            return Err(Error::Unsupported(format!("device {device}: {reason}")));
        }
        if device == ROOT {
            return Err(Error::Unsupported(format!("device {device}: only the root disk can have this name")));
        }
        let has_extension =
            |expected: &str| disk.source.extension().is_some_and(|extension| extension.eq_ignore_ascii_case(expected));
        if let Some(reason) = non_raw_image_error(&disk.source) {
            return Err(Error::Unsupported(format!("device {device}: {reason}")));
        }
        // Only VMs of hardware revision 0 see an `.iso` file as a disk.
        let medium = if revision > 0 && has_extension("iso") { Medium::Cd } else { disk.medium };
        let drive = Drive::inspect_path(device, &disk.source, disk.readonly || medium == Medium::Cd)
            .map_err(|error| Error::Host(format!("device {device}: {}: {error}", disk.source.display())))?;
        Ok(Drive { medium, ..drive })
    }

    /// Returns the CD that contains the guest agent. Its image is written just before QEMU opens it.
    pub(super) fn agent_cd(name: &str, state_directory: &Path) -> Self {
        let name = name.to_owned();
        let path = cd::image_path(state_directory);
        let size = cd::SIZE;
        let medium = Medium::Cd;
        let limits = DiskLimits::default();
        let io = DiskIo::default();
        Drive { name, path, readonly: true, is_block_device: false, uses_direct_io: false, size, medium, limits, io }
    }

    fn inspect_path(name: &str, path: &Path, readonly: bool) -> io::Result<Self> {
        block_in_place(|| {
            let path_metadata = std::fs::metadata(path)?;
            let block = path_metadata.file_type().is_block_device();
            let file_system_type = statfs(path)?.filesystem_type();
            let direct = block || file_system_type == EXT4_SUPER_MAGIC || file_system_type == XFS_SUPER_MAGIC;
            let size = if block { File::open(path)?.seek(SeekFrom::End(0))? } else { path_metadata.len() };
            let name = name.to_owned();
            let path = path.to_owned();
            let medium = Medium::default();
            let limits = DiskLimits::default();
            let io = DiskIo::default();
            Ok(Drive { name, path, readonly, is_block_device: block, uses_direct_io: direct, size, medium, limits, io })
        })
    }

    /// Whether a running VM can change from `self` to `other` without unplugging the disk. The root disk is never
    /// unplugged, nor is a disk whose only change is whether other VMs may attach it too (`Medium::SharedDisk`).
    pub(super) fn is_same(&self, other: &Self) -> bool {
        let compared_fields = |drive: &Self| (drive.path.clone(), drive.readonly, drive.medium == Medium::Cd);
        self.name == other.name && (self.name == ROOT || compared_fields(self) == compared_fields(other))
    }

    /// What QEMU calls the disk, and what the guest sees as its serial number.
    pub(crate) fn id(&self) -> String {
        name_in_guest(&self.name)
    }

    /// Returns QEMU's id for the USB storage device through which a disk on the USB bus is attached.
    pub(super) fn usb_adapter_id(&self) -> String {
        format!("usb-{}", self.id())
    }

    /// Returns the disk with the limits and I/O settings that the VM's configuration has for it.
    pub(super) fn with_vm_settings(self, vm: &Vm) -> Result<Self, Error> {
        let limits = vm.disk_limits.get(&self.name).copied().unwrap_or_default();
        let io = vm.disk_io.get(&self.name).copied().unwrap_or_default();
        if io.bus == DiskBus::Sata && self.readonly && self.medium != Medium::Cd {
            let reason = "only CDs on sata can be read-only: choose another io.bus";
            return Err(Error::Unsupported(format!("device {}: {reason}", self.name)));
        }
        Ok(Drive { limits, io, uses_direct_io: self.uses_direct_io && io.cache == DiskCache::None, ..self })
    }

    /// Opens the disk for a running QEMU, which accepts a descriptor only with the flags that it would use itself.
    pub(crate) fn open(&self) -> io::Result<File> {
        block_in_place(|| {
            let flags = if self.uses_direct_io { OFlag::O_DIRECT } else { OFlag::empty() };
            File::options().read(true).write(!self.readonly).custom_flags(flags.bits()).open(&self.path)
        })
    }

    /// Returns the block node of the disk, which QEMU opens as `filename`.
    pub(crate) fn block_node(&self, filename: &str) -> Value {
        let mut file = self.cache().file_node(filename);
        file["discard"] = "unmap".into();
        if self.is_block_device {
            file["driver"] = "host_device".into();
        }
        if self.medium == Medium::SharedDisk {
            // QEMU's file lock would keep other VMs from opening the disk.
            file["locking"] = "off".into();
        }
        self.raw_node_over(file)
    }

    /// Returns the raw node that has the disk's name. `file` is the node below it: its options, or its name.
    pub(crate) fn raw_node_over(&self, file: Value) -> Value {
        let mut node = json!({
            "driver": "raw", "node-name": self.id(), "read-only": self.readonly, "discard": "unmap",
            "cache": self.cache().options(),
        });
        node["file"] = file;
        node
    }

    /// Returns QEMU's options for the guest-visible device, without its id and backend. `position` is the number of the
    /// disk's LUN or port, depending on its bus.
    pub(super) fn frontend_arguments(&self, position: usize) -> Value {
        let id = self.id();
        let scsi_driver = match self.medium {
            Medium::Disk | Medium::SharedDisk => "scsi-hd",
            Medium::Cd => "scsi-cd",
        };
        let port = || format!("port{position}");
        let serial = || disk::serial(&self.name);
        match self.io.bus {
            DiskBus::VirtioScsi => json!({
                "driver": scsi_driver, "bus": "scsi.0", "channel": 0, "scsi-id": 0, "lun": position, "device_id": id, "serial": id,
            }),
            DiskBus::Usb => json!({
                "driver": scsi_driver, "bus": format!("{}.0", self.usb_adapter_id()), "channel": 0, "scsi-id": 0, "lun": 0,
                "device_id": id, "serial": id,
            }),
            DiskBus::VirtioBlk => json!({ "driver": "virtio-blk-pci", "bus": port(), "serial": serial() }),
            DiskBus::Nvme => json!({ "driver": "nvme", "bus": port(), "serial": serial() }),
            DiskBus::Sata => {
                let driver = if self.medium == Medium::Cd { "ide-cd" } else { "ide-hd" };
                json!({ "driver": driver, "bus": format!("ide.{position}"), "serial": serial() })
            }
        }
    }
}

/// What a guest sees as the name of a device.
pub(crate) fn name_in_guest(device: &str) -> String {
    disk::guest_visible_name(device, MAX_NAME_LENGTH)
}
