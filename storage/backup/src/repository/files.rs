//! Reads individual files from a backup without restoring it, so that no space is needed in a storage pool.
//!
//! A backup stores a stream of changes relative to the backup that it is based on. Its chain consists of the full
//! backup and all the incremental backups up to it. A `Catalog` reads the streams of a chain in order, and builds the
//! directory tree, with the position of each file's data in those streams.

use std::sync::Arc;

use basalt_model::VolumeId;
use basalt_storage::catalog::{Catalog, Entry, Layout, Segment};
use basalt_storage::{Error, StateGuid};
use bytes::Bytes;
use futures_util::{Stream, stream};
use tokio::sync::Mutex;

use super::parts::{self, PART_SIZE};
use super::save::CHANGES_PREFIX;
use super::{Repository, chain, manifest};
use crate::store::ERROR_SUBJECT;

const BUFFER_SIZE: usize = 1 << 20;

/// The files of one volume in a backup.
#[derive(Debug)]
pub struct SavedFiles {
    pub root: Arc<Entry>,
    repository: Repository,
    streams: Vec<ChangeStream>,
}

/// The stored changes of one backup in the chain, which are split into parts of `PART_SIZE`.
#[derive(Debug)]
struct ChangeStream {
    name: String,
    /// The part that was read last, with its number. The next file is usually in the same part.
    cached_part: Mutex<Option<(u64, Bytes)>>,
}

impl Repository {
    /// Lists the files of the backup whose snapshot has `guid`. This reads the backup and all the earlier backups that
    /// it is based on. Returns `None` if the backup contains a block device instead of files.
    pub async fn list_files(&self, series: VolumeId, guid: StateGuid) -> Result<Option<SavedFiles>, Error> {
        let mut catalog = Catalog::default();
        let mut streams = Vec::new();
        for backup in chain::chain(&self.list_backups(series).await?, guid)? {
            let manifest = self.read_manifest(series, &backup).await?;
            if manifest.disk_bytes.is_some() {
                return Ok(None);
            }
            if manifest.changes.count > 0 {
                let name = format!("{}/{CHANGES_PREFIX}", manifest::data_directory(series, backup.guid));
                let (writer, mut reader) = tokio::io::duplex(BUFFER_SIZE);
                let apply_changes = async move { catalog.apply(ERROR_SUBJECT, &mut reader).await };
                let (load_result, apply_result) =
                    tokio::join!(self.load_stream(&name, manifest.changes, writer), apply_changes);
                load_result?;
                catalog = apply_result?;
                streams.push(ChangeStream { name, cached_part: Mutex::default() });
            }
        }
        Ok(catalog.root().map(|root| SavedFiles { root, repository: self.clone(), streams }))
    }
}

impl SavedFiles {
    /// Returns the content of a file. Its `Layout` says where its data is in the change streams. Only the stream parts
    /// that hold this data are fetched.
    pub fn read(self: Arc<Self>, file: Arc<Layout>) -> impl Stream<Item = Result<Bytes, Error>> + Send {
        stream::try_unfold((self, file, 0), |(files, file, position)| async move {
            let bytes: Bytes = match file.segment(position) {
                None => return Ok(None),
                Some(Segment::Hole { length }) => vec![0; length.min(BUFFER_SIZE as u64) as usize].into(),
                Some(Segment::Data { stream_index: stream, offset, length }) => {
                    files.read_stream(stream, offset, length).await?
                }
            };
            let next_position = position + bytes.len() as u64;
            Ok(Some((bytes, (files, file, next_position))))
        })
    }

    /// Returns between one and `length` bytes from `offset` in the change stream with the index `stream`.
    async fn read_stream(&self, stream: usize, offset: u64, length: u64) -> Result<Bytes, Error> {
        let ChangeStream { name, cached_part } = &self.streams[stream];
        let number = offset / PART_SIZE as u64;
        let start = (offset % PART_SIZE as u64) as usize;
        let mut cached_part = cached_part.lock().await;
        let part: Bytes = match &*cached_part {
            Some((cached_number, part)) if *cached_number == number => part.clone(),
            Some(_) | None => self.repository.read(&parts::part_name(name, number as u32)).await?.into(),
        };
        *cached_part = Some((number, part.clone()));
        if start >= part.len() {
            return Err(Error::invalid(ERROR_SUBJECT, format!("part {number} of {name} is too short")));
        }
        Ok(part.slice(start..part.len().min(start + length as usize)))
    }
}
