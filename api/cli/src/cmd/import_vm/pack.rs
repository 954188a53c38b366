//! Builds the tar framing of a backup file with one sparse disk, so that the file can be streamed to any member.
//!
//! ```text
//!  backup/index.yaml | sparse map (the disk's extents that hold data) | data of these extents | end of archive
//! ```

use anyhow::Result;
use basalt_types::backup_file::Index;
use tar::Header;

use super::runs::Extents;

const TAR_BLOCK_BYTES: usize = 512;
/// Largest size that fits in a ustar header. Larger sizes are only in the preceding PAX records.
const MAX_USTAR_SIZE: u64 = 0o77_777_777_777;

/// Returns the bytes of the archive that precede the disk data.
pub(super) fn archive_prefix(index: &Index, extents: &Extents) -> Result<Vec<u8>> {
    let disk_path = match index.kind.as_str() {
        "custom" => "backup/volume.img",
        _ => "backup/virtual-machine.img",
    };
    // A final empty extent marks the size of the file.
    let end_marker = extents.disk_size..extents.disk_size;
    let ranges = extents.ranges.iter().chain([&end_marker]);
    let map_entries: String = ranges.map(|range| format!("{}\n{}\n", range.start, range.end - range.start)).collect();
    let sparse_map = pad_to_block(format!("{}\n{map_entries}", extents.ranges.len() + 1).into_bytes());
    let stored_size = sparse_map.len() as u64 + extents.data_bytes();
    let records = [
        pax_record("GNU.sparse.major", "1"),
        pax_record("GNU.sparse.minor", "0"),
        pax_record("GNU.sparse.name", disk_path),
        pax_record("GNU.sparse.realsize", &extents.disk_size.to_string()),
        pax_record("size", &stored_size.to_string()),
    ];
    let index = serde_json::to_vec_pretty(index)?;
    let records = records.concat().into_bytes();
    Ok([
        tar_header("backup/index.yaml", b'0', index.len() as u64),
        pad_to_block(index),
        tar_header("PaxHeaders.0/disk", b'x', records.len() as u64),
        pad_to_block(records),
        tar_header("GNUSparseFile.0/disk", b'0', stored_size),
        sparse_map,
    ]
    .concat())
}

/// Returns the padding and the end-of-archive blocks that follow the disk data.
pub(super) fn archive_suffix(extents: &Extents) -> Vec<u8> {
    let last_block_bytes = usize::try_from(extents.data_bytes() % TAR_BLOCK_BYTES as u64).unwrap_or(0);
    vec![0; last_block_bytes.next_multiple_of(TAR_BLOCK_BYTES) - last_block_bytes + 2 * TAR_BLOCK_BYTES]
}

/// Returns a ustar header. `type_flag` is `0` for a regular file, and `x` for the PAX records of the next entry.
fn tar_header(path: &str, type_flag: u8, size: u64) -> Vec<u8> {
    let mut header = Header::new_ustar();
    let raw_fields = header.as_old_mut();
    raw_fields.name[..path.len()].copy_from_slice(path.as_bytes());
    raw_fields.linkflag = [type_flag];
    header.set_size(size.min(MAX_USTAR_SIZE));
    header.set_mode(0o600);
    header.set_uid(0);
    header.set_gid(0);
    header.set_cksum();
    header.as_bytes().to_vec()
}

/// Formats a PAX record, `LENGTH KEY=VALUE`. The length includes its own digits.
fn pax_record(key: &str, value: &str) -> String {
    // The three additional bytes are the space, the equals sign and the newline.
    let length_without_digits = key.len() + value.len() + 3;
    let length = (length_without_digits..).find(|length| *length == length_without_digits + length.to_string().len());
    format!("{} {key}={value}\n", length.expect("one fits"))
}

fn pad_to_block(mut bytes: Vec<u8>) -> Vec<u8> {
    bytes.resize(bytes.len().next_multiple_of(TAR_BLOCK_BYTES), 0);
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[allow(clippy::disallowed_methods, reason = "a test runs tar as a user would")]
    fn gnu_tar_unpacks_the_same_disk() {
        const CHUNK: u64 = 64 << 10;
        for (size, data_chunks) in [(5 * CHUNK + 700, vec![1, 4, 5]), (3 * CHUNK, vec![0, 1, 2]), (2 * CHUNK, vec![])] {
            let mut extents = Extents::new(size);
            data_chunks.iter().for_each(|number| extents.add(number * CHUNK..size.min((number + 1) * CHUNK)));
            let index = Index { name: "v1".into(), kind: "virtual-machine".into(), ..Index::default() };
            let stored = vec![7; usize::try_from(extents.data_bytes()).unwrap()];
            let file = [archive_prefix(&index, &extents).unwrap(), stored, archive_suffix(&extents)].concat();
            let directory = tempfile::tempdir().unwrap();
            std::fs::write(directory.path().join("a.tar"), file).unwrap();
            let tar = std::process::Command::new("tar").args(["-xf", "a.tar"]).current_dir(&directory).status();
            assert!(tar.unwrap().success());
            let disk = std::fs::read(directory.path().join("backup/virtual-machine.img")).unwrap();
            let expected = (0..size).map(|offset| if data_chunks.contains(&(offset / CHUNK)) { 7u8 } else { 0 });
            assert!(expected.eq(disk), "{data_chunks:?}");
            let text = std::fs::read(directory.path().join("backup/index.yaml")).unwrap();
            assert_eq!(serde_json::from_slice::<Index>(&text).unwrap(), index);
        }
    }
}
