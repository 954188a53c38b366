//! Volumes and snapshots whose disk consists of [qcow2 layers](basalt_layers).
//!
//! ```text
//! <volume or snapshot>/volume.json or snapshot.json   the stamp, which marks the directory as layered
//!                      layers/                        the files of the backing chain, and their list
//!                      files/                         the files that a raw volume has, except its disk
//! ```
//! A raw volume has its disk in one raw file. Imported content always arrives as a raw volume, whose files are then
//! moved to `files`. Since only the stamp marks a directory as layered, untrusted files are never opened as qcow2.
//! Readers get the raw disk from a FUSE export. A layer is frozen (read-only) once another layer is on top of it, and
//! is "listed" while the list in `layers` names it as a part of the chain.
//!
//! **Failure.** A layer's file is created before the layer is listed, and is removed only when the layer is neither
//! listed nor open in QEMU. Each operation first completes any interrupted operation. All functions do blocking I/O.

mod merge;

use std::fs::File;
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use basalt_layers::{Chain, Export, Format, Layer, LayerSwitch};
use basalt_model::{Fingerprint, VolumeId};
use basalt_runtime::{Invocation, KeyedLocks};
use tokio::runtime::Handle;
use tokio::sync::OwnedMutexGuard;

use super::stamp::STAMP_FILE_NAMES;
use super::{DirStoreInner, make_directory};
use crate::disk::{self, DISK_FILE};
use crate::{Attached, Content, Error, NewVolume, Point, TreeView};

const LAYERS_DIRECTORY: &str = "layers";
const FILES_DIRECTORY: &str = "files";
/// Subclusters of 4 KiB keep scattered writes from allocating whole clusters.
const QCOW2_OPTIONS: &str = "extended_l2=on,cluster_size=128k";

/// The directory that holds one state of a complete volume: its current content, or a snapshot.
#[derive(Debug)]
pub(super) struct StateDirectory {
    pub(super) directory: PathBuf,
    /// Whether the disk consists of qcow2 layers instead of one raw file.
    pub(super) is_layered: bool,
}

/// Serialises changes of each volume's chains, and the opening of their files. Never held during a long copy.
#[derive(Debug, Default)]
pub(super) struct ChainLocks(KeyedLocks<VolumeId>);

impl ChainLocks {
    pub(super) fn lock(&self, id: VolumeId) -> OwnedMutexGuard<()> {
        self.0.lock_for(id).blocking_lock_owned()
    }
}

impl DirStoreInner {
    fn read_chain(&self, directory: &Path) -> Result<Chain, Error> {
        Chain::read(&directory.join(LAYERS_DIRECTORY)).map_err(|error| self.io_error("read layers", error))
    }

    /// Returns the paths with which a VM uses the layered volume in `directory`. In the result, `state_directory` is
    /// for the small files of the VM's engine, such as its NVRAM.
    pub(super) fn attach_layers(&self, directory: &Path) -> Result<Attached, Error> {
        let Chain { directory: disk, top, .. } = self.read_chain(directory)?;
        let state_directory = disk::ensure_state_directory(&directory.join(FILES_DIRECTORY))
            .map_err(|error| self.io_error("attach volume", error))?;
        Ok(Attached::Device { disk, state_directory, size: top.virtual_size })
    }

    /// Fills a new directory with a volume whose lowest layer is the disk of an image.
    pub(super) fn create_layers_on_image(
        &self,
        directory: &Path,
        volume: &NewVolume,
        fingerprint: &Fingerprint,
    ) -> Result<(), Error> {
        let image = self.image_path(fingerprint);
        let origin = format!("image {fingerprint}");
        let base = Layer::new(Format::Raw, disk::check_directory(&image, Content::Block, &origin)?);
        let size = disk::new_size(base.virtual_size, volume.size, disk::DEFAULT_SIZE, &origin)?;
        let chain = Chain { directory: directory.join(LAYERS_DIRECTORY), lower_layers: Vec::new(), top: base };
        let fill_directory = || {
            make_layout(directory)?;
            let excluded_files = [&STAMP_FILE_NAMES[..], &[DISK_FILE]].concat();
            self.capabilities.tree_operations.copy(
                &image,
                &directory.join(FILES_DIRECTORY),
                &excluded_files,
                &mut |_| {},
            )?;
            std::fs::hard_link(image.join(DISK_FILE), chain.path(&base))
        };
        fill_directory().map_err(|error| self.io_error("fill volume", error))?;
        let is_unused = true;
        self.push_empty_layer(chain, size, is_unused).map(drop)
    }

    /// Turns a raw volume under construction into a layered volume, whose only layer is the raw disk file.
    pub(super) fn convert_to_layers(&self, directory: &Path) -> Result<(), Error> {
        let convert_to_layers = || {
            let metadata = std::fs::symlink_metadata(directory.join(DISK_FILE))?;
            if metadata.nlink() > 1 {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "the disk has a second name"));
            }
            let temp_path = self.temp_path();
            let files = directory.join(FILES_DIRECTORY);
            std::fs::rename(directory, &temp_path)?;
            make_layout(directory).and_then(|()| std::fs::rename(&temp_path, &files)).inspect_err(|_| {
                self.remove_temp(&temp_path);
            })?;
            let top = Layer::new(Format::Raw, metadata.len());
            let chain = Chain { directory: directory.join(LAYERS_DIRECTORY), lower_layers: Vec::new(), top };
            std::fs::rename(files.join(DISK_FILE), chain.path(&top))?;
            chain.write()?;
            File::open(directory)?.sync_all()
        };
        convert_to_layers().map_err(|error| self.io_error("prepare layers", error))
    }

    /// Moves an unused volume to the new directory `to` as a raw volume, if it has only one layer. Returns whether the
    /// volume was moved.
    pub(super) fn move_out_as_raw(&self, id: VolumeId, to: &Path) -> Result<bool, Error> {
        let _guard = self.chain_locks.lock(id);
        let chain = self.read_chain(&self.volume_path(id))?;
        if !chain.lower_layers.is_empty() {
            return Ok(false);
        }
        let temp_path = self.temp_path();
        let move_result = std::fs::rename(self.volume_path(id), &temp_path)
            .and_then(|()| std::fs::rename(temp_path.join(FILES_DIRECTORY), to))
            .and_then(|()| {
                std::fs::rename(temp_path.join(LAYERS_DIRECTORY).join(chain.top.file_name()), to.join(DISK_FILE))
            });
        self.remove_temp(&temp_path);
        move_result.map(|()| true).map_err(|error| self.io_error("prepare refresh", error))
    }

    /// Adds a writable top layer to a new volume that has only frozen layers. `origin` describes what the volume was
    /// created from, for error messages.
    pub(super) fn add_top_layer(&self, directory: &Path, size: Option<u64>, origin: &str) -> Result<(), Error> {
        let chain = self.read_chain(directory)?;
        let min_size = 0;
        let size = disk::new_size(chain.top.virtual_size, size, min_size, origin)?;
        let is_unused = true;
        self.push_empty_layer(chain, size, is_unused).map(drop)
    }

    /// Copies a layered volume or snapshot to the new directory `to`: as hard links to frozen layers if `layered` is
    /// set, and otherwise as a raw disk. The copy of the disk is a point-in-time copy, even if its guest runs.
    pub(super) fn copy_layers(
        &self,
        id: VolumeId,
        point: Point,
        to: &Path,
        layered: bool,
        on_copied: &mut dyn FnMut(u64),
    ) -> Result<(), Error> {
        if point == Point::Now {
            self.merge_if_chain_is_too_long(id)?;
        }
        let guard = self.chain_locks.lock(id);
        let from = self.find_state_directory(id, point)?.directory;
        let chain = if point == Point::Now { self.freeze_layers(id)? } else { self.read_chain(&from)? };
        let io_error = |error| self.io_error("copy volume", error);
        if layered {
            let linked_chain = Chain { directory: to.join(LAYERS_DIRECTORY), ..chain.clone() };
            let link_layer = |layer: &Layer| std::fs::hard_link(chain.path(layer), linked_chain.path(layer));
            make_layout(to).and_then(|()| chain.layers().iter().try_for_each(link_layer)).map_err(io_error)?;
            linked_chain.write().map_err(io_error)?;
            drop(guard);
            return self.copy_without_stamp(&from.join(FILES_DIRECTORY), &to.join(FILES_DIRECTORY), on_copied);
        }
        let writable = false;
        let export = self.export_chain(&chain, writable)?;
        drop(guard);
        self.copy_without_stamp(&from.join(FILES_DIRECTORY), to, on_copied)?;
        copy_file(&export.file, &to.join(DISK_FILE), chain.top.virtual_size).map_err(io_error)?;
        on_copied(chain.top.virtual_size);
        Ok(())
    }

    /// Opens a layered volume or snapshot for reading, with its disk exported as a raw file.
    pub(super) fn view_layers(&self, id: VolumeId, point: Point) -> Result<TreeView, Error> {
        let is_being_written =
            |chain: &Chain| Ok::<_, Error>(point == Point::Now && self.has_writer(chain, &chain.layers())?);
        // Each export of a running guest's disk adds a layer, so merge layers first to keep the chain short. Without
        // the lock, a concurrent merge may cause an error here. The error is ignored, and the check is repeated below.
        if self.read_chain(&self.volume_path(id)).and_then(|chain| is_being_written(&chain)).unwrap_or(false) {
            self.merge_layers(id);
        }
        let _guard = self.chain_locks.lock(id);
        let directory = self.find_state_directory(id, point)?.directory;
        let mut chain = self.read_chain(&directory)?;
        // A layer that QEMU has open for writing must be frozen, because its metadata is partly in QEMU's memory. Other
        // chains are exported as they are: freezing creates a file, which would fail in a full pool.
        if is_being_written(&chain)? {
            chain = self.freeze_layers(id)?;
        }
        let writable = false;
        let export = self.export_chain(&chain, writable)?;
        let disk = export.path();
        let id_map = None;
        Ok(TreeView::new(directory.join(FILES_DIRECTORY), id_map, Some(Box::new(export))).with_device(disk))
    }

    /// Grows a disk atomically, by adding a top layer with a larger virtual size.
    pub(super) fn grow_layers(&self, id: VolumeId, size: u64) -> Result<(), Error> {
        let _guard = self.chain_locks.lock(id);
        let size = disk::aligned_size(size);
        let chain = self.read_chain(&self.volume_path(id))?;
        if size <= chain.top.virtual_size {
            return if size == chain.top.virtual_size {
                Ok(())
            } else {
                Err(disk::cannot_shrink_error(chain.top.virtual_size, size))
            };
        }
        if self.switch_guest(id, &chain)? == LayerSwitch::Suspended {
            return Err(guest_suspended_error(id));
        }
        // The backup GPT must move to the new end of the disk. A running guest has to move it itself.
        let is_unused = !self.has_writer(&chain, &[chain.top])?;
        self.switch_guest(id, &self.push_empty_layer(chain, size, is_unused)?).map(drop)
    }

    /// Bytes that a snapshot adds to the one before it.
    pub(super) fn snapshot_bytes(&self, directory: &Path) -> Result<u64, Error> {
        let chain = self.read_chain(directory)?;
        let top =
            std::fs::metadata(chain.path(&chain.top)).map_err(|error| self.io_error("measure snapshot", error))?;
        Ok(top.blocks() * 512 + self.exclusive_bytes(&directory.join(FILES_DIRECTORY), "snapshot")?)
    }

    /// Returns frozen layers with the current content of a volume. They exist while the caller holds the chain lock. If
    /// the guest is `Suspended` (see `switch_guest`), its top layer cannot be frozen and is copied instead.
    fn freeze_layers(&self, id: VolumeId) -> Result<Chain, Error> {
        let io_error = |error| self.io_error("freeze layers", error);
        let mut chain = self.read_chain(&self.volume_path(id))?;
        if self.switch_guest(id, &chain)? == LayerSwitch::Suspended {
            // Copy the top layer. The copy is not listed, so the next operation unlinks it from this directory.
            let top = Layer::new(chain.top.format, chain.top.virtual_size);
            let file = File::open(chain.path(&chain.top)).map_err(io_error)?;
            file.metadata()
                .and_then(|metadata| copy_file(&file, &chain.path(&top), metadata.len()))
                .map_err(io_error)?;
            return Ok(Chain { top, ..chain });
        }
        if self.has_writer(&chain, &[chain.top])? || !chain.has_empty_top().map_err(io_error)? {
            let size = chain.top.virtual_size;
            let is_unused = false;
            chain = self.push_empty_layer(chain, size, is_unused)?;
            if self.switch_guest(id, &chain)? == LayerSwitch::Suspended {
                return Err(guest_suspended_error(id));
            }
        }
        Chain::from_layers(&chain.directory, &chain.lower_layers)
            .ok_or_else(|| Error::not_found(format!("layers of volume {id}")))
    }

    /// Adds an empty top layer to the list. If the disk `is_unused` and grows, its partition table is extended first.
    fn push_empty_layer(&self, chain: Chain, size: u64, is_unused: bool) -> Result<Chain, Error> {
        let new_chain = Chain { lower_layers: chain.layers(), top: Layer::new(Format::Qcow2, size), ..chain };
        self.create_top_file(&new_chain)?;
        if is_unused && size > chain.top.virtual_size {
            let writable = true;
            let export = self.export_chain(&new_chain, writable)?;
            let extend_result = disk::extend_partition_table(&export.file, size)
                .and_then(|()| Handle::current().block_on(export.close()));
            extend_result.map_err(|error| self.io_error("extend partition table", error))?;
        }
        new_chain.write().map_err(|error| self.io_error("list layers", error))?;
        Ok(new_chain)
    }

    /// Creates the empty file of a chain's top layer.
    fn create_top_file(&self, chain: &Chain) -> Result<(), Error> {
        let path = chain.path(&chain.top);
        let step = "create layer";
        // Create the file first to set its mode, which `qemu-img` keeps.
        let file = create_private_file(&path).map_err(|error| self.io_error(step, error))?;
        let command = Invocation::new("qemu-img")
            .args(["create", "-q", "-f", "qcow2", "-o", QCOW2_OPTIONS])
            .args([path.to_string_lossy().into_owned(), chain.top.virtual_size.to_string()]);
        Handle::current()
            .block_on(self.runner.run(command))
            .map_err(|error| Error::exec(self.error_context(), step, error))?;
        file.sync_all().map_err(|error| self.io_error(step, error))
    }

    /// Switches the volume's guest to the listed `chain`, checks that no lower layer has a writer, and removes unlisted
    /// files. Returns `Suspended` if the guest cannot switch until it resumes, because its memory was saved.
    fn switch_guest(&self, id: VolumeId, chain: &Chain) -> Result<LayerSwitch, Error> {
        let switch_result = self
            .layer_switcher
            .as_ref()
            .map(|switcher| Handle::current().block_on(switcher.switch_to_listed_layers(id)));
        let step = || format!("switch the guest of volume {id} to new layers");
        let layer_switch = switch_result.transpose().map_err(|source| Error::Host {
            location: self.error_context(),
            step: step(),
            source,
        })?;
        if self.has_writer(chain, &chain.lower_layers)? {
            return Err(Error::Busy {
                object: format!("volume {id}"),
                why: "another program writes to its disk".into(),
            });
        }
        chain.remove_unlisted().map_err(|error| self.io_error("remove unused layers", error))?;
        Ok(layer_switch.unwrap_or(LayerSwitch::Current))
    }

    fn has_writer(&self, chain: &Chain, layers: &[Layer]) -> Result<bool, Error> {
        chain.has_writer(layers).map_err(|error| self.io_error("inspect layers", error))
    }

    /// Opens a chain as a raw file. Its top layer must have no other writer.
    fn export_chain(&self, chain: &Chain, writable: bool) -> Result<Export, Error> {
        let mountpoint = self.temp_path();
        let export = Handle::current().block_on(Export::open(&*self.runner, chain, &mountpoint, writable));
        self.remove_temp(&mountpoint);
        export.map_err(|error| self.io_error("export layers", error))
    }
}

fn guest_suspended_error(id: VolumeId) -> Error {
    Error::Busy { object: format!("volume {id}"), why: "the memory of its guest is being saved".into() }
}

fn make_layout(directory: &Path) -> io::Result<()> {
    make_directory(directory, 0o700)?;
    make_directory(&directory.join(LAYERS_DIRECTORY), 0o700)
}

fn create_private_file(path: &Path) -> io::Result<File> {
    File::options().write(true).create_new(true).mode(0o600).open(path)
}

/// Copies `size` bytes to a new sparse file, and syncs it.
fn copy_file(from: &File, to: &Path, size: u64) -> io::Result<()> {
    let to = create_private_file(to)?;
    to.set_len(size)?;
    disk::copy_data(from, &to, size)?;
    to.sync_all()
}
