//! Writes a backup file: the index, then each part (a snapshot, or the volume itself) as a file tree or a disk.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use basalt_model::image::Compression;
use basalt_model::instance::{VM_HARDWARE_FILE, VM_TPM_DIRECTORY, is_uefi_variables_file};
use basalt_model::{Timestamp, VolumeId};
use basalt_runtime::spawn_blocking;
use basalt_storage::confined::Tree;
use basalt_storage::image::archive::{Archive, Entry, Kind};
use basalt_storage::image::pack::{Fidelity, Packer, dense_layout, sparse_layout};
use basalt_storage::image::publish::output::{ChunkWriter, Compressor};
use basalt_storage::image::rules::{METADATA, TEMPLATES};
use basalt_storage::shift::Unshift;
use basalt_storage::volume::ROOTFS;
use basalt_storage::{Error, Progress, Store, TreeView, disk};
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use tokio::sync::mpsc;

use super::part::{ArchiveWriter, Part};
use super::{CONFIG_FILE, ENCLOSED_DIRECTORY, FULL_FIDELITY, INDEX_PATH, MAX_PIECE_BYTES, Streams, Subject};

/// Number of chunks that are buffered for the receiver.
const QUEUE_DEPTH: usize = 8;
/// A receiver that reads nothing for this long is considered gone. The limit is needed because the volume cannot be
/// restored or deleted while the file is being written.
const RECEIVER_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum size of `metadata.yaml`, a VM's hardware record, and its UEFI variables file.
/// It is the size limit that is enforced elsewhere for `metadata.yaml`. A hardware record is much smaller.
const MAX_METADATA_BYTES: u64 = 4 << 20;

/// A backup file to be written.
#[derive(Debug, Clone)]
pub struct Export {
    pub volume: VolumeId,
    /// The kind of instance or volume.
    pub subject: Subject,
    /// The content of `backup/index.yaml`.
    pub index: Vec<u8>,
    /// Snapshots, oldest first, and the volume itself as the last.
    pub parts: Vec<Part>,
    /// The Btrfs streams of the parts, if these are to be written instead of files.
    pub streams: Option<Streams>,
    /// When the backup was made.
    pub created_at: Timestamp,
    /// Compression of the file.
    pub compression: Compression,
}

impl Export {
    /// Writes the backup file to `out`, chunk by chunk. The volume must not change meanwhile. As an exception, its
    /// current content may be written to if all parts are snapshots. `progress` counts the bytes of the volume's files.
    pub async fn write(self, store: &Store, out: mpsc::Sender<Bytes>, progress: &Progress) -> Result<(), Error> {
        self.write_enclosing(store, out, progress, stream::empty().boxed()).await
    }

    /// Like [`Export::write`], for a file that encloses the backup files of an instance's storage volumes.
    /// `enclosed_pieces` yields the data of the enclosed files in pieces, each with the number of its file.
    pub async fn write_enclosing(
        self,
        store: &Store,
        out: mpsc::Sender<Bytes>,
        progress: &Progress,
        enclosed_pieces: BoxStream<'static, io::Result<(usize, Bytes)>>,
    ) -> Result<(), Error> {
        let (chunks, chunk_receiver) = mpsc::channel(QUEUE_DEPTH);
        let write_future = self.write_parts(store, chunks, progress, enclosed_pieces);
        let (write_result, forward_result) = tokio::join!(write_future, forward_chunks(chunk_receiver, out));
        // If the receiver is gone, both futures fail. The forwarding error is checked first, because it is the cause.
        forward_result.map_err(|error| Error::io("backup", "send file", error))?;
        write_result
    }

    async fn write_parts(
        self,
        store: &Store,
        chunks: mpsc::Sender<Bytes>,
        progress: &Progress,
        mut enclosed_pieces: BoxStream<'static, io::Result<(usize, Bytes)>>,
    ) -> Result<(), Error> {
        let to_write_error = |error| Error::io(format!("volume {}", self.volume), "write backup", error);
        let index = self.index;
        let compression = self.compression;
        let modified_at = (i64::try_from(self.created_at.secs()).unwrap_or(0), 0);
        let begin_archive = move || {
            let mut archive = Archive::new(Compressor::new(compression, ChunkWriter::new(chunks))?);
            append_file(&mut archive, INDEX_PATH, 0o644, modified_at, &index)?;
            io::Result::Ok(archive)
        };
        let mut archive = spawn_blocking("write backup", begin_archive).await?.map_err(to_write_error)?;
        let mut piece_count = 0u64;
        while let Some(item) = enclosed_pieces.next().await {
            let (file_number, mut bytes) = item.map_err(to_write_error)?;
            while !bytes.is_empty() {
                let piece = bytes.split_to(bytes.len().min(MAX_PIECE_BYTES));
                let path = format!("{ENCLOSED_DIRECTORY}/{file_number}/{piece_count:012}");
                piece_count += 1;
                let write = move || append_file(&mut archive, &path, 0o600, modified_at, &piece).map(|()| archive);
                archive = spawn_blocking("write backup", write).await?.map_err(to_write_error)?;
            }
        }
        for (number, part) in self.parts.iter().enumerate() {
            if let Some(streams) = &self.streams {
                let path = format!("{}.bin", self.subject.part_directory(&part.name)).into();
                let entry = Entry { mode: 0o600, modified: modified_at, ..Entry::new(path, Kind::File) };
                let source =
                    super::streams::PartSource { store, volume: self.volume, parts: &self.parts, part_index: number };
                archive = streams.write(source, entry, archive, progress).await?;
                continue;
            }
            let view = store.snapshots.view(self.volume, part.point).await?;
            let part_writer = PartWriter {
                subject: self.subject,
                modified: modified_at,
                part: part.clone(),
                progress: progress.clone(),
            };
            let write = move || part_writer.write(&view, archive);
            archive = spawn_blocking("write backup", write).await?.map_err(to_write_error)?;
        }
        // Finishes the archive, then the compressor, then the chunk writer.
        let finish_archive = move || archive.finish()?.finish()?.finish();
        spawn_blocking("write backup", finish_archive).await?.map_err(to_write_error)
    }
}

/// Forwards the chunks to the receiver. Fails if the receiver is gone.
async fn forward_chunks(mut chunks: mpsc::Receiver<Bytes>, out: mpsc::Sender<Bytes>) -> io::Result<()> {
    while let Some(chunk) = chunks.recv().await {
        match tokio::time::timeout(RECEIVER_TIMEOUT, out.send(chunk)).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return Err(io::ErrorKind::BrokenPipe.into()),
            Err(_) => return Err(io::Error::new(io::ErrorKind::TimedOut, "the receiver no longer accepts data")),
        }
    }
    Ok(())
}

/// Adds a small file from memory to the archive. `modified_at` is in seconds and nanoseconds since the Unix epoch.
fn append_file(
    archive: &mut ArchiveWriter,
    path: &str,
    mode: u32,
    modified_at: (i64, u32),
    content: &[u8],
) -> io::Result<()> {
    let entry = Entry { mode, modified: modified_at, ..Entry::new(path.into(), Kind::File) };
    archive.append_file(&entry, &dense_layout(content.len() as u64), &mut |out| out.write_all(content))
}

/// Reads one of the files that [`MAX_METADATA_BYTES`] limits. A larger file is an error, as a part of it is useless.
fn read_metadata_file(file: impl Read, name: &str) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    file.take(MAX_METADATA_BYTES + 1).read_to_end(&mut content)?;
    if content.len() as u64 > MAX_METADATA_BYTES {
        let limit_mib = MAX_METADATA_BYTES >> 20;
        return Err(io::Error::other(format!("the instance's {name} is larger than the limit of {limit_mib} MiB")));
    }
    Ok(content)
}

/// Writes one part on a blocking thread.
struct PartWriter {
    subject: Subject,
    /// Modification time of the generated entries, in seconds and nanoseconds since the Unix epoch.
    modified: (i64, u32),
    part: Part,
    progress: Progress,
}

impl PartWriter {
    fn write(self, view: &TreeView, mut archive: ArchiveWriter) -> io::Result<ArchiveWriter> {
        let volume = Tree::open(view.volume_directory())?;
        let part_directory = self.subject.part_directory(&self.part.name);
        // The files may have uids and gids that were shifted into the host's range. The archive gets the guest's ids.
        let id_translation = Unshift::of(view.id_map());
        if self.subject != Subject::Volume {
            self.write_metadata(&volume, &part_directory, &mut archive)?;
        }
        // A `Fidelity` selects what is packed. `FULL_FIDELITY` includes device nodes, file flags and Btrfs subvolumes.
        let mut packer = Packer::new(&mut archive, &self.progress, FULL_FIDELITY, id_translation);
        match disk::path_and_length(view)? {
            None if self.subject == Subject::Volume => packer.pack_tree(&volume, ROOTFS, &part_directory)?,
            None => packer.pack_tree(&volume, ROOTFS, &format!("{part_directory}/{ROOTFS}"))?,
            Some((path, size)) => {
                let disk = File::open(path)?;
                let entry = Entry {
                    mode: 0o600,
                    modified: self.modified,
                    ..Entry::new(format!("{part_directory}.img").into(), Kind::File)
                };
                packer.pack_file(&entry, &disk, &sparse_layout(&disk, size)?)?;
            }
        }
        Ok(archive)
    }

    /// Writes the files of an instance other than its root: configuration, metadata, firmware state and templates.
    fn write_metadata(&self, volume: &Tree, part_directory: &str, archive: &mut ArchiveWriter) -> io::Result<()> {
        let directory = Entry {
            mode: 0o100,
            modified: self.modified,
            ..Entry::new(format!("{part_directory}/").into(), Kind::Dir)
        };
        archive.append_empty(&directory)?;
        if let Some(config) = &self.part.config {
            append_file(archive, &format!("{part_directory}/{CONFIG_FILE}"), 0o400, self.modified, config)?;
        }
        let state_directory = Path::new(disk::STATE_DIRECTORY);
        // Each file's path in the volume, and its name in the archive.
        let mut files = vec![
            (PathBuf::from(METADATA), METADATA.to_owned()),
            (state_directory.join(VM_HARDWARE_FILE), VM_HARDWARE_FILE.to_owned()),
        ];
        if self.subject == Subject::Vm && volume.exists(state_directory)? {
            let names = volume.read_dir(state_directory)?.into_iter().filter_map(|entry| entry.name.into_string().ok());
            files.extend(
                names
                    .filter(|name| is_uefi_variables_file(name.as_bytes()))
                    .map(|name| (state_directory.join(&name), name)),
            );
        }
        for (source_path, name) in files {
            match volume.open_file(source_path) {
                Ok(file) => {
                    let content = read_metadata_file(file, &name)?;
                    append_file(archive, &format!("{part_directory}/{name}"), 0o644, self.modified, &content)?;
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        let tpm_directory = format!("{}/{VM_TPM_DIRECTORY}", disk::STATE_DIRECTORY);
        for (source_path, name) in [(TEMPLATES, TEMPLATES), (tpm_directory.as_str(), VM_TPM_DIRECTORY)] {
            if volume.exists(source_path)? {
                let mut packer = Packer::new(archive, &self.progress, Fidelity::IMAGE, Unshift::of(None));
                packer.pack_tree(volume, source_path, &format!("{part_directory}/{name}"))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_oversized_metadata_file_is_refused_instead_of_truncated() {
        let read = |size| read_metadata_file(io::repeat(b'x').take(size), METADATA);
        assert_eq!(read(MAX_METADATA_BYTES).unwrap().len() as u64, MAX_METADATA_BYTES);
        let error = read(MAX_METADATA_BYTES + 1).unwrap_err();
        assert_eq!(error.to_string(), "the instance's metadata.yaml is larger than the limit of 4 MiB");
    }
}
