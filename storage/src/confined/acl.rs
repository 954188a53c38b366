//! POSIX ACLs as extended attributes. The value is a version, followed by entries of 8 bytes: the tag (2 bytes), the
//! permissions (2 bytes) and the user or group id (4 bytes), all little-endian.

/// The attributes that hold an ACL.
pub const XATTR_NAMES: [&str; 2] = ["system.posix_acl_access", "system.posix_acl_default"];

const VERSION: [u8; 4] = [2, 0, 0, 0];
// The tags of entries. `OWNER` is the owner of the file; `USER` and `GROUP` are named entries, which have an id.
const OWNER: u16 = 0x01;
const USER: u16 = 0x02;
const OWNING_GROUP: u16 = 0x04;
const GROUP: u16 = 0x08;
const MASK: u16 = 0x10;
const OTHER: u16 = 0x20;

/// The ACL with translated ids; `None` if nothing changes, or if the format is unknown.
pub fn remap(value: &[u8], map_id: impl Fn(u32) -> u32) -> Option<Vec<u8>> {
    let (entries, remainder) = value.strip_prefix(&VERSION)?.as_chunks::<8>();
    if !remainder.is_empty() {
        return None;
    }
    let mut remapped_acl = VERSION.to_vec();
    for entry in entries {
        let tag = u16::from_le_bytes([entry[0], entry[1]]);
        let old_id = u32::from_le_bytes([entry[4], entry[5], entry[6], entry[7]]);
        let new_id = if tag == USER || tag == GROUP { map_id(old_id) } else { old_id };
        remapped_acl.extend_from_slice(&entry[..4]);
        remapped_acl.extend_from_slice(&new_id.to_le_bytes());
    }
    (remapped_acl != value).then_some(remapped_acl)
}

/// Returns the mask of the mode bits that are safe to keep if this attribute cannot be stored, so that nobody gains
/// access. With an access ACL, the group bits of the mode are the ACL's mask, and a named entry may deny what the group
/// or others are allowed.
pub fn safe_mode_mask(name: &[u8], value: &[u8]) -> u32 {
    if name != XATTR_NAMES[0].as_bytes() {
        return 0o7777;
    }
    let entries = value.strip_prefix(&VERSION).unwrap_or_default().as_chunks::<8>().0.iter();
    let rights_of =
        |tag: u16| entries.clone().filter(move |entry| entry[..2] == tag.to_le_bytes()).map(|entry| entry[2]);
    let mask = rights_of(MASK).next().unwrap_or(7);
    let common_rights_of = |tag| rights_of(tag).fold(7, |common_rights, rights| common_rights & rights & mask);
    let group_rights = rights_of(OWNING_GROUP).next().unwrap_or(0) & mask & common_rights_of(USER);
    0o7700 | (u32::from(group_rights) << 3) | u32::from(common_rights_of(USER) & common_rights_of(GROUP))
}

/// Returns the key and value of the pax record from which `tar --acls` restores the ACL in an attribute. Returns `None`
/// for any other attribute.
pub fn pax_record(name: &[u8], value: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let acl_type = name.strip_prefix(b"system.posix_acl_")?;
    let format_entry = |entry: &[u8; 8]| {
        let id = u32::from_le_bytes([entry[4], entry[5], entry[6], entry[7]]);
        let qualifier = match u16::from_le_bytes([entry[0], entry[1]]) {
            OWNER => "user:".to_owned(),
            USER => format!("user:{id}"),
            OWNING_GROUP => "group:".to_owned(),
            GROUP => format!("group:{id}"),
            MASK => "mask:".to_owned(),
            OTHER => "other:".to_owned(),
            _ => return None,
        };
        let permission_letter = |bit: u8, letter| if entry[2] & bit == 0 { '-' } else { letter };
        Some(format!(
            "{qualifier}:{}{}{}\n",
            permission_letter(4, 'r'),
            permission_letter(2, 'w'),
            permission_letter(1, 'x')
        ))
    };
    let text: Option<String> = value.strip_prefix(&VERSION)?.as_chunks::<8>().0.iter().map(format_entry).collect();
    Some(([b"SCHILY.acl.", acl_type].concat(), text?.into_bytes()))
}

/// Returns the name and value of the attribute for the ACL in a pax record. Returns `None` for any other record, and
/// for an ACL that cannot be parsed.
pub fn from_pax_record(key: &[u8], value: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let name = [b"system.posix_acl_", key.strip_prefix(b"SCHILY.acl.")?].concat();
    // LXD and Incus store the binary attribute in the record, and tar programs store the text form.
    let acl = if value.starts_with(&VERSION) { value.to_vec() } else { parse(std::str::from_utf8(value).ok()?)? };
    XATTR_NAMES.iter().any(|xattr_name| xattr_name.as_bytes() == name).then_some((name, acl))
}

/// Parses entries of the form `tag:qualifier:rights[:id]`. A user or group name without a numeric id means nothing
/// outside the system that wrote it, so such an entry is left out.
fn parse(text: &str) -> Option<Vec<u8>> {
    let mut entries = Vec::new();
    let lines = text.lines().filter_map(|line| line.split('#').next());
    for entry in lines.flat_map(|line| line.split(',')).map(str::trim).filter(|entry| !entry.is_empty()) {
        let fields: Vec<&str> = entry.split(':').collect();
        let [tag, qualifier, rights, ref id @ ..] = fields[..] else { return None };
        let tag = match (tag, qualifier.is_empty()) {
            ("user" | "u", true) => OWNER,
            ("user" | "u", false) => USER,
            ("group" | "g", true) => OWNING_GROUP,
            ("group" | "g", false) => GROUP,
            ("mask" | "m", true) => MASK,
            ("other" | "o", true) => OTHER,
            _ => return None,
        };
        let id = if qualifier.is_empty() { Ok(u32::MAX) } else { id.first().unwrap_or(&qualifier).parse() };
        let permission_bit = |letter, bit: u16| if rights.contains(letter) { bit } else { 0 };
        entries
            .extend(id.map(|id| (tag, id, permission_bit('r', 4) | permission_bit('w', 2) | permission_bit('x', 1))));
    }
    // The kernel requires the entries to be sorted by tag, and then by id.
    entries.sort_unstable();
    let encode_entry = |(tag, id, rights): &(u16, u32, u16)| {
        [&tag.to_le_bytes()[..], &rights.to_le_bytes(), &id.to_le_bytes()].concat()
    };
    (!entries.is_empty()).then(|| VERSION.into_iter().chain(entries.iter().flat_map(encode_entry)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pax_records_are_read_as_each_program_writes_them() {
        let text = "user::rw-\nuser:1234:r--\ngroup::---\nmask::r--\nother::---\n";
        let read = |value: &[u8]| from_pax_record(b"SCHILY.acl.access", value);
        let (name, acl) = read(text.as_bytes()).unwrap();
        assert_eq!(pax_record(&name, &acl).unwrap().1, text.as_bytes());
        for other in [
            &acl[..],
            b"user::rw-,group::---,other::---,user:joe:r--:1234,mask::r--",
            b"u::rw\r\nu:1234:r #effective:r\r\ng::-\r\ng:staff:r\r\nm::r\r\no::-",
        ] {
            assert_eq!(read(other), Some((name.clone(), acl.clone())));
        }
        assert_eq!([read(b""), read(b"owner@:rw"), from_pax_record(b"SCHILY.acl.ace", &acl)], [None, None, None]);
    }

    #[test]
    fn nobody_gains_access_without_the_acl() {
        for (named, group, mask, mode, safe_mode) in [
            ((USER, 6), 0, 6, 0o660, 0o600),
            ((USER, 7), 5, 6, 0o4764, 0o4744),
            ((USER, 0), 4, 4, 0o644, 0o600),
            ((GROUP, 0), 4, 4, 0o644, 0o640),
        ] {
            let entries = [named, (OWNING_GROUP, group), (MASK, mask)];
            let entries = entries.map(|(tag, rights)| [tag.to_le_bytes(), [rights, 0], [0; 2], [0; 2]].concat());
            let acl = [VERSION.to_vec(), entries.concat()].concat();
            assert_eq!(
                XATTR_NAMES.map(|name| mode & safe_mode_mask(name.as_bytes(), &acl)),
                [safe_mode, mode],
                "{named:?}"
            );
        }
    }

    #[test]
    fn only_named_entries_are_remapped() {
        let owner = [1, 0, 6, 0, 255, 255, 255, 255];
        let user = [2, 0, 4, 0, 232, 3, 0, 0];
        let group = [8, 0, 4, 0, 1, 0, 0, 0];
        let acl = [&VERSION[..], &owner, &user, &group].concat();
        let found = remap(&acl, |id| id + 0x10000).unwrap();
        assert_eq!(found[4..12], owner);
        assert_eq!(found[12..20], [2, 0, 4, 0, 232, 3, 1, 0]);
        assert_eq!(found[20..28], [8, 0, 4, 0, 1, 0, 1, 0]);
        assert_eq!(remap(&acl, |id| id), None);
        assert_eq!(remap(&acl[..9], |id| id + 1), None);
        assert_eq!(remap(&[], |id| id + 1), None);
    }
}
