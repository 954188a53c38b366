//! The list of a disk's layers (its qcow2 backing chain). All functions in this module do blocking I/O.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use basalt_runtime::{block_in_place, fs, ignore_missing};
use rustix::process::{Flock, FlockOffsetType, FlockType, fcntl_getlk};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// Name of the file that lists the layers, in the same directory as the layer files.
pub(crate) const LIST_FILE: &str = "list.json";
/// QEMU locks this byte of a file that it may write to.
const WRITE_LOCK_OFFSET: u64 = 101;

/// Offsets in a qcow2 header: of the number of entries in the first-level table, of that table's position in the file,
/// and of the bits for incompatible features.
const L1_ENTRIES: usize = 36;
const L1_OFFSET: usize = 40;
const INCOMPATIBLE_FEATURES: usize = 72;
const HEADER_BYTES: usize = 80;
/// The bit in the incompatible features that says that the data is in another file.
const EXTERNAL_DATA_FILE: u64 = 1 << 2;
/// QEMU's own limit for the first-level table, in bytes.
const MAX_L1_BYTES: u64 = 32 << 20;

/// The format of a layer. Only the lowest one can be raw.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Format {
    Raw,
    Qcow2,
}

impl Format {
    /// Returns QEMU's name for the format.
    pub fn as_str(self) -> &'static str {
        match self {
            Format::Raw => "raw",
            Format::Qcow2 => "qcow2",
        }
    }
}

/// One file of a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layer {
    pub id: Uuid,
    pub format: Format,
    /// Virtual size in bytes. No layer is smaller than the one below it.
    #[serde(rename = "size")]
    pub virtual_size: u64,
}

impl Layer {
    /// Creates a layer with a random id.
    pub fn new(format: Format, size: u64) -> Self {
        Layer { id: Uuid::new_v4(), format, virtual_size: size }
    }

    /// Returns the name of the layer's file.
    pub fn file_name(&self) -> String {
        format!("{}.{}", self.id, self.format.as_str())
    }
}

/// The layers of a disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chain {
    /// The directory that contains the layer files and the list.
    pub directory: PathBuf,
    /// The layers below the top one, lowest first.
    pub lower_layers: Vec<Layer>,
    pub top: Layer,
}

impl Chain {
    /// Builds a chain from `layers`, lowest first. Returns `None` if `layers` is empty.
    pub fn from_layers(directory: &Path, layers: &[Layer]) -> Option<Self> {
        let (top, lower) = layers.split_last()?;
        Some(Chain { directory: directory.to_owned(), lower_layers: lower.to_vec(), top: *top })
    }

    /// Reads the list in a directory.
    pub fn read(directory: &Path) -> io::Result<Self> {
        let layers: Vec<Layer> = serde_json::from_slice(&fs::read(directory.join(LIST_FILE))?)?;
        Chain::from_layers(directory, &layers)
            .ok_or_else(|| invalid_data_error(format!("{} lists no layers", directory.display())))
    }

    /// Replaces the list atomically, and syncs it together with the directory entries of new layers.
    pub fn write(&self) -> io::Result<()> {
        // The new layers must be on the disk before a list that names them.
        File::open(&self.directory)?.sync_all()?;
        fs::replace_file(&self.directory.join(LIST_FILE), &serde_json::to_vec(&self.layers())?, 0o644)
    }

    /// All layers, lowest first.
    pub fn layers(&self) -> Vec<Layer> {
        self.lower_layers.iter().copied().chain([self.top]).collect()
    }

    /// The file of a layer.
    pub fn path(&self, layer: &Layer) -> PathBuf {
        self.directory.join(layer.file_name())
    }

    /// Removes the files in the directory that do not belong to the chain.
    pub fn remove_unlisted(&self) -> io::Result<()> {
        let listed_names: Vec<String> =
            self.layers().iter().map(Layer::file_name).chain([LIST_FILE.to_owned()]).collect();
        for entry in fs::read_dir(&self.directory)? {
            let entry = entry?;
            if !listed_names.iter().any(|name| entry.file_name() == name.as_str()) {
                ignore_missing(fs::remove_file(entry.path()))?;
            }
        }
        Ok(())
    }

    /// Whether a QEMU process has one of these layers open for writing.
    pub fn has_writer(&self, layers: &[Layer]) -> io::Result<bool> {
        let lock_type = FlockType::WriteLock;
        let offset_type = FlockOffsetType::Set;
        let write_lock = Flock { start: WRITE_LOCK_OFFSET, length: 1, pid: None, typ: lock_type, offset_type };
        for layer in layers {
            if fcntl_getlk(File::open(self.path(layer))?, &write_lock)?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Refuses layers that refer to an external data file. The chain is opened as root, and an unprivileged QEMU
    /// process could have written the name of any host file into a layer's header.
    pub fn refuse_external_data_files(&self) -> io::Result<()> {
        block_in_place(|| {
            for layer in self.layers().iter().filter(|layer| layer.format == Format::Qcow2) {
                let path = self.path(layer);
                if header_field::<8>(&read_header(&File::open(&path)?)?, INCOMPATIBLE_FEATURES) & EXTERNAL_DATA_FILE
                    != 0
                {
                    return Err(invalid_data_error(format!("{} refers to an external data file", path.display())));
                }
            }
            Ok(())
        })
    }

    /// Whether the chain has the same content without its top layer. Unflushed writes of a guest are not seen.
    pub fn has_empty_top(&self) -> io::Result<bool> {
        if self.lower_layers.last().is_none_or(|layer_below| layer_below.virtual_size != self.top.virtual_size) {
            return Ok(false);
        }
        let file = File::open(self.path(&self.top))?;
        let header = read_header(&file)?;
        // Each entry of the table has 8 bytes.
        let length = (header_field::<4>(&header, L1_ENTRIES) * 8).min(MAX_L1_BYTES);
        let mut table = vec![0; usize::try_from(length).map_err(io::Error::other)?];
        file.read_exact_at(&mut table, header_field::<8>(&header, L1_OFFSET))?;
        // A layer whose first-level table is all zeros has no data of its own.
        Ok(table.iter().all(|byte| *byte == 0))
    }
}

fn read_header(file: &File) -> io::Result<[u8; HEADER_BYTES]> {
    let mut header = [0; HEADER_BYTES];
    file.read_exact_at(&mut header, 0).map(|()| header)
}

/// Reads a big-endian number of `N` bytes at `offset`.
fn header_field<const N: usize>(header: &[u8; HEADER_BYTES], offset: usize) -> u64 {
    header[offset..offset + N].iter().fold(0, |number, byte| (number << 8) | u64::from(*byte))
}

fn invalid_data_error(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}
