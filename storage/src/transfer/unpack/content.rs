//! The content of files, in runs.

use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt;

use rustix::fs::{self, Gid, Mode, Timespec, Timestamps, Uid, XattrFlags};

use super::Unpacker;
use crate::Error;
use crate::confined::flags;
use crate::properties::Properties;
use crate::sparse::{self, PAGE};
use crate::transfer::block::{Reader, bad};
use crate::transfer::record::{Meta, Part, Run};

/// A file that is being written.
#[derive(Clone, Copy)]
pub(super) struct Target<'a> {
    pub(super) file: &'a File,
    pub(super) size: u64,
    /// Whether the file was just created, and so reads as zeros.
    pub(super) is_new: bool,
}

impl Unpacker<'_> {
    /// Writes the runs of a file, and gives it its attributes.
    pub(super) fn file(&mut self, meta: &Meta, target: Target<'_>, input: &mut Reader) -> Result<(), Error> {
        let Target { file, size, is_new } = target;
        self.entry_context(&meta.name, file.set_len(size))?;
        self.runs(&meta.name, target, input)?;
        let owner = (Some(Uid::from_raw(meta.uid)), Some(Gid::from_raw(meta.gid)));
        self.entry_context(&meta.name, fs::fchown(file, owner.0, owner.1))?;
        let mode =
            self.set_xattrs(meta, &mut |name, value| Ok(fs::fsetxattr(file, name, value, XattrFlags::empty())?))?;
        self.entry_context(&meta.name, fs::fchmod(file, Mode::from_raw_mode(mode)))?;
        let time = Timespec { tv_sec: meta.modified.0, tv_nsec: meta.modified.1.into() };
        let times = Timestamps { last_access: time, last_modification: time };
        self.entry_context(&meta.name, fs::futimens(file, &times))?;
        let flags = Properties::decode(&meta.xattrs).flags();
        if is_new && flags.is_empty() {
            return Ok(());
        }
        self.check_protection(meta, flags::write(file, flags))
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
                self.entry_context(name, sparse::punch(target.file, run.offset, run.length))?;
            } else {
                self.data(name, target, run, input)?;
            }
            at = end;
        }
    }

    fn data(&self, name: &[u8], target: Target<'_>, run: Run, input: &mut Reader) -> Result<(), Error> {
        // On a block device, punching a hole is slow and blocks are larger, so use a coarser granularity.
        let granularity = if self.disk.is_some_and(|(path, _)| !path.is_file()) { 16 * PAGE } else { PAGE };
        let mut to = run.offset;
        let mut failed = None;
        let read = input.run(run.length, &mut |part| {
            let written = write(target, to, part, granularity);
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
fn write(target: Target<'_>, at: u64, part: &[u8], granularity: usize) -> io::Result<()> {
    sparse::runs(at, part, granularity).try_for_each(|(at, run, zeros)| match zeros {
        true if target.is_new => Ok(()),
        true => sparse::punch(target.file, at, run.len() as u64),
        false => sparse::write_data(target.file, at, run),
    })
}
