//! Writes a backup file: the index, then each state as a tree or a disk.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use basalt_model::image::Compression;
use basalt_model::instance::{VM_HARDWARE_FILE, VM_TPM_DIRECTORY, is_uefi_variables};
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
/// A receiver that reads nothing for this long is considered gone. Until then, the volume cannot be restored or
/// deleted.
const RECEIVER_TIMEOUT: Duration = Duration::from_secs(120);
/// Size limit of `metadata.yaml`, as enforced elsewhere. A VM's hardware record is much smaller.
const MAX_METADATA_BYTES: u64 = 4 << 20;

/// A backup file to be written.
#[derive(Debug, Clone)]
pub struct Export {
    pub volume: VolumeId,
    /// The kind of instance or volume.
    pub subject: Subject,
    /// `backup/index.yaml`.
    pub index: Vec<u8>,
    /// Snapshots, oldest first, and the volume itself as the last.
    pub parts: Vec<Part>,
    /// Streams of the parts, to write these instead of files.
    pub streams: Option<Streams>,
    /// When the backup was made.
    pub created_at: Timestamp,
    /// Compression of the file.
    pub compression: Compression,
}

impl Export {
    /// Writes the file to `out`, chunk by chunk. The volume must not change meanwhile, except for writes to its current
    /// state if that is not part of the file. `progress` counts the bytes of its files.
    pub async fn write(self, store: &Store, out: mpsc::Sender<Bytes>, progress: &Progress) -> Result<(), Error> {
        self.write_enclosing(store, out, progress, stream::empty().boxed()).await
    }

    /// Like [`Export::write`], for a file that encloses others. `enclosed` yields their pieces, each with the number of
    /// its file.
    pub async fn write_enclosing(
        self,
        store: &Store,
        out: mpsc::Sender<Bytes>,
        progress: &Progress,
        enclosed: BoxStream<'static, io::Result<(usize, Bytes)>>,
    ) -> Result<(), Error> {
        let (chunks, produced) = mpsc::channel(QUEUE_DEPTH);
        let write = self.write_parts(store, chunks, progress, enclosed);
        let (written, forwarded) = tokio::join!(write, forward_chunks(produced, out));
        // Without a receiver, writing fails as well: report the cause.
        forwarded.map_err(|error| Error::io("backup", "send file", error))?;
        written
    }

    async fn write_parts(
        self,
        store: &Store,
        chunks: mpsc::Sender<Bytes>,
        progress: &Progress,
        mut enclosed: BoxStream<'static, io::Result<(usize, Bytes)>>,
    ) -> Result<(), Error> {
        let failed = |error| Error::io(format!("volume {}", self.volume), "write backup", error);
        let index = self.index;
        let compression = self.compression;
        let modified = (i64::try_from(self.created_at.secs()).unwrap_or(0), 0);
        let begin = move || {
            let mut archive = Archive::new(Compressor::new(compression, ChunkWriter::new(chunks))?);
            append_file(&mut archive, INDEX_PATH, 0o644, modified, &index)?;
            io::Result::Ok(archive)
        };
        let mut archive = spawn_blocking("write backup", begin).await?.map_err(failed)?;
        let mut pieces = 0u64;
        while let Some(next) = enclosed.next().await {
            let (file, mut bytes) = next.map_err(failed)?;
            while !bytes.is_empty() {
                let piece = bytes.split_to(bytes.len().min(MAX_PIECE_BYTES));
                let path = format!("{ENCLOSED_DIRECTORY}/{file}/{pieces:012}");
                pieces += 1;
                let write = move || append_file(&mut archive, &path, 0o600, modified, &piece).map(|()| archive);
                archive = spawn_blocking("write backup", write).await?.map_err(failed)?;
            }
        }
        for (number, part) in self.parts.iter().enumerate() {
            if let Some(streams) = &self.streams {
                let path = format!("{}.bin", self.subject.state_directory(&part.name)).into();
                let entry = Entry { mode: 0o600, modified, ..Entry::new(path, Kind::File) };
                let source = super::streams::PartSource { store, volume: self.volume, parts: &self.parts, number };
                archive = streams.write(source, entry, archive, progress).await?;
                continue;
            }
            let view = store.snapshots.view(self.volume, part.point).await?;
            let state = PartWriter { subject: self.subject, modified, part: part.clone(), progress: progress.clone() };
            let write = move || state.write(&view, archive);
            archive = spawn_blocking("write backup", write).await?.map_err(failed)?;
        }
        let finish = move || archive.finish()?.finish()?.finish();
        spawn_blocking("write backup", finish).await?.map_err(failed)
    }
}

/// Forwards the chunks to the receiver. Fails if the receiver is gone.
async fn forward_chunks(mut produced: mpsc::Receiver<Bytes>, out: mpsc::Sender<Bytes>) -> io::Result<()> {
    while let Some(chunk) = produced.recv().await {
        match tokio::time::timeout(RECEIVER_TIMEOUT, out.send(chunk)).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return Err(io::ErrorKind::BrokenPipe.into()),
            Err(_) => return Err(io::Error::new(io::ErrorKind::TimedOut, "the receiver no longer accepts data")),
        }
    }
    Ok(())
}

/// Adds a small file from memory to the archive.
fn append_file(
    archive: &mut ArchiveWriter,
    path: &str,
    mode: u32,
    modified: (i64, u32),
    content: &[u8],
) -> io::Result<()> {
    let entry = Entry { mode, modified, ..Entry::new(path.into(), Kind::File) };
    archive.append_file(&entry, &dense_layout(content.len() as u64), &mut |out| out.write_all(content))
}

/// Writes one part on a blocking thread.
struct PartWriter {
    subject: Subject,
    modified: (i64, u32),
    part: Part,
    progress: Progress,
}

impl PartWriter {
    fn write(self, view: &TreeView, mut archive: ArchiveWriter) -> io::Result<ArchiveWriter> {
        let volume = Tree::open(view.volume())?;
        let top = self.subject.state_directory(&self.part.name);
        let ids = Unshift::of(view.id_map());
        if self.subject != Subject::Volume {
            self.write_metadata(&volume, &top, &mut archive)?;
        }
        let mut packer = Packer::new(&mut archive, &self.progress, FULL_FIDELITY, ids);
        match disk::image(view)? {
            None if self.subject == Subject::Volume => packer.pack_tree(&volume, ROOTFS, &top)?,
            None => packer.pack_tree(&volume, ROOTFS, &format!("{top}/{ROOTFS}"))?,
            Some((path, size)) => {
                let disk = File::open(path)?;
                let entry = Entry {
                    mode: 0o600,
                    modified: self.modified,
                    ..Entry::new(format!("{top}.img").into(), Kind::File)
                };
                packer.pack_file(&entry, &disk, &sparse_layout(&disk, size)?)?;
            }
        }
        Ok(archive)
    }

    /// Writes the files of an instance other than its root: configuration, metadata, firmware state and templates.
    fn write_metadata(&self, volume: &Tree, top: &str, archive: &mut ArchiveWriter) -> io::Result<()> {
        let directory =
            Entry { mode: 0o100, modified: self.modified, ..Entry::new(format!("{top}/").into(), Kind::Dir) };
        archive.append_empty(&directory)?;
        if let Some(config) = &self.part.config {
            append_file(archive, &format!("{top}/{CONFIG_FILE}"), 0o400, self.modified, config)?;
        }
        let state = Path::new(disk::STATE_DIRECTORY);
        let mut files = vec![
            (PathBuf::from(METADATA), METADATA.to_owned()),
            (state.join(VM_HARDWARE_FILE), VM_HARDWARE_FILE.to_owned()),
        ];
        if self.subject == Subject::Vm && volume.exists(state)? {
            let names = volume.read_dir(state)?.into_iter().filter_map(|entry| entry.name.into_string().ok());
            files.extend(names.filter(|name| is_uefi_variables(name.as_bytes())).map(|name| (state.join(&name), name)));
        }
        for (from, name) in files {
            match volume.open_file(from) {
                Ok(file) => {
                    let mut content = Vec::new();
                    file.take(MAX_METADATA_BYTES).read_to_end(&mut content)?;
                    append_file(archive, &format!("{top}/{name}"), 0o644, self.modified, &content)?;
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        let tpm = format!("{}/{VM_TPM_DIRECTORY}", disk::STATE_DIRECTORY);
        for (from, name) in [(TEMPLATES, TEMPLATES), (tpm.as_str(), VM_TPM_DIRECTORY)] {
            if volume.exists(from)? {
                let mut packer = Packer::new(archive, &self.progress, Fidelity::IMAGE, Unshift::of(None));
                packer.pack_tree(volume, from, &format!("{top}/{name}"))?;
            }
        }
        Ok(())
    }
}
