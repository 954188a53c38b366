//! Restores a volume from a backup file.
//!
//! ```text
//!  file:    index | snapshots/a/... | snapshots/b/... | container/...
//!  build:           state, snapshot   state, snapshot   state, finish: only now is there a volume
//! ```

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;

use basalt_model::SnapshotId;
use basalt_runtime::feed;
use basalt_runtime::spawn_blocking;
use basalt_storage::confined::Tree;
use basalt_storage::image::error::broken;
use basalt_storage::image::rules::Action;
use basalt_storage::image::scan::Data;
use basalt_storage::image::unpack::{Unpacker, write_run};
use basalt_storage::shift::Ids;
use basalt_storage::{Attached, Build, Built, Error, NewVolume, Progress, Store};
use rustix::io::Errno;

use super::btrfs::Player;
use super::layout::{Layout, Place, State};
use super::read::{BackupFile, Form, NextState, Reader, refused};
use super::{BTRFS, FULL_FIDELITY, Subject, WHAT};

/// Pools round the size of a disk up by less than this.
const MAX_DISK_ROUNDING: u64 = 128 << 10;

/// A snapshot in the file.
#[derive(Debug, Clone)]
pub struct Snapshot {
    /// Its name in the file.
    pub name: String,
    /// Its id in the new volume.
    pub id: SnapshotId,
    /// How its owner ids were shifted: a later start of the instance may have shifted them again.
    pub ids: Ids,
}

/// The content of a backup, according to its index.
#[derive(Debug, Clone)]
pub struct Contents {
    /// The kind of instance or volume.
    pub subject: Subject,
    /// The snapshots in the file, oldest first.
    pub snapshots: Vec<Snapshot>,
    /// How the owner ids of the volume itself were shifted.
    pub ids: Ids,
    /// The driver of the original pool, which determines the format of the streams.
    pub backend: String,
    /// Maximum size of a disk in bytes. A larger one is refused before it is written.
    pub largest_disk: Option<u64>,
}

impl BackupFile {
    /// Restores the volume from the rest of the file. `place` names the pool in errors, and `progress` counts the
    /// received bytes.
    pub async fn restore(
        self,
        store: &Store,
        place: &str,
        to: &NewVolume,
        contents: &Contents,
        progress: &Progress,
    ) -> Result<(), Error> {
        let mut build = match store.streams.build(to, None).await? {
            Built::Already(_) => return Ok(()),
            Built::New(build) => build,
        };
        let BackupFile { mut input, chunks, reader, .. } = self;
        let snapshots = contents.snapshots.iter().map(|snapshot| snapshot.name.clone()).collect();
        let job = Arc::new(Job {
            layout: Layout { subject: contents.subject, snapshots },
            contents: contents.clone(),
            place: place.to_owned(),
            progress: progress.clone(),
        });
        let filled = tokio::select! {
            done = states(&mut *build, reader, job, contents) => done,
            never = feed::pump(&mut *input, &chunks, |bytes| progress.add(bytes)) => match never {},
        };
        filled?;
        build.finish().await?;
        Ok(())
    }
}

/// Builds the states in the order of the file.
async fn states(build: &mut dyn Build, mut reader: Reader, job: Arc<Job>, contents: &Contents) -> Result<(), Error> {
    let mut missing: Vec<&str> = contents.snapshots.iter().map(|snapshot| snapshot.name.as_str()).collect();
    let mut is_first = true;
    loop {
        let (begun, next) = step(&job, move |job| Ok((reader.advance(&job.layout)?, reader))).await?;
        let NextState { state, form } = begun.ok_or_else(|| Error::invalid(WHAT, "ends without the volume itself"))?;
        if let (Form::Disk(found), Some(most)) = (form, contents.largest_disk)
            && found > most.saturating_add(MAX_DISK_ROUNDING)
        {
            return Err(Error::invalid("size", format!("must be at least {found} bytes, the size of the disk")));
        }
        let length = if let Form::Disk(length) = form { Some(length) } else { None };
        let before = build.last_snapshot();
        // Each stream holds only the changes since the one before.
        let attached = build.state(form == Form::Stream && !is_first, length).await?;
        is_first = false;
        reader = step(&job, move |job| job.fill(state, form, &attached, before.as_deref(), next)).await?;
        match state {
            State::Snapshot(number) => {
                let Snapshot { name, id, .. } = &contents.snapshots[number];
                if !missing.contains(&name.as_str()) {
                    return Err(Error::invalid(WHAT, format!("holds snapshot {name} twice")));
                }
                missing.retain(|other| *other != name.as_str());
                build.snapshot(*id, (*id).into()).await?;
            }
            State::Main => break,
        }
    }
    if let Some(name) = missing.first() {
        return Err(Error::invalid(WHAT, format!("is missing snapshot {name}, or has it after the volume itself")));
    }
    step(&job, move |job| match reader.advance(&job.layout)? {
        Some(_) => Err(Error::invalid(WHAT, "continues after the volume itself")),
        None => reader.finish(),
    })
    .await
}

/// Runs blocking work on the file.
async fn step<T: Send + 'static>(
    job: &Arc<Job>,
    work: impl FnOnce(&Job) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let job = job.clone();
    spawn_blocking("unpack backup", move || work(&job)).await?
}

/// Parameters of the blocking part of a restore.
struct Job {
    layout: Layout,
    contents: Contents,
    place: String,
    progress: Progress,
}

impl Job {
    /// How the owners in a state were shifted.
    fn ids(&self, state: State) -> &Ids {
        match state {
            State::Snapshot(number) => &self.contents.snapshots[number].ids,
            State::Main => &self.contents.ids,
        }
    }

    /// Fills a new state from the next members of the archive.
    fn fill(
        &self,
        state: State,
        form: Form,
        attached: &Attached,
        before: Option<&Path>,
        mut reader: Reader,
    ) -> Result<Reader, Error> {
        let tree = Tree::open(attached.volume()).map_err(|error| Error::io(&self.place, "open volume", error))?;
        match (form, attached) {
            (Form::Files, Attached::Directory(_)) => self.files(state, &tree, &mut reader)?,
            (Form::Disk(_), Attached::Device { disk, .. }) => {
                self.disk(disk, &mut reader)?;
                for (path, content) in std::mem::take(&mut reader.small) {
                    self.small(&tree, &path, &content)?;
                }
            }
            (Form::Stream, _) => self.stream(state, &tree, attached, before, &mut reader)?,
            (Form::Files, Attached::Device { .. }) | (Form::Disk(_), Attached::Directory(_)) => {
                return Err(Error::invalid(WHAT, "has a content type that does not match its index"));
            }
        }
        Ok(reader)
    }

    fn files(&self, state: State, tree: &Tree, reader: &mut Reader) -> Result<(), Error> {
        let ids = self.ids(state);
        let mut unpacker = Unpacker::new(tree, WHAT, &self.place, FULL_FIDELITY);
        if self.progress.is_move() {
            unpacker.mark_as_move();
        }
        while let Some(mut member) = reader.member()? {
            let action = match self.layout.locate(&member.path).map_err(|why| refused(&member, why))? {
                Place::Other => continue,
                Place::Tree(of, inner) if of == state => self.layout.action(state, &inner, &member),
                Place::Tree(..) | Place::Disk(_) | Place::Stream(_) => {
                    reader.next = Some(member);
                    break;
                }
            };
            let action = action.map_err(|why| refused(&member, why))?;
            member.uid = ids.user(member.uid);
            member.gid = ids.group(member.gid);
            if let Action::HardLink { existing, .. } = &action
                && unpacker.has_skipped_devices()
                && !tree.exists(existing).unwrap_or(false)
            {
                continue;
            }
            if let Action::Device(path) = &action {
                unpacker.leave(path)?;
            }
            if let Some(path) = action.path() {
                unpacker.leave(path)?;
            }
            let mut data = Data { reader: &mut reader.tar, member: &member };
            unpacker.take(&action, &member, &mut data).map_err(blame_invalid_input)?;
        }
        self.progress.note_flattened(unpacker.flattened());
        unpacker.finish().map_err(blame_invalid_input)
    }

    fn disk(&self, disk: &Path, reader: &mut Reader) -> Result<(), Error> {
        let Some(member) = reader.member()? else { return Err(Error::invalid(WHAT, "ends too early")) };
        let failed = |error| Error::io(&self.place, "write disk", error);
        let file = File::options().write(true).open(disk).map_err(failed)?;
        let mut unwritten = None;
        let copied = reader.tar.data(&member, &mut |offset, run| {
            write_run(&file, offset, run).map_err(|error| {
                unwritten = Some(error);
                io::Error::other("not written")
            })
        });
        match unwritten {
            Some(error) => Err(failed(error)),
            None => copied.map_err(|error| broken(WHAT, &error)),
        }
    }

    /// Creates a small file next to a disk.
    fn small(&self, tree: &Tree, path: &Path, content: &[u8]) -> Result<(), Error> {
        let make = || -> io::Result<()> {
            let above: Vec<&Path> = path.ancestors().skip(1).filter(|above| !above.as_os_str().is_empty()).collect();
            for directory in above.into_iter().rev() {
                match tree.mkdir(directory, 0o755) {
                    Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                    made => made?,
                }
            }
            tree.replace(path, content, 0o644)
        };
        make().map_err(|error| blame_invalid_input(Error::io(&self.place, format!("unpack {}", path.display()), error)))
    }

    fn stream(
        &self,
        state: State,
        tree: &Tree,
        attached: &Attached,
        before: Option<&Path>,
        reader: &mut Reader,
    ) -> Result<(), Error> {
        let backend = &self.contents.backend;
        if backend != BTRFS {
            let why = format!("was made with --optimized-storage on {backend}: export it again without that option");
            return Err(Error::unsupported(WHAT, why));
        }
        if let Attached::Device { disk, .. } = attached
            && disk.parent() != Some(attached.volume())
        {
            let why = "was made with --optimized-storage, and this pool does not store disks as files: import it into \
                 another one, or export it again without that option";
            return Err(Error::unsupported(WHAT, why));
        }
        let Some(member) = reader.member()? else { return Err(Error::invalid(WHAT, "ends too early")) };
        let mut data = reader.tar.stream(&member).map_err(|error| broken(WHAT, &error))?;
        let before = before.map(Tree::open).transpose().map_err(|error| self.stream_error(error))?;
        let mut player = Player::new(tree, before, self.layout.subject, self.ids(state), attached, &mut reader.limits);
        let played = player.play(&mut data, reader.played).and_then(|played| {
            player.finish(state == State::Main)?;
            Ok(played)
        });
        reader.played = Some(played.map_err(|error| self.stream_error(error))?);
        Ok(())
    }

    fn stream_error(&self, error: io::Error) -> Error {
        blame_invalid_input(match error.raw_os_error() {
            Some(_) => Error::io(&self.place, "follow the stream of a backup", error),
            None => Error::invalid("backup refused", error.to_string()),
        })
    }
}

/// Reports an I/O error that only an invalid file can cause as invalid input, not as a failure of this host.
fn blame_invalid_input(error: Error) -> Error {
    let wrong = [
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
    let is_wrong = match Errno::from_io_error(cause) {
        Some(errno) => wrong.contains(&errno),
        None => cause.kind() == io::ErrorKind::InvalidInput,
    };
    if is_wrong { Error::invalid("backup refused", format!("{step}: {cause}")) } else { error }
}
