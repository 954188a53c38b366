//! Disks of virtual machines in images: unpacked and packed by `qemu-img`.
//!
//! A qcow2 file can name other files as the source of its content, and `qemu-img` would open them. So the header is
//! checked here first, and the format is always specified, never detected. While `qemu-img` reads an untrusted file,
//! its CPU time and memory are limited. Its output size is limited too, because many guest clusters may refer to one
//! cluster of the file.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::time::Duration;

use basalt_runtime::{CommandRunner, ExecError, Invocation, spawn_blocking};
use rustix::process::Signal;
use serde::Deserialize;

use super::error;
use super::rules::Rules;
use crate::Error;

/// Number of bytes of a file that are checked.
pub(super) const HEADER_BYTES: usize = 104;
/// Maximum file size on common file systems, and hence the size of the largest disk that can be unpacked.
const MAX_SIZE: u64 = 16 << 40;

const PROGRAM: &str = "qemu-img";
const MEASURE_DEADLINE: Duration = Duration::from_secs(120);
const UNPACK_DEADLINE: Duration = Duration::from_secs(3600);
const PACK_DEADLINE: Duration = Duration::from_secs(4 * 3600);
/// Limit of the address space of `qemu-img`, in bytes.
const MEMORY_LIMIT: u64 = 4 << 30;

/// Byte offsets of the header's fields, which are big-endian.
const VERSION_FIELD: usize = 4;
const BACKING_FILE_OFFSET_FIELD: usize = 8;
const SIZE_FIELD: usize = 24;
const ENCRYPTION_FIELD: usize = 32;
const L1_ENTRY_COUNT_FIELD: usize = 36;
const L1_TABLE_OFFSET_FIELD: usize = 40;
const INCOMPATIBLE_FEATURES_FIELD: usize = 72;
const L1_ENTRY_BYTES: u64 = 8;

/// Bits of the header's `incompatible_features` field. A reader must not open a file with a bit that it does not know.
const DIRTY: u64 = 1 << 0;
const CORRUPT: u64 = 1 << 1;
const DATA_FILE: u64 = 1 << 2;
const COMPRESSION: u64 = 1 << 3;
const EXTENDED_TABLES: u64 = 1 << 4;

/// The header of a self-contained disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Header {
    /// Bytes that the guest sees.
    pub(super) virtual_size: u64,
}

impl Header {
    /// Checks the first bytes of a file of `length` bytes.
    pub(super) fn read(bytes: &[u8], length: u64) -> Result<Self, &'static str> {
        let read_u32 =
            |offset: usize| bytes.get(offset..).and_then(|rest| rest.first_chunk()).map(|b| u32::from_be_bytes(*b));
        let read_u64 =
            |offset: usize| bytes.get(offset..).and_then(|rest| rest.first_chunk()).map(|b| u64::from_be_bytes(*b));
        let (Some(version), Some(backing_file_offset), Some(size), Some(encryption), Some(features)) = (
            read_u32(VERSION_FIELD),
            read_u64(BACKING_FILE_OFFSET_FIELD),
            read_u64(SIZE_FIELD),
            read_u32(ENCRYPTION_FIELD),
            read_u64(INCOMPATIBLE_FEATURES_FIELD),
        ) else {
            return Err("is cut off");
        };
        // Check that the L1 table is within the file. Data beyond the end reads as zeros, so `qemu-img` would treat a
        // truncated file as an empty disk.
        let l1_table_end = read_u64(L1_TABLE_OFFSET_FIELD)
            .zip(read_u32(L1_ENTRY_COUNT_FIELD))
            .and_then(|(offset, entries)| offset.checked_add(u64::from(entries) * L1_ENTRY_BYTES));
        // The header of version 2 ends before the features.
        let features = if version == 2 { 0 } else { features };
        if !bytes.starts_with(b"QFI\xfb") {
            return Err("is not a qcow2 disk");
        }
        if !(2..=3).contains(&version) {
            return Err("has an unsupported qcow2 version");
        }
        if backing_file_offset != 0 {
            return Err("is an overlay on another disk (it has a backing file)");
        }
        if features & DATA_FILE != 0 {
            return Err("has its data in another file");
        }
        if encryption != 0 {
            return Err("is encrypted");
        }
        if features & CORRUPT != 0 {
            return Err("is marked as corrupt");
        }
        if features & !(DIRTY | COMPRESSION | EXTENDED_TABLES) != 0 {
            return Err("has unsupported features");
        }
        if l1_table_end.is_none_or(|end| end > length) {
            return Err("is cut off");
        }
        if size == 0 || size > MAX_SIZE {
            return Err("has an invalid size");
        }
        Ok(Header { virtual_size: size })
    }
}

/// Checks the header of a file.
pub(super) fn check_header(path: &Path) -> Result<Header, Error> {
    let mut bytes = Vec::with_capacity(HEADER_BYTES);
    let read_result = File::open(path).and_then(|file| {
        let length = file.metadata()?.len();
        file.take(HEADER_BYTES as u64).read_to_end(&mut bytes).map(|_| length)
    });
    let length = read_result.map_err(|error| Error::io(path.display().to_string(), "read disk", error))?;
    Header::read(&bytes, length).map_err(disk_refused_error)
}

pub(super) fn disk_refused_error(reason: &'static str) -> Error {
    Error::invalid("image refused", format!("its disk {reason}"))
}

/// Unpacks a disk into the new file `target`; zeros become holes.
/// The unpacked size is counted against the image's limits in `rules`.
pub(super) async fn unpack(
    runner: &dyn CommandRunner,
    source: &Path,
    target: &Path,
    mut rules: Rules,
) -> Result<(), Error> {
    let path = source.to_owned();
    let header = spawn_blocking("read disk", move || check_header(&path)).await??;
    let output = match runner.run(measure_command(source)).await {
        Ok(output) => output,
        Err(error) => return Err(classify_failure(source, "measure disk", error).await),
    };
    let measurement: MeasureOutput = serde_json::from_slice(&output.stdout)
        .map_err(|error| Error::io("image", "measure disk", io::Error::from(error)))?;
    // For the image's limits, the disk counts as one archive entry with the measured size.
    rules.count_entry(measurement.required).map_err(error::refusal_error)?;
    match runner.run(convert_command(source, target, header.virtual_size)).await {
        Ok(_) => Ok(()),
        Err(error) => Err(classify_failure(source, "unpack disk", error).await),
    }
}

/// Packs a raw disk, which must not change meanwhile, into the new file `target`.
pub(super) async fn pack(runner: &dyn CommandRunner, source: &Path, target: &Path) -> Result<(), Error> {
    let command = Invocation::new(PROGRAM)
        .args(["convert", "-c", "-f", "raw", "-O", "qcow2"])
        .args([source.to_string_lossy(), target.to_string_lossy()])
        .time_limit(PACK_DEADLINE);
    runner.run(command).await.map_err(|error| Error::exec("volume", "pack disk", error))?;
    Ok(())
}

/// Output of `qemu-img measure`.
#[derive(Deserialize)]
struct MeasureOutput {
    /// Size of the data in bytes if nothing is shared or compressed.
    required: u64,
}

fn measure_command(source: &Path) -> Invocation {
    limited_command(MEASURE_DEADLINE, u64::MAX)
        .args(["measure", "-f", "qcow2", "-O", "qcow2", "--output=json"])
        .arg(source.to_string_lossy())
}

fn convert_command(source: &Path, target: &Path, size: u64) -> Invocation {
    limited_command(UNPACK_DEADLINE, size)
        .args(["convert", "-f", "qcow2", "-O", "raw"])
        .args([source.to_string_lossy(), target.to_string_lossy()])
}

/// Returns a command that runs `qemu-img` with limits for CPU time, memory and the size of its output file. `u64::MAX`
/// means that the size is unlimited.
fn limited_command(deadline: Duration, max_output_bytes: u64) -> Invocation {
    let max_output_bytes =
        if max_output_bytes == u64::MAX { "unlimited".to_owned() } else { max_output_bytes.to_string() };
    let seconds = deadline.as_secs();
    // At the soft CPU limit the program gets a signal that identifies the cause. If the soft and hard limits were
    // equal, it would get SIGKILL, which looks like an out-of-memory kill.
    Invocation::new("prlimit")
        .args([
            format!("--cpu={seconds}:{}", seconds + 10),
            format!("--as={MEMORY_LIMIT}"),
            format!("--fsize={max_output_bytes}"),
        ])
        .arg(PROGRAM)
        .time_limit(deadline)
}

/// Exit code of `prlimit` if it does not find the program.
const NOT_FOUND_EXIT_CODE: i32 = 127;

/// Classifies a failure of `qemu-img`. The image is at fault if the program rejected it, crashed, or reached a limit.
/// Anything else is a possibly transient host problem: a full or broken disk, too little memory, or an external kill.
async fn classify_failure(source: &Path, step: &str, error: ExecError) -> Error {
    let (is_image_at_fault, reason) = match &error {
        ExecError::Failed { status, .. } if status.code() == Some(NOT_FOUND_EXIT_CODE) => {
            return Error::unsupported("image", format!("program {PROGRAM} is not installed"));
        }
        ExecError::Failed { status, stderr, .. } => {
            let external_signals = [Signal::KILL, Signal::TERM].map(Signal::as_raw);
            let has_ended_by_itself = status.signal().is_none_or(|signal| !external_signals.contains(&signal));
            (has_ended_by_itself && !is_write_error(stderr), format!("{step}: {status} {}", stderr.trim()))
        }
        ExecError::NotFound { .. } | ExecError::Spawn { .. } | ExecError::Deadline { .. } | ExecError::Io { .. } => {
            (false, String::new())
        }
    };
    match Error::exec("image", step, error) {
        Error::Host { .. } if is_image_at_fault => match check_readable(source).await {
            Ok(()) => Error::invalid("image refused", reason),
            Err(error) => error,
        },
        other => other,
    }
}

/// Whether the program could not write the target because of a broken disk.
fn is_write_error(stderr: &str) -> bool {
    stderr.lines().any(|line| line.contains("error while writing") && line.contains("Input/output error"))
}

/// Reads the whole file to detect I/O errors. `qemu-img` reports corrupt data and host read errors in the same way.
async fn check_readable(source: &Path) -> Result<(), Error> {
    let path = source.to_owned();
    let read_result = spawn_blocking("read disk", move || io::copy(&mut File::open(path)?, &mut io::sink())).await?;
    read_result.map(drop).map_err(|error| Error::io(source.display().to_string(), "read disk", error))
}

#[cfg(test)]
mod tests {
    use std::process::ExitStatus;

    use super::*;
    use crate::ErrorKind;

    /// Returns a valid version 3 header for a disk of 16 MiB, overwritten with the bytes in `fields` at their offsets.
    fn header(fields: &[(usize, &[u8])]) -> Vec<u8> {
        let mut bytes = vec![0; HEADER_BYTES];
        bytes[..8].copy_from_slice(b"QFI\xfb\0\0\0\x03");
        bytes[28] = 1;
        for (at, value) in fields {
            bytes[*at..at + value.len()].copy_from_slice(value);
        }
        bytes
    }

    #[test]
    fn only_self_contained_disks() {
        let file_length = 200;
        assert_eq!(Header::read(&header(&[]), file_length), Ok(Header { virtual_size: 1 << 24 }));
        // Byte 7 is the lowest byte of the version, and byte 79 that of the incompatible features.
        assert!(Header::read(&header(&[(79, &[0b11001])]), file_length).is_ok());
        assert!(Header::read(&header(&[(7, &[2]), (79, &[4])]), file_length).is_ok(), "version 2 has no features");
        let invalid_fields: [(usize, &[u8]); 10] = [
            (0, b"x"),    // wrong magic number
            (7, &[4]),    // version 4
            (15, &[104]), // a backing file
            (24, &[1]),   // a size above `MAX_SIZE`
            (28, &[0]),   // a size of zero
            (35, &[2]),   // encrypted
            (79, &[2]),   // `CORRUPT`
            (79, &[4]),   // `DATA_FILE`
            (72, &[1]),   // an unknown feature
            (46, &[1]),   // an L1 table beyond the end of the file
        ];
        for (at, value) in invalid_fields {
            assert!(Header::read(&header(&[(at, value)]), file_length).is_err(), "{at}");
        }
        assert!(Header::read(&header(&[])[..60], file_length).is_err());
    }

    #[tokio::test]
    async fn images_are_not_blamed_for_the_host() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let error_kind = async |status: i32, stderr: &str| {
            let program = "prlimit".into();
            let args = Vec::new();
            let status = ExitStatus::from_raw(status);
            let error = ExecError::Failed { program, args, status, stderr: stderr.into() };
            classify_failure(file.path(), "unpack disk", error).await.kind()
        };
        // A raw wait status has the exit code in its second byte, and the signal in its first.
        let failed = 1 << 8;
        assert_eq!(error_kind(failed, "error while reading at byte 0: Input/output error").await, ErrorKind::Invalid);
        assert_eq!(error_kind(failed, "error while writing at byte 0: Input/output error").await, ErrorKind::Host);
        assert_eq!(error_kind(failed, "error while writing at byte 0: Disk quota exceeded").await, ErrorKind::NoSpace);
        assert_eq!(
            error_kind(failed, "error while writing at byte 0: No space left on device").await,
            ErrorKind::NoSpace
        );
        assert_eq!(error_kind(NOT_FOUND_EXIT_CODE << 8, "").await, ErrorKind::Unsupported);
        assert_eq!(error_kind(Signal::KILL.as_raw(), "").await, ErrorKind::Host, "no memory was left");
        for signal in [Signal::XCPU, Signal::XFSZ, Signal::ABORT] {
            assert_eq!(error_kind(signal.as_raw(), "").await, ErrorKind::Invalid);
        }
        std::fs::remove_file(file.path()).unwrap();
        let unreadable = error_kind(failed, "error while reading at byte 0: Input/output error").await;
        assert_eq!(unreadable, ErrorKind::Host, "the host cannot read it either");
    }
}
