//! POSIX ACLs as extended attributes: a version, then entries of tag, permissions and id.

/// The attributes that hold an ACL.
pub(super) const NAMES: [&str; 2] = ["system.posix_acl_access", "system.posix_acl_default"];

const VERSION: [u8; 4] = [2, 0, 0, 0];
const OWNER: u16 = 0x01;
const USER: u16 = 0x02;
const OWNING_GROUP: u16 = 0x04;
const GROUP: u16 = 0x08;
const MASK: u16 = 0x10;
const OTHER: u16 = 0x20;

/// The ACL with translated ids; `None` if nothing changes, or if the format is unknown.
pub(super) fn remap(value: &[u8], id: impl Fn(u32) -> u32) -> Option<Vec<u8>> {
    let entries = value.strip_prefix(&VERSION)?;
    if entries.len() % 8 != 0 {
        return None;
    }
    let mut out = VERSION.to_vec();
    for entry in entries.chunks_exact(8) {
        let tag = u16::from_le_bytes([entry[0], entry[1]]);
        let old = u32::from_le_bytes([entry[4], entry[5], entry[6], entry[7]]);
        let new = if tag == USER || tag == GROUP { id(old) } else { old };
        out.extend_from_slice(&entry[..4]);
        out.extend_from_slice(&new.to_le_bytes());
    }
    (out != value).then_some(out)
}

/// The bits that a mode may keep if this attribute cannot be stored, so that nobody gains access. With an access ACL, the
/// group bits of a mode are its mask, and a named entry may deny what the group or others are allowed.
pub(crate) fn mode_limit(name: &[u8], value: &[u8]) -> u32 {
    if name != NAMES[0].as_bytes() {
        return 0o7777;
    }
    let entries = value.strip_prefix(&VERSION).unwrap_or_default().chunks_exact(8);
    let rights = |tag: u16| entries.clone().filter(move |entry| entry[..2] == tag.to_le_bytes()).map(|entry| entry[2]);
    let mask = rights(MASK).next().unwrap_or(7);
    let least = |tag| rights(tag).fold(7, |least, rights| least & rights & mask);
    let group = rights(OWNING_GROUP).next().unwrap_or(0) & mask & least(USER);
    0o7700 | (u32::from(group) << 3) | u32::from(least(USER) & least(GROUP))
}

/// The pax record from which `tar --acls` restores the ACL in an attribute. `None` for any other attribute.
pub(crate) fn pax_record(name: &[u8], value: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let which = name.strip_prefix(b"system.posix_acl_")?;
    let line = |entry: &[u8]| {
        let id = u32::from_le_bytes([entry[4], entry[5], entry[6], entry[7]]);
        let whose = match u16::from_le_bytes([entry[0], entry[1]]) {
            OWNER => "user:".to_owned(),
            USER => format!("user:{id}"),
            OWNING_GROUP => "group:".to_owned(),
            GROUP => format!("group:{id}"),
            MASK => "mask:".to_owned(),
            OTHER => "other:".to_owned(),
            _ => return None,
        };
        let may = |bit: u8, letter| if entry[2] & bit == 0 { '-' } else { letter };
        Some(format!("{whose}:{}{}{}\n", may(4, 'r'), may(2, 'w'), may(1, 'x')))
    };
    let text: Option<String> = value.strip_prefix(&VERSION)?.chunks_exact(8).map(line).collect();
    Some(([b"SCHILY.acl.", which].concat(), text?.into_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_gains_access_without_the_acl() {
        for (named, group, mask, mode, left) in [
            ((USER, 6), 0, 6, 0o660, 0o600),
            ((USER, 7), 5, 6, 0o4764, 0o4744),
            ((USER, 0), 4, 4, 0o644, 0o600),
            ((GROUP, 0), 4, 4, 0o644, 0o640),
        ] {
            let entries = [named, (OWNING_GROUP, group), (MASK, mask)];
            let entries = entries.map(|(tag, rights)| [tag.to_le_bytes(), [rights, 0], [0; 2], [0; 2]].concat());
            let acl = [VERSION.to_vec(), entries.concat()].concat();
            assert_eq!(NAMES.map(|name| mode & mode_limit(name.as_bytes(), &acl)), [left, mode], "{named:?}");
        }
    }

    #[test]
    fn only_named_entries_move() {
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
