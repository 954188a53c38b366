//! Copies a VM's UEFI variables into the variables file of another firmware build. This is needed, for example, after
//! an import from LXD or Incus.
//!
//! Builds of OVMF differ in the name and the size of the variables file, but not in the format of the variables:
//!
//! ```text
//!  firmware volume header | store header: GUID, size, state | variables | 0xff up to the size | spare area
//! ```

use std::io;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use basalt_model::instance::is_uefi_variables_file;

/// Offset of the field that holds the length of the firmware volume header.
const HEADER_LENGTH_OFFSET: usize = 0x30;
const GUID_BYTES: usize = 16;
const STORE_HEADER_BYTES: usize = 28;
/// The value of an unused byte of flash memory.
const ERASED: u8 = 0xff;
const MAX_FILE_BYTES: u64 = 4 << 20;
/// The name of the key exchange key, in UTF-16. Secure boot is off without one.
const KEK_NAME: &[u8] = b"K\0E\0K\0\0\0";

/// Returns `template` with the variables of the newest compatible variables file in `state_directory`, if there is one.
/// `template` is the content of the initial variables file of this host's firmware. With `has_secure_boot`, only files
/// that contain a key exchange key are considered.
pub(crate) fn inherit_from_other_build(
    state_directory: &Path,
    template: &[u8],
    has_secure_boot: bool,
) -> io::Result<Option<Vec<u8>>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(state_directory)? {
        let entry = entry?;
        if !is_uefi_variables_file(entry.file_name().as_bytes()) {
            continue;
        }
        let metadata = entry.metadata()?;
        if metadata.is_file() && metadata.len() <= MAX_FILE_BYTES {
            files.push((metadata.modified()?, entry.path()));
        }
    }
    files.sort();
    for (_, path) in files.into_iter().rev() {
        let other_image = std::fs::read(path)?;
        let has_keys = other_image.windows(KEK_NAME.len()).any(|name| name == KEK_NAME);
        if (has_keys || !has_secure_boot)
            && let Some(merged_image) = with_variables_of(&other_image, template)
        {
            return Ok(Some(merged_image));
        }
    }
    Ok(None)
}

/// Returns the GUID that identifies the format of a file's variable store, and the byte range of its variables.
fn locate_store(file: &[u8]) -> Option<(&[u8], Range<usize>)> {
    let start = usize::from(u16::from_le_bytes(*file.get(HEADER_LENGTH_OFFSET..)?.first_chunk()?));
    let size = u32::from_le_bytes(*file.get(start + GUID_BYTES..)?.first_chunk()?);
    let variables = start + STORE_HEADER_BYTES..start.checked_add(usize::try_from(size).ok()?)?;
    file.get(variables.clone())?;
    Some((&file[start..start + GUID_BYTES], variables))
}

/// Returns `template` with the variables of `other_image`. `None` if the formats differ, or the variables do not fit.
fn with_variables_of(other_image: &[u8], template: &[u8]) -> Option<Vec<u8>> {
    let (other_format, variables) = locate_store(other_image)?;
    let (format, area) = locate_store(template)?;
    let variables = &other_image[variables];
    let used_bytes = variables.iter().rposition(|byte| *byte != ERASED).map_or(0, |index| index + 1);
    if other_format != format || used_bytes > area.len() {
        return None;
    }
    let mut merged_image = template.to_vec();
    let area = &mut merged_image[area];
    area.fill(ERASED);
    area[..used_bytes].copy_from_slice(&variables[..used_bytes]);
    Some(merged_image)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Offset of the variable store, which is the length of the firmware volume header.
    const START: usize = 0x48;

    /// Builds a variables file with a store of `size` bytes, an arbitrary GUID, and a spare area of 64 bytes.
    fn file(size: u32, variables: &[u8]) -> Vec<u8> {
        let mut file = vec![ERASED; START + size as usize + 64];
        file[HEADER_LENGTH_OFFSET..][..2].copy_from_slice(&0x48u16.to_le_bytes());
        file[START..][..GUID_BYTES].fill(7);
        file[START + GUID_BYTES..][..4].copy_from_slice(&size.to_le_bytes());
        file[START + STORE_HEADER_BYTES..][..variables.len()].copy_from_slice(variables);
        file
    }

    #[test]
    fn variables_move_to_a_file_of_another_size() {
        let state = tempfile::tempdir().unwrap();
        let template = file(200, b"the keys of the distribution");
        let adopt = |other: &[u8], secure| {
            std::fs::write(state.path().join("qemu.nvram"), other).unwrap();
            inherit_from_other_build(state.path(), &template, secure).unwrap()
        };
        for size in [100, 400] {
            assert_eq!(adopt(&file(size, b"boot order"), false), Some(file(200, b"boot order")));
        }
        assert_eq!(adopt(&file(100, KEK_NAME), true), Some(file(200, KEK_NAME)));
        assert_eq!(adopt(&file(100, b"boot order"), true), None, "secure boot would be off");
        assert_eq!(adopt(&file(400, &[1; 300]), false), None, "they do not fit");
        for damaged in [&b""[..], &file(100, b"x")[..120], &[0; 300]] {
            assert_eq!(adopt(damaged, false), None);
        }
    }
}
