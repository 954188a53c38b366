//! CD images (ISO 9660) with some files in one directory.
//!
//! ```text
//!   sector 16  volume: label, size, place of the directory    18, 19  list of directories, for both byte orders
//!          17  end of such descriptions                        20  the directory          from 21 on  the files
//! ```

const SECTOR: usize = 2048;
const VOLUME: usize = 16;
const PATHS: usize = 18;
const DIRECTORY: usize = 20;
const FILES: usize = 21;

/// Identifiers of `.` and `..`, which both refer to the root directory here.
const DOT_ENTRIES: [&[u8]; 2] = [&[0], &[1]];
/// The "not specified" date of a volume descriptor.
const NO_DATE: [u8; 17] = *b"0000000000000000\0";

/// Returns an image with these files, which must be sorted by name and fit into one sector's list.
pub(super) fn image(label: &str, files: &[(&str, String)]) -> Vec<u8> {
    let mut directory = Vec::new();
    let mut content = Vec::new();
    for name in DOT_ENTRIES {
        directory.extend(entry(name, DIRECTORY, SECTOR, true));
    }
    for (name, text) in files {
        let place = FILES + content.len() / SECTOR;
        directory.extend(entry(format!("{}.;1", name.to_uppercase()).as_bytes(), place, text.len(), false));
        content.extend(text.as_bytes());
        content.resize(content.len().next_multiple_of(SECTOR), 0);
    }
    let mut image = vec![0; FILES * SECTOR];
    let mut put = |sector: usize, bytes: &[u8]| image[sector * SECTOR..][..bytes.len()].copy_from_slice(bytes);
    put(VOLUME, &volume(label, FILES + content.len() / SECTOR));
    put(VOLUME + 1, b"\xffCD001\x01");
    let place = to_u32(DIRECTORY);
    put(PATHS, &[&[1, 0][..], &place.to_le_bytes(), &[1, 0, 0, 0]].concat());
    put(PATHS + 1, &[&[1, 0][..], &place.to_be_bytes(), &[0, 1, 0, 0]].concat());
    put(DIRECTORY, &directory);
    image.extend(content);
    image
}

/// Returns the primary volume descriptor.
fn volume(label: &str, sectors: usize) -> Vec<u8> {
    let text = |text: &str, length: usize| format!("{text:length$}").into_bytes();
    let parts = [
        b"\x01CD001\x01\0".to_vec(),
        text("", 32),
        text(label, 32),
        vec![0; 8],
        both_endian_u32(sectors).to_vec(),
        vec![0; 32],
        // One volume, the first of its set, and the size of a sector.
        [both_endian_u16(1), both_endian_u16(1), both_endian_u16(SECTOR as u16)].concat(),
        both_endian_u32(10).to_vec(),
        to_u32(PATHS).to_le_bytes().to_vec(),
        vec![0; 4],
        to_u32(PATHS + 1).to_be_bytes().to_vec(),
        vec![0; 4],
        entry(DOT_ENTRIES[0], DIRECTORY, SECTOR, true),
        // Empty identifiers: volume set, publisher, preparer, application, and three files.
        text("", 4 * 128 + 3 * 37),
        NO_DATE.repeat(4),
        vec![1],
    ];
    parts.concat()
}

/// Returns a directory record.
fn entry(name: &[u8], sector: usize, length: usize, is_directory: bool) -> Vec<u8> {
    let padding = usize::from(name.len().is_multiple_of(2));
    let size = 33 + name.len() + padding;
    let parts = [
        &[size as u8, 0][..],
        &both_endian_u32(sector),
        &both_endian_u32(length),
        // No date.
        &[0; 7],
        &[if is_directory { 2 } else { 0 }, 0, 0],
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
        let files = [("meta-data", "a".repeat(SECTOR + 1)), ("user-data", "text".to_owned())];
        let image = image("cidata", &files);
        assert_eq!(image.len(), (FILES + 3) * SECTOR);
        let volume = &image[VOLUME * SECTOR..][..SECTOR];
        assert_eq!((&volume[1..6], &volume[40..47]), (&b"CD001"[..], &b"cidata "[..]));
        let number = |at: &[u8]| u32::from_le_bytes(at[..4].try_into().unwrap()) as usize;
        assert_eq!(number(&volume[80..]) * SECTOR, image.len());
        let mut entries = &image[number(&volume[158..]) * SECTOR..][..SECTOR];
        let mut found = Vec::new();
        while entries[0] > 0 {
            let (entry, rest) = entries.split_at(entries[0].into());
            let content = &image[number(&entry[2..]) * SECTOR..][..number(&entry[10..])];
            found.push((entry[33..][..entry[32].into()].to_vec(), content.to_vec()));
            entries = rest;
        }
        let expected =
            files.map(|(name, text)| (format!("{}.;1", name.to_uppercase()).into_bytes(), text.into_bytes()));
        assert_eq!(found[2..], expected);
    }
}
