//! The content of files, in runs.

use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;

use rustix::fs::{self, Advice, FallocateFlags, Gid, Mode, Timespec, Timestamps, Uid, XattrFlags};
use rustix::io::Errno;

use super::Unpacker;
use crate::Error;
use crate::transfer::block::{Reader, bad};
use crate::transfer::record::{Meta, Part, Run};

/// Runs of this many zeros become holes.
const HOLE: usize = 64 << 10;
/// Large files go to the disk in stretches of this many bytes.
const STRETCH: u64 = 8 << 20;

/// A file that is being written.
#[derive(Clone, Copy)]
pub(super) struct Target<'a> {
    pub(super) file: &'a File,
    pub(super) size: u64,
    /// Whether all of it is a hole so far.
    pub(super) is_new: bool,
}

impl Unpacker<'_> {
    /// Writes the runs of a file, and gives it its attributes.
    pub(super) fn file(&mut self, meta: &Meta, target: Target<'_>, input: &mut Reader) -> Result<(), Error> {
        let Target { file, size, .. } = target;
        self.entry_context(&meta.name, file.set_len(size))?;
        self.runs(&meta.name, target, input)?;
        let owner = (Some(Uid::from_raw(meta.uid)), Some(Gid::from_raw(meta.gid)));
        self.entry_context(&meta.name, fs::fchown(file, owner.0, owner.1))?;
        self.set_xattrs(meta, &mut |name, value| Ok(fs::fsetxattr(file, name, value, XattrFlags::empty())?))?;
        self.entry_context(&meta.name, fs::fchmod(file, Mode::from_raw_mode(meta.mode)))?;
        let time = Timespec { tv_sec: meta.modified.0, tv_nsec: meta.modified.1.into() };
        let times = Timestamps { last_access: time, last_modification: time };
        self.entry_context(&meta.name, fs::futimens(file, &times))
    }

    /// Writes the parts of the disk or ISO image that have changed.
    pub(super) fn write_disk(&self, size: u64, input: &mut Reader) -> Result<(), Error> {
        let Some((path, held)) = self.disk.filter(|(_, held)| size <= *held) else {
            return self.stream_context(Err(bad("contains a disk for which there is no destination")));
        };
        let name = path.file_name().unwrap_or_default().as_bytes();
        let file = self.entry_context(name, File::options().write(true).open(path))?;
        self.runs(name, Target { file: &file, size: held, is_new: false }, input)
    }

    fn runs(&self, name: &[u8], target: Target<'_>, input: &mut Reader) -> Result<(), Error> {
        let mut at = 0;
        loop {
            let run = self.stream_context(Run::read(input))?;
            if run == Run::END {
                return Ok(());
            }
            let (run, part) = run.unmarked();
            if part == Part::Same {
                self.progress.add(run.length);
                continue;
            }
            let end = self.stream_context(run.end(at..target.size))?;
            if part == Part::Hole {
                self.entry_context(name, clear(target.file, run))?;
            } else {
                self.data(name, (target, run), input)?;
            }
            at = end;
        }
    }

    fn data(&self, name: &[u8], (target, run): (Target<'_>, Run), input: &mut Reader) -> Result<(), Error> {
        let mut to = run.offset;
        let mut failed = None;
        let read = input.run(run.length, &mut |part| {
            let written = write(target, to, part);
            write_behind(target.file, to, to + part.len() as u64);
            to += part.len() as u64;
            self.progress.add(part.len() as u64);
            written.map_err(|error| {
                failed = Some(error);
                bad("could not be written")
            })
        });
        if let Some(error) = failed {
            return self.entry_context(name, Err(error));
        }
        self.stream_context(read)
    }
}

/// Writes a part of a file, in which zeros become holes.
fn write(target: Target<'_>, at: u64, part: &[u8]) -> io::Result<()> {
    let mut start = 0;
    while start < part.len() {
        let hole = |at: usize| part[at..].iter().take(HOLE).all(|byte| *byte == 0);
        let mut end = start;
        while end < part.len() && !hole(end) {
            end = (end + HOLE).min(part.len());
        }
        target.file.write_all_at(&part[start..end], at + start as u64)?;
        start = end;
        while end < part.len() && hole(end) {
            end = (end + HOLE).min(part.len());
        }
        if end > start && !target.is_new {
            clear(target.file, Run { offset: at + start as u64, length: (end - start) as u64 })?;
        }
        start = end;
    }
    Ok(())
}

/// Has the disk begin with the stretch of a file that a write from `start` to `end` has completed, if any. It then works
/// while the rest arrives, and the sync at the end has little to wait for.
fn write_behind(file: &File, start: u64, end: u64) {
    let stretch = start / STRETCH;
    if end / STRETCH > stretch {
        // Starts to write the pages, without waiting. Only advice: the sync reports what fails.
        let _ = fs::fadvise(file, stretch * STRETCH, NonZeroU64::new(STRETCH), Advice::DontNeed);
    }
}

/// Makes a part of a file a hole, or zeros where that is not possible.
fn clear(file: &File, run: Run) -> io::Result<()> {
    let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    match fs::fallocate(file, punch, run.offset, run.length) {
        Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL) => {}
        done => return Ok(done?),
    }
    let (mut at, end) = (run.offset, run.offset + run.length);
    while at < end {
        let zeros = [0; 4096];
        let length = zeros.len().min(usize::try_from(end - at).unwrap_or(usize::MAX));
        file.write_all_at(&zeros[..length], at)?;
        at += length as u64;
    }
    Ok(())
}
