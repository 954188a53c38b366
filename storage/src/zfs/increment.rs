//! Finds the changed parts of one ZFS object, which holds a disk, in the output of `zfs send -i`.
//!
//! The stream consists of records of one size (`dmu_replay_record_t`) in the byte order of the host, some followed by
//! data. An overlooked change would corrupt a backup, so any feature that a plain `zfs send` does not produce is an
//! error.
//!
//! Every record begins with its type. The other fields that are read here have these byte offsets:
//!
//! ```text
//! BEGIN          4 payload length, 8 magic, 16 header type and features, 36 flags, 40 snapshot GUID, 48 base GUID
//! OBJECT         8 object, 28 payload length (before padding to 8 bytes), 40 snapshot GUID
//! FREE_OBJECTS   8 first object, 16 number of objects, 24 snapshot GUID
//! WRITE          8 object, 24 offset, 32 length, 40 snapshot GUID, 50 compression type
//! FREE           8 object, 16 offset, 24 length, 32 snapshot GUID
//! SPILL          8 object, 16 payload length, 24 snapshot GUID
//! END            40 snapshot GUID
//! ```

use std::io;

use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader};

use crate::changed_blocks::ChangedPieces;

const RECORD_BYTES: usize = 312;
const MAGIC: u64 = 0x2_f5ba_cbac;
/// The header type of a stream with a single snapshot (`DMU_SUBSTREAM`).
const SINGLE_STREAM_VERSION: u64 = 1;
/// Feature flags that only concern file attributes, and not content: spill blocks and large dnodes. They share a field
/// with the header type, and are shifted past its two bits.
const KNOWN_FEATURES: u64 = ((1 << 2) | (1 << 23)) << 2;
/// Header flags that mark a stream as complete: it has records for all freed ranges, and marks spill blocks.
const KNOWN_FLAGS: u32 = (1 << 2) | (1 << 3);

/// Record types (`drr_type`).
const BEGIN: u32 = 0;
const OBJECT: u32 = 1;
const FREE_OBJECTS: u32 = 2;
const WRITE: u32 = 3;
const FREE: u32 = 4;
const END: u32 = 5;
const SPILL: u32 = 7;

struct Record([u8; RECORD_BYTES]);

impl Record {
    fn u32_at(&self, offset: usize) -> u32 {
        u32::from_ne_bytes(std::array::from_fn(|i| self.0[offset + i]))
    }

    fn u64_at(&self, offset: usize) -> u64 {
        u64::from_ne_bytes(std::array::from_fn(|i| self.0[offset + i]))
    }
}

/// The expected stream: the ZFS GUIDs of its base (`base_guid`) and target (`snapshot_guid`) snapshots, and the number
/// of the ZFS object whose changes are collected.
#[derive(Debug, Clone, Copy)]
pub(super) struct Increment {
    pub(super) base_guid: u64,
    pub(super) snapshot_guid: u64,
    pub(super) object_number: u64,
}

impl Increment {
    /// Reads a stream to its end, and returns the pieces (blocks of a fixed size) of the object that it changes.
    pub(super) async fn read(self, input: impl AsyncRead + Unpin) -> io::Result<ChangedPieces> {
        let mut input = BufReader::with_capacity(256 << 10, input);
        let mut record = Record([0; RECORD_BYTES]);
        let mut changed_pieces = ChangedPieces::default();
        input.read_exact(&mut record.0).await?;
        self.check_begin_record(&record)?;
        while record.u32_at(0) != END {
            input.read_exact(&mut record.0).await?;
            let payload_bytes = self.collect_changes(&record, &mut changed_pieces)?;
            // If the payload is truncated, reading the next record fails.
            tokio::io::copy_buf(&mut (&mut input).take(payload_bytes), &mut tokio::io::sink()).await?;
        }
        if input.fill_buf().await?.is_empty() {
            Ok(changed_pieces)
        } else {
            Err(invalid_stream_error("continues after its end"))
        }
    }

    fn check_begin_record(self, record: &Record) -> io::Result<()> {
        let version = record.u64_at(16);
        let flags = record.u32_at(36);
        if (record.u32_at(0), record.u32_at(4), record.u64_at(8)) != (BEGIN, 0, MAGIC) {
            Err(invalid_stream_error("has an unknown header"))
        } else if version & !KNOWN_FEATURES != SINGLE_STREAM_VERSION || flags & !KNOWN_FLAGS != 0 {
            Err(invalid_stream_error(&format!("has unknown features ({version:#x}) or flags ({flags:#x})")))
        } else if (record.u64_at(40), record.u64_at(48)) == (self.snapshot_guid, self.base_guid) {
            Ok(())
        } else {
            Err(invalid_stream_error("is of other snapshots"))
        }
    }

    /// Adds the ranges that a record changes to `changed_pieces`, and returns the length of the payload after the
    /// record.
    fn collect_changes(self, record: &Record, changed_pieces: &mut ChangedPieces) -> io::Result<u64> {
        let kind = record.u32_at(0);
        let object = record.u64_at(8);
        // Each record repeats the GUID of the snapshot, which verifies that the preceding lengths were parsed
        // correctly.
        let (guid_offset, payload_bytes) = match kind {
            OBJECT => (40, u64::from(record.u32_at(28)).next_multiple_of(8)),
            FREE_OBJECTS if (object..object.saturating_add(record.u64_at(16))).contains(&self.object_number) => {
                return Err(invalid_stream_error("removes the disk"));
            }
            FREE_OBJECTS => (24, 0),
            // Byte 50 is the compression type.
            WRITE if record.0[50] == 0 => (40, record.u64_at(32)),
            FREE => (32, 0),
            END => (40, 0),
            SPILL => (24, record.u64_at(16)),
            _ => return Err(invalid_stream_error(&format!("has an unknown record of type {kind}"))),
        };
        if record.u64_at(guid_offset) != self.snapshot_guid {
            return Err(invalid_stream_error("has a record of another snapshot"));
        }
        match kind {
            WRITE if object == self.object_number => changed_pieces.written.add(record.u64_at(24), payload_bytes),
            FREE if object == self.object_number => changed_pieces.freed.add(record.u64_at(16), record.u64_at(24)),
            _ => {}
        }
        Ok(payload_bytes)
    }
}

fn invalid_stream_error(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the stream {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const INCREMENT: Increment = Increment { base_guid: 77, snapshot_guid: 88, object_number: 1 };
    const MIB: u64 = 1 << 20;

    fn record(kind: u32, fields: &[u64], data: usize) -> Vec<u8> {
        let mut record = [kind, 0].map(u32::to_ne_bytes).concat();
        record.extend(fields.iter().flat_map(|field| field.to_ne_bytes()));
        record.resize(RECORD_BYTES + data, 0);
        record
    }

    /// Two fields of 32 bits.
    fn pair(first: u32, second: u32) -> u64 {
        u64::from_ne_bytes([first, second].map(u32::to_ne_bytes).concat().try_into().unwrap())
    }

    /// A stream of a zvol, in the layout of OpenZFS's `zfs_ioctl.h`.
    fn records() -> Vec<Vec<u8>> {
        vec![
            record(BEGIN, &[MAGIC, 0x11, 0, pair(3, 0xc), 88, 77], 0),
            record(FREE_OBJECTS, &[0, 1, 88], 0),
            record(OBJECT, &[1, pair(23, 0), pair(16384, 3), 0, 88], 8),
            record(FREE, &[1, 8 * MIB, u64::MAX, 88], 0),
            record(FREE, &[2, 512, u64::MAX, 88], 0),
            record(WRITE, &[1, pair(23, 0), MIB, 512, 88], 512),
            record(WRITE, &[2, pair(24, 0), 0, 512, 88], 512),
            record(SPILL, &[2, 512, 88], 512),
            record(END, &[0, 0, 0, 0, 88], 0),
        ]
    }

    #[tokio::test]
    async fn writes_and_holes_of_the_disk_are_found() {
        let mut expected = ChangedPieces::default();
        expected.written.add(MIB, 512);
        expected.freed.add(8 * MIB, u64::MAX);
        assert_eq!(INCREMENT.read(records().concat().as_slice()).await.unwrap(), expected);
    }

    #[tokio::test]
    async fn anything_unknown_is_refused() {
        for (what, record_index, byte_offset, value) in [
            ("magic", 0, 8, 1),
            ("header with data", 0, 4, 8),
            ("deduplication", 0, 16, 0x15),
            ("clone", 0, 36, 0xd),
            ("other snapshot", 0, 40, 1),
            ("other base", 0, 48, 1),
            ("removed disk", 1, 16, 2),
            ("wrong length", 2, 28, 9),
            ("reference", 3, 0, 6),
            ("embedded data", 3, 0, 8),
            ("redaction", 3, 0, 10),
            ("compression", 5, 50, 15),
        ] {
            let mut records = records();
            records[record_index][byte_offset] = value;
            assert!(INCREMENT.read(records.concat().as_slice()).await.is_err(), "{what}");
        }
        let whole = records().concat();
        for length in (0..whole.len()).step_by(8) {
            assert!(INCREMENT.read(&whole[..length]).await.is_err(), "cut at {length}");
        }
        assert!(INCREMENT.read(whole.repeat(2).as_slice()).await.is_err());
    }
}
