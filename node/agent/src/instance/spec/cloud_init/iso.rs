//! Builds CD images (ISO 9660, also published as ECMA-119) that have a few files in their root directory.
//!
//! ```text
//!   sector 16  volume descriptor: label, size, directory      18, 19  path tables, for both byte orders
//!          17  descriptor set terminator                       20  the directory          from 21 on  the files
//! ```

const SECTOR_BYTES: usize = 2048;
const VOLUME_DESCRIPTOR_SECTOR: usize = 16;
const PATH_TABLE_SECTOR: usize = 18;
const DIRECTORY_SECTOR: usize = 20;
const FIRST_FILE_SECTOR: usize = 21;

/// Identifiers of `.` and `..`, which both refer to the root directory here.
const DOT_ENTRIES: [&[u8]; 2] = [&[0], &[1]];
/// The "not specified" date of a volume descriptor.
const NO_DATE: [u8; 17] = *b"0000000000000000\0";

/// Returns an image with these files, each a name and a text. They must be sorted by name, and their directory records
/// must fit into one sector.
pub(super) fn build_image(label: &str, files: &[(&str, String)]) -> Vec<u8> {
    let mut directory = Vec::new();
    let mut content = Vec::new();
    for name in DOT_ENTRIES {
        directory.extend(directory_record(name, DIRECTORY_SECTOR, SECTOR_BYTES, true));
    }
    for (name, text) in files {
        let start_sector = FIRST_FILE_SECTOR + content.len() / SECTOR_BYTES;
        // An identifier has the form `NAME.EXTENSION;VERSION`. These files have no extension, and version 1.
        directory.extend(directory_record(
            format!("{}.;1", name.to_uppercase()).as_bytes(),
            start_sector,
            text.len(),
            false,
        ));
        content.extend(text.as_bytes());
        content.resize(content.len().next_multiple_of(SECTOR_BYTES), 0);
    }
    let mut image = vec![0; FIRST_FILE_SECTOR * SECTOR_BYTES];
    let mut write_sector =
        |sector: usize, bytes: &[u8]| image[sector * SECTOR_BYTES..][..bytes.len()].copy_from_slice(bytes);
    write_sector(
        VOLUME_DESCRIPTOR_SECTOR,
        &primary_volume_descriptor(label, FIRST_FILE_SECTOR + content.len() / SECTOR_BYTES),
    );
    // The terminator: descriptor type 255, the standard's identifier, and version 1.
    write_sector(VOLUME_DESCRIPTOR_SECTOR + 1, b"\xffCD001\x01");
    let start_sector = to_u32(DIRECTORY_SECTOR);
    // A path table has one record, for the root directory: the length of its name, its sector, and its parent's number.
    write_sector(PATH_TABLE_SECTOR, &[&[1, 0][..], &start_sector.to_le_bytes(), &[1, 0, 0, 0]].concat());
    write_sector(PATH_TABLE_SECTOR + 1, &[&[1, 0][..], &start_sector.to_be_bytes(), &[0, 1, 0, 0]].concat());
    write_sector(DIRECTORY_SECTOR, &directory);
    image.extend(content);
    image
}

/// Returns the primary volume descriptor (ECMA-119, 8.4) of an image that is `sectors` long.
fn primary_volume_descriptor(label: &str, sectors: usize) -> Vec<u8> {
    let padded = |text: &str, length: usize| format!("{text:length$}").into_bytes();
    let parts = [
        // Descriptor type 1, the standard's identifier, version 1, and an unused byte.
        b"\x01CD001\x01\0".to_vec(),
        // The system identifier and the volume identifier.
        padded("", 32),
        padded(label, 32),
        // The size of the volume, between two unused fields.
        vec![0; 8],
        both_endian_u32(sectors).to_vec(),
        vec![0; 32],
        // The number of volumes in the volume set, the number of this volume, and the size of a sector.
        [both_endian_u16(1), both_endian_u16(1), both_endian_u16(SECTOR_BYTES as u16)].concat(),
        // The size of a path table in bytes.
        both_endian_u32(10).to_vec(),
        // The sectors of the two path tables, each followed by that of an optional copy, which is absent.
        to_u32(PATH_TABLE_SECTOR).to_le_bytes().to_vec(),
        vec![0; 4],
        to_u32(PATH_TABLE_SECTOR + 1).to_be_bytes().to_vec(),
        vec![0; 4],
        // The record of the root directory.
        directory_record(DOT_ENTRIES[0], DIRECTORY_SECTOR, SECTOR_BYTES, true),
        // Empty identifiers: volume set, publisher, preparer, application, and the copyright, abstract and
        // bibliographic files.
        padded("", 4 * 128 + 3 * 37),
        // The creation, modification, expiration and effective dates.
        NO_DATE.repeat(4),
        // The version of the file structure.
        vec![1],
    ];
    parts.concat()
}

/// Returns the directory record (ECMA-119, 9.1) of a file or directory that starts at `sector` and has `length` bytes.
fn directory_record(name: &[u8], sector: usize, length: usize, is_directory: bool) -> Vec<u8> {
    // The fields before the name take 33 bytes, and a record must have an even size.
    let padding = usize::from(name.len().is_multiple_of(2));
    let size = 33 + name.len() + padding;
    let parts = [
        // The sizes of this record and of its extended attributes.
        &[size as u8, 0][..],
        &both_endian_u32(sector),
        &both_endian_u32(length),
        // No date.
        &[0; 7],
        // The flags, of which 2 marks a directory, and two fields for interleaving, which is not used.
        &[if is_directory { 2 } else { 0 }, 0, 0],
        // The number of the volume in its volume set.
        &both_endian_u16(1),
        &[name.len() as u8],
        name,
        &[0][..padding],
    ];
    parts.concat()
}

/// Returns a number in both byte orders.
fn both_endian_u32(number: usize) -> [u8; 8] {
    let mut bytes = [0; 8];
    bytes[..4].copy_from_slice(&to_u32(number).to_le_bytes());
    bytes[4..].copy_from_slice(&to_u32(number).to_be_bytes());
    bytes
}

fn both_endian_u16(number: u16) -> [u8; 4] {
    let [a, b] = number.to_le_bytes();
    let [c, d] = number.to_be_bytes();
    [a, b, c, d]
}

fn to_u32(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_lie_where_the_directory_says() {
        let files = [("meta-data", "a".repeat(SECTOR_BYTES + 1)), ("user-data", "text".to_owned())];
        let image = build_image("cidata", &files);
        assert_eq!(image.len(), (FIRST_FILE_SECTOR + 3) * SECTOR_BYTES);
        // Offsets in the volume descriptor: 40 is the label, 80 the size, and 158 the sector of the root directory. In
        // a directory record, 2 is the sector, 10 the length, 32 the length of the name, and 33 the name.
        let volume = &image[VOLUME_DESCRIPTOR_SECTOR * SECTOR_BYTES..][..SECTOR_BYTES];
        assert_eq!((&volume[1..6], &volume[40..47]), (&b"CD001"[..], &b"cidata "[..]));
        let number = |at: &[u8]| u32::from_le_bytes(at[..4].try_into().unwrap()) as usize;
        assert_eq!(number(&volume[80..]) * SECTOR_BYTES, image.len());
        let mut entries = &image[number(&volume[158..]) * SECTOR_BYTES..][..SECTOR_BYTES];
        let mut found = Vec::new();
        while entries[0] > 0 {
            let (entry, rest) = entries.split_at(entries[0].into());
            let content = &image[number(&entry[2..]) * SECTOR_BYTES..][..number(&entry[10..])];
            found.push((entry[33..][..entry[32].into()].to_vec(), content.to_vec()));
            entries = rest;
        }
        let expected =
            files.map(|(name, text)| (format!("{}.;1", name.to_uppercase()).into_bytes(), text.into_bytes()));
        assert_eq!(found[2..], expected);
    }
}
