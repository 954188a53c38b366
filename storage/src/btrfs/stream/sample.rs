//! Builds `btrfs send` streams for tests.

use uuid::Uuid;

use super::{Attribute, Kind, MAGIC, encode};

pub(in crate::btrfs) const STATE_UUID: Uuid = Uuid::from_bytes([1; 16]);
pub(in crate::btrfs) const PARENT_UUID: Uuid = Uuid::from_bytes([2; 16]);

/// A command with its attributes.
pub(in crate::btrfs) type SampleCommand<'a> = (Kind, &'a [(Attribute, &'a [u8])]);

/// Returns a stream of the subvolume with `STATE_UUID`. An incremental stream holds the changes since the subvolume
/// with `PARENT_UUID`.
pub(in crate::btrfs) fn stream(is_incremental: bool, steps: &[SampleCommand<'_>]) -> Vec<u8> {
    let header_attributes: [(Attribute, &[u8]); 3] = [
        (Attribute::Path, b"x"),
        (Attribute::Uuid, STATE_UUID.as_bytes()),
        (Attribute::CloneUuid, PARENT_UUID.as_bytes()),
    ];
    let first_step: SampleCommand<'_> =
        if is_incremental { (Kind::Snapshot, &header_attributes) } else { (Kind::Subvolume, &header_attributes[..2]) };
    let end_step: SampleCommand<'_> = (Kind::End, &[]);
    let version = 1_u32.to_le_bytes();
    let mut bytes = [&MAGIC[..], &version[..]].concat();
    for (kind, attributes) in std::iter::once(&first_step).chain(steps).chain([&end_step]) {
        bytes.extend(encode(*kind, attributes));
    }
    bytes
}
