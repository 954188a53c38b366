//! Restores a volume from a backup file. The file has one state (a version of the volume's content) for each snapshot,
//! and one for the volume itself (`State::Main`). The file is a tar archive, whose entries are called members. The
//! states are written into a build in the order of the file, and the volume exists only after the last one.
//!
//! ```text
//!  file:    index | snapshots/a/... | snapshots/b/... | container/...
//!  build:           state, snapshot   state, snapshot   state, finish
//! ```

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;

use basalt_model::SnapshotId;
use basalt_runtime::feed;
use basalt_runtime::spawn_blocking;
use basalt_storage::confined::Tree;
use basalt_storage::image::error::archive_read_error;
use basalt_storage::image::rules::Action;
use basalt_storage::image::scan::Data;
use basalt_storage::image::unpack::{Unpacker, write_without_zeros};
use basalt_storage::shift::ForeignIdMap;
use basalt_storage::{Attached, Build, BuildStart, Error, NewVolume, Progress, Store};
use rustix::io::Errno;

use super::btrfs::StreamApplier;
use super::layout::{Layout, MemberRole, State};
use super::read::{BackupFile, NextState, Reader, StateFormat, refused_member_error};
use super::{BTRFS, ERROR_SUBJECT, FULL_FIDELITY, Subject};

/// Pools round the size of a disk up by less than this.
const MAX_DISK_ROUNDING: u64 = 128 << 10;

/// A snapshot in the file.
#[derive(Debug, Clone)]
pub struct Snapshot {
    /// Its name in the file.
    pub name: String,
    /// Its id in the new volume.
    pub id: SnapshotId,
    /// How the owner IDs of the snapshot's files were shifted. A later start of the instance may have shifted the
    /// volume differently.
    pub id_map: ForeignIdMap,
}

/// The content of a backup, according to its index.
#[derive(Debug, Clone)]
pub struct Contents {
    /// The kind of instance or volume that was backed up.
    pub subject: Subject,
    /// The snapshots in the file, oldest first.
    pub snapshots: Vec<Snapshot>,
    /// How the owner ids of the volume itself were shifted.
    pub id_map: ForeignIdMap,
    /// The driver of the original pool, which determines the format of the streams.
    pub source_driver: String,
    /// Maximum size of a disk in bytes. A larger one is refused before it is written.
    pub max_disk_bytes: Option<u64>,
}

impl BackupFile {
    /// Restores the volume from the rest of the file. `error_context` names the pool in errors, and `progress` counts the
    /// received bytes.
    pub async fn restore(
        self,
        store: &Store,
        error_context: &str,
        new_volume: &NewVolume,
        contents: &Contents,
        progress: &Progress,
    ) -> Result<(), Error> {
        let base_snapshot = None;
        let mut build = match store.streams.build(new_volume, base_snapshot).await? {
            BuildStart::AlreadyComplete(_) => return Ok(()),
            BuildStart::New(build) => build,
        };
        let BackupFile { mut input, chunks, reader, .. } = self;
        let snapshots = contents.snapshots.iter().map(|snapshot| snapshot.name.clone()).collect();
        let context = Arc::new(RestoreContext {
            layout: Layout { subject: contents.subject, snapshots },
            contents: contents.clone(),
            error_context: error_context.to_owned(),
            progress: progress.clone(),
        });
        let build_result = tokio::select! {
            result = build_states(&mut *build, reader, context, contents) => result,
            // `pump` copies the input into the channel `chunks`, from which the blocking `reader` reads. It never
            // returns, because it sends errors through the channel too.
            never = feed::pump(&mut *input, &chunks, |bytes| progress.add(bytes)) => match never {},
        };
        build_result?;
        build.finish().await?;
        Ok(())
    }
}

/// Builds the states in the order of the file.
async fn build_states(
    build: &mut dyn Build,
    mut reader: Reader,
    context: Arc<RestoreContext>,
    contents: &Contents,
) -> Result<(), Error> {
    let mut missing_snapshots: Vec<&str> = contents.snapshots.iter().map(|snapshot| snapshot.name.as_str()).collect();
    let mut is_first = true;
    loop {
        let (next_state, advanced_reader) =
            run_blocking(&context, move |context| Ok((reader.next_state(&context.layout)?, reader))).await?;
        let NextState { state, format } =
            next_state.ok_or_else(|| Error::invalid(ERROR_SUBJECT, "ends without the volume itself"))?;
        if let (StateFormat::Disk(disk_bytes), Some(max_bytes)) = (format, contents.max_disk_bytes)
            && disk_bytes > max_bytes.saturating_add(MAX_DISK_ROUNDING)
        {
            return Err(Error::invalid("size", format!("must be at least {disk_bytes} bytes, the size of the disk")));
        }
        let length = if let StateFormat::Disk(length) = format { Some(length) } else { None };
        let previous_state = build.last_snapshot_directory();
        // Every native stream after the first holds only the changes since the previous state.
        let keeps_content = format == StateFormat::Stream && !is_first;
        let attached = build.begin_state(keeps_content, length).await?;
        is_first = false;
        reader = run_blocking(&context, move |context| {
            context.fill_state(state, format, &attached, previous_state.as_deref(), advanced_reader)
        })
        .await?;
        match state {
            State::Snapshot(number) => {
                let Snapshot { name, id, .. } = &contents.snapshots[number];
                if !missing_snapshots.contains(&name.as_str()) {
                    return Err(Error::invalid(ERROR_SUBJECT, format!("holds snapshot {name} twice")));
                }
                missing_snapshots.retain(|missing_name| *missing_name != name.as_str());
                // The snapshot's id also serves as its guid, which identifies its content in all copies.
                build.snapshot(*id, (*id).into()).await?;
            }
            State::Main => break,
        }
    }
    if let Some(name) = missing_snapshots.first() {
        return Err(Error::invalid(
            ERROR_SUBJECT,
            format!("is missing snapshot {name}, or has it after the volume itself"),
        ));
    }
    run_blocking(&context, move |context| match reader.next_state(&context.layout)? {
        Some(_) => Err(Error::invalid(ERROR_SUBJECT, "continues after the volume itself")),
        None => reader.finish(),
    })
    .await
}

/// Runs blocking work on the file.
async fn run_blocking<T: Send + 'static>(
    context: &Arc<RestoreContext>,
    work: impl FnOnce(&RestoreContext) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let context = context.clone();
    spawn_blocking("unpack backup", move || work(&context)).await?
}

/// Parameters of the blocking part of a restore.
struct RestoreContext {
    layout: Layout,
    contents: Contents,
    error_context: String,
    progress: Progress,
}

impl RestoreContext {
    /// Returns how the owner IDs of the files in a state were shifted.
    fn id_map(&self, state: State) -> &ForeignIdMap {
        match state {
            State::Snapshot(number) => &self.contents.snapshots[number].id_map,
            State::Main => &self.contents.id_map,
        }
    }

    /// Fills a new state from the next members of the tar archive. `attached` is the directory or device to write to,
    /// and `previous_state` is the directory of the last snapshot that was built.
    fn fill_state(
        &self,
        state: State,
        format: StateFormat,
        attached: &Attached,
        previous_state: Option<&Path>,
        mut reader: Reader,
    ) -> Result<Reader, Error> {
        let tree = Tree::open(attached.volume_directory())
            .map_err(|error| Error::io(&self.error_context, "open volume", error))?;
        match (format, attached) {
            (StateFormat::Files, Attached::Directory(_)) => self.unpack_files(state, &tree, &mut reader)?,
            (StateFormat::Disk(_), Attached::Device { disk, .. }) => {
                self.unpack_disk(disk, &mut reader)?;
                for (path, content) in std::mem::take(&mut reader.small_files) {
                    self.write_small_file(&tree, &path, &content)?;
                }
            }
            (StateFormat::Stream, _) => self.apply_stream(state, &tree, attached, previous_state, &mut reader)?,
            (StateFormat::Files, Attached::Device { .. }) | (StateFormat::Disk(_), Attached::Directory(_)) => {
                return Err(Error::invalid(ERROR_SUBJECT, "has a content type that does not match its index"));
            }
        }
        Ok(reader)
    }

    fn unpack_files(&self, state: State, tree: &Tree, reader: &mut Reader) -> Result<(), Error> {
        let id_map = self.id_map(state);
        let mut unpacker = Unpacker::new(tree, ERROR_SUBJECT, &self.error_context, FULL_FIDELITY);
        if self.progress.is_move() {
            // The original is deleted after a move, so losing a file attribute is an error.
            unpacker.mark_as_move();
        }
        while let Some(mut member) = reader.next_member()? {
            let action = match self
                .layout
                .classify_member(&member.path)
                .map_err(|reason| refused_member_error(&member, reason))?
            {
                MemberRole::Other => continue,
                MemberRole::Tree(member_state, components) if member_state == state => {
                    self.layout.unpack_action(state, &components, &member)
                }
                MemberRole::Tree(..) | MemberRole::Disk(_) | MemberRole::Stream(_) => {
                    reader.peeked_member = Some(member);
                    break;
                }
            };
            let action = action.map_err(|reason| refused_member_error(&member, reason))?;
            member.uid = id_map.guest_uid(member.uid);
            member.gid = id_map.guest_gid(member.gid);
            // A hard link to a skipped device node has no target.
            if let Action::HardLink { existing_path: link_target, .. } = &action
                && unpacker.has_skipped_devices()
                && !tree.exists(link_target).unwrap_or(false)
            {
                continue;
            }
            // The archive is in depth-first order, so the directories that do not contain this member are complete, and
            // get their final attributes.
            if let Action::Device(path) = &action {
                unpacker.complete_directories_outside(path)?;
            }
            if let Some(path) = action.path() {
                unpacker.complete_directories_outside(path)?;
            }
            let mut data = Data { reader: &mut reader.tar, member: &member };
            unpacker.create_member(&action, &member, &mut data).map_err(blame_invalid_input)?;
        }
        // Report how many Btrfs subvolumes have become plain directories.
        self.progress.record_flattened_subvolumes(unpacker.flattened_subvolume_count());
        unpacker.finish().map_err(blame_invalid_input)
    }

    fn unpack_disk(&self, disk: &Path, reader: &mut Reader) -> Result<(), Error> {
        let Some(member) = reader.next_member()? else { return Err(Error::invalid(ERROR_SUBJECT, "ends too early")) };
        let to_write_error = |error| Error::io(&self.error_context, "write disk", error);
        let file = File::options().write(true).open(disk).map_err(to_write_error)?;
        let mut write_error = None;
        let copy_result = reader.tar.for_each_data_chunk(&member, &mut |offset, extent| {
            write_without_zeros(&file, offset, extent).map_err(|error| {
                write_error = Some(error);
                io::Error::other("not written")
            })
        });
        match write_error {
            Some(error) => Err(to_write_error(error)),
            None => copy_result.map_err(|error| archive_read_error(ERROR_SUBJECT, &error)),
        }
    }

    /// Creates one of the small files that the volume of a VM holds in addition to its disk.
    fn write_small_file(&self, tree: &Tree, path: &Path, content: &[u8]) -> Result<(), Error> {
        let create_file = || -> io::Result<()> {
            let ancestors: Vec<&Path> =
                path.ancestors().skip(1).filter(|ancestor| !ancestor.as_os_str().is_empty()).collect();
            for directory in ancestors.into_iter().rev() {
                match tree.mkdir(directory, 0o755) {
                    Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                    result => result?,
                }
            }
            tree.replace(path, content, 0o644)
        };
        create_file().map_err(|error| {
            blame_invalid_input(Error::io(&self.error_context, format!("unpack {}", path.display()), error))
        })
    }

    /// Fills a new state from a Btrfs send stream.
    fn apply_stream(
        &self,
        state: State,
        tree: &Tree,
        attached: &Attached,
        previous_state: Option<&Path>,
        reader: &mut Reader,
    ) -> Result<(), Error> {
        let backend = &self.contents.source_driver;
        if backend != BTRFS {
            let reason = format!("was made with --optimized-storage on {backend}: export it again without that option");
            return Err(Error::unsupported(ERROR_SUBJECT, reason));
        }
        if let Attached::Device { disk, .. } = attached
            && disk.parent() != Some(attached.volume_directory())
        {
            let reason = "was made with --optimized-storage, and this pool does not store disks as files: import it into \
                 another one, or export it again without that option";
            return Err(Error::unsupported(ERROR_SUBJECT, reason));
        }
        let Some(member) = reader.next_member()? else { return Err(Error::invalid(ERROR_SUBJECT, "ends too early")) };
        let mut data = reader.tar.stream(&member).map_err(|error| archive_read_error(ERROR_SUBJECT, &error))?;
        let previous_state = previous_state.map(Tree::open).transpose().map_err(|error| self.stream_error(error))?;
        let mut applier = StreamApplier::new(
            tree,
            previous_state,
            self.layout.subject,
            self.id_map(state),
            attached,
            &mut reader.mode_limits,
        );
        let stream_uuid = applier.apply_stream(&mut data, reader.last_stream_uuid).and_then(|stream_uuid| {
            applier.finish(state == State::Main)?;
            Ok(stream_uuid)
        });
        reader.last_stream_uuid = Some(stream_uuid.map_err(|error| self.stream_error(error))?);
        Ok(())
    }

    fn stream_error(&self, error: io::Error) -> Error {
        blame_invalid_input(match error.raw_os_error() {
            Some(_) => Error::io(&self.error_context, "follow the stream of a backup", error),
            None => Error::invalid("backup refused", error.to_string()),
        })
    }
}

/// Reports an I/O error that only an invalid file can cause as invalid input, not as a failure of this host.
fn blame_invalid_input(error: Error) -> Error {
    let input_errors = [
        Errno::EXIST,
        Errno::INVAL,
        Errno::NOENT,
        Errno::NOTDIR,
        Errno::ISDIR,
        Errno::LOOP,
        Errno::PERM,
        Errno::XDEV,
        Errno::NAMETOOLONG,
        Errno::NOTEMPTY,
        Errno::OVERFLOW,
        Errno::MLINK,
        Errno::FBIG,
    ];
    let Error::Host { step, source, .. } = &error else { return error };
    let Some(cause) = source.downcast_ref::<io::Error>() else { return error };
    let is_input_error = match Errno::from_io_error(cause) {
        Some(errno) => input_errors.contains(&errno),
        None => cause.kind() == io::ErrorKind::InvalidInput,
    };
    if is_input_error { Error::invalid("backup refused", format!("{step}: {cause}")) } else { error }
}
