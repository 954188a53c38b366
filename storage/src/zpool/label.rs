//! Reads the name of the zpool on a file or device from its first vdev label. The `zpool` command reports that name
//! only for pools that are not imported.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use basalt_runtime::block_in_place;

/// Offset of the label's name-value list (nvlist).
const NVLIST_OFFSET: u64 = 16 << 10;
/// Bytes that are read from the list. The pool's name is its second entry.
const READ_BYTES: usize = 1 << 10;
/// The first byte of an nvlist in XDR encoding.
const XDR: u8 = 1;
/// Four bytes each for the encoding, the version and the flags.
const NVLIST_HEADER_BYTES: usize = 12;
/// Type code of a string value in an nvlist.
const STRING_TYPE: usize = 9;

/// The name of the zpool on a file or device. `None` if `vdev` does not exist or has no label.
pub(crate) fn read_zpool_name(vdev: &Path) -> io::Result<Option<String>> {
    Ok(find_label(vdev)?.map(|(_, name)| name))
}

/// Returns the file, device or partition that has the zpool's label, or `vdev` itself if there is no label yet.
pub(crate) fn labelled_device(vdev: &Path) -> io::Result<PathBuf> {
    Ok(find_label(vdev)?.map_or_else(|| vdev.to_owned(), |(device_path, _)| device_path))
}

/// Returns the file, device or partition that has the label, and the zpool's name. On a whole disk, OpenZFS writes the
/// label to the first partition.
fn find_label(vdev: &Path) -> io::Result<Option<(PathBuf, String)>> {
    for path in std::iter::once(vdev.to_owned()).chain(first_partition(vdev)) {
        if let Some(name) = read_label(&path)? {
            return Ok(Some((path, name)));
        }
    }
    Ok(None)
}

/// The path of the first partition of a disk, as udev and ZFS name it.
fn first_partition(disk: &Path) -> Option<PathBuf> {
    if !disk.starts_with("/dev") {
        return None;
    }
    let name = disk.to_str()?;
    let separator = match name.ends_with(|c: char| c.is_ascii_digit()) {
        _ if disk.starts_with("/dev/disk") || disk.starts_with("/dev/zvol") => "-part",
        true => "p",
        false => "",
    };
    Some(format!("{name}{separator}1").into())
}

fn read_label(vdev: &Path) -> io::Result<Option<String>> {
    block_in_place(|| {
        let file = match File::open(vdev) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            other => other?,
        };
        let mut list = [0; READ_BYTES];
        match file.read_exact_at(&mut list, NVLIST_OFFSET) {
            Err(error) if matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::IsADirectory) => {
                Ok(None)
            }
            other => other.map(|()| parse_name(&list)),
        }
    })
}

fn parse_name(list: &[u8]) -> Option<String> {
    if list.first() != Some(&XDR) {
        return None;
    }
    let mut pairs = list.get(NVLIST_HEADER_BYTES..)?;
    loop {
        // Each pair begins with its encoded length and its decoded length, four bytes each.
        let length = xdr_number(pairs)?;
        let pair = pairs.get(8..length)?;
        let (key, value) = xdr_string(pair)?;
        if key == "name" {
            // A value begins with its type and its number of elements, four bytes each.
            return (xdr_number(value)? == STRING_TYPE).then(|| Some(xdr_string(value.get(8..)?)?.0.to_owned()))?;
        }
        pairs = pairs.get(length..)?;
    }
}

fn xdr_number(bytes: &[u8]) -> Option<usize> {
    usize::try_from(u32::from_be_bytes(*bytes.first_chunk()?)).ok()
}

/// Parses an XDR string, and returns it with the remaining bytes.
fn xdr_string(bytes: &[u8]) -> Option<(&str, &[u8])> {
    let length = xdr_number(bytes)?;
    let text = std::str::from_utf8(bytes.get(4..)?.get(..length)?).ok()?;
    Some((text, bytes.get(4 + length.next_multiple_of(4)..)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The beginning of a label that zfs-fuse wrote.
    const LABEL: &[u8] = b"\x01\x01\0\0\0\0\0\0\0\0\0\x01\
        \0\0\0\x24\0\0\0\x20\0\0\0\x07version\0\0\0\0\x08\0\0\0\x01\0\0\0\0\0\0\0\x17\
        \0\0\0\x2c\0\0\0\x30\0\0\0\x04name\0\0\0\x09\0\0\0\x01\0\0\0\x0ebasalt-n1-tank\0\0";

    #[test]
    fn disks_have_partitions() {
        for (disk, expect) in [
            ("/dev/sdb", Some("/dev/sdb1")),
            ("/dev/nvme0n1", Some("/dev/nvme0n1p1")),
            ("/dev/disk/by-id/wwn-0x5000", Some("/dev/disk/by-id/wwn-0x5000-part1")),
            ("/srv/disk.img", None),
        ] {
            assert_eq!(first_partition(Path::new(disk)).as_deref(), expect.map(Path::new));
        }
    }

    #[test]
    fn names() {
        assert_eq!(parse_name(LABEL).as_deref(), Some("basalt-n1-tank"));
        for end in 0..LABEL.len() - 2 {
            assert_eq!(parse_name(&LABEL[..end]), None, "{end}");
        }
        assert_eq!(parse_name(&[0; READ_BYTES]), None);
        assert_eq!(parse_name(&[1; READ_BYTES]), None);
        assert_eq!(parse_name(&[255; READ_BYTES]), None);
    }
}
