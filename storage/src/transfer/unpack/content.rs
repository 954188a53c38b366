//! Writes the data of files and disks from a volume stream. The data arrives as runs: byte ranges that are data, holes,
//! or unchanged (`RunKind::Same`).

use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt;

use rustix::fs::{self, Gid, Mode, Timespec, Timestamps, Uid, XattrFlags};

use super::Unpacker;
use crate::Error;
use crate::confined::flags;
use crate::properties::Properties;
use crate::sparse::{self, PAGE_BYTES};
use crate::transfer::block::{Reader, malformed_error};
use crate::transfer::record::{Meta, Run, RunKind};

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
    pub(super) fn write_file(&mut self, meta: &Meta, target: Target<'_>, input: &mut Reader) -> Result<(), Error> {
        let Target { file, size, is_new } = target;
        self.map_entry_error(&meta.name, file.set_len(size))?;
        self.apply_runs(&meta.name, target, input)?;
        self.map_entry_error(
            &meta.name,
            fs::fchown(file, Some(Uid::from_raw(meta.uid)), Some(Gid::from_raw(meta.gid))),
        )?;
        let mode =
            self.set_xattrs(meta, &mut |name, value| Ok(fs::fsetxattr(file, name, value, XattrFlags::empty())?))?;
        self.map_entry_error(&meta.name, fs::fchmod(file, Mode::from_raw_mode(mode)))?;
        let time = Timespec { tv_sec: meta.modified.0, tv_nsec: meta.modified.1.into() };
        let times = Timestamps { last_access: time, last_modification: time };
        self.map_entry_error(&meta.name, fs::futimens(file, &times))?;
        // The stream carries the flags that `chattr` sets among the extended attributes. `check_protection` handles an
        // immutable or append-only flag that the pool cannot store: a move fails, and a copy continues without it.
        let flags = Properties::decode(&meta.xattrs).flags();
        if is_new && flags.is_empty() {
            return Ok(());
        }
        self.check_protection(meta, flags::write(file, flags))
    }

    /// Writes the parts of the disk or ISO image that have changed.
    pub(super) fn write_disk(&self, size: u64, input: &mut Reader) -> Result<(), Error> {
        let Some((path, disk_size)) = self.disk.filter(|(_, disk_size)| size <= *disk_size) else {
            return self.map_stream_error(Err(malformed_error("contains a disk for which there is no destination")));
        };
        let name = path.file_name().unwrap_or_default().as_bytes();
        let file = self.map_entry_error(name, File::options().write(true).open(path))?;
        self.apply_runs(name, Target { file: &file, size: disk_size, is_new: false }, input)
    }

    fn apply_runs(&self, name: &[u8], target: Target<'_>, input: &mut Reader) -> Result<(), Error> {
        let mut offset = 0;
        loop {
            let run = self.map_stream_error(Run::read(input))?;
            if run == Run::END {
                return Ok(());
            }
            let (run, run_kind) = run.split_kind();
            if run_kind == RunKind::Same {
                self.progress.add(run.length);
                continue;
            }
            let end = self.map_stream_error(run.checked_end(offset..target.size))?;
            if run_kind == RunKind::Hole {
                self.map_entry_error(name, sparse::punch_hole(target.file, run.offset, run.length))?;
            } else {
                self.write_run(name, target, run, input)?;
            }
            offset = end;
        }
    }

    fn write_run(&self, name: &[u8], target: Target<'_>, run: Run, input: &mut Reader) -> Result<(), Error> {
        // The granularity is the smallest range of zeros that becomes a hole. It is coarser on a block device, where
        // punching a hole is slow and blocks are larger.
        let granularity = if self.disk.is_some_and(|(path, _)| !path.is_file()) { 16 * PAGE_BYTES } else { PAGE_BYTES };
        let mut offset = run.offset;
        let mut write_error = None;
        let read_result = input.for_each_part(run.length, &mut |part| {
            let write_result = write_sparse(target, offset, part, granularity);
            offset += part.len() as u64;
            self.progress.add(part.len() as u64);
            write_result.map_err(|error| {
                write_error = Some(error);
                malformed_error("could not be written")
            })
        });
        if let Some(error) = write_error {
            return self.map_entry_error(name, Err(error));
        }
        self.map_stream_error(read_result)
    }
}

/// Writes a part of a file, in which zeros become holes.
fn write_sparse(target: Target<'_>, offset: u64, part: &[u8], granularity: usize) -> io::Result<()> {
    sparse::split_at_zeros(offset, part, granularity).try_for_each(|(run_offset, run, is_zeros)| match is_zeros {
        true if target.is_new => Ok(()),
        true => sparse::punch_hole(target.file, run_offset, run.len() as u64),
        false => sparse::write_data(target.file, run_offset, run),
    })
}
