//! Translates the root id in file capabilities (`security.capability`). Version 2 of the attribute applies to the root
//! user of the initial user namespace. Version 3 contains the host id of the root user that it applies to.

/// The attribute's name.
pub(super) const XATTR_NAME: &str = "security.capability";

const VERSION_MASK: u32 = 0xFF00_0000;
const V2: u32 = 0x0200_0000;
const V3: u32 = 0x0300_0000;
/// Length of a version 2 value: 4 bytes with the version and flags, followed by the capability sets.
const V2_LENGTH: usize = 20;
/// Length of a version 3 value, which appends the root id.
const V3_LENGTH: usize = 24;

/// Returns the attribute's value with its root id translated by `map_id`. Unknown versions are not changed.
pub(super) fn remap(value: &[u8], map_id: impl Fn(u32) -> u32) -> Vec<u8> {
    let read_u32 =
        |offset: usize| value.get(offset..offset + 4).and_then(|b| <[u8; 4]>::try_from(b).ok()).map(u32::from_le_bytes);
    let Some(magic) = read_u32(0) else { return value.to_vec() };
    let root_id = match (magic & VERSION_MASK, value.len()) {
        (V2, V2_LENGTH) => 0,
        (V3, V3_LENGTH) => read_u32(V2_LENGTH).unwrap_or(0),
        _ => return value.to_vec(),
    };
    let root_id = map_id(root_id);
    let flags = magic & !VERSION_MASK;
    let mut new_value = (if root_id == 0 { V2 } else { V3 } | flags).to_le_bytes().to_vec();
    new_value.extend_from_slice(&value[4..V2_LENGTH]);
    if root_id != 0 {
        new_value.extend_from_slice(&root_id.to_le_bytes());
    }
    new_value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_root_id_is_translated_in_both_directions() {
        let v2 = [1, 0, 0, 2, 0, 32, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
        let v3 = remap(&v2, |id| id + 100_000);
        assert_eq!(v3.len(), 24);
        assert_eq!(v3[..4], [1, 0, 0, 3]);
        assert_eq!(v3[20..], 100_000u32.to_le_bytes());
        assert_eq!(remap(&v3, |id| id - 100_000), v2);
        assert_eq!(remap(&[1, 2], |id| id + 1), [1, 2]);
    }
}
